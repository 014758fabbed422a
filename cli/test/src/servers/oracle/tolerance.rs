//! By how much a plan's faulty clocks can make log time run fast.

use crate::MS;
use chatroom_sim::plan::{Change, Plan};

#[derive(Clone, Copy)]
pub(super) struct Tolerance {
    /// The sum of the plan's clock jumps.
    jumps: u64,
    /// The plan's fastest clock drift, in parts per million.
    drift: u64,
}

impl Tolerance {
    pub(super) fn new(plan: &Plan) -> Self {
        let mut jumps = 0;
        let mut drift = 0;
        for event in &plan.events {
            match event.change {
                Change::Jump(_, by) => jumps += by.as_micros(),
                Change::Drift(_, ppm) => drift = u64::try_from(ppm).unwrap_or(0).max(drift),
                _ => {}
            }
        }
        Self { jumps, drift }
    }

    /// Returns the earliest time at which a `delay` in log time ends that truly ends at `due`.
    pub(super) const fn earliest(self, due: u64, delay: u64) -> u64 {
        // Log time has whole milliseconds.
        due.saturating_sub(self.jumps + delay * self.drift / 1_000_000 + MS)
    }
}
