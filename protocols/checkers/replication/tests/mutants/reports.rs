//! Reports of failures, tested with injected bugs.

use crate::altered::{Altered, Fault};
use chatroom_chat_world::chat::broken::{Broken as Teaching, Defect};
use chatroom_chat_world::chat::{Chat, ChatServers, judge, server};
use chatroom_sim::failure::Failure;
use chatroom_sim::generate::Profile;
use chatroom_sim::plan::{Plan, PlanError};
use chatroom_sim::shrink::Budget;
use chatroom_sim::subject::{AnySubject, record, shrink_plan};
use std::path::Path;

const REPLAY: &str = "chatroom sim replay";

/// Returns the failure of the first seed that fails.
fn first<M: Chat>(make: impl Fn(chatroom_chat::Config) -> M + Clone, profile: Profile) -> Failure {
    let subject = ChatServers::new(make);
    let budget = Budget::default();
    (0..100)
        .find_map(|seed| Failure::of_seed(&subject, seed, profile, budget, REPLAY))
        .expect("it is caught")
}

fn check<M: Chat>(make: impl Fn(chatroom_chat::Config) -> M + Clone, mut failure: Failure) {
    let subject = ChatServers::new(make.clone());
    // The shrunk plan violates the same property, and cannot be shrunk further.
    let plan = subject.plan(failure.seed, Profile::Crash);
    let judged = judge(make, &plan).expect("within bounds");
    let found = judged.verdict.violation.expect("it is guilty");
    assert_eq!(found.property, failure.violation.property);
    assert!(failure.plan.events.len() < plan.events.len() / 2);
    let (recorder, again) = record(&subject, &failure.plan).expect("within bounds");
    assert_eq!(again.as_ref(), Some(&failure.violation));
    let shrunk = shrink_plan(&subject, &failure.plan, found.property, Budget::default());
    assert_eq!(shrunk.plan, failure.plan);

    // The report marks the events that violate the property, and only those.
    let events = &failure.violation.events;
    let violating = recorder
        .records
        .iter()
        .filter(|record| events.contains(&record.step));
    let times: Vec<_> = violating.map(|record| record.at.to_string()).collect();
    let marked = failure
        .lines
        .iter()
        .filter_map(|line| line.strip_prefix('>'));
    let marked: Vec<_> = marked
        .filter_map(|line| line.split_whitespace().next())
        .collect();
    assert_eq!(marked, times);
    assert!(failure.to_string().contains("start 0"), "{failure}");

    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("reports-{}", found.property));
    let unsaved = failure.to_string();
    failure.save(&folder).expect("there is room");
    let path = failure.path.clone().expect("it was saved");
    let saved = std::fs::read(&path).expect("it was saved");
    assert_eq!(Plan::parse(&saved), Ok(failure.plan.clone()));
    let said = failure.to_string();
    let mut lines = said.lines();
    let seed = failure.seed;
    let property = found.property;
    assert_eq!(
        lines.next(),
        Some(&*format!("seed {seed} violates {property}"))
    );
    assert_eq!(
        lines.next(),
        Some(&*format!("  {}", failure.violation.text))
    );
    for line in &failure.lines {
        assert_eq!(lines.next(), Some(&*format!("  {line}")));
    }
    let mut lines = lines
        .skip_while(|line| line.starts_with("  the plan sets: ") || line.starts_with("note: "));
    let events = failure.plan.events.len();
    let hosts = failure.plan.hosts;
    let size = format!(
        "shrunk to a plan of {events} lines on {hosts} servers in {} runs",
        failure.runs
    );
    assert_eq!(lines.next(), Some(&*size));
    assert!(said.starts_with(&unsaved) && unsaved.ends_with(&size));
    let path = path.display();
    assert_eq!(lines.next(), Some(&*format!("plan: {path}")));
    assert_eq!(lines.next(), Some(&*format!("replay: {REPLAY} {path}")));
    assert_eq!(lines.next(), None);
    std::fs::remove_dir_all(folder).expect("it is there");
}

#[test]
fn failure_report_has_events_and_minimal_plan() {
    let resent = Altered::make(Fault::ResendsLog);
    check(resent.clone(), first(resent, Profile::Crash));
    let twice = |config| Teaching::new(config, Defect::Twice);
    check(twice, first(twice, Profile::Crash));
}

#[test]
fn a_long_reason_keeps_its_start_and_its_end() {
    let joined = |config| Teaching::new(config, Defect::CutShort);
    let mut failure = first(joined, Profile::Crash);
    for length in (0..700).chain([100_000]) {
        failure.violation.text = format!("left: {}, at log.rs:7", "€".repeat(length));
        let report = failure.to_string();
        let reason = report.lines().nth(1).unwrap();
        assert!(reason.starts_with("  left: ") && reason.ends_with(", at log.rs:7"));
        assert!(reason.len() < 2_020, "{length}");
    }
}

#[test]
fn passing_run_is_not_a_failure() {
    let subject = &ChatServers::new(server);
    let budget = Budget::default();
    assert!(Failure::of_seed(subject, 3, Profile::Crash, budget, REPLAY).is_none());
    let plan = subject.plan(3, Profile::Crash);
    assert!(matches!(
        Failure::of_plan(subject, &plan, budget, REPLAY),
        Ok(None)
    ));
    let mut plan = plan;
    plan.hosts = 0;
    let refused: Result<_, PlanError> = Failure::of_plan(subject, &plan, budget, REPLAY);
    assert!(refused.is_err());
}
