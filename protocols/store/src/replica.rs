//! The rules that a replica follows on top of a consensus log. Two protocols host replicas:
//! `chatroom-paxos` runs one replica group, and `chatroom-agents` runs many. Each has its own
//! messages and files, and both take their rules from this module.
//!
//! A service implements [`StateMachine`]. The modules serve those two *hosts*, the key-value store
//! and the command lines.
//!
//! The two hosts differ in three ways, on purpose:
//!
//! - **Log retention.** The Paxos crate sends a lagging peer the snapshot that it has stored, so it
//!   retains the log since the previous snapshot. An agent takes a fresh snapshot for the peer, so
//!   it retains only a log whose size is a fraction of its state's.
//! - **Detecting divergence.** Replicas of the Paxos crate send each other their checksums in
//!   messages, whereas agents put theirs into the log. Both use the checksum and its schedule in
//!   `protocols/consensus/src/checksum.rs`.
//! - **Applying entries.** Each crate has its own loop for that, because nearly every line of the
//!   loop depends on the crate's own encoding or state.

pub mod budget;
pub mod compaction;
pub mod dated_ids;
pub mod escape;
pub mod framing;
pub mod numbers;
pub mod read_index;
pub mod room;
pub mod sessions;
pub mod state_machine;
pub mod subscriptions;
pub mod transfer;
pub mod usage;
pub mod watches;

pub use sessions::Sessions;
pub use state_machine::{Answer, Consistency, Origin, Reply, Request, StateMachine};
