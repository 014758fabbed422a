//! Simulates a [`Protocol`] whose clients send lines. You supply the requests and the properties.
//! [`Simulation`] supplies the servers, clients that reconnect, the faults and a liveness deadline.
//!
//! This crate re-exports what a protocol needs, so a `#[test]` has no other dependency. It opens no
//! sockets, and a protocol need not be `Send`. `run_with` of chatroom-cli turns a simulation into
//! the `sim` commands of a program. For other kinds of clients or faults, implement
//! [`Subject`](chatroom_sim::subject::Subject) yourself.
//!
//! # Example
#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "an observer needs few of the events"
)]
#![doc = concat!("```no_run\n", include_str!("../tests/maximum.rs"), "```")]
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod advice;
mod checker;
mod checks;
mod cluster;
mod conflicts;
mod heartbeats;
mod settings;
mod simulation;
mod slowness;
mod testing;
#[cfg(test)]
mod tests;
mod unanswered;
mod workload;

pub use checker::Checker;
pub use cluster::Cluster;
pub use simulation::Simulation;

pub use chatroom_core::{CloseReason, Config, Context, Limits, NoEvent, Protocol, Receipt};
pub use chatroom_machine::{Conn, Duration, Event, Instant, Level, Volume, VolumeId, VolumeKind};
pub use chatroom_sim::generate::Profile;
pub use chatroom_sim::linearizability;
pub use chatroom_sim::random::Choice;
#[cfg(feature = "proptest")]
pub use chatroom_sim::strategy;
// For everything else.
pub use {chatroom_core, chatroom_machine, chatroom_sim};
