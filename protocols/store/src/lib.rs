//! What `chatroom-paxos` and `chatroom-agents` both replicate, as deterministic state machines: the
//! key-value store, [`KeyValue`], and the totally ordered chat, [`OrderedChat`]. The module [`replica`]
//! has the rules that every replica follows.
//!
//! The *host* is the protocol that replicates such a state.
#![no_std]
#![deny(clippy::float_arithmetic)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod key_value;
mod ordered_chat;
mod pairs;
pub mod replica;

pub use key_value::KeyValue;
pub use key_value::{Host, Scan, ScanPage};
pub use ordered_chat::OrderedChat;
pub use pairs::{Pair, Pairs};
