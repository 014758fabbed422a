//! Fits the rows of a run into a timeline of bounded length.

use super::rows::{Class, Row};
use chatroom_machine::Duration;
use std::collections::BTreeMap;

/// The most rows that a timeline shows.
const MAX_ROWS: usize = 60;
/// Servers that emit the same event within this time share a row.
const ECHO: Duration = Duration::from_millis(20);
/// The most characters in the text of a row. Marked rows and messages get a multiple.
const MAX_TEXT: usize = 130;
/// A word from the violation's text identifies rows only if at most this many contain it.
const MAX_MENTIONS: usize = 12;

/// Returns the lines of the timeline. `reason` is the text of the violation.
pub(super) fn lines(rows: &[Row], reason: &str) -> Vec<String> {
    let rows = merge_echoes(fold(rows));
    let mut rows: Vec<_> = rows.iter().zip(select(&rows, reason)).collect();
    let shown = rows.iter().filter(|(_, is_shown)| *is_shown);
    let times = shown
        .clone()
        .map(|(row, _)| row.at.to_string().len())
        .max()
        .unwrap_or(0);
    let actors = shown.map(|(row, _)| row.actor.len()).max().unwrap_or(0);
    let omitted = rows.iter().filter(|(_, is_shown)| !is_shown);
    let omitted = count(omitted.map(|(row, _)| *row));
    // A reader must know where faults or requests are missing. For the rest, the total is enough.
    rows.retain(|(row, is_shown)| *is_shown || row.class <= Class::Client);
    let mut lines = Vec::new();
    for group in rows.chunk_by(|one, next| !one.1 && !next.1) {
        lines.push(if let [(row, true)] = group {
            let (mark, width) = match row.class {
                Class::Marked => ('>', 4 * MAX_TEXT),
                Class::Client | Class::Cause => (' ', 2 * MAX_TEXT),
                Class::Fault | Class::Notable | Class::Routine => (' ', MAX_TEXT),
            };
            let time = row.at.to_string();
            let text = shorten(&row.text, width);
            format!("{mark} {time:>times$}  {:<actors$}  {text}", row.actor)
        } else {
            format!(
                "  {:>times$}  ({})",
                "…",
                count(group.iter().map(|(row, _)| *row))
            )
        });
    }
    if !omitted.is_empty() {
        lines.push(format!("  omitted: {omitted}; `trace` prints every event"));
    }
    lines
}

/// Combines simultaneous faults, and series of events that differ only in their numbers.
fn fold(rows: &[Row]) -> Vec<Row> {
    let shape = |row: &Row| row.text.replace(|each: char| each.is_ascii_digit(), "");
    let belong_together = |one: &Row, next: &Row| {
        (one.class, &one.actor) == (next.class, &next.actor)
            && match one.class {
                Class::Fault => one.at == next.at,
                Class::Notable | Class::Routine => shape(one) == shape(next),
                Class::Marked | Class::Client | Class::Cause => false,
            }
    };
    let with_text = |row: &Row, text| Row {
        actor: row.actor.clone(),
        text,
        ..*row
    };
    let mut folded = Vec::new();
    for group in rows.chunk_by(belong_together) {
        match group {
            [first, ..] if first.class == Class::Fault => {
                for faults in group.chunks(4) {
                    let texts: Vec<_> = faults.iter().map(|row| &*row.text).collect();
                    folded.push(with_text(first, texts.join(", ")));
                }
            }
            [first, _, _, .., last] => {
                let text = format!(
                    "{} (and {} similar, up to: {})",
                    shorten(&first.text, MAX_TEXT / 2),
                    group.len() - 1,
                    last.text
                );
                folded.push(with_text(first, text));
            }
            _ => folded.extend(group.iter().map(|row| with_text(row, row.text.clone()))),
        }
    }
    folded
}

/// Combines an event with its copies on other servers, if only events lie between them.
fn merge_echoes(rows: Vec<Row>) -> Vec<Row> {
    let mut merged: Vec<(Row, Vec<String>)> = Vec::new();
    for row in rows {
        let recent = merged.iter_mut().rev().take(MAX_ROWS);
        let original = recent
            .take_while(|(other, _)| {
                other.class >= Class::Notable && row.at.since(other.at) <= ECHO
            })
            .find(|(other, also)| {
                other.text == row.text || other.actor == row.actor || also.contains(&row.actor)
            });
        // The search stops at the server's previous event, so that its own events keep their order.
        match original {
            Some((other, also))
                if other.class == row.class
                    && other.actor != row.actor
                    && !also.contains(&row.actor) =>
            {
                also.push(row.actor)
            }
            Some(_) | None => merged.push((row, Vec::new())),
        }
    }
    let describe = |(mut row, also): (Row, Vec<String>)| {
        if !also.is_empty() {
            row.text = format!("{} (also {})", row.text, also.join(", "));
        }
        row
    };
    merged.into_iter().map(describe).collect()
}

/// Returns which rows are shown. The classes share the room by weight, and each fills its share
/// with the rows that most closely precede a marked one, however long the run went on afterwards.
fn select(rows: &[Row], reason: &str) -> Vec<bool> {
    let marks: Vec<_> = (0..rows.len())
        .filter(|at| rows[*at].class == Class::Marked)
        .collect();
    let is_mentioned = mentions(rows, reason);
    let distance = |at: usize| {
        if rows[at].class == Class::Marked {
            let nth = marks.partition_point(|mark| *mark < at);
            return nth.min(marks.len() - 1 - nth);
        }
        match marks.get(marks.partition_point(|mark| *mark < at)) {
            Some(_) if is_mentioned[at] => 0,
            Some(next) => next - at,
            None => rows.len() + at,
        }
    };
    let mut order: Vec<_> = (0..rows.len()).collect();
    order.sort_by_cached_key(|at| distance(*at));
    let mut spent = BTreeMap::new();
    let mut costs = vec![0; rows.len()];
    for &at in &order {
        let spent = spent.entry(rows[at].class).or_insert(0_usize);
        *spent += match rows[at].class {
            Class::Marked | Class::Fault => 2,
            Class::Client => 3,
            Class::Cause | Class::Notable => 5,
            Class::Routine => 8,
        };
        costs[at] = *spent;
    }
    // What follows the last mark cannot have caused it, so it only gets room that is left over.
    order.sort_by_key(|at| (Some(at) > marks.last(), costs[*at]));
    let mut is_shown = vec![false; rows.len()];
    for at in order.into_iter().take(MAX_ROWS) {
        is_shown[at] = true;
    }
    is_shown
}

/// Returns which rows contain a rare word of the violation's text, such as a key or an id.
fn mentions(rows: &[Row], reason: &str) -> Vec<bool> {
    fn words(text: &str) -> impl Iterator<Item = &str> {
        text.split(|each: char| !each.is_alphanumeric())
            .filter(|word| word.len() > 1)
    }
    let mut found: BTreeMap<_, _> = words(reason).map(|word| (word, Vec::new())).collect();
    for (at, row) in rows.iter().enumerate() {
        for word in words(&row.text) {
            if let Some(places) = found.get_mut(word) {
                places.push(at);
            }
        }
    }
    let mut is_mentioned = vec![false; rows.len()];
    for at in found
        .into_values()
        .filter(|places| places.len() <= MAX_MENTIONS)
        .flatten()
    {
        is_mentioned[at] = true;
    }
    is_mentioned
}

/// Describes omitted rows, as in `2 fault lines, 1 client line`.
fn count<'a>(rows: impl Iterator<Item = &'a Row>) -> String {
    let mut counts = BTreeMap::new();
    for row in rows {
        let name = match row.class {
            Class::Marked => "marked",
            Class::Fault => "fault",
            Class::Client => "client",
            Class::Cause | Class::Notable | Class::Routine => "other",
        };
        *counts.entry(name).or_insert(0) += 1;
    }
    let describe =
        |(name, count)| format!("{count} {name} line{}", if count == 1 { "" } else { "s" });
    counts
        .into_iter()
        .map(describe)
        .collect::<Vec<_>>()
        .join(", ")
}

fn shorten(text: &str, width: usize) -> String {
    match text.char_indices().nth(width) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}
