//! Which handlers and background tasks the simulated supervisors delay, repeat or fail on purpose.

use crate::MS;
use crate::directive::Fault;
use crate::grid::{FAILURES, REPEATS, SLOW};
use crate::message::Target;
use chatroom_sim::plan::{Plan, PlanError};
use chatroom_sim::random::Choice;
use std::collections::BTreeSet;

/// How long a slow run takes, not counting the time that is skipped meanwhile.
pub(crate) const SLOW_RUN: u64 = 800 * MS;
/// The maximum number of slow calls and attempts in a run.
const MAX_SLOW_RUNS: usize = 6;

pub(crate) struct Faults {
    choice: Choice,
    repeat_rate: u32,
    slow_rate: u32,
    failure_rate: u32,
    /// The plan's faults so far, and those drawn at the rates.
    pub(crate) in_force: BTreeSet<(Fault, Target)>,
    slow_runs: usize,
    /// When timers should overtake a slow run.
    pub(crate) overtake_at: Option<u64>,
}

impl Faults {
    pub(crate) fn new(plan: &Plan) -> Result<Self, PlanError> {
        Ok(Self {
            choice: Choice::seed(plan.seed).on("supervisors"),
            repeat_rate: REPEATS.get(plan)?,
            slow_rate: SLOW.get(plan)?,
            failure_rate: FAILURES.get(plan)?,
            in_force: BTreeSet::new(),
            slow_runs: 0,
            overtake_at: None,
        })
    }

    pub(crate) fn draw_for_handler(&mut self, target: &Target) {
        self.draw(Fault::Repeat, self.repeat_rate, target);
        self.draw(Fault::Slow, self.slow_rate, target);
    }

    pub(crate) fn draw_for_background_task(&mut self, target: &Target) {
        self.draw_for_handler(target);
        self.draw(Fault::Crash, self.failure_rate, target);
        self.draw(Fault::Timeout, self.failure_rate, target);
    }

    /// The draw depends only on the seed and the target, so a plan that lists the drawn faults has
    /// the same run, and a shrinker can remove them one by one.
    fn draw(&mut self, fault: Fault, rate: u32, target: &Target) {
        let choice = self.choice.on(&target.encode());
        if choice.on(fault.name()).chance(rate) {
            self.in_force.insert((fault, target.clone()));
        }
    }

    pub(crate) fn has(&self, fault: Fault, target: &Target) -> bool {
        self.in_force.contains(&(fault, target.clone()))
    }

    /// Decides whether a run that begins now is slow.
    pub(crate) fn is_slow(&mut self, target: &Target, now: u64) -> bool {
        let is_slow = self.slow_runs < MAX_SLOW_RUNS && self.has(Fault::Slow, target);
        if is_slow {
            self.slow_runs += 1;
            self.overtake_at.get_or_insert(now + SLOW_RUN / 4);
        }
        is_slow
    }
}
