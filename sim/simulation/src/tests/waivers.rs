//! A pass says what it did not check.

use super::{Tickets, tickets, unique_tickets};
use crate::*;
use chatroom_sim::plan::Plan;
use chatroom_sim::subject::AnySubject;
use chatroom_sim::waiver::{self, PROTOCOL};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Returns a plan in which server 0 issues a ticket after one second, with these further lines.
fn plan(lines: &str) -> Plan {
    let text = format!(
        "chatroom-plan 1\nseed 0\nhosts 3\nwarm-up 0\ntrouble 2000000\nheal 2000000\nend 6500000\n\
         at 0 start 0\nat 0 start 1\nat 0 start 2\n\
         at 500000 open 0/0 1\nat 1000000 say 0/0 \"1\\n\"\n{lines}"
    );
    Plan::parse(text.as_bytes()).unwrap()
}

fn panic_of(test: impl FnOnce()) -> String {
    let panic = catch_unwind(AssertUnwindSafe(test)).unwrap_err();
    *panic.downcast().unwrap()
}

fn waivers(simulation: &Simulation<Tickets>, plan: &Plan) -> String {
    let verdict = simulation.verdict(plan).unwrap();
    assert_eq!(verdict.violation, None);
    waiver::describe(
        verdict
            .sometimes
            .waivers()
            .filter(|waiver| !waiver.is_partial),
    )
}

#[test]
fn a_fault_beyond_the_model_waives_only_what_follows_it() {
    let simulation = tickets().always("unused", |cluster| assert!(cluster.replies().is_empty()));
    for (fault, cause) in [
        (
            "lose-disk 1",
            "a disk was lost, and `lost_disks` is not set",
        ),
        (
            "flip-bit 1 7",
            "a server's files were rolled back or damaged",
        ),
        ("damage 1>2 1", "a link corrupted bytes"),
    ] {
        for at in (100_000..2_000_000).step_by(200_000) {
            let plan = plan(&format!("at {at} {fault}"));
            if at < 1_000_000 {
                let at = Instant::from_micros(at);
                let expected =
                    format!("warning: did not check {PROTOCOL} from {at} on, because {cause}\n");
                assert_eq!(waivers(&simulation, &plan), expected);
            } else {
                let violation = simulation.verdict(&plan).unwrap().violation;
                assert_eq!(
                    violation.map(|violation| violation.property),
                    Some("unused"),
                    "{plan}"
                );
            }
        }
    }
}

#[test]
fn faults_within_the_model_waive_nothing() {
    for fault in [
        "lose-message 0>1 0",
        "duplicate-message 0>1 0",
        "delay-message 0>1 1",
        "lose-disk 1",
    ] {
        let plan = plan(&format!("at 100000 {fault}"));
        assert_eq!(waivers(&unique_tickets().lost_disks(1), &plan), "");
    }
}

#[test]
fn a_saved_plan_fails_unless_its_property_is_checked() {
    let simulation = || tickets().eventually("calm", |_| {});
    let saved = |lines| plan(&format!("note saved-for calm\n{lines}")).to_string();
    simulation().assert_plan_passes(&saved(""));
    let patient = simulation().recovery_time(Duration::from_millis(6_000));
    for (simulation, lines, cause) in [
        (
            patient,
            "",
            "the run ended before the servers had to recover",
        ),
        (
            simulation(),
            "at 2000000 cut 0=1",
            "a fault lasted until the end of the run",
        ),
        (
            simulation(),
            "at 1500000 stop 1\nat 1500000 stop 2",
            "servers that progress may depend on were down",
        ),
        (
            simulation(),
            "at 1500000 damage 0=1 5",
            "a link corrupted bytes",
        ),
        (
            unique_tickets(),
            "",
            "the simulation has no property of that name",
        ),
    ] {
        let message = panic_of(|| simulation.assert_plan_passes(&saved(lines)));
        let expected = ["saved for calm, which this run did not check", cause];
        assert!(
            expected.iter().all(|part| message.contains(part)),
            "{message}"
        );
        // A plan that does not say what it is for only gets a warning.
        simulation.assert_plan_passes(&plan(lines).to_string());
    }
}

#[test]
fn corruption_does_not_waive_the_engines_properties() {
    let saved = plan("note saved-for panic\nat 1500000 damage 0=1 5");
    tickets().assert_plan_passes(&saved.to_string());
}

#[test]
fn a_sweep_must_reach_each_situation() {
    let simulation = tickets().must_reach("an outage", |cluster| {
        !cluster.replies().is_empty() && cluster.servers().count() < cluster.size()
    });
    simulation.assert_passes(Profile::Crash, 0..3);
    let verdict = simulation.verdict(&plan("at 1500000 stop 1")).unwrap();
    assert_eq!(verdict.sometimes.get("an outage"), 1);

    let simulation = simulation.must_reach("a miracle", |_| false);
    assert_eq!(
        panic_of(|| simulation.assert_passes(Profile::Crash, 0..3)),
        "none of 3 seeds of crash reached this situation: a miracle"
    );
}

#[test]
fn no_part_of_a_plan_is_dropped_silently() {
    let generated = tickets().plan(0, Profile::Crash);
    assert_eq!(tickets().advice(&generated), [""; 0]);
    tickets().assert_plan_passes(&generated.to_string());

    let unfinished = format!("{generated}note trial-run crash 0.1.6\n");
    let refusal = panic_of(|| tickets().assert_plan_passes(&unfinished));
    assert!(refusal.contains("save a complete one"), "{refusal}");

    assert!(tickets().advice(&plan("note most_down 1"))[0].ends_with("did you mean most-down?"));
}
