//! An interface through which a machine, which makes no system calls, obtains huge pages.

use alloc::boxed::Box;
use core::panic::{RefUnwindSafe, UnwindSafe};

/// The size of [`Pages`] in bytes, which is the size of a huge page on most processors.
pub const PAGES_SIZE: usize = 2 << 20;

/// A block of [`PAGES_SIZE`] bytes with unspecified initial contents, which is freed when it is
/// dropped.
pub trait Pages: Send + Sync + UnwindSafe + RefUnwindSafe {
    /// Returns the bytes.
    fn bytes(&self) -> &[u8];

    /// Returns the bytes for writing.
    fn bytes_mut(&mut self) -> &mut [u8];
}

/// An allocator of large blocks, such as huge pages, that cause fewer page faults than the heap. If
/// it returns `None`, the machine uses the heap and behaves the same.
pub type Memory = fn() -> Option<Box<dyn Pages>>;
