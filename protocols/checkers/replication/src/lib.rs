//! Simulation tests of atomic commit, chain replication, Paxos and the store for
//! [`chatroom_sim`].
//!
//! Each protocol has a *world*, which creates its servers; a generator of *plans*, which are
//! schedules of faults and client requests; and a checker of its properties, named `Judge`.
//!
//! The chat's world is in [`chatroom_chat_world`]. The crate `chatroom-agents-checker` has the
//! agents' world, and a list of terms.
//!
//! Any of these servers, or those of the chat, can also run on the production driver:
//!
//! ```
//! use chatroom_process::Driven;
//! use chatroom_sim::generate::Profile;
//! use chatroom_sim::subject::run_seed;
//! use chatroom_chat_world::chat::{ChatServers, server};
//!
//! let judged = run_seed(&Driven::new(ChatServers::new(server)), 7, Profile::Crash);
//! assert_eq!(judged.verdict.violation, None);
//! ```
#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "an observer needs few of the events"
)]
#![forbid(unsafe_code)]
#![deny(missing_docs)]

pub mod causes;
pub mod chain;
pub mod commit;
pub mod kv;
pub mod monitor;
pub mod paxos;
pub mod services;
pub mod slow;
