//! Maps, and what a handler reads of them and of its events.

use super::{HOUR, ask, report};
use crate::entities::Entities;
use crate::harness::Alone;
use alloc::format;
use alloc::string::String;
use chatroom_entity_protocol::Effect;
use chatroom_entity_protocol::read::Read;
use chatroom_machine::Duration;

/// Commits a call of `key` with these effects.
pub(super) fn commit(host: &mut Alone<Entities>, key: &str, effects: &str) {
    let number = host.agent.last_number + 1;
    ask(host, &format!("call|{key}|h|{{}}|c|{number}|{number}"));
    let reply = report(host, "done", &format!("return|ok|0|{effects}"));
    assert_eq!(reply, "ok|0 ok");
}

fn read_up_to(host: &Alone<Entities>, size: usize, read: &str) -> String {
    let read = read.replace('|', "\t");
    let result = host.agent.read(1, "ann", Read::parse(&read).unwrap(), size);
    result.replace('\t', "|")
}

fn read(host: &Alone<Entities>, read: &str) -> String {
    read_up_to(host, usize::MAX, read)
}

#[test]
fn a_range_of_items_has_its_count_and_a_page_from_either_end() {
    let host = &mut Alone::default();
    commit(host, "ann", "put|m|b|2|put|m|a|0|put|m|ab|3|put|m|ë|4");
    commit(host, "ann", "put|m|a|1|put|n|a|5|put|m|c|6|remove|m|c");
    commit(host, "bob", "put|m|a|7|remove|x|y");
    for (range, result) in [
        ("||asc|9", "4|a|1|ab|3|b|2|ë|4"),
        ("||desc|3", "4|ë|4|b|2|ab|3"),
        ("||asc|0", "4"),
        ("[a|[a|asc|1", "1|a|1"),
        ("(a|(ë|desc|9", "2|b|2|ab|3"),
        ("[b|(a|asc|9", "0"),
    ] {
        let page = read(host, &format!("items|m|{range}"));
        assert_eq!(page, format!("ok|{result}"), "{range}");
    }
    assert_eq!(read(host, "items|x|||asc|9"), "ok|0");
    assert_eq!(read_up_to(host, 0, "items|m|||asc|9"), "ok|4|a|1");
    assert!(ask(host, "show|ann").ends_with("|0|m|4|n|1"));
}

#[test]
fn a_cleared_map_is_empty_at_once_and_its_room_is_freed_in_steps() {
    let host = &mut Alone::default();
    let puts: String = (0..5_000).map(|item| format!("put|m|{item}|0|")).collect();
    commit(host, "ann", &puts);
    let full = host.agent.used();
    commit(host, "ann", "clear|m|put|m|7|1|put|n|a|1");
    assert_eq!(read(host, "items|m|||asc|9"), "ok|1|7|1");
    host.wait(Duration::from_millis(2));
    assert!((full / 2..full).contains(&host.agent.used()));
    commit(host, "ann", "delete|put|m|8|1");
    assert_eq!(read(host, "items|m|||asc|9"), "ok|0");
    host.wait(HOUR.times(26));
    assert_eq!(host.agent.used(), 0);
}

#[test]
fn a_full_shard_lets_items_be_replaced_and_removed() {
    let host = &mut Alone::default();
    commit(host, "ann", "put|m|a|10|put|m|b|10");
    host.attributes.insert("quota".into(), "1".into());
    ask(host, "call|ann|h|{}|d|1|1");
    for (effects, grows) in [
        ("put|m|a|20", false),
        ("remove|m|a|put|m|c|10", false),
        ("put|m|c|1|clear|m|put|m|d|10|put|n|e|10", false),
        ("put|m|c|1|delete", false),
        ("put|m|a|100", true),
        ("remove|m|a|remove|m|a|put|m|c|1|put|m|d|1", true),
        (
            "remove|m|a|clear|m|clear|m|put|m|a|1|put|m|b|1|put|m|c|1",
            true,
        ),
    ] {
        let text = format!("return|ok|0|{effects}").replace('|', "\t");
        let growth = host
            .agent
            .growth("ann", &Effect::parse_all(&text).unwrap(), 1);
        assert_eq!(growth.is_some(), grows, "{effects}");
    }
}

#[test]
fn an_entity_has_a_limited_number_of_maps() {
    let host = &mut Alone::default();
    let puts: String = (0..256).map(|map| format!("put|{map}|a|0|")).collect();
    commit(host, "ann", &puts);
    let put = |map| {
        let key = "b";
        let value = "0";
        host.agent
            .check_maps("ann", &[Effect::Put { map, key, value }])
    };
    assert_eq!(put("7"), Ok(()));
    assert!(put("new").unwrap_err().reason.ends_with("at most 256"));
}

#[test]
fn a_handler_reads_the_retained_events() {
    let host = &mut Alone::default();
    assert_eq!(read(host, "events|0|9"), "ok|0|1");
    host.attributes.insert("history".into(), "100".into());
    for event in 1..=5 {
        commit(host, "ann", &format!("event|{event}"));
    }
    assert_eq!(read(host, "events|0|9"), "ok|5|3|3|4|5");
    assert_eq!(read(host, "events|3|1"), "ok|5|4|4");
    assert_eq!(read(host, &format!("events|{}|9", u64::MAX)), "ok|5|6");
}
