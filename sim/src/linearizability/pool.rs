//! Counts unanswered calls instead of telling them apart.
//!
//! If a version shows that 16 of 32 unanswered writes took effect, there are 600 million sets to
//! choose from, and it rarely matters which. A search with a pool solves an easier problem: a call
//! in the pool may take effect repeatedly, as long as unanswered calls take effect no more often in
//! total than unanswered writes were sent. Configurations then differ only in that total.
//!
//! Every real order also solves the easier problem, so if that has no solution, the history is not
//! linearizable. A solution that repeats no call is a real order. Any other solution proves nothing:
//! its repeated operations are withdrawn from the pool, and the search starts again. This is
//! counterexample-guided abstraction refinement (Clarke et al. 2000).

use std::collections::BTreeSet;

/// The operations of unanswered calls that may take effect repeatedly.
#[derive(Default)]
pub(super) struct Pool {
    /// The operations that have changed some state. Unanswered reads must not raise the total.
    writes: BTreeSet<usize>,
    withdrawn: BTreeSet<usize>,
    /// Whether the search has found another write. If so, it may have used too low a total before,
    /// and its failure proves nothing.
    pub(super) has_grown: bool,
}

impl Pool {
    pub(super) fn add_write(&mut self, operation: usize) {
        self.has_grown |= self.writes.insert(operation);
    }

    pub(super) fn withdraw(&mut self, operations: Vec<usize>) {
        self.withdrawn.extend(operations);
    }

    pub(super) fn is_write(&self, operation: usize) -> bool {
        self.writes.contains(&operation)
    }

    pub(super) fn is_withdrawn(&self, operation: usize) -> bool {
        self.withdrawn.contains(&operation)
    }

    pub(super) fn contains(&self, operation: usize) -> bool {
        self.is_write(operation) && !self.is_withdrawn(operation)
    }
}
