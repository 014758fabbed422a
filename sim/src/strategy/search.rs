//! Runs the shrinker one candidate at a time.
//!
//! The shrinker calls a function for each candidate, whereas proptest asks for a candidate and
//! comes back with the result. The shrinker therefore runs on a separate thread, which waits for
//! each result and never runs a plan itself.

use crate::plan::Plan;
use crate::shrink::{Budget, shrink};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

/// There is no time limit, so that a saved proptest seed always shrinks to the same plan.
pub(super) const BUDGET: Budget = Budget {
    runs: 2_000,
    time: Duration::MAX,
};

/// A shrinker in progress. Both sides wait for each other, so neither channel holds anything.
pub(super) struct Search {
    candidates: Receiver<Plan>,
    answers: SyncSender<bool>,
}

impl Search {
    /// Starts to shrink a failing plan. If the search is dropped, the thread uses up its candidates
    /// and ends.
    pub(super) fn start(plan: Plan) -> Self {
        let (ask, candidates) = sync_channel(0);
        let (answers, answer) = sync_channel(0);
        thread::spawn(move || {
            shrink(&plan, BUDGET, &mut |candidate| {
                ask.send(candidate.clone()).is_ok() && answer.recv() == Ok(true)
            })
        });
        Self {
            candidates,
            answers,
        }
    }

    /// Returns the next candidate, which must be [answered](Self::answer), or `None` at the end.
    pub(super) fn candidate(&self) -> Option<Plan> {
        self.candidates.recv().ok()
    }

    /// Tells the shrinker whether the last candidate fails.
    pub(super) fn answer(&self, fails: bool) {
        let sent = self.answers.send(fails);
        sent.expect("the shrinker waits for the answer");
    }
}
