//! Memory that a machine gets from outside, because it can't ask a system for it.

use alloc::boxed::Box;
use core::panic::{RefUnwindSafe, UnwindSafe};

/// The size of [`Pages`] in bytes: that of a huge page on most processors.
pub const PAGES_SIZE: usize = 2 << 20;

/// A block of [`PAGES_SIZE`] bytes with any contents, which is given back when it is dropped.
pub trait Pages: Send + Sync + UnwindSafe + RefUnwindSafe {
    /// Returns the bytes.
    fn bytes(&self) -> &[u8];

    /// Returns the bytes for writing.
    fn bytes_mut(&mut self) -> &mut [u8];
}

/// A source of memory that is cheaper to fill than the heap, where each new page costs a fault. If it
/// returns `None`, the heap is used. A machine behaves the same either way.
pub type Memory = fn() -> Option<Box<dyn Pages>>;
