//! The trial run, which completes a plan with requests and faults that react to the servers.
//!
//! The completed plan repeats the trial run exactly, because each added change is applied at the
//! point where the engine would schedule it if it were already in the plan. So if a checker has
//! watched the trial run and found nothing, the plan need not run again.

use super::draft::{Draft, Tactic, Trial};
use super::nemesis::Nemesis;
use super::small;
use crate::engine::{Engine, Outcome, World};
use crate::observer::Observer;
use crate::plan::{Change, Plan, ScheduledChange};
use crate::subject::{AnySubject, Subject, judged, prepare};
use crate::sweep::Verdict;
use chatroom_machine::Instant;
use std::fmt;

/// Returns the plan of a draft, with the changes of its trial run. If `is_checked`, a checker watches
/// that run, and the verdict on the plan is returned too if it is known by then.
pub(crate) fn complete<S: Subject>(
    subject: &S,
    draft: &Draft<'_>,
    is_checked: bool,
) -> (Plan, Option<Verdict>) {
    let plan = &draft.plan;
    let Some((trial, finish)) = &draft.trial else {
        return (plan.clone(), None);
    };
    let finish = |added: &[ScheduledChange]| finish(plan.clone(), added);
    if let Tactic::Small(material) = &trial.tactic {
        return small::search(subject, plan, (trial, material), finish);
    }
    let Ok((world, checker)) = prepare(subject, plan) else {
        // Whoever runs the plan gets the error.
        return (plan.clone(), None);
    };
    let (added, outcome) = run(&world, plan, trial, is_checked.then_some(checker));
    let completed = finish(&added);
    if outcome.as_ref().is_some_and(|run| run.violation.is_some()) {
        return match failure(subject, &completed) {
            Some(verdict) => (completed, Some(verdict)),
            // The checker was prepared for fewer faults, and has stopped the nemesis for nothing.
            None => complete(subject, draft, false),
        };
    }
    // The trial run lacked whatever an operator does about its lost disks.
    let is_same_run = completed.events.len() == plan.events.len() + added.len();
    let outcome = outcome.filter(|_| is_same_run);
    (completed, outcome.map(|run| judged::<S>(run).verdict))
}

/// Returns the verdict on a plan, if it is a violation.
pub(super) fn failure(subject: &impl Subject, plan: &Plan) -> Option<Verdict> {
    let verdict = subject.verdict(plan).ok();
    verdict.filter(|verdict| verdict.violation.is_some())
}

/// Returns the changes that the nemesis makes. With a checker, also runs on to the end of the plan,
/// and returns the outcome.
fn run<W: World, J: Observer<W::Machine>>(
    world: &W,
    plan: &Plan,
    trial: &Trial,
    checker: Option<J>,
) -> (Vec<ScheduledChange>, Option<Outcome<J>>) {
    let is_checked = checker.is_some();
    let describe = |message: &[u8], out: &mut dyn fmt::Write| world.describe_to(message, out);
    let nemesis = Nemesis::new(plan, trial, &describe);
    let mut engine = Engine::new(world, plan, (nemesis, checker))
        .without_hash()
        .without_backtrace();
    if !is_checked {
        engine = engine.without_invariants();
    }
    let added = direct(&mut engine);
    if is_checked {
        engine.run_until(Instant::from_micros(u64::MAX));
    }
    (added, engine.finish().try_map(|(_, checker)| checker))
}

/// Watches a trial run, and decides on its requests and faults.
pub(super) trait Director {
    /// Returns when it acts next, in microseconds, or `None` if it is done.
    fn next_at(&self) -> Option<u64>;

    /// Acts, and returns the change to make, if any.
    fn act(&mut self) -> Option<Change>;
}

/// Runs the engine until its director is done, and returns the director's changes.
pub(super) fn direct<'a, D: Director + 'a, J: 'a>(
    engine: &mut Engine<'a, (D, J)>,
) -> Vec<ScheduledChange> {
    engine.detect_floods();
    let mut added = Vec::new();
    loop {
        let Some(at) = engine.observer().0.next_at() else {
            return added;
        };
        if engine.try_advance(at) {
            let change = engine.observer().0.act();
            if let Some(change) = change {
                engine.apply(&change);
                let at = Instant::from_micros(at);
                added.push(ScheduledChange { at, change });
            }
        } else if !engine.step() {
            return added;
        }
    }
}

/// Returns the longest time that a message travels without faults.
pub(super) fn flight(plan: &Plan) -> u64 {
    (plan.net.latency + plan.net.jitter).as_micros()
}
