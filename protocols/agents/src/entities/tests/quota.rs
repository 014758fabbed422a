//! What a full shard admits, and which results grow it.

use super::{HOUR, ask, report};
use crate::entities::Entities;
use crate::harness::Alone;
use alloc::format;
use chatroom_entity_protocol::Effect;

/// Returns a full shard, in which `ann` has a state of 500 bytes and a timer.
fn full_shard() -> Alone<Entities> {
    let mut host = Alone::default();
    ask(&mut host, "call|ann|h|{}|c|1|1");
    let effects = format!("return|ok|0|state|{:500}|timer|t|1|tick|{{}}", 0);
    report(&mut host, "done", &effects);
    host.attributes.insert("quota".into(), "100".into());
    host
}

/// Returns the multiple of the quota up to which the oldest call may have these effects.
fn limit(host: &Alone<Entities>, effects: &str) -> Option<usize> {
    let effects = format!("return|ok|0|{effects}").replace('|', "\t");
    let effects = Effect::parse_all(&effects).unwrap();
    Some(host.agent.growth("ann", &effects, 100)?.limit)
}

#[test]
fn only_growth_has_a_limit() {
    let host = &mut full_shard();
    ask(host, "call|ann|h|{}|c|2|2");
    let same = format!("state|{:500}", 1);
    let larger = format!("state|{:501}", 1);
    for harmless in [
        "",
        &same,
        "delete|event|1",
        "timer|t|9|tick|{}",
        "state|1|send|A|b|h|{}",
    ] {
        assert_eq!(limit(host, harmless), None, "{harmless}");
    }
    for growing in [
        &larger,
        "event|1",
        "timer|u|9|tick|{}",
        "send|A|b|h|{}",
        "ask|kv|get a",
    ] {
        assert_eq!(limit(host, growing), Some(1), "{growing}");
    }
    report(host, "done", "return|ok|0");
    host.wait(HOUR);
    assert_eq!(limit(host, "timer|t|9|tick|{}"), None);
    assert_eq!(
        limit(host, &format!("timer|t|9|tick|{{}}|{larger}")),
        Some(2)
    );
}

#[test]
fn a_refused_call_can_be_made_again_with_its_idempotency_key() {
    let host = &mut full_shard();
    let before = host.agent.used();
    ask(host, "call|bob|h|{}|k|0|0");
    assert_eq!(report(host, "full", "no room"), "full|no room ok");
    assert_eq!(host.agent.used(), before);
    ask(host, "call|bob|h|{}|k|0|0");
    assert_eq!(report(host, "done", "return|ok|1"), "ok|1 ok");
}

#[test]
fn a_timer_without_room_waits_and_lets_clients_pass() {
    let host = &mut full_shard();
    host.wait(HOUR);
    report(host, "full", "no room");
    assert!(ask(host, "show|ann").ends_with("|retrying|1|1|0|0|tick|{}|no room"));
    ask(host, "call|ann|stop|{}|c|2|2");
    host.wait(HOUR);
    report(host, "full", "no room");
    assert!(ask(host, "show|ann").ends_with("|busy|2|1|0|0|stop|{}|"));
    report(host, "done", "return|ok|0|delete");
    assert_eq!(ask(host, "show|ann"), "ok||idle|0|0|0|0|||");
}

#[test]
fn the_reserve_bounds_what_a_full_shard_keeps_for_clients() {
    let host = &mut full_shard();
    let large = format!("return|ok|{:60000}{:60000}", 0, 0);
    for client in 0..9 {
        assert_eq!(ask(host, &format!("call|bob|get|{{}}|r{client}|1|1")), "");
        report(host, "done", &large);
    }
    assert!(ask(host, "call|bob|get|{}|late|1|1").contains("attrs.quota"));
    // A client's next call makes room for itself, and so does a goodbye for others.
    assert_eq!(ask(host, "call|bob|get|{}|r0|2|2"), "");
    report(host, "done", &large);
    ask(host, "forget|r1");
    assert_eq!(ask(host, "call|bob|get|{}|late|1|1"), "");
}

#[test]
fn results_with_idempotency_keys_count_as_growth_once_their_reserve_is_used() {
    let host = &mut full_shard();
    ask(host, "call|ann|get|{}|first|0|0");
    assert_eq!(limit(host, ""), None);
    report(host, "done", &format!("return|ok|{:60000}{:60000}", 0, 0));
    ask(host, "call|ann|get|{}|second|0|0");
    assert_eq!([limit(host, ""), limit(host, "delete")], [Some(1), None]);
}
