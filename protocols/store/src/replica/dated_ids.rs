//! Derives the first id of a new log from the date. Revisions serve as fencing tokens, so a later
//! log needs higher ones, although it may know nothing of its predecessor.

use core::ops::Range;

/// The range of first ids: above the ids of a log that has none, and low enough for clients that
/// parse numbers as doubles.
pub const RANGE: Range<u64> = 1 << 48..5 << 48;
/// The first id grows by one per this many nanoseconds. A log would have to average a million ids
/// a second to reach the ids of a later one.
const NANOS_PER_ID: u64 = 1_024;
/// The start of 2026 in nanoseconds since 1970. From then, [`RANGE`] lasts until 2062.
const FIRST_DATE: u64 = 1_767_225_600_000_000_000;

/// Returns the first id for a date in nanoseconds since 1970, unless the number is no such date.
#[must_use]
pub fn at(date: u64) -> Option<u64> {
    let id = RANGE.start + date.checked_sub(FIRST_DATE)? / NANOS_PER_ID;
    RANGE.contains(&id).then_some(id)
}
