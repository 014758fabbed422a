//! Fits the rows of a run into a timeline of bounded length.

use super::rows::{Class, Row, rows};
use crate::observer::Violation;
use crate::trace::Recorder;
use chatroom_machine::Duration;
use std::collections::{BTreeMap, BTreeSet};

/// The most rows that a timeline shows.
const MAX_ROWS: usize = 60;
/// Servers that emit the same event within this time share a row.
const ECHO: Duration = Duration::from_millis(20);
/// The most characters in the text of a row. Marked rows and messages get a multiple.
const MAX_TEXT: usize = 130;
/// A word from the violation's text identifies rows only if at most this many contain it.
const MAX_MENTIONS: usize = 12;
/// The same for a name with several parts, such as `r3.12`, which is seldom there by chance.
const MAX_MENTIONS_OF_NAME: usize = 40;

/// Returns all rows of a run, each with whether its timeline shows it.
fn timeline(recorder: &Recorder, violation: &Violation) -> Vec<(Row, bool)> {
    let mut rows = rows(recorder, violation);
    mark_named(&mut rows, &violation.text);
    let rows = merge_echoes(fold(merge_losses(rows)));
    let is_shown = select(&rows);
    rows.into_iter().zip(is_shown).collect()
}

/// Returns the indices of the records that the timeline shows, in ascending order.
pub(crate) fn story(recorder: &Recorder, violation: &Violation) -> Vec<usize> {
    let shown = timeline(recorder, violation)
        .into_iter()
        .filter(|(_, is_shown)| *is_shown);
    let records: BTreeSet<_> = shown.flat_map(|(row, _)| row.records).collect();
    records.into_iter().collect()
}

/// Returns the lines of the timeline. It names a command only if its reader `has_commands`.
pub(super) fn lines(recorder: &Recorder, violation: &Violation, has_commands: bool) -> Vec<String> {
    let mut rows = timeline(recorder, violation);
    let shown = rows.iter().filter(|(_, is_shown)| *is_shown);
    let times = shown
        .clone()
        .map(|(row, _)| row.at.to_string().len())
        .max()
        .unwrap_or(0);
    let actors = shown.map(|(row, _)| row.actor.len()).max().unwrap_or(0);
    let omitted = rows.iter().filter(|(_, is_shown)| !is_shown);
    let omitted = count(omitted.map(|(row, _)| row));
    // A reader must know where faults or requests are missing. For the rest, the total is enough.
    rows.retain(|(row, is_shown)| *is_shown || row.class <= Class::Client);
    let mut lines = Vec::new();
    for group in rows.chunk_by(|one, next| !one.1 && !next.1) {
        lines.push(if let [(row, true)] = group {
            let (mark, width) = match row.class {
                Class::Marked => ('>', 4 * MAX_TEXT),
                Class::Client | Class::Cause | Class::Loss => (' ', 2 * MAX_TEXT),
                Class::Fault | Class::Notable | Class::Routine => (' ', MAX_TEXT),
            };
            let time = row.at.to_string();
            let text = shorten(&row.text, width);
            format!("{mark} {time:>times$}  {:<actors$}  {text}", row.actor)
        } else {
            format!(
                "  {:>times$}  ({})",
                "…",
                count(group.iter().map(|(row, _)| row))
            )
        });
    }
    if !omitted.is_empty() {
        let hint = if has_commands {
            "; `trace` prints every event"
        } else {
            ""
        };
        lines.push(format!("  omitted: {omitted}{hint}"));
    }
    lines
}

/// Combines the copies of a broadcast that have met the same fate.
fn merge_losses(rows: Vec<Row>) -> Vec<Row> {
    let mut merged: Vec<Row> = Vec::new();
    for row in rows {
        let simultaneous = merged
            .iter_mut()
            .rev()
            .take_while(|other| other.at == row.at);
        let mut losses =
            simultaneous.filter(|other| (other.class, &other.actor) == (Class::Loss, &row.actor));
        if row.class == Class::Loss
            && let Some((to, rest)) = row.text.split_once(", ")
            && let Some(other) = losses.find(|other| {
                other
                    .text
                    .split_once(", ")
                    .is_some_and(|(_, theirs)| theirs == rest)
            })
        {
            let receivers = &other.text[..other.text.len() - rest.len() - ", ".len()];
            let receiver = to.trim_start_matches("to ");
            if !receivers.split(' ').any(|known| known == receiver) {
                other
                    .text
                    .insert_str(receivers.len(), &format!(" and {receiver}"));
            }
            other.records.extend(row.records);
        } else {
            merged.push(row);
        }
    }
    merged
}

/// Combines simultaneous faults, and series of events or losses that differ only in their numbers.
fn fold(rows: Vec<Row>) -> Vec<Row> {
    let shape = |row: &Row| row.text.replace(|each: char| each.is_ascii_digit(), "");
    let belong_together = |one: &Row, next: &Row| {
        (one.class, &one.actor) == (next.class, &next.actor)
            && match one.class {
                Class::Fault => one.at == next.at,
                Class::Loss | Class::Notable | Class::Routine => {
                    !one.is_named && !next.is_named && shape(one) == shape(next)
                }
                Class::Marked | Class::Client | Class::Cause => false,
            }
    };
    let with_text = |rows: &[Row], text| Row {
        actor: rows[0].actor.clone(),
        text,
        records: rows.iter().flat_map(|row| row.records.clone()).collect(),
        ..rows[0]
    };
    let mut folded = Vec::new();
    for group in rows.chunk_by(belong_together) {
        match group {
            [first, ..] if first.class == Class::Fault => {
                for faults in group.chunks(4) {
                    let texts: Vec<_> = faults.iter().map(|row| &*row.text).collect();
                    folded.push(with_text(faults, texts.join(", ")));
                }
            }
            [first, _, _, .., last] => {
                let text = format!(
                    "{} (and {} similar, up to: {})",
                    shorten(&first.text, MAX_TEXT / 2),
                    group.len() - 1,
                    last.text
                );
                folded.push(with_text(&group[..1], text));
            }
            _ => folded.extend(
                group
                    .chunks(1)
                    .map(|row| with_text(row, row[0].text.clone())),
            ),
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
                also.push(row.actor);
                other.records.extend(row.records);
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
fn select(rows: &[Row]) -> Vec<bool> {
    let marks: Vec<_> = (0..rows.len())
        .filter(|at| rows[*at].class == Class::Marked)
        .collect();
    let distance = |at: usize| {
        if rows[at].class == Class::Marked {
            let nth = marks.partition_point(|mark| *mark < at);
            return nth.min(marks.len() - 1 - nth);
        }
        match marks.get(marks.partition_point(|mark| *mark < at)) {
            Some(_) if rows[at].is_named => 0,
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
            _ if rows[at].is_named => 2,
            Class::Client => 3,
            Class::Cause | Class::Notable => 5,
            Class::Loss | Class::Routine => 8,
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

/// Returns the words of a text, and its names with several parts, each with how many rows may mention
/// it.
fn words(text: &str) -> impl Iterator<Item = (&str, usize)> {
    let is_gap = |each: char| !each.is_alphanumeric();
    let names = text.split(move |each: char| is_gap(each) && !"._-/:@#".contains(each));
    let names = names.map(move |name| name.trim_matches(is_gap));
    let names = names.filter(move |name| name.contains(is_gap));
    let words = text.split(is_gap).filter(|word| word.len() > 1);
    let words = words.map(|word| (word, MAX_MENTIONS));
    words.chain(names.map(|name| (name, MAX_MENTIONS_OF_NAME)))
}

/// Marks the rows that contain a rare word of the violation's text, such as a key or an id.
fn mark_named(rows: &mut [Row], reason: &str) {
    let mut found: BTreeMap<_, _> = words(reason)
        .map(|(word, most)| (word, (most, BTreeSet::new())))
        .collect();
    for (at, row) in rows.iter().enumerate() {
        for (word, _) in words(&row.text) {
            if let Some((_, places)) = found.get_mut(word) {
                places.insert(at);
            }
        }
    }
    let rare = found
        .into_values()
        .filter(|(most, places)| places.len() <= *most);
    for at in rare.flat_map(|(_, places)| places) {
        rows[at].is_named = true;
    }
}

/// Describes omitted rows, as in `2 fault lines, 1 client line`.
fn count<'a>(rows: impl Iterator<Item = &'a Row>) -> String {
    let mut counts = BTreeMap::new();
    for row in rows {
        let name = match row.class {
            Class::Marked => "marked",
            Class::Fault => "fault",
            Class::Client => "client",
            Class::Loss => "loss",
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
