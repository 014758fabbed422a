//! Shares the disk among the groups that this server leads.
//!
//! Consensus bounds the values that one leader has in flight, but a server may have thousands of
//! leaders. So they share a limit on what they have written and the disk has not synced, and at that
//! limit they take turns, one value each. Their queues then fill, which slows down the senders.
//!
//! What followers write does not count, or the leaders on other servers could starve those here.

use alloc::collections::{BTreeSet, VecDeque};

/// The limit in bytes. It keeps the next sync supplied while one is under way.
const MAX_UNSYNCED: usize = 8 << 20;

#[derive(Debug, Default)]
pub(crate) struct WriteQueue {
    /// The size of each unsynced record of a leader, with the journal position behind it.
    records: VecDeque<(u64, usize)>,
    bytes: usize,
    /// The groups that wait for their turn, each at most once, in order and as a set.
    turns: VecDeque<usize>,
    waiting: BTreeSet<usize>,
    /// The group whose turn it is.
    current: Option<usize>,
    /// An injected bug: nobody waits, and a busy disk deposes the leaders instead.
    pub(crate) is_unbounded: bool,
}

impl WriteQueue {
    pub(crate) fn note_written(&mut self, end: u64, bytes: usize) {
        self.records.push_back((end, bytes));
        self.bytes += bytes;
    }

    /// Notes that the records before `next` are durable.
    pub(crate) fn note_stored(&mut self, next: u64) {
        let count = self.records.partition_point(|(end, _)| *end <= next);
        for (_, bytes) in self.records.drain(..count) {
            self.bytes -= bytes;
        }
    }

    /// Returns how many bytes a group's leader may propose. A value may exceed that, unless it is 0.
    ///
    /// A disk that hangs sets no limit: a leader must propose in order to find out that its peers
    /// decide without it, and then steps down. The window of consensus bounds what it adds.
    pub(crate) fn room(&self, group: usize, disk_hangs: bool) -> usize {
        if disk_hangs || self.is_unbounded {
            usize::MAX
        } else if self.current == Some(group) {
            1
        } else if self.turns.is_empty() {
            MAX_UNSYNCED.saturating_sub(self.bytes)
        } else {
            0
        }
    }

    /// Notes that a group has run, and whether it has more to propose than it had room for.
    pub(crate) fn note_run(&mut self, group: usize, wants_turn: bool) {
        self.current = None;
        if wants_turn && self.waiting.insert(group) {
            self.turns.push_back(group);
        }
    }

    pub(crate) fn is_turn_due(&self) -> bool {
        !self.turns.is_empty() && self.bytes < MAX_UNSYNCED
    }

    /// Returns the group that must run next, if there is room for a value of it.
    pub(crate) fn begin_turn(&mut self, disk_hangs: bool) -> Option<usize> {
        if !self.is_turn_due() && !disk_hangs {
            return None;
        }
        let group = self.turns.pop_front()?;
        self.waiting.remove(&group);
        self.current = Some(group);
        Some(group)
    }

    /// Forgets who waits, because the groups have new indexes.
    pub(crate) fn forget_turns(&mut self) {
        self.turns.clear();
        self.waiting.clear();
        self.current = None;
    }
}
