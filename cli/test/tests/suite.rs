//! The servers of entities pass their simulation.

use chatroom_machine::Instant;
use chatroom_sim::generate::Profile;
use chatroom_sim::plan::Plan;
use chatroom_sim::subject::{AnySubject, run_seed};
use chatroom_sim::waiver::Waiver;
use chatroom_test::EntityServers;
use std::fs;

const PLANS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/plans");

#[test]
fn a_saved_plan_has_the_same_run_as_its_seed() {
    let servers = EntityServers::default();
    let text = servers.plan(1, Profile::Chaos).to_string();
    let replayed = servers.judge(&Plan::parse(text.as_bytes()).unwrap());
    assert_eq!(
        replayed.unwrap().hash,
        run_seed(&servers, 1, Profile::Chaos).hash
    );
}

/// This seed draws a large result, long delays and a buffer of 798 bytes.
#[test]
fn links_are_wide_enough_for_a_fan_out() {
    let servers = EntityServers::default();
    let plan = servers.plan(835_471_660, Profile::Swarm);
    assert!(plan.to_string().contains("fan-out"));
    assert_eq!(servers.verdict(&plan).unwrap().violation, None);
}

#[test]
fn a_run_that_ends_during_the_last_check_says_so() {
    let text = fs::read(format!("{PLANS}/query-repeated-through-the-log.plan")).unwrap();
    let mut plan = Plan::parse(&text).unwrap();
    let whole = EntityServers::default().verdict(&plan).unwrap();
    plan.phases.end = Instant::from_micros(whole.simulated - 10_000);
    let cut = EntityServers::default().verdict(&plan).unwrap();
    let skips = |waiver: Waiver| waiver.skips("no-starvation");
    assert!(!whole.sometimes.waivers().any(skips));
    assert!(cut.sometimes.waivers().any(skips));
}

#[test]
fn saved_plans_last_until_the_final_checks() {
    for file in fs::read_dir(PLANS).unwrap() {
        let path = file.unwrap().path();
        let plan = Plan::parse(&fs::read(&path).unwrap()).unwrap();
        let verdict = EntityServers::default().verdict(&plan).unwrap();
        assert_eq!(verdict.violation, None, "{}", path.display());
        assert!(
            verdict.simulated < plan.phases.end.as_micros(),
            "{} ends before the final checks",
            path.display()
        );
    }
}

#[test]
fn mistakes_in_a_plan_are_named() {
    for (line, expected) in [
        ("note shards 0", "note shards \"0\": expected 1 to 64"),
        ("at 0 say 0/0 \"wait\\tlong\"", "expected client 0 to say"),
        ("at 0 say 0/0 \"remove\"", "a directive for the note `feed`"),
        ("at 0 open 0/1 1", "open 0/1 1: expected"),
    ] {
        let text = format!("chatroom-plan 1\nseed 1\nhosts 1\nend 9\n{line}\n");
        let plan = Plan::parse(text.as_bytes()).unwrap();
        let error = EntityServers::default().verdict(&plan).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}
