//! Fits the rows of a run into a timeline of bounded length.

use super::rows::{Class, Row, rows};
use crate::observer::Violation;
use crate::trace::{GIST, Recorder, gist};
use chatroom_machine::Duration;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;

/// The most rows that a timeline shows.
const MAX_ROWS: usize = 60;
/// Servers that emit the same event within this time share a row.
const ECHO: Duration = Duration::from_millis(20);
/// The most characters in the text of a row. Marked rows and messages get a multiple.
pub(super) const MAX_TEXT: usize = 130;
/// The most characters that are shown of a word, such as the filler of a long message.
const MAX_WORD: usize = 40;
/// A word from the violation's text identifies rows only if at most this many contain it.
const MAX_MENTIONS: usize = 12;
/// The same for a name with several parts, such as `r3.12`, which is seldom there by chance.
const MAX_MENTIONS_OF_NAME: usize = 40;

/// Returns all rows of a run, each with whether its timeline shows it.
fn timeline(recorder: &Recorder, violation: &Violation) -> Vec<(Row, bool)> {
    let mut rows = rows(recorder, violation);
    mark_named(&mut rows, &violation.text);
    let rows = merge_echoes(fold(rows));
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
    let mut omitted = count(omitted.map(|(row, _)| row));
    if recorder.skipped > 0 {
        omitted.push(format!(
            "{} unrecorded events of this long run",
            recorder.skipped
        ));
    }
    // A reader must know where faults or requests are missing. For the rest, the total is enough.
    rows.retain(|(row, is_shown)| *is_shown || row.class <= Class::Client);
    let mut lines = Vec::new();
    for group in rows.chunk_by(|one, next| !one.1 && !next.1) {
        lines.push(if let [(row, true)] = group {
            let (mark, width) = match row.class {
                Class::Marked => ('>', 4 * MAX_TEXT),
                Class::Settings => (' ', usize::MAX),
                Class::Client | Class::Cause | Class::Exchange | Class::Loss => (' ', 2 * MAX_TEXT),
                Class::Fault | Class::Notable | Class::Routine | Class::Link => (' ', MAX_TEXT),
            };
            let time = row.at.to_string();
            let text = shorten(&row.text, width);
            format!("{mark} {time:>times$}  {:<actors$}  {text}", row.actor)
        } else {
            format!(
                "  {:>times$}  ({})",
                "…",
                count(group.iter().map(|(row, _)| row)).join(", ")
            )
        });
    }
    if !omitted.is_empty() {
        let hint = if has_commands {
            "; `trace` prints every event"
        } else {
            ""
        };
        lines.push(format!("  omitted: {}{hint}", omitted.join(", ")));
    }
    lines
}

/// Combines simultaneous faults, and series of events or losses that differ only in their numbers.
fn fold(rows: Vec<Row>) -> Vec<Row> {
    let shape = |row: &Row| row.text.replace(|each: char| each.is_ascii_digit(), "");
    let belong_together = |one: &Row, next: &Row| {
        (one.class, &one.actor) == (next.class, &next.actor)
            && match one.class {
                Class::Fault => one.at == next.at,
                Class::Loss | Class::Notable | Class::Routine | Class::Link => {
                    !one.is_named && !next.is_named && shape(one) == shape(next)
                }
                Class::Settings
                | Class::Marked
                | Class::Client
                | Class::Cause
                | Class::Exchange => false,
            }
    };
    let with_text = |rows: &[Row], text| Row {
        actor: rows[0].actor.clone(),
        text,
        records: rows.iter().flat_map(|row| row.records.clone()).collect(),
        content: rows[0].content.clone(),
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

/// Returns which rows are shown. The classes share the room by weight. Within a class, each kind gets
/// one row, and the rarer a kind is, the sooner it gets more. Each begins with the rows that most
/// closely precede a marked one, however long the run went on afterwards.
fn select(rows: &[Row]) -> Vec<bool> {
    let marks: Vec<_> = (0..rows.len())
        .filter(|at| rows[*at].class == Class::Marked)
        .collect();
    let last = marks.last().map(|mark| rows[*mark].at);
    let is_output = |at: usize| rows[at].class == Class::Cause && Some(rows[at].at) == last;
    let distance = |at: usize| {
        if rows[at].class == Class::Marked {
            let nth = marks.partition_point(|mark| *mark < at);
            return nth.min(marks.len() - 1 - nth);
        }
        match marks.get(marks.partition_point(|mark| *mark < at)) {
            Some(next) => next - at,
            None if is_output(at) => 0,
            None => rows.len() + at,
        }
    };
    let mut order: Vec<_> = (0..rows.len()).collect();
    order.sort_by_cached_key(|at| distance(*at));
    // What follows the last mark cannot have caused it, so it only gets room that is left over. The
    // exception is the output of the guilty handler.
    let is_late = |at| Some(&at) > marks.last() && !is_output(at);
    let share = |at: usize| (is_late(at), rows[at].class);
    // Kinds form a tree, whose leaves are ordered first.
    let kinds: Vec<_> = rows.iter().map(kind).collect();
    for depth in (1..=1 + GIST).rev() {
        let group = |at: usize| (share(at), kinds[at].get(..depth).unwrap_or(&kinds[at]));
        let turns = turns(&order, group);
        let mut sizes = BTreeMap::new();
        sizes.extend(order.iter().map(|&at| (group(at), turns[at])));
        order.sort_by_cached_key(|&at| (turns[at] - 1) * sizes[&group(at)]);
    }
    let in_class = turns(&order, share);
    let among_named = turns(&order, |at| (is_late(at), rows[at].is_named));
    order.sort_by_key(|&at| {
        let weight = match rows[at].class {
            Class::Settings => 0,
            Class::Marked | Class::Fault | Class::Notable => 2,
            Class::Client => 3,
            Class::Cause | Class::Exchange => 4,
            Class::Routine => 6,
            Class::Loss => 8,
            Class::Link => 24,
        };
        let cost = weight * in_class[at];
        // What the violation names has a further share.
        let named = rows[at].is_named.then(|| cost.min(3 * among_named[at]));
        (is_late(at), named.unwrap_or(cost))
    });
    let mut is_shown = vec![false; rows.len()];
    for at in order.into_iter().take(MAX_ROWS) {
        is_shown[at] = true;
    }
    is_shown
}

/// Many protocols give all their events one kind, and messages have none, so their words refine it.
fn kind(row: &Row) -> Vec<&str> {
    let content = row.content.iter();
    content
        .flat_map(|(kind, text)| once(*kind).chain(gist(text)))
        .collect()
}

/// Numbers the rows of each group from 1, in the given order. The result is indexed by row.
fn turns<K: Ord>(order: &[usize], group: impl Fn(usize) -> K) -> Vec<usize> {
    let mut counts = BTreeMap::new();
    let mut turns = vec![0; order.len()];
    for &at in order {
        let count = counts.entry(group(at)).or_insert(0);
        *count += 1;
        turns[at] = *count;
    }
    turns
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
        // Our own phrases would share words such as `the` with it.
        let text = row.content.as_ref().map_or(&row.text, |(_, text)| text);
        for (word, _) in words(text).filter(|_| row.class != Class::Link) {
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

/// Describes omitted rows, as in `2 fault lines` and `1 client line`.
fn count<'a>(rows: impl Iterator<Item = &'a Row>) -> Vec<String> {
    let mut counts = BTreeMap::new();
    for row in rows {
        let name = match row.class {
            Class::Marked => "marked",
            Class::Fault => "fault",
            Class::Client => "client",
            Class::Loss => "loss",
            Class::Notable | Class::Routine => "event",
            Class::Link => "link",
            Class::Settings | Class::Cause | Class::Exchange => "other",
        };
        *counts.entry(name).or_insert(0) += 1;
    }
    let describe =
        |(name, count)| format!("{count} {name} line{}", if count == 1 { "" } else { "s" });
    counts.into_iter().map(describe).collect()
}

/// Shortens each long word first, so that it does not crowd out what follows it.
pub(super) fn shorten(text: &str, width: usize) -> String {
    let mut length = 0;
    let words = text.chars().filter_map(|each| {
        let is_in_word = each.is_alphanumeric() || each == '…';
        length = if is_in_word { length + 1 } else { 0 };
        (length <= MAX_WORD + 1).then_some(if length > MAX_WORD { '…' } else { each })
    });
    let text: String = words.collect();
    match text.char_indices().nth(width) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}
