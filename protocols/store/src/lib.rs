//! The key-value store, as a deterministic state machine without I/O. `--protocol kv` and agents of
//! the type `kv` both replicate a [`KeyValue`].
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
pub use key_value::{Host, Scan, ScanPage};
pub use pairs::{Pair, Pairs};
