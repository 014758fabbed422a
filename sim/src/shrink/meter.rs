//! Counts the work of shrinking, to limit it and to show its progress.

use super::Budget;
use crate::plan::Plan;
use std::cell::Cell;
use std::io::{Write, stderr};
use std::time::{Duration, Instant};

/// How many events shrinking may simulate by default. Most protocols need a few seconds for them.
/// A broken protocol may do any amount of work, so this does not depend on the failing run.
const DEFAULT_EVENTS: u64 = 10_000_000;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct Meter {
    seed: u64,
    is_limited: bool,
    runs: Cell<u64>,
    events: Cell<u64>,
    last_shown: Cell<Instant>,
}

impl Meter {
    pub(crate) fn new(seed: u64, budget: Budget) -> Self {
        let default = Budget::default();
        Self {
            seed,
            is_limited: budget.runs == default.runs || budget.time == default.time,
            runs: Cell::new(0),
            events: Cell::new(0),
            last_shown: Cell::new(Instant::now()),
        }
    }

    /// Counts a run of `plan` that has simulated this many events.
    pub(crate) fn count(&self, plan: &Plan, events: u64) {
        let runs = self.runs.get() + 1;
        let events = self.events.get() + events;
        self.runs.set(runs);
        self.events.set(events);
        if self.last_shown.get().elapsed() >= PROGRESS_INTERVAL {
            self.last_shown.set(Instant::now());
            let seed = self.seed;
            let lines = plan.events.len();
            // The test harness would hold back `eprintln!` until the test has ended.
            let _ = writeln!(
                stderr(),
                "still shrinking seed {seed}: run {runs} had {lines} lines, {events} events so far"
            );
        }
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.is_limited && self.events.get() >= DEFAULT_EVENTS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_budget_that_sets_both_fields_has_no_limit_on_events() {
        let is_limited = |runs, time| {
            let meter = Meter::new(0, Budget { runs, time });
            let plan = Plan::new(0, 1, chatroom_machine::Instant::ZERO);
            meter.count(&plan, DEFAULT_EVENTS);
            meter.is_exhausted()
        };
        let Budget { runs, time } = Budget::default();
        assert!(is_limited(runs, time));
        assert!(is_limited(50_000, time) && is_limited(runs, Duration::MAX));
        assert!(!is_limited(50_000, Duration::MAX));
    }
}
