//! The write-ahead log: appends records, and tracks which of them are not durable yet.

use crate::record::{PaxosRecord, Record};
use crate::{Cx, LOG};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use chatroom_consensus::Disk;
use chatroom_machine::Instant;

/// The maximum backlog of unsynced records in bytes, not counting snapshots. Above it, the server
/// stops accepting, learning and leading until the backlog is down to half of this limit.
const MAX_UNSYNCED: usize = 32 << 20;

#[derive(Clone, Debug, Hash)]
pub(crate) struct Journal {
    /// The sequence numbers of the consensus module's records that are not durable yet.
    unsaved: VecDeque<u64>,
    /// Whether recovery has read at least one record.
    pub(crate) has_records: bool,
    /// The commit index last written to the log: all slots below it are decided.
    pub(crate) recorded: u64,
    /// When `recorded` was last brought up to date.
    recorded_at: Instant,
    /// Whether the backlog has exceeded [`MAX_UNSYNCED`] and not yet drained to half of it.
    is_full: bool,
}

/// Stores a record, and returns its number.
pub(crate) fn store(cx: &mut Cx<'_>, record: &Record) -> u64 {
    let record = if cx.is_ephemeral() {
        Vec::new()
    } else {
        record.encode()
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

    /// Appends a record whose durability must be reported back to the consensus module.
    pub(crate) fn push(&mut self, cx: &mut Cx<'_>, record: PaxosRecord) {
        self.unsaved.push_back(store(cx, &Record::Paxos(record)));
    }

    /// Marks all records numbered below `next` as durable. Returns how many of the consensus
    /// module's [records](Self::push) have newly become durable.
    pub(crate) fn take_stored(&mut self, next: u64) -> usize {
        let count = self.unsaved.partition_point(|number| *number < next);
        self.unsaved.drain(..count);
        count
    }

    /// Records that the slots below `frontier` are decided, so that a restarted server need not
    /// learn them again. This is only an optimisation, so it is rate-limited to a tenth of the
    /// disk's time.
    pub(crate) fn record_decisions(&mut self, cx: &mut Cx<'_>, frontier: u64) {
        if cx.now().since(self.recorded_at) < cx.storing_time().times(10) {
            return;
        }
        self.recorded_at = cx.now();
        self.store_decisions(cx, frontier);
    }

    /// Does the same at once.
    pub(crate) fn store_decisions(&mut self, cx: &mut Cx<'_>, frontier: u64) {
        if self.recorded < frontier {
            self.recorded = frontier;
            store(cx, &Record::Paxos(PaxosRecord::Decided(frontier)));
        }
    }

    /// Returns the disk's current latency and health, for the consensus module.
    pub(crate) fn check_disk(&mut self, cx: &Cx<'_>) -> Disk {
        let max = if self.is_full {
            MAX_UNSYNCED / 2
        } else {
            MAX_UNSYNCED
        };
        self.is_full = cx.unsaved() > max;
        Disk {
            time: cx.storing_time(),
            is_full: self.is_full,
            hangs: cx.disk_hangs(),
        }
    }
}
