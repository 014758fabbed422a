//! What a sweep did not check, as it appears in the output of `sweep --json`.

use chatroom_sim::waiver::Totals;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The [`Totals`] of one or more shards. The reports of earlier releases lack some fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Waivers {
    waivers: Vec<Waived>,
    unchecked: BTreeMap<String, u64>,
    excused: u64,
    accepted: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Waived {
    property: String,
    cause: String,
    partial: bool,
    runs: u64,
}

impl Waivers {
    pub(super) fn new(totals: Totals) -> Self {
        let waived = |((property, cause, partial), runs)| Waived {
            property,
            cause,
            partial,
            runs,
        };
        Self {
            waivers: totals.runs.into_iter().map(waived).collect(),
            unchecked: totals.unchecked,
            excused: totals.excused,
            accepted: totals.accepted,
        }
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.waivers.extend_from_slice(&other.waivers);
        self.excused += other.excused;
        self.accepted.extend(other.accepted.iter().cloned());
        for (property, runs) in &other.unchecked {
            *self.unchecked.entry(property.clone()).or_default() += runs;
        }
    }

    pub(super) fn totals(&self) -> Totals {
        let mut totals = Totals::default();
        for waiver in &self.waivers {
            let key = (
                waiver.property.clone(),
                waiver.cause.clone(),
                waiver.partial,
            );
            *totals.runs.entry(key).or_default() += waiver.runs;
        }
        totals.unchecked.clone_from(&self.unchecked);
        totals.excused = self.excused;
        totals.accepted.clone_from(&self.accepted);
        totals
    }
}
