//! The rules of a snapshot transfer: which bytes answer a request, which chunks a receiver takes,
//! and how many transfers a server runs at a time.

use alloc::sync::Arc;
use chatroom_consensus::MAX_ANSWER;
use core::ops::Range;
use core::sync::atomic::{AtomicUsize, Ordering};

/// How many large snapshots a server with many replica groups sends at a time, and how many it
/// receives. Each takes memory, and more would only share the same disk and network.
pub const MAX_TRANSFERS: usize = 2;

/// A position in a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Cursor {
    /// The first slot that the snapshot does not cover.
    pub slot: u64,
    /// How many bytes precede the position.
    pub offset: u64,
}

impl Cursor {
    /// Returns which bytes answer a request for this position, if the sender's snapshot is at
    /// `slot` and has `length` bytes. A request for another snapshot starts over.
    #[must_use]
    pub fn answer(self, slot: u64, length: usize) -> Range<usize> {
        let offset = usize::try_from(self.offset).unwrap_or(usize::MAX);
        let start = if self.slot == slot && offset < length {
            offset
        } else {
            0
        };
        start..length.min(start + MAX_ANSWER)
    }

    /// Returns whether a chunk at this position begins another snapshot than the one that has
    /// arrived up to `current`. A repeated answer must not discard what has arrived.
    #[must_use]
    pub fn begins_other(self, current: Option<Self>) -> bool {
        self.offset == 0 && current.is_none_or(|current| current.slot != self.slot)
    }

    /// If `chunk` starts at this position, moves past its `length` bytes and returns `true`.
    pub fn accept(&mut self, chunk: Self, length: usize) -> bool {
        let is_next = *self == chunk;
        if is_next {
            self.offset += length as u64;
        }
        is_next
    }
}

/// A semaphore with [`MAX_TRANSFERS`] permits, which its clones share. It is atomic only so that a
/// server can move between threads.
#[derive(Clone, Debug, Default)]
pub struct Semaphore(Arc<AtomicUsize>);

/// Allows one transfer until it is dropped.
#[derive(Debug)]
pub struct Permit(Arc<AtomicUsize>);

impl Semaphore {
    /// Returns how many permits are left.
    #[must_use]
    pub fn available(&self) -> usize {
        MAX_TRANSFERS - self.0.load(Ordering::Relaxed)
    }

    /// Takes a permit, if one is left.
    #[must_use]
    pub fn try_acquire(&self) -> Option<Permit> {
        (self.available() > 0).then(|| {
            self.0.fetch_add(1, Ordering::Relaxed);
            Permit(Arc::clone(&self.0))
        })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
