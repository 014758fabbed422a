//! Callers, traces, and calls whose results are fetched later.

use super::{HOUR, ask, report};
use crate::entities::Entities;
use crate::entities::traces::{is_valid, span_of, trace_of};
use crate::harness::Alone;
use alloc::format;
use alloc::string::String;

const TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00";

fn lineage(host: &Alone<Entities>) -> String {
    let (_, key) = host.agent.tickets().next().unwrap();
    let lineage = host.agent.task("A", key).unwrap().lineage;
    format!("{} {}", lineage.caller, lineage.trace)
}

#[test]
fn timers_sends_callbacks_and_dead_letters_keep_the_caller_and_the_trace() {
    let host = &mut Alone::default();
    ask(host, &format!("call|ann|h|{{}}|c|1|1|bob|{TRACE}"));
    assert_eq!(lineage(host), format!("bob {TRACE}"));
    let span = span_of(host.agent.task("A", "ann").unwrap().id, None);
    report(host, "done", "return|ok|0|timer|t|5|ring|{}");
    host.wait(HOUR);
    report(host, "done", "return|failed|boom");
    ask(host, "redrive|ann|0");
    assert_eq!(
        lineage(host),
        format!("bob {}", TRACE.replace("b7ad6b7169203331", &span))
    );

    let own = TRACE.replace("b7ad", "1234");
    report(
        host,
        "done",
        &format!("return|ok|0|send|A|cat|pay|{{}}|paid|{{}}|trace|{own}"),
    );
    for _ in ["the send", "its callback"] {
        host.loop_back();
        assert_eq!(lineage(host), format!("bob {own}"));
        report(host, "done", "return|ok|0");
    }
}

#[test]
fn an_invalid_trace_is_not_stored_and_a_new_one_comes_from_the_id() {
    for wrong in [
        "",
        "00-x",
        &TRACE.to_uppercase(),
        &TRACE.replace("b7ad6b7169203331", &"0".repeat(16)),
    ] {
        let host = &mut Alone::default();
        ask(host, &format!("call|ann|h|{{}}|c|1|1||{wrong}"));
        assert_eq!(lineage(host), " ");
        let new = trace_of("1", wrong);
        assert!(is_valid(&new) && new == trace_of("1", "") && new != trace_of("2", ""));
    }
}

#[test]
fn a_submitted_call_keeps_its_result_for_its_caller_alone() {
    let host = &mut Alone::default();
    for _ in 0..2 {
        assert_eq!(ask(host, "submit|ann|add|{}|k|0|0|bob"), "ok");
    }
    assert!(ask(host, "result|ann|k|0|bob").starts_with("pending|"));
    assert_eq!(ask(host, "result|ann|k|1|bob"), "");
    assert_eq!(report(host, "done", "return|ok|1"), "ok|1 ok");
    assert_eq!(ask(host, "submit|ann|add|{}|k|0|0|bob"), "ok");
    assert_eq!(ask(host, "result|ann|k|0|bob"), "ok|1");
    assert_eq!(ask(host, "call|ann|add|{}|k|0|0|bob"), "ok|1");
    for other in ["", "eve"] {
        assert!(ask(host, &format!("result|ann|k|1|{other}")).starts_with("expired|"));
        assert_eq!(ask(host, &format!("call|ann|take|{{}}|k|0|0|{other}")), "");
    }
    assert_eq!(host.agent.count_calls(), 2);
}

#[test]
fn a_full_shard_keeps_the_refusals_of_submitted_calls_until_its_reserve_is_used_up() {
    let host = &mut Alone::default();
    host.attributes.insert("quota".into(), "1".into());
    let mut accepted = 0;
    while ask(host, &format!("submit|ann|add|{{}}|{accepted}|0|0")) == "ok" {
        report(host, "full", "no room");
        assert_eq!(
            ask(host, &format!("result|ann|{accepted}|0")),
            "full|no room"
        );
        accepted += 1;
        assert!(accepted < 2_000);
    }
    assert!(accepted > 100);
}
