//! Frees the space of [abandoned](chatroom_machine::Machine::take_abandoned) records in the middle
//! of a log, by copying each of their segments without them.
//!
//! A log's start can be discarded only after a complete snapshot. Without this, a snapshot that was
//! interrupted by a full disk would keep its space until the disk had room for yet another one.

use crate::format::{Scan, encode_batch, encode_header, encode_record};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use chatroom_machine::{LOG_BARRIER, Volume};
use core::ops::Range;

/// The abandoned records of one log that still take space.
#[derive(Debug, Default)]
pub(crate) struct AbandonedRecords {
    numbers: BTreeSet<u64>,
    /// The sizes of the copies that did not fit, by the number of their first record.
    postponed: BTreeMap<u64, u64>,
}

impl AbandonedRecords {
    pub(crate) fn is_empty(&self) -> bool {
        self.numbers.is_empty()
    }

    pub(crate) fn insert(&mut self, number: u64) {
        self.numbers.insert(number);
    }

    pub(crate) fn has_any_from(&self, first: u64) -> bool {
        self.numbers.last().is_some_and(|last| *last >= first)
    }

    pub(crate) fn forget(&mut self, records: Range<u64>) {
        self.numbers.retain(|number| !records.contains(number));
        self.postponed.retain(|first, _| !records.contains(first));
    }

    pub(crate) fn postpone(&mut self, first: u64, size: u64) {
        self.postponed.insert(first, size);
    }

    /// Returns the index and the records of a segment to copy, unless its copy is known to exceed
    /// `room`. This is never the last segment, whose length recovery checks.
    pub(crate) fn next_segment(
        &self,
        segments: &VecDeque<u64>,
        room: u64,
    ) -> Option<(usize, Range<u64>)> {
        let ranges = segments.iter().zip(segments.iter().skip(1));
        let ranges = ranges.map(|(first, next)| *first..*next);
        ranges.enumerate().find(|(_, records)| {
            let size = self.postponed.get(&records.start);
            size.is_none_or(|size| *size <= room)
                && self.numbers.range(records.clone()).next().is_some()
        })
    }

    /// Returns a copy of a segment without its abandoned records, or `None` if `file` does not
    /// have exactly `records`. Such damage is left for the next recovery to report.
    pub(crate) fn copy(
        &self,
        volume: &Volume,
        records: &Range<u64>,
        file: Vec<u8>,
    ) -> Option<Vec<u8>> {
        let mut scan = Scan::new(&file).ok()?;
        let mut batch = Vec::with_capacity(file.len());
        while let Some(record) = scan.next().ok()? {
            let bytes = if self.numbers.contains(&record.number) {
                LOG_BARRIER
            } else {
                record.bytes
            };
            encode_record(record.number, bytes, &mut batch);
        }
        if (scan.header().first..scan.number()) != *records {
            return None;
        }
        // The copy reuses the file's memory, or a start after a crash would need a segment more.
        let mut copy = file;
        copy.clear();
        encode_header(volume, records.start, &mut copy);
        encode_batch(1, &batch, &mut copy);
        Some(copy)
    }
}
