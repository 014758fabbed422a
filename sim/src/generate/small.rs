//! Small runs: a few conflicting requests, faults between single messages, and then reads.
//!
//! In a long run, later writes cover the damage of a race before any client sees it. A small run
//! costs a fraction of a long one, so a seed tries several, and its plan is the first that fails.

use super::draft::{Tactic, Trial};
use super::race::Race;
use super::schedule::Schedule;
use super::trial::{complete, direct, failure};
use super::{Commands, Families, MS, PlanBuilder, Profile, WARM_UP};
use crate::engine::{Engine, World};
use crate::linearizability::COMPLETED;
use crate::observer::Observer;
use crate::plan::{Plan, ScheduledChange};
use crate::random::Choice;
use crate::subject::{AnySubject, Subject, prepare};
use crate::sweep::Verdict;
use chatroom_machine::{Instant, ListenerId};
use std::fmt;

/// How long after the warm-up a small run must be over, in microseconds.
pub(super) const TIME: u64 = 8_000 * MS;
/// The numbers of servers. Quorums of different sizes need many servers to differ.
pub(super) const HOSTS: [u16; 16] = [2, 3, 3, 3, 3, 3, 4, 5, 5, 5, 6, 6, 6, 7, 7, 7];
/// How many runs a seed tries, whatever they cost.
const MIN_RUNS: u64 = 4;
const WRITES: usize = 16;
/// The reads besides those at the end.
const EARLY_READS: usize = 16;

/// What the small runs of a seed may consist of.
#[derive(Clone, Debug)]
pub(super) struct Material {
    /// See [`Shares::small_work`](super::Shares::small_work).
    work: u64,
    /// A seed with one long run, and its profile.
    long_run: (u64, Profile),
    pub(super) families: Families,
    pub(super) has_volumes: bool,
    /// When the first step may happen, in microseconds.
    pub(super) earliest: u64,
    pub(super) listener: ListenerId,
    pub(super) greeting: Option<&'static [u8]>,
    pub(super) writes: Vec<Vec<u8>>,
    pub(super) early_reads: Vec<Vec<u8>>,
    /// Two for each server.
    pub(super) last_reads: Vec<Vec<u8>>,
}

impl<C: Commands> PlanBuilder<'_, C> {
    pub(super) fn small_runs(&self, profile: Profile) -> Tactic {
        let is_long = |seed: &u64| {
            Schedule::draw::<C>(profile, Choice::seed(*seed).on(C::NAME)) != Schedule::Small
        };
        let mut seeds = (0..).map(|index| self.choice.on("long run").at(index).bits());
        let long_seed = seeds.find(is_long).expect("most seeds are long");
        let mut indices = 0..;
        let mut requests = |count, is_read| {
            let choice = |index| self.choice.on("small requests").at(index);
            let request = |index| self.commands.small_request(is_read, choice(index));
            indices.by_ref().take(count).map(request).collect()
        };
        Tactic::Small(Material {
            work: C::SHARES.small_work.into(),
            long_run: (long_seed, profile),
            families: self.families,
            has_volumes: self.faults.has_volumes,
            earliest: if self.faults.early_faults { 0 } else { WARM_UP },
            listener: C::LISTENER,
            greeting: self.commands.greeting(0),
            writes: requests(WRITES, false),
            early_reads: requests(EARLY_READS, true),
            last_reads: requests(2 * usize::from(self.plan.hosts), true),
        })
    }
}

/// A small run that was tried.
struct Attempt {
    added: Vec<ScheduledChange>,
    ended: Instant,
    /// Its number of events.
    work: u64,
    /// Whether the checker has objected. It may be wrong, since it was prepared for another plan.
    is_suspect: bool,
    /// Whether one of its last reads got no reply.
    is_stalled: bool,
}

/// Tries small runs on `plan`, and returns the one that becomes the seed's, with its verdict if it
/// fails. `finish` returns the complete plan with some changes.
pub(super) fn search<S: Subject>(
    subject: &S,
    plan: &Plan,
    (trial, material): (&Trial, &Material),
    finish: impl Fn(&[ScheduledChange]) -> Plan,
) -> (Plan, Option<Verdict>) {
    let mut kept: Option<Attempt> = None;
    let mut work = 0;
    let mut budget = 0;
    for number in 0.. {
        // A long run of one protocol costs as much as 10 small ones, and that of another as much as 50.
        // So the budget is a multiple of a measured long run. A seed that fails early does not pay
        // for measuring one.
        if number == MIN_RUNS {
            match long_run(subject, plan.seed, material.long_run) {
                Some((plan, long)) if long.violation.is_some() => return (plan, Some(long)),
                Some((_, long)) => budget = material.work * racing_events(&long),
                None => {}
            }
        }
        if number >= MIN_RUNS && work >= budget {
            break;
        }
        let choice = trial.choice.on("small runs").at(number);
        let Some(attempt) = attempt(subject, plan, (trial, material), choice) else {
            break;
        };
        if attempt.is_suspect {
            let completed = finish(&attempt.added);
            if let Some(verdict) = failure(subject, &completed) {
                return (completed, Some(verdict));
            }
        }
        work += attempt.work.max(1);
        // Only the seed's plan goes on until the servers must have recovered. A run whose reads
        // have stalled is the likeliest to violate liveness then.
        if kept.as_ref().is_none_or(|kept| !kept.is_stalled) {
            kept = Some(attempt);
        }
    }
    let added = kept.map(|attempt| attempt.added).unwrap_or_default();
    (finish(&added), None)
}

/// Simulates the long run of another seed as a plan of `seed`.
fn long_run<S: Subject>(
    subject: &S,
    seed: u64,
    (other, profile): (u64, Profile),
) -> Option<(Plan, Verdict)> {
    let mut draft = subject.draft(other, profile);
    draft.plan.seed = seed;
    let (plan, verdict) = complete(subject, &draft, subject.checks_trial_runs());
    let verdict = verdict.or_else(|| subject.verdict(&plan).ok())?;
    Some((plan, verdict))
}

/// Scales a run's events by the fraction of replies that completed an operation, because requests to
/// different servers hardly race if only a leader accepts them. If no model has seen an operation
/// complete, the fraction is taken to be a half.
fn racing_events(run: &Verdict) -> u64 {
    let answered = run.sometimes.activity.answered.max(1);
    match run.sometimes.iter().find(|(name, _)| *name == COMPLETED) {
        Some((_, completed)) => run.events * completed.min(answered) / answered,
        None => run.events / 2,
    }
}

/// Returns `None` if the subject refuses the plan.
fn attempt<S: Subject>(
    subject: &S,
    plan: &Plan,
    source: (&Trial, &Material),
    choice: Choice,
) -> Option<Attempt> {
    let (world, checker) = prepare(subject, plan).ok()?;
    let is_watched = subject.checks_trial_runs();
    let mut attempt = run(&world, plan, source, choice, is_watched.then_some(checker));
    if !is_watched {
        let mut short = plan.clone();
        short.events.extend_from_slice(&attempt.added);
        short.events.retain(|event| event.at <= attempt.ended);
        short.events.sort_by_key(|event| event.at);
        short.end_at(attempt.ended);
        attempt.is_suspect = failure(subject, &short).is_some();
    }
    Some(attempt)
}

fn run<W: World, J: Observer<W::Machine>>(
    world: &W,
    plan: &Plan,
    (trial, material): (&Trial, &Material),
    choice: Choice,
    checker: Option<J>,
) -> Attempt {
    let describe = |message: &[u8], out: &mut dyn fmt::Write| world.describe_to(message, out);
    let race = Race::new(plan, (trial, material), choice, &describe);
    let mut engine = Engine::new(world, plan, (race, checker))
        .without_hash()
        .without_backtrace();
    if trial.has_message_faults {
        engine.expect_message_faults();
    }
    let added = direct(&mut engine);
    engine.end_now();
    let outcome = engine.finish();
    Attempt {
        added,
        ended: outcome.ended,
        work: outcome.steps,
        is_suspect: outcome.violation.is_some(),
        is_stalled: outcome.observer.0.is_stalled(),
    }
}

#[test]
fn refusals_reduce_the_budget_for_small_runs() {
    let mut run = Verdict {
        events: 1_000,
        ..Verdict::default()
    };
    run.sometimes.activity.answered = 40;
    assert_eq!(racing_events(&run), 500);
    for (more, events) in [(1, 25), (9, 250), (30, 1_000)] {
        run.sometimes.add(COMPLETED, more);
        assert_eq!(racing_events(&run), events);
    }
}
