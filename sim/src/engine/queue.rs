//! The queue of events, ordered by time and then by insertion.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

/// A future event. Links are identified by index and generation, so that events of a dead link are
/// ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Bytes or the end of the stream, sent by `side`, arrive.
    Arrive(At),
    /// The writer at `side` learns that there is room.
    Room(At),
    /// The first packet of a dial reaches the dialled host.
    Syn(At),
    /// The answer reaches the dialler.
    SynAck(At),
    /// The last packet of the handshake reaches the dialled host.
    Ack(At),
    /// The refusal of a dial reaches the dialler.
    Refusal(At),
    /// A reset reaches `side`.
    Reset(At),
    Timer {
        host: u16,
        /// Identifies the timer. The event is ignored if a later timer has been armed.
        stamp: u32,
    },
    /// A host's disk finishes a *commit*: writing and syncing one batch of records.
    Commit {
        host: u16,
        /// Identifies the commit. The event is ignored if a later commit has begun.
        stamp: u32,
    },
    /// A host accepts from the queue of a listener.
    Accept { host: u16, listener: u8 },
}

/// A side of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct At {
    pub(super) link: u32,
    pub(super) generation: u32,
    pub(super) side: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    at: u64,
    sequence: u64,
    kind: Kind,
}

impl Ord for Entry {
    /// Reversed, because the heap returns the greatest entry first.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.sequence).cmp(&(self.at, self.sequence))
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[derive(Debug)]
pub(super) struct Queue {
    heap: BinaryHeap<Entry>,
    sequence: u64,
}

impl Queue {
    pub(super) fn with_capacity(capacity: usize) -> Self {
        Self {
            heap: BinaryHeap::with_capacity(capacity),
            sequence: 0,
        }
    }

    pub(super) fn push(&mut self, at: u64, kind: Kind) {
        let sequence = self.sequence;
        self.sequence += 1;
        self.heap.push(Entry { at, sequence, kind });
    }

    pub(super) fn next_at(&self) -> Option<u64> {
        self.heap.peek().map(|entry| entry.at)
    }

    pub(super) fn pop(&mut self) -> Option<Kind> {
        self.heap.pop().map(|entry| entry.kind)
    }
}
