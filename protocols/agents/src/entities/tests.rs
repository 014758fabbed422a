//! The limits and expiry of entities' records, with `|` in place of tabs.

mod background_tasks;
mod batches;
mod callers;
mod dates;
mod dead_letters;
mod effects;
mod find;
mod import;
mod maps;
mod quota;
mod upgrades;

use super::Entities;
use super::timers::{HOUR, MINUTE};
use crate::Agent;
use crate::harness::Alone;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

fn ask(host: &mut Alone<Entities>, message: &str) -> String {
    host.ask(&message.replace('|', "\t"))
        .join(" ")
        .replace('\t', "|")
}

/// Reports the outcome of the oldest call that may run.
fn report(host: &mut Alone<Entities>, verb: &str, rest: &str) -> String {
    let (ticket, key) = host.agent.tickets().next().unwrap();
    let message = format!("{verb}|{key}|1|{ticket}|{rest}");
    ask(host, &message)
}

#[test]
fn an_idempotency_key_lasts_a_day_and_belongs_to_one_call_of_one_entity() {
    let host = &mut Alone::default();
    ask(host, "call|ann|add|{}|k|0|0");
    assert_eq!(report(host, "done", "return|ok|1"), "ok|1 ok");
    host.wait(HOUR.times(23));
    assert_eq!(ask(host, "call|ann|add|{}|k|0|0"), "ok|1");
    assert!(ask(host, "call|ann|take|{}|k|0|0").starts_with("rejected|"));
    assert_eq!(ask(host, "call|bob|add|{}|k|0|0"), "");
    report(host, "done", "return|ok|2");
    host.wait(HOUR.times(27));
    assert_eq!(host.agent.used(), 0);
}

#[test]
fn an_idempotency_key_lasts_as_long_as_its_call_waits() {
    let host = &mut Alone::default();
    ask(host, "call|ann|add|{}|k|0|0");
    host.wait(HOUR.times(72));
    ask(host, "call|ann|add|{}|k|0|0");
    assert_eq!(host.agent.count_calls(), 1);
}

#[test]
fn an_idempotency_key_is_small_and_lasts_for_the_retention_after_each_attempt() {
    let host = &mut Alone::default();
    host.attributes.insert("retention".into(), "8m".into());
    let call = |host: &mut _, id, arguments| {
        ask(
            host,
            &format!("call|account-17|add|{arguments}|{id:036}|0|0"),
        )
    };
    for id in 0..2_000 {
        call(host, id, r#"{"a":1,"b":2}"#);
        report(host, "done", "return|ok|12345");
    }
    assert_eq!(host.agent.used() / 2_000, 87);
    for _ in 0..3 {
        host.wait(MINUTE.times(7));
        assert_eq!(call(host, 5, r#"{"b": 2.0, "a": 1}"#), "ok|12345");
    }
    assert!(host.agent.used() < 3 * 87, "one result and two deadlines");
    host.wait(MINUTE.times(9));
    assert_eq!(host.agent.used(), 0);
}

#[test]
fn the_buckets_of_a_shard_share_the_timers_that_fire_at_a_time() {
    for (others, fired) in [(0, 64), (63, 8)] {
        let host = &mut Alone::<Entities>::default();
        host.other_buckets = others;
        ask(host, "call|ann|set|{}|c|1|1");
        let timers: String = (0..100)
            .map(|name| format!("|at|{name}|5|ring|{{}}"))
            .collect();
        report(host, "done", &format!("return|ok|0{timers}"));
        ask(host, "date|9");
        assert_eq!(host.agent.count_calls(), fired);
    }
}

#[test]
fn timers_with_one_delay_fire_in_the_order_in_which_they_were_set() {
    let host = &mut Alone::default();
    ask(host, "call|ann|h|{}|c|1|1");
    report(
        host,
        "done",
        "return|ok|0|timer|b|5|one|{}|timer|c|5|two|{}|timer|a|5|three|{}",
    );
    host.wait(HOUR);
    for handler in ["one", "two", "three"] {
        assert!(ask(host, "show|ann").ends_with(&format!("|{handler}|{{}}|")));
        report(host, "done", "return|ok|0");
    }
}

#[test]
fn a_client_keeps_only_its_last_result_and_a_late_copy_is_refused() {
    let host = &mut Alone::default();
    let used = [1, 2, 3].map(|number| {
        ask(host, &format!("call|ann|add|{{}}|c|{number}|{number}"));
        report(host, "done", "return|ok|1");
        host.agent.used()
    });
    assert_eq!(used, [used[0]; 3]);
    assert!(ask(host, "call|ann|add|{}|c|2|2").starts_with("expired|"));
}

#[test]
fn a_full_mailbox_refuses_new_calls_but_not_retries() {
    let host = &mut Alone::default();
    let call = |host: &mut _, key, number| ask(host, &format!("call|{key}|h|{{}}|c|{number}|1"));
    assert!((1..=1_024).all(|number| call(host, "ann", number).is_empty()));
    assert!(call(host, "ann", 1_025).starts_with("full|1024 calls"));
    assert_eq!(call(host, "bob", 1_026), "");
    assert_eq!(call(host, "ann", 1), "");
}

#[test]
fn three_crashes_park_a_key_until_it_is_retried_or_skipped() {
    let host = &mut Alone::default();
    ask(host, "call|ann|boom|{}|c|1|1");
    ask(host, "call|ann|next|{}|c|2|1");
    assert!(ask(host, "skip|ann").starts_with("rejected|"));
    for (repair, reply) in [
        ("retry|ann", "ok"),
        ("skip|ann", "failed|an operator skipped the call: why ok"),
    ] {
        for verb in ["again", "crashed", "again", "crashed", "crashed"] {
            report(host, verb, "why");
            assert_eq!(host.agent.tickets().count(), 0);
            host.wait(HOUR);
        }
        assert_eq!(host.agent.tickets().count(), 0);
        assert_eq!(ask(host, "show|ann"), "ok||parked|2|0|0|0|boom|{}|why");
        assert_eq!(ask(host, repair), reply);
    }
    assert_eq!(ask(host, "show|ann"), "ok||busy|1|0|0|0|next|{}|");
}

#[test]
fn a_subscriber_is_told_of_trimmed_events_and_of_a_stream_that_began_anew() {
    let host = &mut Alone::default();
    host.attributes.insert("history".into(), "70".into());
    for (number, effects) in (1..).zip(["event|1|event|2|event|3", "event|4|delete"]) {
        ask(host, &format!("call|ann|h|{{}}|c|{number}|1"));
        report(host, "done", &format!("return|ok|0|{effects}"));
    }
    assert_eq!(ask(host, "events|ann|0"), "ok|4|3|4");
    assert!(ask(host, "events|ann|1").starts_with("expired|"));
    assert!(ask(host, "events|ann|5").starts_with("expired|"));
    host.wait(HOUR.times(25));
    assert_eq!(host.agent.used(), 0);
    ask(host, "call|ann|h|{}|c|3|1");
    report(host, "done", "return|ok|0|event|5|event|6");
    assert!(ask(host, "events|ann|1").starts_with("expired|"));
    assert_eq!(ask(host, "events|ann|4"), "ok|6|5|6");
}

#[test]
fn a_snapshot_in_small_parts_keeps_states_and_timers() {
    let host = &mut Alone::default();
    for key in 1..=200 {
        ask(host, &format!("call|{key}|h|{{}}|c|{key}|1"));
        report(host, "done", "defer|state|{}|timer|t|5|ring|{}");
    }
    let mut cursor = Vec::new();
    let mut snapshot = Vec::new();
    while !host.agent.snapshot_part(&mut cursor, 50, &mut snapshot) {}
    let before = core::mem::take(&mut host.agent);
    let mut at = 0;
    while at < snapshot.len() {
        at = host.agent.restore_part(&snapshot, at, 50).unwrap();
    }
    assert_eq!(host.agent.used(), before.used());
    host.wait(HOUR);
    assert_eq!(host.agent.tickets().count(), 200);
    assert_eq!(ask(host, "show|7"), "ok|{}|busy|1|1|1|0|ring|{}|");
}
