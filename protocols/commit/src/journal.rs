//! The write-ahead log of both commit protocols: buffers records so that they share a sync, tracks
//! which are durable, and discards those that a snapshot replaces.
//!
//! A round is *committable* at a server that has its pre-commit.

use crate::round::PendingRound;
use crate::words::to_line;
use crate::{CommitEvent, DT_LOG};
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::{Context, Refusal};
use chatroom_machine::Instant;

/// A snapshot is stored once the log has grown by this many bytes plus twice the playlist's size.
const SNAPSHOT_THRESHOLD: usize = 1 << 20;

/// The prefix of a snapshot's first record.
pub(crate) const SNAPSHOT: &str = "state ";

/// The write buffer of a server's log, and its written and durable positions.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Journal {
    /// Buffered records. They are written with the next record, or at `hold_until`.
    held: Vec<String>,
    /// A buffered vote, to be written after `held`. It is dropped if the round's pre-commit comes
    /// first, which supersedes it.
    uncertain: Option<PendingRound>,
    hold_until: Option<Instant>,
    /// The number of the next record, and of the first that is not durable.
    next: u64,
    durable: u64,
    /// Whether the first records are missing although no snapshot replaces them.
    incomplete: bool,
    /// Bytes of records since the last snapshot.
    bytes_since_snapshot: usize,
    /// The first and last record of a snapshot that is not durable yet. Once it is, all earlier
    /// records are discarded.
    snapshot: Option<(u64, u64)>,
}

impl Journal {
    /// Accounts for a record read at startup, and detects a log whose beginning is missing.
    pub(crate) fn recovered(&mut self, number: u64, record: &str) {
        self.incomplete |= self.next == 0 && number > 0;
        // A snapshot replaces all earlier records, so it does not matter if some are missing.
        self.incomplete &= !record.starts_with(SNAPSHOT);
        self.next = number + 1;
        self.durable = number + 1;
        self.bytes_since_snapshot += record.len();
    }

    /// Returns why the server must not start, if there is a reason: the one in `refusal`, or else
    /// that the log's beginning is missing.
    pub(crate) fn refusal<'a>(&self, refusal: &'a Refusal) -> Option<&'a str> {
        let missing = "files are missing, because the first records of the log are not there: \
                       bring all files back, or start with an empty directory";
        refusal.reason().or(self.incomplete.then_some(missing))
    }

    /// Returns whether all written records are durable. Buffered records do not count.
    pub(crate) const fn is_durable(&self) -> bool {
        self.durable == self.next
    }

    /// Returns the number of the last written record, which need not be durable yet.
    pub(crate) const fn last_record(&self) -> u64 {
        self.next.saturating_sub(1)
    }

    /// Writes the buffered records, and then `record`.
    pub(crate) fn store(&mut self, cx: &mut Context<'_, CommitEvent>, record: &str) {
        self.store_held(cx);
        self.append(cx, record);
    }

    /// Buffers a record so that it can share the next record's sync. It is written at `until` at
    /// the latest.
    pub(crate) fn hold(&mut self, record: String, until: Instant) {
        self.hold_uncertain();
        self.held.push(record);
        self.hold_until = self.hold_until.or(Some(until));
    }

    /// Records a round that has no decision yet. Only a committable one is stored at once.
    pub(crate) fn record_pending(
        &mut self,
        cx: &mut Context<'_, CommitEvent>,
        pending: &PendingRound,
    ) {
        if pending.committable {
            self.uncertain = None;
            self.store(cx, &to_line(pending));
        } else {
            self.uncertain = Some(pending.clone());
        }
    }

    fn hold_uncertain(&mut self) {
        let uncertain = self.uncertain.take();
        self.held.extend(uncertain.as_ref().map(to_line));
    }

    /// Returns when to call [`store_held`](Self::store_held).
    pub(crate) const fn hold_until(&self) -> Option<Instant> {
        self.hold_until
    }

    /// Writes the buffered records.
    pub(crate) fn store_held(&mut self, cx: &mut Context<'_, CommitEvent>) {
        self.hold_until = None;
        self.hold_uncertain();
        for held in core::mem::take(&mut self.held) {
            self.append(cx, &held);
        }
    }

    fn append(&mut self, cx: &mut Context<'_, CommitEvent>, record: &str) {
        self.next = cx.store(DT_LOG, record.as_bytes()) + 1;
        self.bytes_since_snapshot += record.len();
    }

    /// Returns whether the log has grown enough to justify a snapshot of a playlist of `cost`
    /// bytes, and no earlier snapshot is still being stored.
    pub(crate) const fn needs_snapshot(&self, cost: usize) -> bool {
        self.snapshot.is_none() && self.bytes_since_snapshot > SNAPSHOT_THRESHOLD + 2 * cost
    }

    /// Stores a snapshot. Once all its records are durable, earlier ones are discarded.
    pub(crate) fn store_snapshot(&mut self, cx: &mut Context<'_, CommitEvent>, records: &[String]) {
        self.store_held(cx);
        let first = self.next;
        for record in records {
            self.store(cx, record);
        }
        self.snapshot = Some((first, self.last_record()));
        self.bytes_since_snapshot = 0;
    }

    /// Called once all records below `next` are durable.
    pub(crate) fn stored(&mut self, cx: &mut Context<'_, CommitEvent>, next: u64) {
        self.durable = next;
        if let Some((first, _)) = self.snapshot.take_if(|(_, last)| *last < next)
            && let Some(through) = first.checked_sub(1)
        {
            cx.discard(DT_LOG, through);
        }
    }
}
