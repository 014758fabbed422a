//! Coverage counters ("sometimes" assertions). A safety check proves nothing if the situation that
//! it guards never occurred.

use crate::activity::Activity;
use crate::waiver::{Cause, Waiver};
use chatroom_machine::Instant;
use std::collections::{BTreeMap, BTreeSet};

/// Coverage counters: how often each named situation (a *case*) occurred in one or more runs. They
/// also carry the [waivers](crate::waiver) of those runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sometimes {
    cases: BTreeMap<&'static str, u64>,
    required: BTreeSet<&'static str>,
    /// The properties that a sweep may leave unchecked.
    pub(crate) accepted: BTreeSet<&'static str>,
    /// When each waiver first applied, by its property, its cause and whether it is partial.
    waivers: BTreeMap<(&'static str, Cause, bool), Instant>,
    /// The engine's counts of faults and requests. These are not cases, so
    /// [`missing`](Self::missing) never lists them.
    pub activity: Activity,
}

impl Sometimes {
    /// Creates an empty set of counters.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            cases: BTreeMap::new(),
            required: BTreeSet::new(),
            accepted: BTreeSet::new(),
            waivers: BTreeMap::new(),
            activity: Activity::new(),
        }
    }

    /// Declares an expected case by creating its counter at zero, unless the counter exists. If it
    /// is still zero after a sweep, the sweep has missed that case.
    pub fn expect(&mut self, name: &'static str) {
        self.cases.entry(name).or_insert(0);
    }

    /// Declares a case that even a small sweep fails for missing.
    pub fn require(&mut self, name: &'static str) {
        self.expect(name);
        self.required.insert(name);
    }

    /// Returns the cases that were declared with [`require`](Self::require).
    pub fn required(&self) -> impl Iterator<Item = &'static str> + '_ {
        self.required.iter().copied()
    }

    /// Records that `property` is not checked from the time `at` on.
    pub fn waive(&mut self, property: &'static str, cause: Cause, at: Instant) {
        self.add_waiver((property, cause, false), at);
    }

    /// Records that a single reply, event or server is excused from `property`, which is otherwise
    /// still checked.
    pub fn excuse(&mut self, property: &'static str, cause: Cause, at: Instant) {
        self.add_waiver((property, cause, true), at);
    }

    /// Lets a sweep pass although most of its runs have waived `property`.
    pub fn accept_unchecked(&mut self, property: &'static str) {
        self.accepted.insert(property);
    }

    fn add_waiver(&mut self, key: (&'static str, Cause, bool), at: Instant) {
        let first = self.waivers.entry(key).or_insert(at);
        *first = at.min(*first);
    }

    /// Returns the waivers, by property.
    pub fn waivers(&self) -> impl Iterator<Item = Waiver> + '_ {
        let waivers = self.waivers.iter();
        waivers.map(|(&(property, cause, is_partial), &at)| Waiver {
            property,
            cause,
            at,
            is_partial,
        })
    }

    /// Counts one occurrence of a case.
    pub fn hit(&mut self, name: &'static str) {
        self.add(name, 1);
    }

    /// Counts `count` occurrences of a case, saturating. A `count` of 0 creates no counter.
    pub fn add(&mut self, name: &'static str, count: u64) {
        if count > 0 {
            let counter = self.cases.entry(name).or_insert(0);
            *counter = counter.saturating_add(count);
        }
    }

    /// Adds all counters and waivers of `other`.
    pub fn merge(&mut self, other: &Self) {
        self.activity.merge(&other.activity);
        self.required.extend(&other.required);
        self.accepted.extend(&other.accepted);
        for (key, at) in &other.waivers {
            self.add_waiver(*key, *at);
        }
        for (name, count) in other.iter() {
            self.expect(name);
            self.add(name, count);
        }
    }

    /// Returns the count of a case, or 0 if it is unknown.
    #[must_use]
    pub fn get(&self, name: &str) -> u64 {
        self.cases.get(name).copied().unwrap_or(0)
    }

    /// Returns all counters, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        self.cases.iter().map(|(name, count)| (*name, *count))
    }

    /// Returns the expected cases that never came up.
    #[must_use]
    pub fn missing(&self) -> Vec<&'static str> {
        self.iter()
            .filter(|(_, count)| *count == 0)
            .map(|(name, _)| name)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_expected_cases_are_missing() {
        let mut one = Sometimes::new();
        one.add("none", 0);
        one.add("two", 2);
        assert_eq!(one.missing(), [""; 0]);
        one.expect("none");
        one.expect("two");
        let mut sum = Sometimes::new();
        sum.merge(&one);
        sum.merge(&one);
        assert_eq!(sum.iter().collect::<Vec<_>>(), [("none", 0), ("two", 4)]);
        assert_eq!(sum.missing(), ["none"]);
    }
}
