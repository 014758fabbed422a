//! What this server has stored of the log, and what still waits for its disk.

use crate::record::{PaxosRecord, Record};
use crate::{Cx, LOG};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use chatroom_consensus::Disk;
use chatroom_machine::Instant;

/// How much may wait for this server's disk, in bytes, beside snapshots. Beyond that it accepts
/// and learns nothing, and does not lead, until half of it is durable.
const UNSAVED_MAX: usize = 32 << 20;

#[derive(Clone, Debug, Hash)]
pub(crate) struct Journal {
    /// The numbers of the records of the consensus that are not durable yet.
    unsaved: VecDeque<u64>,
    /// Whether the disk had records.
    pub(crate) has_records: bool,
    /// Slots below this one are stored as decided.
    pub(crate) recorded: u64,
    /// When that was last stored.
    recorded_at: Instant,
    /// Whether too much waits for the disk.
    is_full: bool,
}

/// Stores a record, and returns its number.
pub(crate) fn store(cx: &mut Cx<'_>, record: &Record) -> u64 {
    let record = match cx.is_ephemeral() {
        true => Vec::new(),
        false => record.encode(),
    };
    cx.store(LOG, record)
}

impl Journal {
    pub(crate) const fn new() -> Self {
        Self {
            unsaved: VecDeque::new(),
            has_records: false,
            recorded: 0,
            recorded_at: Instant::ZERO,
            is_full: false,
        }
    }

    /// Stores a record for which the consensus waits.
    pub(crate) fn push(&mut self, cx: &mut Cx<'_>, record: PaxosRecord) {
        self.unsaved.push_back(store(cx, &Record::Paxos(record)));
    }

    /// Called when all records below `next` are durable. Returns how many of those that were
    /// [pushed](Self::push) that adds.
    pub(crate) fn take_stored(&mut self, next: u64) -> usize {
        let count = self.unsaved.partition_point(|number| *number < next);
        self.unsaved.drain(..count);
        count
    }

    /// Stores that the slots below `frontier` are decided, so that a restarted server need not learn them
    /// again. Nothing waits for this record, so it takes at most a tenth of a slow disk's time.
    pub(crate) fn record_decisions(&mut self, cx: &mut Cx<'_>, frontier: u64) {
        if cx.now().since(self.recorded_at) < cx.storing_time().times(10) {
            return;
        }
        self.recorded_at = cx.now();
        if self.recorded < frontier {
            self.recorded = frontier;
            store(cx, &Record::Paxos(PaxosRecord::Decided(frontier)));
        }
    }

    /// Returns what is known of the disk.
    pub(crate) fn check_disk(&mut self, cx: &Cx<'_>) -> Disk {
        let max = match self.is_full {
            true => UNSAVED_MAX / 2,
            false => UNSAVED_MAX,
        };
        self.is_full = cx.unsaved() > max;
        Disk {
            time: cx.storing_time(),
            is_full: self.is_full,
            hangs: cx.disk_hangs(),
        }
    }
}
