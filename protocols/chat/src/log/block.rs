//! A piece of the log, on the heap or in memory from outside.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use chatroom_machine::{PAGES_SIZE, Pages};
use core::fmt;

pub(super) struct Block {
    pub(super) storage: Storage,
    /// How many bytes at its start are used.
    pub(super) len: usize,
}

pub(super) enum Storage {
    /// Grows by powers of two if it is too short.
    Heap(Vec<u8>),
    Outside(Box<dyn Pages>),
}

impl Block {
    /// Returns an empty block with room for `size` bytes.
    pub(super) fn heap(size: usize) -> Self {
        let storage = Storage::Heap(vec![0; size]);
        Self { storage, len: 0 }
    }

    /// Returns an empty block.
    ///
    /// # Panics
    /// If the pages do not have the size that their trait demands.
    pub(super) fn outside(pages: Box<dyn Pages>) -> Self {
        assert_eq!(pages.bytes().len(), PAGES_SIZE, "pages of another size");
        let storage = Storage::Outside(pages);
        Self { storage, len: 0 }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        match &self.storage {
            Storage::Heap(bytes) => &bytes[..self.len],
            Storage::Outside(pages) => &pages.bytes()[..self.len],
        }
    }

    /// Returns the bytes that are not used yet.
    pub(super) fn free(&mut self) -> &mut [u8] {
        match &mut self.storage {
            Storage::Heap(bytes) => &mut bytes[self.len..],
            Storage::Outside(pages) => &mut pages.bytes_mut()[self.len..],
        }
    }

    /// Appends bytes for which the log has room in this block.
    pub(super) fn append(&mut self, bytes: &[u8]) {
        let end = self.len + bytes.len();
        if let Storage::Heap(heap) = &mut self.storage
            && heap.len() < end
        {
            heap.resize(end.next_power_of_two(), 0);
        }
        self.free()[..bytes.len()].copy_from_slice(bytes);
        self.len = end;
    }
}

/// A clone is on the heap.
impl Clone for Block {
    fn clone(&self) -> Self {
        let (storage, len) = (Storage::Heap(self.bytes().to_vec()), self.len);
        Self { storage, len }
    }
}

impl fmt::Debug for Block {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.bytes().fmt(f)
    }
}
