//! A run in which servers flood ends with a violation, and a heavy run that the plan explains does
//! not.

use crate::toy::{ECHO, Toys};
use chatroom_machine::{Duration, Instant};
use chatroom_sim::engine::run;
use chatroom_sim::failure::Failure;
use chatroom_sim::generate::Profile;
use chatroom_sim::names::{Client, Host};
use chatroom_sim::plan::{Change, Plan};
use chatroom_sim::shrink::Budget;
use chatroom_sim::subject::Subject;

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

#[test]
fn a_timer_that_is_always_nearly_due_is_a_flood() {
    let toys = toys(1, 0);
    let outcome = run(&toys, &toys.plan(1, Profile::Calm), ());
    let violation = outcome.violation.expect("a flood");
    assert_eq!(violation.property, "flood");
    let report = "server 2 sent 0 lines, 0 bytes, and had 4";
    assert!(violation.text.contains(report), "{}", violation.text);
    assert!(outcome.events < 300_000, "{}", outcome.events);
}

#[test]
fn a_flood_names_its_senders_and_its_commonest_line() {
    let outcome = run(&toys(1_000, 5_000), &plan_with_limit("10000"), ());
    let text = outcome.violation.expect("a flood").text;
    // A toy's stream counts up, so a line begins with the byte after the newline.
    for part in ["server 0 sent", "server 2 sent", r#"like "\x0b\x0c\r"#] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn a_flood_shrinks_to_a_plan_that_floods_under_the_same_limit() {
    let toys = toys(1, 0);
    let plan = plan_with_limit("20000");
    let budget = Budget {
        time: std::time::Duration::MAX,
        ..Budget::default()
    };
    let failure = Failure::of_plan(&toys, &plan, budget, "").unwrap();
    let failure = failure.expect("a flood");
    assert_eq!((failure.plan.hosts, failure.plan.events.len()), (1, 1));
    assert_eq!(failure.plan.notes, plan.notes);
    let replayed = run(&toys, &failure.plan, ());
    assert_eq!(replayed.violation, Some(failure.violation));
}

#[test]
fn steady_work_may_go_on_for_any_time() {
    let mut plan = plan_with_limit("100");
    plan.phases.end = Instant::from_micros(100_000_000);
    let outcome = run(&toys(10_000, 20), &plan, ());
    assert_eq!(outcome.violation, None);
    assert!(outcome.events > 50_000, "{}", outcome.events);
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
    let floods = |limit| {
        let outcome = run(&toys(100, 0), &plan_with_limit(limit), ());
        outcome.violation.is_some()
    };
    assert!(floods("1000"));
    assert!(!floods(&u64::MAX.to_string()));
    let error = plan_with_limit("many").check().unwrap_err();
    assert!(error.text.ends_with(r#"is "many", expected a number"#));
}
