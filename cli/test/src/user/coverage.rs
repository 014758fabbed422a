//! Which declarations a test has used, so that a pass without any does not look like a proof.

use super::warning::{Name, Warning};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// What a worker reports of the application's declarations.
#[derive(Clone, Debug, Default)]
pub(crate) struct Coverage {
    /// The name of each declared invariant, and how often it was evaluated.
    pub invariants: Vec<(String, u64)>,
    /// Sentences about what may be wrong, each of which may end in its name in brackets.
    pub warnings: Vec<String>,
    /// Sentences about invariants that have failed, and could not know better.
    set_aside: BTreeSet<String>,
    /// All handlers and tasks, if the worker names them.
    pub(super) handlers: Option<Vec<String>>,
    /// How often each mock that may fail was called, and how often it failed.
    pub(super) mocks: BTreeMap<String, (u64, u64)>,
    /// The mocks that are declared to fail now and then.
    pub(super) fallible: Vec<String>,
}

/// Reads the warnings in the field after `holds`, when that answers a `check`.
pub(super) fn state_warnings(report: &str) -> Vec<Warning> {
    if report.is_empty() {
        return Vec::new();
    }
    let sentences: Vec<String> = serde_json::from_str(report).unwrap_or_default();
    let parse = |sentence: &String| Warning::parse(sentence, Name::Other);
    sentences.iter().map(parse).collect()
}

impl Coverage {
    /// Reads the field after `holds`, which a worker may leave out.
    pub(super) fn parse(report: &str) -> Option<Self> {
        let mut report: Value = serde_json::from_str(report).ok()?;
        let mut field = |name| report.get_mut(name).map(Value::take).unwrap_or_default();
        let mut coverage = Self {
            invariants: serde_json::from_value(field("invariants")).ok()?,
            warnings: serde_json::from_value(field("warnings")).ok()?,
            set_aside: serde_json::from_value(field("set_aside")).unwrap_or_default(),
            handlers: serde_json::from_value(field("handlers")).ok(),
            mocks: BTreeMap::new(),
            fallible: serde_json::from_value(field("fallible")).unwrap_or_default(),
        };
        let mocks: Vec<_> = serde_json::from_value(field("mocks")).unwrap_or_default();
        for (name, calls, failures) in mocks {
            coverage.count_mock(name, (calls, failures));
        }
        Some(coverage)
    }

    /// Adds other runs. Invariants are matched by their position, since two may have the same name.
    pub(super) fn add(&mut self, mut other: Self) {
        for ((_, total), (_, before)) in other.invariants.iter_mut().zip(&self.invariants) {
            *total = total.saturating_add(*before);
        }
        self.invariants = other.invariants;
        self.handlers = other.handlers;
        self.fallible = other.fallible;
        for (name, counts) in other.mocks {
            self.count_mock(name, counts);
        }
        self.set_aside.extend(other.set_aside);
        self.warnings.extend(other.warnings);
        self.warnings.sort_unstable();
        self.warnings.dedup();
    }

    pub(super) fn named_warnings(&self) -> impl Iterator<Item = Warning> {
        let others = self.warnings.iter().map(|text| (text, Name::Other));
        let set_aside = self.set_aside.iter();
        let all = others.chain(set_aside.map(|text| (text, Name::InvariantSetAside)));
        all.map(|(sentence, fallback)| Warning::parse(sentence, fallback))
    }

    fn count_mock(&mut self, name: String, (calls, failures): (u64, u64)) {
        let total = self.mocks.entry(name).or_default();
        *total = (
            total.0.saturating_add(calls),
            total.1.saturating_add(failures),
        );
    }
}
