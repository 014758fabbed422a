//! A block of the log, either on the heap or in pages that the driver provides.

use alloc::boxed::Box;
use alloc::vec::Vec;
use chatroom_machine::{PAGES_SIZE, Pages};
use core::fmt;

pub(super) struct Block {
    pub(super) storage: Storage,
    /// The number of bytes in use, from the start of the block.
    len: usize,
}

pub(super) enum Storage {
    Heap(Vec<u8>),
    Pages(Box<dyn Pages>),
}

impl Block {
    /// Returns an empty block with room for `size` bytes.
    pub(super) fn heap(size: usize) -> Self {
        let storage = Storage::Heap(Vec::with_capacity(size));
        Self { storage, len: 0 }
    }

    /// Returns an empty block backed by `pages`.
    ///
    /// # Panics
    /// If `pages` does not have exactly [`PAGES_SIZE`] bytes.
    pub(super) fn from_pages(pages: Box<dyn Pages>) -> Self {
        assert_eq!(pages.bytes().len(), PAGES_SIZE, "pages of another size");
        let storage = Storage::Pages(pages);
        Self { storage, len: 0 }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        match &self.storage {
            Storage::Heap(bytes) => bytes,
            Storage::Pages(pages) => &pages.bytes()[..self.len],
        }
    }

    /// Appends `bytes`. The caller must ensure that they fit within the block's final size.
    pub(super) fn append(&mut self, bytes: &[u8]) {
        let end = self.len + bytes.len();
        match &mut self.storage {
            Storage::Heap(heap) => heap.extend_from_slice(bytes),
            Storage::Pages(pages) => pages.bytes_mut()[self.len..end].copy_from_slice(bytes),
        }
        self.len = end;
    }
}

/// Clones onto the heap, even if the original uses the driver's pages.
impl Clone for Block {
    fn clone(&self) -> Self {
        let storage = Storage::Heap(self.bytes().to_vec());
        let len = self.len;
        Self { storage, len }
    }
}

impl fmt::Debug for Block {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.bytes().fmt(f)
    }
}
