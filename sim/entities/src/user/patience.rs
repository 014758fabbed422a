//! Gives a run more time if it has violated a property after some of its timers were dropped, or
//! were left at the horizon. Those might have put things right, as a poll that gives up in the end.

use super::{ApplicationTest, Counterexample};
use crate::directive::{Directive, Span};
use crate::endless::{CUT_AT_HORIZON, DROPPED_TIMER};
use crate::grid::{HORIZON, ROUNDS};
use crate::simulation::Outcome;
use crate::{DAY, HOUR};
use chatroom_sim::names::Host;
use chatroom_sim::plan::Plan;
use std::io;

/// The rounds that any plan gets, and those for a shrunk one, which has few entities.
const TIMER_ROUNDS: [u64; 2] = [500, 10_000];
/// The same if they are of sends or tasks, which cost more to simulate.
const ERRAND_ROUNDS: [u64; 2] = [150, 600];
/// Timers that have gone on for this long count as endless.
const ENDLESS: u64 = 2 * 366 * DAY;

impl ApplicationTest {
    /// Returns the run that decides on `plan`, with its own plan.
    pub(super) fn run_patiently(&mut self, plan: Plan) -> io::Result<(Plan, Outcome)> {
        let (plan, outcome) = self.run_with_all_it_reaches(plan)?;
        if !may_be_premature(&outcome) {
            return Ok((plan, outcome));
        }
        let (longer, later) = self.run_with_all_it_reaches(extended(&plan, rounds(&outcome)[0]))?;
        Ok(if fails_unfinished(&later) {
            (plan, outcome)
        } else {
            (longer, later)
        })
    }

    /// Returns `first` with more rounds, if those make its `shrunk` form pass. Shrinking has then
    /// swapped its failure for a premature one.
    pub(super) fn with_enough_rounds(
        &mut self,
        first: &Plan,
        shrunk: &Counterexample,
    ) -> io::Result<Option<Plan>> {
        if !shrunk.is_unfinished {
            return Ok(None);
        }
        let outcome = self.run(&shrunk.plan)?;
        if !may_be_premature(&outcome) {
            return Ok(None);
        }
        let [rounds, _] = rounds(&outcome);
        let (_, later) = self.run_with_all_it_reaches(extended(&shrunk.plan, rounds))?;
        Ok(later
            .verdict
            .violation
            .is_none()
            .then(|| extended(first, rounds)))
    }

    /// Returns whether a plan that fails does so only because its timers need very many rounds.
    pub(super) fn passes_in_the_long_run(&mut self, plan: &Plan) -> io::Result<bool> {
        let mut outcome = self.run(plan)?;
        for rounds in rounds(&outcome) {
            if !may_be_premature(&outcome) {
                break;
            }
            outcome = self.run_with_all_it_reaches(extended(plan, rounds))?.1;
            if outcome.verdict.violation.is_none() {
                return Ok(true);
            }
        }
        Ok(false)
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

fn rounds(Outcome { history, .. }: &Outcome) -> [u64; 2] {
    let limit = history.rounds.limit;
    let wanted = if history.errands.len() < limit {
        TIMER_ROUNDS
    } else {
        ERRAND_ROUNDS
    };
    // Few rounds of a weekly schedule make it endless.
    let enough = (ENDLESS / history.clock().max(1) + 1).saturating_mul(limit as u64);
    wanted.map(|rounds| rounds.min(enough))
}

fn may_be_premature(outcome: &Outcome) -> bool {
    fails_unfinished(outcome) && outcome.history.clock() < ENDLESS
}

/// Returns the plan with that many rounds and no horizon. A month passes at its end, for the timers
/// that go on until a deadline.
fn extended(plan: &Plan, rounds: u64) -> Plan {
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
