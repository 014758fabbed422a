//! Simulated dates. Like all times in this crate they are in microseconds, here since 1970.

use crate::{MS, SECOND};
use chatroom_entity_protocol::dates;
use chatroom_sim::names::Host;
use std::collections::{BTreeMap, BTreeSet};

/// The date at which a run begins, unless it is from a backup: 2030-01-01 in UTC.
pub(crate) const START: u64 = 1_893_456_000 * SECOND;
/// The most by which a supervisor's clock may be wrong.
pub(crate) const MAX_SKEW: u64 = 3 * SECOND;

/// The dates at which a timer fires again and again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Schedule {
    pub(crate) rule: String,
    pub(crate) zone: String,
    /// The date at which it was set.
    pub(crate) from: u64,
    /// Whether the application has not named it, so that a pending request may have its name too.
    pub(crate) is_unnamed: bool,
}

impl Schedule {
    pub(crate) fn new(rule: &str, zone: &str, from: u64) -> Self {
        Self {
            rule: rule.into(),
            zone: zone.into(),
            from,
            is_unnamed: false,
        }
    }

    /// Returns the first date after `after`, as a real supervisor does, or why there is none.
    pub(crate) fn next(&self, after: u64) -> Result<u64, String> {
        let schedule = dates::Schedule {
            rule: &self.rule,
            zone: &self.zone,
            from: self.from / MS,
        };
        chatroom_manifest::next_date(schedule, after / MS).map(|date| date.saturating_mul(MS))
    }
}

/// The supervisors' clocks.
#[derive(Default)]
pub(crate) struct Calendar {
    /// The date at which the run has begun.
    pub(crate) start: u64,
    /// Whether a handler has used a date. Until then, the servers are told none.
    pub(crate) is_needed: bool,
    /// By how much each is ahead.
    pub(crate) skews: BTreeMap<Host, i64>,
    /// The dates that they have told the servers.
    pub(crate) told: BTreeSet<u64>,
}

impl Calendar {
    /// Returns the date for a ping at the simulation's `clock`, if one is needed.
    pub(crate) fn tell(&mut self, host: Host, clock: u64) -> Option<u64> {
        if !self.is_needed {
            return None;
        }
        let skew = self.skews.get(&host).copied().unwrap_or(0);
        let date = (self.start + clock).saturating_add_signed(skew);
        self.told.insert(date);
        Some(date)
    }

    pub(crate) fn latest(&self) -> u64 {
        self.told.last().copied().unwrap_or(0)
    }

    /// Returns the simulation's clock when `date` has come for all supervisors.
    pub(crate) fn clock_at(&self, date: u64) -> u64 {
        let slowest = self.skews.values().copied().fold(0, i64::min);
        (date + slowest.unsigned_abs()).saturating_sub(self.start)
    }
}
