//! Checks `findings.txt`: each injected bug has a line there, its pinned seed exposes it, and a
//! sweep reports a property that `sim broken` lists.

use super::saved_plans::bugs_with_a_plan;
use super::{Setup, assert_none, with_and_without};
use crate::findings::{Finding, listing};
use crate::simulations::{Protocol, Simulation};
use chatroom_sim::subject::sweep_seed;
use std::collections::BTreeSet;

const REMEDY: &str = "After ./build, `tools/bench/detection.py --first 0 --pin [BUG...]` updates \
                      the seeds and properties in cli/sim/src/findings.txt.";

#[test]
fn the_table_has_every_injected_bug_once() {
    let bugs = Protocol::all().flat_map(|protocol| Simulation::new(protocol, None, None).bugs);
    let bugs: BTreeSet<_> = bugs.map(|(name, _)| name).collect();
    let mut listed: Vec<_> = Finding::all().map(|finding| finding.bug).collect();
    listed.sort_unstable();
    assert_eq!(listed, bugs.into_iter().collect::<Vec<_>>(), "{REMEDY}");
}

/// Returns the property that a bug's pinned seed violates, with the bug or without it.
fn violated(finding: &Finding, has_bug: bool) -> Option<&'static str> {
    let setup = Setup::new(&finding.options);
    let [buggy, correct] = with_and_without(&setup.servers, finding.bug);
    let subject = if has_bug { buggy } else { correct };
    let violation = sweep_seed(&*subject, finding.seed?, setup.profile(&*subject)).violation?;
    Some(violation.property)
}

fn assert_pinned_seeds_expose(findings: impl Iterator<Item = Finding>) {
    let pinned = findings.filter(|finding| finding.seed.is_some());
    let problems = pinned.filter_map(|finding| match violated(&finding, true) {
        Some(property) if finding.properties.contains(&property) => None,
        other => Some(format!("{finding:?}: it violates {other:?}")),
    });
    assert_none(problems, REMEDY);
}

#[test]
fn each_bug_without_a_saved_plan_is_exposed_by_its_pinned_seed() {
    let saved = bugs_with_a_plan();
    assert_pinned_seeds_expose(Finding::all().filter(|finding| !saved.contains(finding.bug)));
}

#[test]
#[ignore = "slow: the saved plans show the same bugs in shorter runs"]
fn each_bug_with_a_saved_plan_is_exposed_by_its_pinned_seed() {
    let saved = bugs_with_a_plan();
    assert_pinned_seeds_expose(Finding::all().filter(|finding| saved.contains(finding.bug)));
}

#[test]
#[ignore = "slow: runs every pinned seed again"]
fn each_pinned_seed_passes_without_its_bug() {
    for finding in Finding::all() {
        assert_eq!(violated(&finding, false), None, "{finding:?}");
    }
}

#[test]
#[ignore = "slow: searches for every injected bug"]
fn every_sweep_reports_a_listed_property() {
    let mut problems = Vec::new();
    for finding in Finding::all() {
        for options in BTreeSet::from([&[][..], &finding.options]) {
            let setup = Setup::new(options);
            let [buggy, _] = with_and_without(&setup.servers, finding.bug);
            let first = (0..40)
                .find_map(|seed| sweep_seed(&*buggy, seed, setup.profile(&*buggy)).violation);
            if let Some(violation) = first
                && !finding.properties.contains(&violation.property)
            {
                problems.push(format!(
                    "{finding:?}: {} with {options:?}",
                    violation.property
                ));
            }
        }
    }
    assert_none(problems, REMEDY);
}

#[test]
fn a_bug_of_paxos_changes_nothing_else_in_the_store() {
    let setup = Setup::new(&["--protocol", "kv"]);
    let [buggy, _] = with_and_without(&setup.servers, "copy-unnoticed");
    // Ids must stay unique after all disks are lost.
    let verdicts = (0..100).map(|seed| sweep_seed(&*buggy, seed, setup.profile(&*buggy)));
    let mut verdicts = verdicts.inspect(|verdict| assert_eq!(verdict.violation, None));
    assert!(
        verdicts.any(|verdict| verdict.sometimes.get("refused an id of an earlier history") > 0)
    );
}

#[test]
fn the_listing_has_properties_and_the_options_that_a_sweep_needs() {
    let lines = listing(&[("gap", "Drops."), ("read-locally", "Reads.")]);
    assert_eq!(
        lines,
        [
            "gap           3-fifo,11-accuracy  Drops.",
            "read-locally  own,linearizable    Reads. [sweep with --order total]",
        ]
    );
}
