//! Makes rows of the messages that were lost, and of those that servers keep repeating.

use super::rows::{Class, LATE, Row, arrival};
use super::timeline::{MAX_TEXT, shorten};
use crate::plan::Change;
use crate::trace::{Fate, Lane, Loss, RecordKind, Recorder, gist, stretches};
use chatroom_machine::Instant;
use std::collections::{BTreeMap, BTreeSet};

/// Returns one row for all copies of a message that have met the same fate.
pub(super) fn losses(recorder: &Recorder) -> Vec<Row> {
    let records = &recorder.records;
    let end = records.last().map_or(Instant::ZERO, |record| record.at);
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (nth, loss) in recorder.losses.iter().enumerate() {
        let fate = match loss.fate {
            Fate::Lost => "lost",
            Fate::Dropped => "dropped for lack of a link",
            Fate::Pending if end.since(loss.at) > LATE => "never arrives",
            Fate::Pending => continue,
        };
        let key = (records[loss.record].lane, fate, &loss.text);
        groups.entry(key).or_default().push((nth, loss));
    }
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|(_, copies)| copies.last().map(|(nth, _)| *nth));
    let row = |((_, fate, text), copies): ((_, _, &String), Vec<(_, &Loss)>)| {
        let first = copies[0].1;
        let last = copies[copies.len() - 1].1;
        let receivers: BTreeSet<_> = copies.iter().map(|(_, loss)| loss.to).collect();
        let receivers: Vec<_> = receivers.iter().map(Lane::to_string).collect();
        let mut line = format!("to {}, {fate}: {text}", receivers.join(" and "));
        if first.at != last.at {
            line = counted(&line, copies.len(), "times", first.at);
        }
        let latest = copies.iter().filter(|(_, loss)| loss.at == last.at);
        Row {
            at: last.at,
            records: latest.map(|(_, loss)| loss.record).collect(),
            ..Row::of(records, last.record, Class::Loss, line).about("", text)
        }
    };
    groups.into_iter().map(row).collect()
}

/// Returns a row for each message that a server has got repeatedly since the last fault or repair, and
/// for the last one from each peer. If a run ends without progress, these show the loop in which the
/// servers are stuck, or which of them has fallen silent.
pub(super) fn last_exchange(recorder: &Recorder) -> Vec<Row> {
    let records = &recorder.records;
    let is_fault = |change: &Change| change.client().is_none();
    let stretch = stretches(records).next_back().unwrap_or_default().iter();
    let calm = stretch
        .rev()
        .take_while(|record| !record.change.as_ref().is_some_and(is_fault));
    let calm_from = records.len() - calm.count();
    let messages = recorder.messages.iter().flatten();
    let reads: Vec<_> = messages
        .filter(|(at, _)| records[**at].kind == RecordKind::Received)
        .flat_map(|(at, texts)| texts.iter().map(move |text| (*at, text.as_str())))
        .collect();
    let direction = |nth: usize| (records[reads[nth].0].lane, records[reads[nth].0].peer);

    let mut same = BTreeMap::<_, Vec<_>>::new();
    let before = reads.partition_point(|(at, _)| *at < calm_from);
    for (nth, (_, text)) in reads.iter().enumerate().skip(before) {
        same.entry((direction(nth), *text)).or_default().push(nth);
    }
    // The messages of a loop may differ in a counter.
    let mut similar = BTreeMap::<_, Vec<_>>::new();
    for ((direction, text), once) in same.iter().filter(|(_, group)| group.len() == 1) {
        similar
            .entry((direction, gist(text).collect::<Vec<_>>()))
            .or_default()
            .extend(once);
    }
    let last: BTreeMap<_, _> = (0..reads.len()).map(|nth| (direction(nth), nth)).collect();
    let mut texts: BTreeMap<_, _> = last
        .into_values()
        .map(|nth| (nth, reads[nth].1.to_owned()))
        .collect();
    let groups = same.values().map(|group| (group, "times"));
    for (group, what) in groups.chain(similar.values().map(|group| (group, "like it"))) {
        if let (Some(&first), Some(&last)) = (group.iter().min(), group.iter().max())
            && first != last
        {
            let since = records[reads[first].0].at;
            texts.insert(last, counted(reads[last].1, group.len(), what, since));
        }
    }
    let row = |(nth, text): (usize, String)| {
        let (at, message) = reads[nth];
        Row::of(records, at, Class::Exchange, arrival(records, at, &text)).about("", message)
    };
    texts.into_iter().map(row).collect()
}

/// Leaves room for the count in a row of limited width.
fn counted(text: &str, count: usize, what: &str, since: Instant) -> String {
    format!(
        "{} ({count} {what} since {since})",
        shorten(text, MAX_TEXT + MAX_TEXT / 3)
    )
}
