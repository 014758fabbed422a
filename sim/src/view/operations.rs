//! Pairs the requests of clients with their replies, so that operations can be drawn as intervals.

use crate::failure::{causes, messages};
use crate::trace::{Lane, RecordKind, Recorder};
use std::collections::BTreeMap;

/// The records of a request, and of its reply if it has one.
pub(super) type Operation = (usize, Option<usize>);

/// A reply belongs to the open request that begins with the same word, such as an id. Failing that,
/// it belongs to the one that caused it, and otherwise to the oldest.
pub(super) fn operations(recorder: &Recorder) -> Vec<Operation> {
    let records = &recorder.records;
    let messages = messages(recorder);
    let mut operations = Vec::new();
    let mut open = BTreeMap::<_, Vec<(usize, Option<&str>)>>::new();
    for (&index, texts) in &messages {
        let record = &records[index];
        let Lane::Client(_) = record.lane else {
            continue;
        };
        let requests = open.entry(record.link).or_default();
        for word in texts.iter().map(|text| text.split(' ').next()) {
            if record.kind == RecordKind::Sent {
                requests.push((index, word));
            } else if !requests.is_empty() {
                let origin = causes(records, index).last();
                let by_word = requests.iter().position(|(_, other)| *other == word);
                let by_cause = || requests.iter().position(|(at, _)| Some(*at) == origin);
                let (request, _) = requests.remove(by_word.or_else(by_cause).unwrap_or(0));
                operations.push((request, Some(index)));
            }
        }
    }
    operations.extend(
        open.into_values()
            .flatten()
            .map(|(request, _)| (request, None)),
    );
    operations.sort_unstable();
    operations.dedup();
    operations
}
