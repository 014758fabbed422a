//! Follows a violating event back through the messages and disk writes that led to it.

use crate::engine::SHORT_WRITE_WAIT;
use crate::trace::{Lane, Record, RecordKind};
use std::iter::successors;

/// How many records are followed: enough for two round trips with a write at each end.
const DEPTH: usize = 14;

/// How far back other answers to the same broadcast are sought, in records.
const ROUND: usize = 2_000;

/// Returns the indices of the records that led to the one at `index`, the latest first. The chain
/// ends at a client's request, a change of the plan or a timer.
pub(crate) fn causes(records: &[Record], index: usize) -> impl Iterator<Item = usize> {
    successors(cause(records, index), |index| cause(records, *index)).take(DEPTH)
}

/// Returns the reads that answered the same broadcast as the one at `index`, and preceded it. The last
/// vote alone does not show how large a quorum was.
pub(super) fn earlier_answers(records: &[Record], index: usize) -> Vec<usize> {
    let lane = records[index].lane;
    let is_answer = |at: &usize| {
        let record = &records[*at];
        (record.lane, record.kind) == (lane, RecordKind::Received)
            && matches!(record.peer, Some(Lane::Host(_)))
    };
    let question = |answer| causes(records, answer).find(|at| records[*at].lane == lane);
    let Some(asked) = question(index).filter(|_| is_answer(&index)) else {
        return Vec::new();
    };
    let is_sibling =
        |at: &usize| question(*at).is_some_and(|other| records[other].at == records[asked].at);
    let since = asked.max(index.saturating_sub(ROUND));
    (since..index)
        .filter(is_answer)
        .filter(is_sibling)
        .collect()
}

fn cause(records: &[Record], index: usize) -> Option<usize> {
    let record = &records[index];
    let earlier = records[..index].iter().enumerate().rev();
    let mut own = earlier.filter(|(_, other)| other.lane == record.lane);
    let found = match (record.kind, record.lane) {
        (RecordKind::Received, _) => {
            let write = position(records, *record.from.last()?)?;
            return successors(Some(write), |write| earlier_part(records, *write)).last();
        }
        (RecordKind::Stored, _) => own.find(|(_, other)| other.kind == RecordKind::Storing),
        // A server takes no simulated time to react to an input.
        (_, Lane::Host(_)) => own
            .take_while(|(_, other)| other.at == record.at)
            .find(|(_, other)| matches!(other.kind, RecordKind::Received | RecordKind::Stored)),
        (_, Lane::Plan | Lane::Client(_)) => None,
    };
    found.map(|(index, _)| index)
}

/// Returns the write that the one at `index` continues. A transport may accept the rest of a write a
/// moment later, and then no input comes before it.
fn earlier_part(records: &[Record], index: usize) -> Option<usize> {
    let write = &records[index];
    let earlier = records[..index].iter().enumerate().rev();
    let (previous, _) = earlier
        .take_while(|(_, other)| write.at.since(other.at).as_micros() <= SHORT_WRITE_WAIT)
        .find(|(_, other)| {
            (other.kind, other.lane, other.link) == (RecordKind::Sent, write.lane, write.link)
        })?;
    cause(records, index).is_none().then_some(previous)
}

/// Returns the index of the record of a step.
pub(super) fn position(records: &[Record], step: u64) -> Option<usize> {
    records
        .binary_search_by_key(&step, |record| record.step)
        .ok()
}
