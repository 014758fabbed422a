//! What the transfers of snapshots have in common: to peers (*uploads*), from peers (*downloads*),
//! and to the journal.
//!
//! A large transfer between peers needs a *permit*, which limits how many a server runs at a time.
//!
//! A server sends at most two snapshots above 512 KiB at a time, and receives at most two. The
//! repair of a diverged replica counts only at the sender. The sender keeps the writes that arrive
//! meanwhile, up to the state's size plus 16 MiB. A transfer starts over if its link closes.

use crate::state::{Garbage, StreamWriter};
use alloc::vec::Vec;
use chatroom_machine::Duration;
use chatroom_store::replica::transfer::{MAX_TRANSFERS, Semaphore};

/// A transfer is given up when the other side has been silent for this long. One that makes
/// progress may take any time.
pub(super) const TRANSFER_TIMEOUT: Duration = Duration::from_millis(60_000);

/// The limits on snapshot transfers, which all replicas of a server share.
#[derive(Clone, Debug, Default)]
pub(crate) struct TransferLimits {
    pub(crate) uploads: Semaphore,
    pub(crate) downloads: Semaphore,
}

impl TransferLimits {
    /// Returns how many uploads and how many downloads hold a permit.
    pub(crate) fn in_use(&self) -> [usize; 2] {
        [&self.uploads, &self.downloads].map(|permits| MAX_TRANSFERS - permits.available())
    }
}

/// A snapshot that is being written to the journal or sent to a peer.
#[derive(Debug)]
pub(super) struct Snapshot {
    /// The first slot that the snapshot does not cover.
    pub(super) slot: u64,
    /// How many bytes were handed out.
    pub(super) offset: usize,
    pub(super) writer: StreamWriter,
}

impl Snapshot {
    /// Returns the next `size` bytes, or fewer at the end, and whether they are the last.
    pub(super) fn next_chunk(&mut self, size: usize, garbage: &mut Garbage) -> (Vec<u8>, bool) {
        let chunk = self.writer.next_part(size);
        garbage.append(&mut self.writer.garbage);
        self.offset += chunk.len();
        (chunk, self.writer.is_done())
    }

    pub(super) fn discard(self, garbage: &mut Garbage) {
        self.writer.discard(garbage);
    }
}
