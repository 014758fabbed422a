//! Which invariants a test has evaluated, so that a pass without any does not look like a proof.

use serde_json::Value;

/// What a worker reports of the application's declarations.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Coverage {
    /// The name of each declared invariant, and how often it was evaluated.
    pub invariants: Vec<(String, u64)>,
    /// Sentences about declarations that the test does not use.
    pub warnings: Vec<String>,
}

impl Coverage {
    /// Reads the field after `holds`, which a worker may leave out.
    pub(super) fn parse(report: &str) -> Option<Self> {
        let mut report: Value = serde_json::from_str(report).ok()?;
        let mut field = |name| report.get_mut(name).map(Value::take);
        Some(Self {
            invariants: serde_json::from_value(field("invariants")?).ok()?,
            warnings: serde_json::from_value(field("warnings")?).ok()?,
        })
    }

    /// Adds a run. Invariants are matched by their position, since two may have the same name.
    pub(super) fn add(&mut self, mut run: Self) {
        for ((_, total), (_, before)) in run.invariants.iter_mut().zip(&self.invariants) {
            *total = total.saturating_add(*before);
        }
        *self = run;
    }
}
