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

/// Returns each value and variant with the fields and indices that lead to it, as in `limits.lag: 5`.
fn fields(value: &impl Debug) -> Vec<String> {
    let text = format!("{value:#?}");
    // The enclosing values, each with its name and the number of its items so far.
    let mut open: Vec<(String, usize)> = Vec::new();
    let mut fields = Vec::new();
    for line in text.lines().map(|line| line.trim().trim_end_matches(',')) {
        if matches!(line, "}" | ")" | "]") {
            open.pop();
            continue;
        }
        let mut name = String::new();
        let mut value = line;
        if let Some((outer, count)) = open.last_mut() {
            let index = count.to_string();
            let field = line.split_once(": ").map(|(field, rest)| {
                value = rest;
                field
            });
            name = format!("{outer}.{}", field.unwrap_or(&index));
            *count += 1;
        }
        let bare = value.trim_end_matches(['{', '(', '[', ' ']);
        if !bare.is_empty() {
            fields.push(format!("{}: {bare}", name.trim_start_matches('.')));
        }
        if bare != value {
            open.push((name, 0));
        }
    }
    fields
}

#[test]
fn variants_and_the_order_of_items_are_settings_too() {
    let config = |seed: u64| match seed {
        0 => (Ok(2), [1, 2], 7),
        _ => (Err(2), [2, 1], 7),
    };
    assert_eq!(drawn(0, config).as_deref(), Some("0: Ok, 1.0: 1, 1.1: 2"));
}
