//! The interface to a system under test. It gives sweeps, the shrinker and the command line a plan
//! for each seed, a world that creates the machines, and a checker.
//!
//! To simulate servers of your own, implement three traits. [`World`] creates the servers,
//! [`Commands`](crate::generate::Commands) generates the requests and says which faults the
//! protocol tolerates, and [`Subject`] combines them with a checker.
//!
//! The checker should pass every event to a [`Recovery`](crate::recovery::Recovery), and ask it when
//! progress is due. It must not derive deadlines from the plan, since shrinking removes restarts and
//! repairs. It should record whatever it skips as a [waiver](crate::waiver), so that passes report it.

mod erased;
mod recording;

pub use erased::erased;

use crate::engine::flood::FLOOD;
use crate::engine::{Engine, INVARIANT, Outcome, World};
use crate::generate::{Draft, Profile, trial};
use crate::observer::{Observer, Violation};
use crate::plan::{FLOOD_LIMIT_NOTE, INVARIANT_INTERVAL_NOTE, Phases, Plan, PlanError};
use crate::shrink::{Budget, Meter, Shrunk, shrink, shrink_before};
use crate::sometimes::Sometimes;
use crate::sweep::Verdict;
use crate::sweep::watch::Watch;
use crate::trace::{Record, Recorder};
use crate::waiver::PROTOCOL;
use chatroom_machine::Instant;

/// A system under test: a protocol's servers, with a plan generator and a checker.
pub trait Subject {
    /// Creates the machines.
    type World: World;
    /// The checker, which observes a run and reports violations of the protocol's properties.
    /// It learns from [`Recovery`](crate::recovery::Recovery) when it may demand progress.
    type Judge: Observer<<Self::World as World>::Machine>;

    /// Returns the draft of a seed's plan, which [`AnySubject::plan`] completes. It comes from the
    /// [generator](crate::generate), or from `plan.into()`. Its plan must be within bounds and
    /// accepted by [`prepare`](Self::prepare).
    fn draft(&self, seed: u64, profile: Profile) -> Draft<'_>;

    /// Creates the world and the checker for a plan.
    ///
    /// # Errors
    /// The plan is unsuitable for this protocol.
    fn prepare(&self, plan: &Plan) -> Result<(Self::World, Self::Judge), PlanError>;

    /// Returns whether a sweep may check a [trial run](crate::generate), instead of simulating the
    /// seed a second time. The checker is then prepared for a plan that lacks the faults and requests
    /// of the trial run, and learns of them from [`Event::Change`](crate::observer::Event::Change).
    ///
    /// Return true unless the checker would overlook a violation that way. A false alarm only costs
    /// time, since every violation is confirmed with the completed plan.
    fn checks_trial_runs(&self) -> bool {
        false
    }

    /// Returns the profile for a user who names none. It has only faults that the protocol tolerates.
    fn default_profile(&self) -> Profile {
        Profile::Swarm
    }

    /// Returns the command-line options that select this subject, each preceded by a space.
    fn options(&self) -> String {
        String::new()
    }

    /// Returns warnings about a plan, one sentence each. The plan is run nevertheless.
    #[must_use]
    fn advice(plan: &Plan) -> Vec<String> {
        let _ = plan;
        Vec::new()
    }

    /// Returns the keys of all notes that the subject itself reads, so that a replay can warn of any
    /// other. By default they are unknown, and only misspelt notes get a warning.
    fn known_notes(&self) -> Option<&[&str]> {
        None
    }

    /// Returns whether its user can call `Simulation::early_faults`, so that a report may advise that.
    fn offers_quiet_start(&self) -> bool {
        false
    }

    /// Returns the checker's coverage counters and waivers at the end of a run.
    fn sometimes(checker: Self::Judge) -> Sometimes {
        drop(checker);
        Sometimes::new()
    }

    /// Returns the entry that a trace record adds to its server's log, which is shown beside a
    /// diagram.
    #[must_use]
    fn log(record: &Record) -> Option<String> {
        let _ = record;
        None
    }
}

/// A type-erased [`Subject`], so that sweeps, the shrinker and the command line are compiled once
/// for all protocols.
pub trait AnySubject {
    /// Returns the plan of a seed: its [draft](Subject::draft), with the changes from [a trial
    /// run](crate::generate).
    fn plan(&self, seed: u64, profile: Profile) -> Plan;

    /// Returns the [`verdict`](Self::verdict) on the [`plan`](Self::plan) of a seed. A subject that
    /// [checks its trial runs](Subject::checks_trial_runs) mostly needs only one run for that.
    ///
    /// # Errors
    /// The seed's plan is out of bounds.
    fn seed_verdict(&self, seed: u64, profile: Profile) -> Result<Verdict, PlanError> {
        self.verdict(&self.plan(seed, profile))
    }

    /// Runs a plan and checks it.
    ///
    /// # Errors
    /// The plan is out of bounds, or unsuitable for this protocol.
    fn judge(&self, plan: &Plan) -> Result<Judged, PlanError>;

    /// Like [`judge`](Self::judge), but faster, since it does not compute the hash of the run.
    ///
    /// # Errors
    /// The plan is out of bounds, or unsuitable for this protocol.
    fn verdict(&self, plan: &Plan) -> Result<Verdict, PlanError> {
        self.judge(plan).map(|judged| judged.verdict)
    }

    /// Runs a plan, checks it and records everything.
    ///
    /// # Errors
    /// The plan is out of bounds, or unsuitable for this protocol.
    fn record(&self, plan: &Plan) -> Result<(Recorder, Option<Violation>), PlanError> {
        self.record_with(plan, Recorder::default())
    }

    /// Like [`record`](Self::record), with an empty recorder that may keep only an excerpt.
    ///
    /// # Errors
    /// The plan is out of bounds, or unsuitable for this protocol.
    fn record_with(
        &self,
        plan: &Plan,
        recorder: Recorder,
    ) -> Result<(Recorder, Option<Violation>), PlanError>;

    /// See [`Subject::offers_quiet_start`].
    fn offers_quiet_start(&self) -> bool {
        false
    }

    /// See [`Subject::default_profile`].
    fn default_profile(&self) -> Profile {
        Profile::Swarm
    }

    /// See [`Subject::options`].
    fn options(&self) -> String;

    /// Returns [`Subject::advice`], and warnings about the parts of the plan that have no effect.
    fn advice(&self, plan: &Plan) -> Vec<String>;

    /// See [`Subject::log`].
    fn log(&self, record: &Record) -> Option<String>;
}

impl<S: Subject> AnySubject for S {
    fn plan(&self, seed: u64, profile: Profile) -> Plan {
        trial::complete(self, &self.draft(seed, profile), self.checks_trial_runs()).0
    }

    fn seed_verdict(&self, seed: u64, profile: Profile) -> Result<Verdict, PlanError> {
        let draft = self.draft(seed, profile);
        match trial::complete(self, &draft, self.checks_trial_runs()) {
            (_, Some(verdict)) => Ok(verdict),
            (plan, None) => self.verdict(&plan),
        }
    }

    fn judge(&self, plan: &Plan) -> Result<Judged, PlanError> {
        run_observed(self, plan, true).map(judged::<S>)
    }

    fn verdict(&self, plan: &Plan) -> Result<Verdict, PlanError> {
        run_observed(self, plan, false).map(|outcome| judged::<S>(outcome).verdict)
    }

    fn record_with(
        &self,
        plan: &Plan,
        recorder: Recorder,
    ) -> Result<(Recorder, Option<Violation>), PlanError> {
        recording::record(self, plan, recorder)
    }

    fn offers_quiet_start(&self) -> bool {
        Subject::offers_quiet_start(self)
    }

    fn default_profile(&self) -> Profile {
        Subject::default_profile(self)
    }

    fn options(&self) -> String {
        Subject::options(self)
    }

    fn advice(&self, plan: &Plan) -> Vec<String> {
        let mut advice = S::advice(plan);
        advice.extend(plan.unused_parts(self.known_notes()));
        advice
    }

    fn log(&self, record: &Record) -> Option<String> {
        S::log(record)
    }
}

/// The result of a checked run.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Judged {
    /// The violation, if any, the coverage counters, and the number of events and the time
    /// simulated.
    pub verdict: Verdict,
    /// A hash of everything that happened.
    pub hash: u64,
}

impl Judged {
    /// Creates the result of a run, for an [`AnySubject`] that drives the engine itself.
    #[must_use]
    pub const fn new(verdict: Verdict, hash: u64) -> Self {
        Self { verdict, hash }
    }
}

/// Checks a plan's bounds, and creates its world and its checker.
pub(crate) fn prepare<S: Subject>(
    subject: &S,
    plan: &Plan,
) -> Result<(S::World, S::Judge), PlanError> {
    plan.check()?;
    subject.prepare(plan)
}

/// Runs a plan with the checker.
fn run_observed<S: Subject>(
    subject: &S,
    plan: &Plan,
    has_hash: bool,
) -> Result<Outcome<S::Judge>, PlanError> {
    let (world, checker) = prepare(subject, plan)?;
    // Of the many runs that find and shrink a failure, only the recorded one prints a backtrace.
    let engine = Engine::new(&world, plan, checker).without_backtrace();
    Ok(if has_hash {
        engine.run()
    } else {
        engine.without_hash().run()
    })
}

pub(crate) fn judged<S: Subject>(outcome: Outcome<S::Judge>) -> Judged {
    let mut sometimes = S::sometimes(outcome.observer);
    sometimes.merge(&outcome.waivers);
    sometimes.activity.merge(&outcome.activity);
    Judged {
        verdict: Verdict {
            violation: outcome.violation,
            sometimes,
            events: outcome.steps,
            simulated: outcome.ended.as_micros(),
        },
        hash: outcome.hash,
    }
}

/// Runs a plan and checks it.
///
/// # Errors
/// The plan is out of bounds, or unsuitable for this protocol.
pub fn judge(subject: &dyn AnySubject, plan: &Plan) -> Result<Judged, PlanError> {
    subject.judge(plan)
}

/// Runs the plan of a seed.
///
/// # Panics
/// If the generator creates a plan that is out of bounds.
pub fn run_seed(subject: &dyn AnySubject, seed: u64, profile: Profile) -> Judged {
    generated(seed, subject.judge(&subject.plan(seed, profile)))
}

/// Generates, runs and checks the plan of a seed. Unlike [`run_seed`], it saves the time of hashing
/// the run.
///
/// # Panics
/// If the generator creates a plan that is out of bounds.
pub fn sweep_seed(subject: &dyn AnySubject, seed: u64, profile: Profile) -> Verdict {
    let mut verdict = generated(seed, subject.seed_verdict(seed, profile));
    if profile == Profile::Bytes {
        // This profile asks only whether servers panic, hang or flood the network.
        verdict.sometimes.accept_unchecked(PROTOCOL);
    }
    verdict
}

fn generated<T>(seed: u64, result: Result<T, PlanError>) -> T {
    result.unwrap_or_else(|error| panic!("the plan of seed {seed} is out of bounds: {error}"))
}

/// Runs a plan, checks it and records everything.
///
/// # Errors
/// The plan is out of bounds, or unsuitable for this protocol.
pub fn record(
    subject: &dyn AnySubject,
    plan: &Plan,
) -> Result<(Recorder, Option<Violation>), PlanError> {
    let (mut recorder, violation) = subject.record(plan)?;
    // A subject that drives the engine itself has not done this.
    recorder.name_messages(&|_| None);
    Ok((recorder, violation))
}

/// Shrinks a plan while it still violates `property`. If an assertion has failed, it must remain the
/// same one.
///
/// The [default budget](Budget::default) ends after a number of simulated events, so that the result
/// does not depend on the computer or its load. Long shrinking reports its progress on standard error.
///
/// The result may have another seed. If it violates an invariant, it checks them after every input.
pub fn shrink_plan(
    subject: &dyn AnySubject,
    plan: &Plan,
    property: &str,
    budget: Budget,
) -> Shrunk {
    let begin = std::time::Instant::now();
    let meter = Meter::new(plan.seed, budget);
    let shrunk = shrink_as_it_is(subject, plan, property, budget, &meter);
    // Otherwise a report would blame whichever input happened to precede the check.
    let mut exact = shrunk.plan.clone();
    exact.add_note(INVARIANT_INTERVAL_NOTE, 1);
    let still_fails = || {
        let violation = subject
            .verdict(&exact)
            .ok()
            .and_then(|verdict| verdict.violation);
        violation.is_some_and(|violation| violation.property == property)
    };
    if property != INVARIANT || budget.runs == 0 || exact == shrunk.plan || !still_fails() {
        return shrunk;
    }
    let rest = Budget {
        runs: budget.runs.saturating_sub(shrunk.runs),
        time: budget.time.saturating_sub(begin.elapsed()),
    };
    let mut again = shrink_as_it_is(subject, &exact, property, rest, &meter);
    again.runs += shrunk.runs;
    again
}

fn shrink_as_it_is(
    subject: &dyn AnySubject,
    plan: &Plan,
    property: &str,
    budget: Budget,
    meter: &Meter,
) -> Shrunk {
    if budget.runs == 0 {
        return shrink(plan, budget, &mut |_| false);
    }
    let watch = Watch::new(None);
    let _watched = watch.enter(plan.seed);
    let original = (property != FLOOD)
        .then(|| subject.verdict(plan).ok())
        .flatten();
    let violation = original
        .as_ref()
        .and_then(|verdict| verdict.violation.as_ref());
    let place = violation
        .filter(|violation| violation.property == property)
        .and_then(Violation::place);
    let mut fails = |plan: &Plan| {
        subject.verdict(plan).is_ok_and(|verdict| {
            meter.count(plan, verdict.events);
            verdict.violation.is_some_and(|violation| {
                violation.property == property && (place.is_none() || violation.place() == place)
            })
        })
    };
    let is_exhausted = || meter.is_exhausted();
    match &original {
        Some(verdict) => {
            let failed_at = Instant::from_micros(verdict.simulated);
            let mut shrunk = shrink_before(plan, failed_at, budget, &is_exhausted, &mut fails);
            restore_phases(subject, &mut shrunk.plan, plan.phases);
            shrunk
        }
        None if property == FLOOD => shrink_flood(plan, budget, &is_exhausted, &mut fails),
        None => shrink(plan, budget, &mut fails),
    }
}

/// Gives a plan that fails before its end the phases that it had before shrinking. The failing run
/// stays the same, and correct servers get the time that their checks at the end need.
fn restore_phases(subject: &dyn AnySubject, plan: &mut Plan, phases: Phases) {
    let failure = |plan: &Plan| {
        let verdict = subject.verdict(plan).ok()?;
        Some((verdict.violation?.property, verdict.simulated))
    };
    let mut longer = plan.clone();
    longer.phases = phases;
    if longer != *plan && failure(&longer) == failure(plan) {
        *plan = longer;
    }
}

/// Shrinks a flood. Each run of one takes seconds, so candidates are tried with a fraction of the
/// limit, and only the result is confirmed with all of it.
fn shrink_flood(
    plan: &Plan,
    budget: Budget,
    is_exhausted: &dyn Fn() -> bool,
    floods: &mut dyn FnMut(&Plan) -> bool,
) -> Shrunk {
    let low_limit = (plan.flood_limit() / 50).to_string();
    let mut candidates = Vec::new();
    let mut shrunk = shrink_before(
        plan,
        plan.phases.end,
        budget,
        is_exhausted,
        &mut |candidate| {
            // A run that is just long enough for the low limit would not reach the real one.
            if candidate.phases.end < plan.phases.end {
                return false;
            }
            let mut quick = candidate.clone();
            let key = FLOOD_LIMIT_NOTE.to_owned();
            quick.notes.insert(key, low_limit.clone());
            let is_kept = floods(&quick);
            if is_kept {
                candidates.push(candidate.clone());
            }
            is_kept
        },
    );
    // The candidates get ever smaller, and the last ones may flood too little.
    while let Some(candidate) = candidates.last() {
        shrunk.runs += 1;
        if floods(candidate) {
            break;
        }
        shrunk.minimal = false;
        candidates.truncate(candidates.len() / 2);
    }
    shrunk.plan = candidates.pop().unwrap_or_else(|| plan.clone());
    shrunk
}
