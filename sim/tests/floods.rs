//! A run in which servers flood ends with a violation, and one that is only heavy does not.

use crate::toy::{ECHO, Toys};
use chatroom_machine::{Duration, Instant};
use chatroom_sim::engine::run;
use chatroom_sim::failure::Failure;
use chatroom_sim::generate::Profile;
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Change, Plan};
use chatroom_sim::shrink::Budget;
use chatroom_sim::subject::AnySubject;

fn toys(every_micros: u64, size: u64) -> Toys {
    Toys {
        every: Duration::from_micros(every_micros),
        size,
        ..Toys::default()
    }
}

fn plan_with_limit(limit: &str) -> Plan {
    let mut plan = Toys::default().plan(1, Profile::Calm);
    plan.notes.insert("flood-limit".into(), limit.into());
    plan
}

fn answering(factor: u64) -> Toys {
    Toys {
        answers: factor,
        size: 1,
        ..Toys::default()
    }
}

#[test]
fn heavy_work_is_a_flood_only_if_answers_multiply() {
    let mut plan = plan_with_limit("100");
    plan.phases.warm_up = Instant::ZERO;
    plan.phases.trouble = Instant::ZERO;
    plan.phases.heal = Instant::from_micros(300_000);
    plan.phases.end = plan.phases.heal;
    plan.net.jitter = Duration::ZERO;
    for (latency, buffer) in [(20, 512), (50, 65_536), (200, 4_096)] {
        plan.net.latency = Duration::from_micros(latency);
        plan.net.buffer = buffer;
        let property = |toys| {
            run(&toys, &plan, ())
                .violation
                .map(|violation| violation.property)
        };
        for steady in [toys(50, 0), toys(1_000, 500), answering(1)] {
            assert_eq!(property(steady), None, "{steady:?} with {buffer}");
        }
        assert_eq!(property(answering(2)), Some("flood"), "{buffer}");
    }
}

#[test]
fn a_flood_names_its_senders_and_its_commonest_message() {
    let outcome = run(&answering(2), &plan_with_limit("10000"), ());
    let text = outcome.violation.expect("a flood").text;
    // A toy's stream counts up, so a line begins with the byte after the newline.
    for part in ["server 0 sent", "server 2 sent", " bytes: 0b 0c 0d"] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn a_flood_shrinks_to_a_plan_that_floods_under_the_same_limit() {
    let toys = answering(2);
    let plan = plan_with_limit("20000");
    let budget = Budget {
        time: std::time::Duration::MAX,
        ..Budget::default()
    };
    let failure = Failure::of_plan(&toys, &plan, budget, "").unwrap();
    let failure = failure.expect("a flood");
    assert_eq!((failure.plan.hosts, failure.plan.events.len()), (2, 2));
    assert_eq!(failure.plan.notes, plan.notes);
    let replayed = run(&toys, &failure.plan, ());
    assert_eq!(replayed.violation, Some(failure.violation));
}

#[test]
fn work_that_clients_ask_for_is_no_flood() {
    let mut plan = plan_with_limit("100");
    let client = Client {
        host: Host(0),
        number: 0,
    };
    plan.push(Instant::ZERO, Change::Open(client, ECHO));
    plan.push(Instant::ZERO, Change::Say(client, b"x\n".repeat(400_000)));
    assert_eq!(run(&Toys::default(), &plan, ()).violation, None);
}

#[test]
fn a_plan_can_raise_the_limit() {
    let ended = |limit| run(&answering(2), &plan_with_limit(limit), ()).ended;
    assert!(ended("1000") < ended("20000"));
    let error = plan_with_limit("many").check().unwrap_err();
    assert!(error.text.ends_with(r#"is "many", expected a number"#));
}
