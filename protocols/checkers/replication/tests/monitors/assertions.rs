//! What every protocol's monitor must do. The tests of `chatroom-agents-checker` include this file too.

use chatroom_sim::generate::Profile;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::subject::{AnySubject, sweep_seed};

/// Searches end at the first success, which usually takes a few seeds.
const MAX_SEEDS: u64 = 1_000;

pub(super) fn assert_finds(subject: &dyn AnySubject, property: &str) {
    let found = (0..MAX_SEEDS)
        .filter_map(|seed| sweep_seed(subject, seed, Profile::Swarm).violation)
        .find(|violation| violation.property == property);
    let found = found.unwrap_or_else(|| panic!("{} never breaks {property}", subject.options()));
    assert!(!found.events.is_empty(), "{found:?}");
}

pub(super) fn assert_decodes(subject: &dyn AnySubject) {
    let cases = [
        "monitored a promise",
        "monitored a reported vote",
        "monitored a proposal",
        "monitored a decision",
        "monitored a recovery",
    ];
    let mut sometimes = Sometimes::new();
    let is_covered = (0..MAX_SEEDS).any(|seed| {
        let verdict = sweep_seed(subject, seed, Profile::Crash);
        assert_eq!(verdict.violation, None, "seed {seed}");
        sometimes.merge(&verdict.sometimes);
        cases.iter().all(|case| sometimes.get(case) > 0)
    });
    assert!(is_covered, "{}: {sometimes:?}", subject.options());
}
