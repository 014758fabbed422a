//! The trial run, which completes a plan with requests and faults that react to the servers.
//!
//! The completed plan repeats the trial run exactly, because each added change is applied at the
//! point where the engine would schedule it if it were already in the plan. So if a checker has
//! watched the trial run and found nothing, the plan need not run again.
//!
//! A plan that still awaits its trial run means something only to the generator that drafted it.
//! Another generator may make the same draft and yet aim other faults, so the draft names its
//! release, and all other releases refuse it.

use super::draft::{self, Draft, Tactic};
use super::nemesis::Nemesis;
use super::{Profile, power_cuts, small};
use crate::engine::{Engine, Outcome, World, panics};
use crate::observer::Observer;
use crate::plan::{Change, Plan, ScheduledChange, excerpt};
use crate::subject::{AnySubject, Subject, prepare};
use chatroom_machine::Instant;

const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The plan of a seed, ready to be checked.
pub(crate) struct Completed<J> {
    pub(crate) plan: Plan,
    /// Whether the subject's edits have cost the plan its trial run, or some of its faults.
    pub(crate) is_weakened: bool,
    /// The checked run of `plan`, if the trial run was one.
    pub(crate) outcome: Option<Outcome<J>>,
}

impl<J> Completed<J> {
    const fn unchecked(plan: Plan, is_weakened: bool) -> Self {
        Self {
            plan,
            is_weakened,
            outcome: None,
        }
    }
}

/// Returns the plan of a seed, with the changes of its trial run. If `is_checked`, a checker watches
/// that run.
pub(crate) fn complete_seed<S: Subject>(
    subject: &S,
    seed: u64,
    profile: Profile,
    is_checked: bool,
) -> Completed<S::Judge> {
    let (plan, draft) = draft::capture(subject, seed, profile);
    let completed = complete(subject, (seed, profile), plan, draft.as_ref(), is_checked);
    match &completed.outcome {
        // A checker that stops the run also stops the nemesis. It may even be wrong, since it was
        // prepared for fewer faults.
        Some(run) if run.violation.is_some() => complete_seed(subject, seed, profile, false),
        Some(_) | None => completed,
    }
}

/// Returns the value of the note that marks a draft.
pub(super) fn note(profile: Profile) -> String {
    format!("{profile} {RELEASE}")
}

/// Returns the profile of a plan that this release has drafted.
pub(crate) fn profile(plan: &Plan) -> Option<Profile> {
    let (profile, release) = plan.notes.get(draft::NOTE)?.split_once(' ')?;
    profile.parse().ok().filter(|_| release == RELEASE)
}

/// Explains why a draft whose note has this value is refused.
pub(crate) fn refusal(value: &str) -> String {
    format!(
        "the note trial-run is {:?}, expected a complete plan: the requests and faults that this \
         note stands for cannot be reproduced, because the release, the workload or the plan has \
         changed. With the code that wrote the plan, save a complete one with `sim shrink`, \
         `sim run --output` or `AnySubject::plan`. To run only the plan's lines, delete the note",
        excerpt(value)
    )
}

/// Returns whether completing a draft gives the plan of its seed.
pub(crate) fn is_reproducible(subject: &dyn AnySubject, plan: &Plan) -> bool {
    // A subject that only ever judges given plans may have no generator.
    let of_seed = |profile| panics::catch(|| subject.plan(plan.seed, profile)).ok();
    let expected = profile(plan).and_then(of_seed);
    expected.is_some() && subject.after_trial_run(plan) == expected
}

/// Completes a plan that a caller has got from [`Subject::plan`]. Returns `None` if it is complete.
pub(crate) fn resume(subject: &impl Subject, plan: &Plan) -> Option<Plan> {
    if !plan.notes.contains_key(draft::NOTE) {
        let has_power_cuts = plan.notes.contains_key(power_cuts::NOTE);
        return has_power_cuts.then(|| settle(plan.clone()));
    }
    // `Plan::check` refuses the draft of another release.
    let profile = profile(plan)?;
    Some(match draft_of(subject, plan, profile) {
        Some(draft) => {
            let seed = (plan.seed, profile);
            complete(subject, seed, plan.clone(), draft.as_ref(), false).plan
        }
        // Nobody can ask the caller what its edits would make of further changes.
        None => settle(plan.clone()),
    })
}

/// Returns whether a plan awaits a trial run that [`resume`] has to leave out.
pub(crate) fn is_lost(subject: &impl Subject, plan: &Plan) -> bool {
    profile(plan).is_some_and(|profile| draft_of(subject, plan, profile).is_none())
}

/// Returns what the generator drafts for `plan`, or `None` if the subject generates another plan.
fn draft_of(subject: &impl Subject, plan: &Plan, profile: Profile) -> Option<Option<Draft>> {
    // A subject that only ever judges given plans may have no generator.
    let (original, draft) = panics::catch(|| draft::capture(subject, plan.seed, profile)).ok()?;
    (original == *plan).then_some(draft)
}

/// Removes the generator's notes from a plan, and puts its changes in order.
fn settle(mut plan: Plan) -> Plan {
    if plan.notes.remove(draft::NOTE).is_some() {
        plan.events.sort_by_key(|event| event.at);
    }
    power_cuts::restore(&mut plan);
    plan
}

fn complete<S: Subject>(
    subject: &S,
    seed: (u64, Profile),
    plan: Plan,
    draft: Option<&Draft>,
    is_checked: bool,
) -> Completed<S::Judge> {
    let wants_trial = plan.notes.contains_key(draft::NOTE);
    let mut plan = settle(plan);
    let Some(draft) = draft.filter(|_| wants_trial) else {
        return Completed::unchecked(plan, wants_trial);
    };
    let generated = settle(draft.plan.clone());
    let is_intact = (plan.hosts, plan.phases.heal) == (generated.hosts, generated.phases.heal)
        && contains(&plan.events, &generated.events);
    // The checked run reports an invalid plan.
    let prepared = is_intact.then(|| prepare(subject, &plan));
    let Some(Ok((world, checker))) = prepared else {
        return Completed::unchecked(plan, true);
    };
    let submit = |added| settle(draft.submit(subject, seed, added));
    let (added, mut outcome) = match &draft.tactic {
        Tactic::Small(material) => (
            small::search(subject, &plan, (draft, material), submit),
            None,
        ),
        _ => run(&world, &plan, draft, is_checked.then_some(checker)),
    };
    plan.events.extend_from_slice(&added);
    plan.events.sort_by_key(|event| event.at);
    let allowed = submit(added);
    let mut is_weakened = false;
    if allowed != plan {
        plan.events.retain(|event| event.change.client().is_none());
        is_weakened = !contains(&allowed.events, &plan.events);
        plan = allowed;
        // Only a violation says something about this seed: that it needs an unchecked trial run.
        outcome = outcome.filter(|run| run.violation.is_some());
    }
    Completed {
        plan,
        is_weakened,
        outcome,
    }
}

/// Returns whether `all` has each of `some`. Both are sorted by time.
fn contains(all: &[ScheduledChange], some: &[ScheduledChange]) -> bool {
    some.iter().all(|event| {
        let later = &all[all.partition_point(|other| other.at < event.at)..];
        let mut simultaneous = later.iter().take_while(|other| other.at == event.at);
        simultaneous.any(|other| other == event)
    })
}

/// Returns the changes that the nemesis makes. With a checker, also runs on to the end of the plan,
/// and returns the outcome.
fn run<W: World, J: Observer<W::Machine>>(
    world: &W,
    plan: &Plan,
    draft: &Draft,
    checker: Option<J>,
) -> (Vec<ScheduledChange>, Option<Outcome<J>>) {
    let is_checked = checker.is_some();
    let describe = |message: &[u8]| world.describe(message);
    let nemesis = Nemesis::new(plan, draft, &describe);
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
