//! Positions and the expiry of events, with `|` in place of tabs.

use super::MINUTE;
use crate::entities::Entities;
use crate::harness::Alone;
use alloc::format;
use alloc::string::String;

fn ask(host: &mut Alone<Entities>, message: &str) -> String {
    let replies = host.ask(&message.replace('|', "\t"));
    replies.join(" ").replace('\t', "|")
}

/// Runs a call of `key` with these effects, and returns the replies to waiting polls too.
fn run(host: &mut Alone<Entities>, key: &str, effects: &str) -> String {
    let client = host.agent.last_number;
    ask(host, &format!("call|{key}|h|{{}}|c{client}|1|1"));
    let (ticket, _) = host.agent.tickets().next().unwrap();
    ask(
        host,
        &format!("done|{key}|1|{ticket}|return|ok|0|{effects}"),
    )
}

#[test]
fn the_events_of_a_deleted_entity_go_after_an_hour_whatever_its_key_does() {
    let host = &mut Alone::default();
    for key in ["reused", "deleted"] {
        run(host, key, "event|1|delete");
    }
    host.wait(MINUTE.times(30));
    run(host, "reused", "event|2|delete");
    run(host, "deleted", "delete");
    host.wait(MINUTE.times(20));
    run(host, "reused", "event|3");
    assert_eq!(ask(host, "events|reused|0"), "ok|3|1|2|3");
    host.wait(MINUTE.times(12));
    assert_eq!(ask(host, "events|reused|0"), "ok|3|2|3");
    assert_eq!(ask(host, "events|deleted|now"), "ok|0");
    host.wait(MINUTE.times(300));
    assert_eq!(ask(host, "events|reused|0"), "ok|3|3");
    assert!(ask(host, "events|reused|1").starts_with("expired|"));
}

#[test]
fn a_position_before_the_first_event_gets_that_event_or_expires() {
    let host = &mut Alone::default();
    host.attributes.insert("history".into(), "40".into());
    assert_eq!(ask(host, "events|ann|now@"), "ok|0@1.0");
    run(host, "ann", "event|7");
    assert_eq!(ask(host, "events|ann|0@1.0"), "ok|1@1|7");
    run(host, "ann", "event|8");
    assert!(ask(host, "events|ann|0@1.0").starts_with("expired|"));
    assert_eq!(ask(host, "events|ann|0@"), "ok|2@1|8");
    assert_eq!(ask(host, "events|ann|1@1"), "ok|2|8");
    assert!(ask(host, "events|ann|1@2").starts_with("expired|"));
}

#[test]
fn only_a_subscriber_that_was_away_can_have_missed_a_whole_life() {
    let host = &mut Alone::default();
    assert_eq!(ask(host, "events|ann|now@"), "ok|0@1.0");
    run(host, "ann", "event|1|delete");
    host.wait(MINUTE.times(35));
    assert_eq!(ask(host, "events|bob|0@1.0"), "ok|0@1.3");
    host.wait(MINUTE.times(30));
    assert!(ask(host, "events|ann|0@1.0").starts_with("expired|"));
    assert_eq!(ask(host, "events|bob|0@1.3"), "ok|0@1.6");
}

#[test]
fn one_server_can_wait_with_and_without_a_history() {
    let host = &mut Alone::default();
    run(host, "ann", "event|7");
    assert_eq!(ask(host, "events|ann|1"), "");
    assert_eq!(ask(host, "events|ann|1@1"), "");
    assert_eq!(run(host, "ann", "event|8").matches("ok|2|8").count(), 2);
}
