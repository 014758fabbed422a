//! Finds the settings that [`vary`](crate::Simulation::vary) has drawn for a run.

use std::collections::BTreeSet;
use std::fmt::Debug;

/// How many other runs' settings tell which of them vary.
const OTHER_RUNS: u64 = 32;

/// Returns the fields of a seed's configuration that differ for some other seed.
pub(crate) fn drawn<C: Debug>(seed: u64, config: impl Fn(u64) -> C) -> Option<String> {
    let own = fields(&config(seed));
    let mut fixed: BTreeSet<_> = own.iter().cloned().collect();
    for other in 1..=OTHER_RUNS {
        let others = fields(&config(seed.wrapping_add(other)));
        fixed.retain(|field| others.contains(field));
    }
    let drawn: Vec<_> = own
        .into_iter()
        .filter(|field| !fixed.contains(field))
        .collect();
    (!drawn.is_empty()).then(|| drawn.join(", "))
}

/// Returns each innermost value with the names of the fields around it, as in `limits.lag: 5`.
fn fields(value: &impl Debug) -> Vec<String> {
    let text = format!("{value:#?}");
    let mut path = Vec::new();
    let mut fields = Vec::new();
    for line in text.lines().map(|line| line.trim().trim_end_matches(',')) {
        let (name, value) = line
            .split_once(": ")
            .map_or((None, line), |(name, value)| (Some(name), value));
        if line.ends_with(['{', '(', '[']) {
            path.push(name);
        } else if matches!(line, "}" | ")" | "]") {
            path.pop();
        } else {
            let names: Vec<_> = path.iter().copied().chain([name]).flatten().collect();
            fields.push(format!("{}: {value}", names.join(".")));
        }
    }
    fields
}
