//! Waivers: what a run did not check, and why.
//!
//! No protocol survives every fault, so checkers must let some things pass. A checker records each
//! such case with [`Sometimes::waive`] or [`Sometimes::excuse`]. The verdict carries the waivers, and
//! every command and test method reports them. A sweep [fails](Totals::shortfall) if most of its runs
//! have waived a property.
//!
//! A waiver should cover only what its cause can explain. So begin it when the cause occurs in the
//! run, and not because the plan contains the cause somewhere.
//!
//! [`Sometimes::waive`]: crate::sometimes::Sometimes::waive
//! [`Sometimes::excuse`]: crate::sometimes::Sometimes::excuse

mod totals;

pub use totals::Totals;

use crate::engine::is_own_property;
use chatroom_machine::Instant;
use std::collections::BTreeMap;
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
    /// The model's parser has taken no request of the run for an operation.
    pub const NO_OPERATION: Self = Self::new("the model recognised no request");
    /// Every operation of the run was refused, or has an unknown outcome.
    pub const NO_OUTPUT: Self = Self::new("no operation got a reply that the model could check");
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sometimes::Sometimes;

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
