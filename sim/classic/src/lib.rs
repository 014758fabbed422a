//! Simulation tests of the chat and the classic protocols for [`chatroom_sim`].
//!
//! **This crate is internal.** What it gains from version 0.1.5 on is not offered to users, and may
//! change in any release. What earlier releases have offered stays.
//!
//! Each protocol has a *world*, which creates its servers; a generator of *plans*, which are
//! schedules of faults and client requests; and a checker of its properties, named `Judge`.
//!
//! The crate `chatroom-worlds` re-exports these modules, adds the agents' world, and has an example
//! and a list of terms. The hidden items exist only for that crate, which requires this exact
//! version.
#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "an observer needs few of the events"
)]
#![forbid(unsafe_code)]
#![deny(missing_docs)]

#[doc(hidden)]
pub mod advice;
#[doc(hidden)]
pub mod causes;
pub mod chain;
pub mod chat;
pub mod commit;
mod explored;
pub mod kv;
#[doc(hidden)]
pub mod monitor;
pub mod paxos;
pub mod services;
#[doc(hidden)]
pub mod slow;
