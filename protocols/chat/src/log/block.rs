//! A piece of the log, on the heap or in memory from outside.

use alloc::boxed::Box;
use alloc::vec::Vec;
use chatroom_machine::{PAGES_SIZE, Pages};
use core::fmt;

pub(super) enum Block {
    Heap(Vec<u8>),
    /// The first `len` bytes are used.
    Outside {
        pages: Box<dyn Pages>,
        len: usize,
    },
}

impl Block {
    /// Returns an empty block.
    ///
    /// # Panics
    /// If the pages do not have the size that their trait demands.
    pub(super) fn outside(pages: Box<dyn Pages>) -> Self {
        assert_eq!(pages.bytes().len(), PAGES_SIZE, "pages of another size");
        Self::Outside { pages, len: 0 }
    }

    #[inline]
    pub(super) fn bytes(&self) -> &[u8] {
        match self {
            Self::Heap(bytes) => bytes,
            Self::Outside { pages, len } => &pages.bytes()[..*len],
        }
    }

    /// Appends a comma and a text, for which there is room.
    #[inline(always)]
    pub(super) fn append_after_comma(&mut self, text: &[u8]) {
        match self {
            Self::Heap(block) => {
                block.push(b',');
                block.extend_from_slice(text);
            }
            Self::Outside { pages, len } => {
                let place = &mut pages.bytes_mut()[*len..][..=text.len()];
                place[0] = b',';
                place[1..].copy_from_slice(text);
                *len += place.len();
            }
        }
    }

    /// Appends bytes for which there is room.
    pub(super) fn append(&mut self, bytes: &[u8]) {
        match self {
            Self::Heap(block) => block.extend_from_slice(bytes),
            Self::Outside { pages, len } => {
                pages.bytes_mut()[*len..][..bytes.len()].copy_from_slice(bytes);
                *len += bytes.len();
            }
        }
    }
}

/// A clone is on the heap.
impl Clone for Block {
    fn clone(&self) -> Self {
        Self::Heap(self.bytes().to_vec())
    }
}

impl fmt::Debug for Block {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.bytes().fmt(f)
    }
}
