//! Gives a run more time if it has violated a property after some of its timers were dropped, or
//! were left at the horizon. Those might have put things right, as a poll that gives up in the end.
//! A few runs that pass get more time too, since those timers might also have done harm.
//!
//! A *round* is a call that sets a timer or delays a send or task, or a firing of a schedule. An
//! entity normally has 50 after the last call from any client. These runs are repeated with a
//! further month and more rounds:
//!
//! - A run that fails, also with only a schedule left, gets 500 rounds of timers, and 150 of sends
//!   and tasks. So does every 25th seed that passes and begins without a backup.
//! - A run that still fails once shrunk gets 2,000 rounds of timers, and then 10,000 unless those
//!   have lasted two years. It gets 1,200 of sends and tasks.
//!
//! Rounds beyond the 50th end after 100 years, or after two while a client waits. If the shrunk run
//! then passes or has no timer left, the whole run is checked with as many rounds. Otherwise the
//! failure counts.

use super::{ApplicationTest, Counterexample};
use crate::directive::{Directive, Span};
use crate::endless::{CUT_AT_HORIZON, DROPPED_TIMER};
use crate::grid::{HORIZON, ROUNDS, USUAL_ROUNDS};
use crate::simulation::Outcome;
use crate::{DAY, HOUR};
use chatroom_sim::names::Host;
use chatroom_sim::plan::Plan;
use std::io;

/// The rounds that any plan gets, and then those for a shrunk one, which has few entities.
const TIMER_ROUNDS: &[u64] = &[500, 2_000, 10_000];
/// The same if they are of sends or tasks, which cost more to simulate.
const REQUEST_ROUNDS: &[u64] = &[150, 1_200];
/// Timers count as endless once they have had this many rounds, and have gone on for this long.
const ENDLESS_ROUNDS: u64 = 2_000;
const ENDLESS_TIME: u64 = 2 * 366 * DAY;
/// One in so many seeds is prolonged although it passes. That costs as much as ten others.
const PROLONGED_SEEDS: u64 = 25;

impl ApplicationTest {
    /// Returns the run that decides on `plan`, with its own plan.
    pub(super) fn run_with_more_rounds(&mut self, plan: Plan) -> io::Result<(Plan, Outcome)> {
        let (plan, outcome) = self.run_with_all_it_reaches(plan)?;
        let rounds = rounds(&outcome)[0];
        if !fails_unfinished(&outcome) || outcome.history.rounds.limit as u64 >= rounds {
            return Ok((plan, outcome));
        }
        let (longer, later) = self.run_with_all_it_reaches(extended(&plan, rounds))?;
        Ok(if fails_unfinished(&later) {
            (plan, outcome)
        } else {
            (longer, later)
        })
    }

    /// Returns the plan with more rounds, if its run has passed only because timers were dropped.
    pub(super) fn fails_later(
        &mut self,
        plan: &Plan,
        passed: &Outcome,
    ) -> io::Result<Option<Plan>> {
        let history = &passed.history;
        if !plan.seed.is_multiple_of(PROLONGED_SEEDS)
            || history.counts.get(DROPPED_TIMER) == 0
            || history.rounds.limit > USUAL_ROUNDS as usize
            || history.past.is_from_backup()
        {
            return Ok(None);
        }
        let longer = extended(plan, rounds(passed)[0]);
        let violation = self.run(&longer)?.verdict.violation;
        Ok(violation.map(|_| longer))
    }

    /// Returns the rounds with which a failure passes, or fails with no timer left. Returns `None` if
    /// it needs no more than it has, or if its timers are endless.
    pub(super) fn enough_rounds(&mut self, found: &Counterexample) -> io::Result<Option<u64>> {
        if !found.is_unfinished {
            return Ok(None);
        }
        let outcome = self.run(&found.plan)?;
        let had = outcome.history.rounds.limit as u64;
        for &rounds in rounds(&outcome).iter().filter(|rounds| **rounds > had) {
            let (_, later) = self.run_with_all_it_reaches(extended(&found.plan, rounds))?;
            if !fails_unfinished(&later) {
                return Ok(Some(rounds));
            }
            if rounds >= ENDLESS_ROUNDS && later.history.clock() >= ENDLESS_TIME {
                break;
            }
        }
        Ok(None)
    }
}

pub(super) fn fails_unfinished(
    Outcome {
        verdict, history, ..
    }: &Outcome,
) -> bool {
    let left = [DROPPED_TIMER, CUT_AT_HORIZON].map(|name| history.counts.get(name));
    verdict.violation.is_some() && left != [0, 0]
}

fn rounds(Outcome { history, .. }: &Outcome) -> &'static [u64] {
    if history.pending_requests.len() < history.rounds.limit {
        TIMER_ROUNDS
    } else {
        REQUEST_ROUNDS
    }
}

/// Returns the plan with that many rounds and no horizon. A month passes at its end, for the timers
/// that go on until a deadline.
pub(super) fn extended(plan: &Plan, rounds: u64) -> Plan {
    let mut longer = plan.clone();
    longer.notes.remove(HORIZON.name);
    ROUNDS.set(&mut longer, rounds);
    let last = plan.events.iter().map(|event| event.at).max();
    let end = last.unwrap_or_default().max(plan.phases.heal);
    for time in [HOUR, DAY, 30 * DAY] {
        Directive::Pass(Span::Time(time)).add_to(&mut longer, end.as_micros(), Host(0));
    }
    longer
}
