//! Three-phase commit and the replicated log in every order of a few events. The tests of the chat
//! are in `explore`.

use chatroom_replication_checker::{commit, paxos};
use chatroom_sim::explore::{Bounds, Found, Limit, Model, Reduction, Report, Start, explore, walk};

const ALL: Limit = Limit {
    states: 5_000_000,
    time: None,
};

fn bounds(servers: u8, messages: u8, crashes: u8, restarts: u8) -> Bounds {
    Bounds {
        servers,
        messages,
        crashes,
        restarts,
        losses: 0,
        start: Start::Linked,
    }
}

fn explored(model: &impl Model, bounds: &Bounds) -> (Report, Option<Found>) {
    explore(model, bounds, Reduction::SleepSets, ALL, &mut |_| ())
}

fn holds(model: &impl Model, bounds: &Bounds) {
    let (report, found) = explored(model, bounds);
    assert_eq!(found, None);
    assert!(report.exhausted && report.quiescent > 10, "{report:?}");
}

/// Checks that the search finds a violation of `property`, and that its path leads there.
fn violates(model: &impl Model, bounds: &Bounds, property: &str, bug: &str) {
    let (_, found) = explored(model, bounds);
    let found = found.unwrap_or_else(|| panic!("{bug} caused no violation"));
    assert_eq!(found.violation.property, property, "{bug}");
    let walked = walk(model, bounds, &found.steps);
    assert_eq!(
        walked.violation.map(|violation| violation.property),
        Some(property)
    );
}

#[test]
#[ignore = "slow: an exhaustive search"]
fn commit_holds_in_every_order_of_a_crash() {
    holds(&commit::Explored::new(None), &bounds(2, 1, 1, 1));
}

#[test]
#[ignore = "a minute"]
fn commit_of_three_holds_in_every_order_of_a_crash() {
    holds(&commit::Explored::new(None), &bounds(3, 1, 1, 0));
}

#[test]
#[ignore = "slow: exhaustive search"]
fn commit_bugs_are_caught() {
    for (bug, property, crashes) in [
        (commit::Defect::PreCommitSkipped, commit::AGREEMENT, 2),
        (commit::Defect::DeathIsYes, commit::VALIDITY, 1),
    ] {
        let model = commit::Explored::new(Some(bug));
        violates(&model, &bounds(3, 1, crashes, 0), property, bug.name());
    }
}

#[test]
#[ignore = "slow: exhaustive search"]
fn log_holds_in_every_order_of_messages_and_crashes() {
    for bounds in [bounds(3, 2, 0, 0), bounds(3, 1, 1, 0)] {
        holds(&paxos::Explored::new(None), &bounds);
    }
}

#[test]
#[ignore = "slow: exhaustive search"]
fn log_bugs_are_caught() {
    for (bug, property) in [
        (paxos::Defect::NothingAdopted, paxos::AGREEMENT),
        (paxos::Defect::NeverLearns, paxos::ALIKE),
        (paxos::Defect::NeverRetries, paxos::PROGRESS),
    ] {
        let model = paxos::Explored::new(Some(bug));
        violates(&model, &bounds(3, 1, 1, 0), property, bug.name());
    }
}
