//! The summary of a passing sweep: which faults it injected, and what became of its requests.

use chatroom_sim::activity::{self, Activity};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// An [`Activity`] as it appears in the output of `sweep --json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ActivityReport {
    faults: BTreeMap<String, u64>,
    sent: u64,
    answered: u64,
    unsent: u64,
}

impl ActivityReport {
    /// Returns `None` if nothing was counted, because the subject builds its verdicts by itself.
    pub(crate) fn new(activity: &Activity) -> Option<Self> {
        let faults = activity.faults();
        (*activity != Activity::default()).then(|| Self {
            faults: faults.map(|(kind, n)| (kind.to_owned(), n)).collect(),
            sent: activity.sent,
            answered: activity.answered,
            unsent: activity.unsent,
        })
    }

    pub(crate) fn plus(mut self, other: &Self) -> Self {
        for (kind, count) in &other.faults {
            *self.faults.entry(kind.clone()).or_insert(0) += count;
        }
        self.sent += other.sent;
        self.answered += other.answered;
        self.unsent += other.unsent;
        self
    }
}

impl fmt::Display for ActivityReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults = self.faults.iter().map(|(kind, count)| (&**kind, *count));
        activity::write_summary(f, faults, [self.sent, self.answered, self.unsent])
    }
}
