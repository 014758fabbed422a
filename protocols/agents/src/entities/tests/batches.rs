//! What the log does with the effects of early runs and of further calls.

use super::{ask, report};
use crate::entities::Entities;
use crate::entities::timers::MINUTE;
use crate::harness::Alone;
use crate::log_rules::LogRules;
use alloc::format;
use alloc::string::String;
use chatroom_entity_protocol::limits::MAX_PENDING;
use chatroom_entity_protocol::{Invocation, Lineage};

/// Returns what is logged for a run of `add` on the entity as it is now.
fn run_early(host: &Alone<Entities>, time: u64) -> String {
    let invocation = Invocation {
        handler: "add",
        arguments: "{}",
    };
    let basis = host
        .agent
        .basis(LogRules::LATEST, 1, "ann", invocation, Lineage::default());
    format!("early|ann|{basis}|e1|{time}|return|ok|7")
}

#[test]
fn an_early_run_applies_only_to_its_own_call_on_the_entity_that_it_has_seen() {
    for (meanwhile, call, holds) in [
        ("", "add|{}|c|3|1", true),
        ("|state|{}", "add|{}|c|3|1", false),
        ("|put|m|k|2", "add|{}|c|3|1", false),
        ("|clear|m", "add|{}|c|3|1", false),
        ("|event|1", "add|{}|c|3|1", false),
        ("", "take|{}|c|3|1", false),
        ("", "add|{\"n\":1}|c|3|1", false),
        ("", "add|{}|c|3|1|bob", false),
    ] {
        let host = &mut Alone::default();
        ask(host, "call|ann|fill|{}|c|1|1");
        report(host, "done", "return|ok|0|put|m|k|1");
        let early = run_early(host, 0);
        ask(host, "call|ann|other|{}|c|2|1");
        report(host, "done", &format!("return|ok|0{meanwhile}"));
        ask(host, &format!("call|ann|{call}"));
        let expected = if holds { "ok|7 ok" } else { "ok" };
        assert_eq!(ask(host, &early), expected, "{meanwhile} {call}");
        assert_eq!(host.agent.is_idle("ann"), holds);
    }
}

#[test]
fn an_early_run_applies_only_if_it_was_told_about_the_right_time() {
    for (time, holds) in [(57_000, false), (59_000, true), (61_000, false)] {
        let host = &mut Alone::default();
        host.wait(MINUTE);
        let early = run_early(host, time);
        ask(host, "call|ann|add|{}|c|1|1");
        ask(host, &early);
        assert_eq!(host.agent.is_idle("ann"), holds, "{time}");
    }
}

#[test]
fn the_calls_of_a_batch_do_not_exceed_a_limit_together() {
    let host = &mut Alone::<Entities>::default();
    for number in 1..=2 {
        ask(host, &format!("call|ann|remind|{{}}|c|{number}|1"));
    }
    let second = String::from(host.agent.further_tasks("A", "ann").next().unwrap().id);
    let timers: String = (0..MAX_PENDING)
        .map(|name| format!("|timer|{name}|9|h|{{}}"))
        .collect();
    let effects = format!("return|ok|1{timers}|then|{second}|return|ok|2|timer|more|9|h|{{}}");
    assert_eq!(report(host, "done", &effects), "ok|1 ok");
    assert_eq!(host.agent.task("A", "ann").unwrap().id, second);
}

#[test]
fn an_early_run_does_not_apply_if_its_events_were_deleted() {
    let host = &mut Alone::default();
    super::background_tasks::commit(host, "event|1");
    let early = run_early(host, 0);
    super::background_tasks::commit(host, "delete");
    ask(host, "call|ann|add|{}|c|1|1");
    assert_eq!(ask(host, &early), "ok");
}
