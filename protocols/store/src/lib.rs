//! The key-value store, as a deterministic state machine without I/O. `--protocol kv` and agents of
//! the type `kv` both replicate a [`KeyValue`].
//!
//! **This crate is internal.** What it gains from version 0.1.5 on is not offered to users, and may
//! change in any release. What earlier releases have offered stays.
//!
//! The *host* is the protocol that replicates the store.
#![no_std]
#![deny(clippy::float_arithmetic)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod key_value;
mod pairs;

pub use key_value::KeyValue;
#[doc(hidden)]
pub use key_value::{Host, Scan, ScanPage};
#[doc(hidden)]
pub use pairs::{Pair, Pairs};
