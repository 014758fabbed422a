//! Waivers: what a run did not check, and why.
//!
//! No protocol survives every fault, so checkers must let some things pass. A checker records each
//! such case with [`Sometimes::waive`] or [`Sometimes::excuse`]. The verdict carries the waivers, and
//! every command and test method reports them.
//!
//! A waiver should cover only what its cause can explain. So begin it when the cause occurs in the
//! run, and not because the plan contains the cause somewhere.

use crate::engine::is_own_property;
use crate::sometimes::Sometimes;
use chatroom_machine::Instant;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Stands for all properties except those that [the engine](crate::engine::Engine) checks itself.
pub const PROTOCOL: &str = "the protocol's properties";

/// Why a checker does not enforce a property.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cause(&'static str);

impl Cause {
    /// A link flips bits, and the protocol has no checksums.
    pub const CORRUPTION: Self = Self::new("a link corrupted bytes");
    /// A server's files lack what was durable, or contain what was never written.
    pub const DAMAGED_FILES: Self = Self::new("a server's files were rolled back or damaged");
    /// The run is too short for a liveness property.
    pub const EARLY_END: Self = Self::new("the run ended before the servers had to recover");
    /// A fault is never repaired, so that no progress can be expected.
    pub(crate) const LASTING_FAULT: Self = Self::new("a fault lasted until the end of the run");
    /// Too many servers are down, or have lost their vote.
    pub const TOO_FEW_SERVERS: Self = Self::new("servers that progress may depend on were down");
    /// See [`UNDECIDED`](crate::linearizability::UNDECIDED).
    pub const UNDECIDED: Self = Self::new("the search for a linearization exceeded its budget");

    /// Creates a cause from a clause that can follow "because".
    #[must_use]
    pub const fn new(text: &'static str) -> Self {
        Self(text)
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

/// A property that a run did not enforce in full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Waiver {
    /// The name of the property, or [`PROTOCOL`].
    pub property: &'static str,
    /// Why it was not enforced.
    pub cause: Cause,
    /// When the waiver first applied.
    pub at: Instant,
    /// Whether it excuses only single replies, events or servers. Otherwise the property was not
    /// checked from then on.
    pub is_partial: bool,
}

impl Waiver {
    /// Returns whether the waiver leaves `property` unchecked.
    #[must_use]
    pub fn skips(&self, property: &str) -> bool {
        !self.is_partial && includes(self.property, property)
    }
}

fn includes(waived: &str, property: &str) -> bool {
    waived == property || waived == PROTOCOL && !is_own_property(property)
}

/// Returns a line for each cause of a run's waivers.
#[must_use]
pub fn describe(waivers: impl IntoIterator<Item = Waiver>) -> String {
    let by_cause = |waiver: Waiver| {
        (
            (waiver.is_partial, waiver.at, waiver.cause),
            waiver.property,
        )
    };
    let line = |((is_partial, at, cause), properties)| {
        if is_partial {
            format!("note: excused {properties} in places, first at {at}, because {cause}\n")
        } else {
            format!("warning: did not check {properties} from {at} on, because {cause}\n")
        }
    };
    group(waivers.into_iter().map(by_cause)).map(line).collect()
}

/// Lists the properties that have the same key.
fn group<'a, K: Ord>(
    properties: impl Iterator<Item = (K, &'a str)>,
) -> impl Iterator<Item = (K, String)> {
    let mut groups = BTreeMap::<K, Vec<_>>::new();
    for (key, property) in properties {
        groups.entry(key).or_default().push(property);
    }
    groups.into_iter().map(|(key, all)| (key, all.join(", ")))
}

/// The waivers of a sweep. Names are text, since the sweep may have run in other processes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Totals {
    /// The number of runs that had a waiver, by its property, its cause and whether it is partial.
    pub runs: BTreeMap<(String, String, bool), u64>,
    /// The number of runs that left a property unchecked, for whatever causes. A run that counts
    /// under [`PROTOCOL`] does not count again under the properties that this stands for.
    pub unchecked: BTreeMap<String, u64>,
}

impl Totals {
    pub(crate) fn add_run(&mut self, run: &Sometimes) {
        let mut unchecked = BTreeSet::new();
        for waiver in run.waivers() {
            let key = (
                waiver.property.into(),
                waiver.cause.to_string(),
                waiver.is_partial,
            );
            *self.runs.entry(key).or_default() += 1;
            unchecked.extend((!waiver.is_partial).then_some(waiver.property));
        }
        if unchecked.contains(PROTOCOL) {
            unchecked.retain(|property| *property == PROTOCOL || !includes(PROTOCOL, property));
        }
        for property in unchecked {
            *self.unchecked.entry(property.into()).or_default() += 1;
        }
    }

    /// Returns a line for each cause, one with the least checked properties, and a warning about
    /// those that were checked in fewer than half of the sweep's `seeds`.
    #[must_use]
    pub fn describe(&self, seeds: u64) -> String {
        let mut text = String::new();
        let waivers = self.runs.iter();
        let waivers = waivers.map(|((property, cause, is_partial), runs)| {
            ((*is_partial, cause, *runs), property.as_str())
        });
        for ((is_partial, cause, runs), properties) in group(waivers) {
            text += &if is_partial {
                format!("excused {properties} in places in {runs} of the runs, because {cause}\n")
            } else {
                format!("did not check {properties} in {runs} of the runs, because {cause}\n")
            };
        }
        let checked = self.unchecked.keys().map(|property| {
            let waivers = self.unchecked.iter();
            let waivers = waivers.filter(|(waived, _)| includes(waived, property));
            let unchecked = waivers.map(|(_, runs)| runs).sum();
            (seeds.saturating_sub(unchecked), property.as_str())
        });
        if let Some((runs, properties)) = group(checked.clone()).next() {
            let percent = u128::from(runs) * 100 / u128::from(seeds.max(1));
            text +=
                &format!("least checked: {properties}, in {runs} of {seeds} runs ({percent} %)\n");
        }
        for (runs, properties) in group(checked.filter(|(runs, _)| 2 * runs < seeds)) {
            text +=
                &format!("warning: only {runs} of {seeds} runs checked {properties} to the end\n");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const PROPERTIES: [&str; 3] = ["order", "invariant", PROTOCOL];

    fn any_run() -> impl Strategy<Value = Sometimes> {
        let causes = [Cause::CORRUPTION, Cause::EARLY_END];
        let waiver = (0..PROPERTIES.len(), 0..causes.len(), any::<bool>());
        proptest::collection::vec(waiver, 0..4).prop_map(move |waivers| {
            let mut run = Sometimes::new();
            for (property, cause, is_partial) in waivers {
                let add = [Sometimes::waive, Sometimes::excuse][usize::from(is_partial)];
                add(&mut run, PROPERTIES[property], causes[cause], Instant::ZERO);
            }
            run
        })
    }

    proptest! {
        #[test]
        fn a_sweep_warns_of_what_most_runs_left_unchecked(runs in proptest::collection::vec(any_run(), 1..8)) {
            let mut totals = Totals::default();
            runs.iter().for_each(|run| totals.add_run(run));
            let text = totals.describe(runs.len() as u64);
            let mut least = runs.len();
            for property in PROPERTIES {
                let is_checked = |run: &&Sometimes| !run.waivers().any(|waiver| waiver.skips(property));
                let checked = runs.iter().filter(is_checked).count();
                least = least.min(checked);
                let warns = text.lines().any(|line| {
                    let names = |waived: &&str| includes(waived, property) && line.contains(waived);
                    line.starts_with("warning") && PROPERTIES.iter().any(names)
                });
                prop_assert_eq!(warns, 2 * checked < runs.len(), "{}: {}", property, text);
            }
            let share = format!(", in {least} of {} runs (", runs.len());
            prop_assert_eq!(text.contains(&share), least < runs.len(), "{}", text);
        }
    }

    #[test]
    fn a_run_names_each_cause_once_with_its_first_time() {
        let mut run = Sometimes::new();
        for (property, micros) in [("order", 7), ("order", 2), ("validity", 2)] {
            run.waive(property, Cause::CORRUPTION, Instant::from_micros(micros));
        }
        assert_eq!(
            describe(run.waivers()),
            "warning: did not check order, validity from 0.000002s on, because a link corrupted bytes\n"
        );
    }
}
