//! Composed services: agents are simple deterministic state machines, and a table says how each is
//! replicated, sharded and connected to others.
//!
//! A developer writes an [`Agent`]. A [`Composition`] names agents with their types and routes, and how
//! many replicas and shards each has. [`Agents`] is a protocol for a [`Node`](chatroom_core::Node) that
//! hosts all of them, together with the same protocol on the other servers.
//!
//! # Rules
//! - An agent is a state machine on a log of its own with one to n replicas, which `chatroom-consensus`
//!   decides, by a majority or along a chain. With a single replica that stores nothing, messages take effect at once.
//! - Every sender numbers its messages to a place, and keeps them until they took effect there. So each
//!   takes effect once and in order, whatever fails. What an agent sends is part of its state: the leader
//!   of its replicas sends it once it is decided, and the next leader goes on.
//! - The time of an agent is that of its log. It advances as fast as the leader's clock, and never goes
//!   back.
//! - What a user's agent answers or sends leaves only once its checksum is in the log. A replica that
//!   computes another one, because the handler has changed or is not deterministic, stops.
//! - A sharded agent has [`BUCKETS`] states, one for each part of the keys, and each group of replicas has
//!   some of them.
//! - The [`Table`] of agents is decided by an agent of its own, and every server stores it. A change gives
//!   groups other voters, buckets or settings, each through its own log and while it runs.
//!
//! # Sources
//! - Altinbuken and van Renesse, "Ovid: A Software-Defined Distributed Systems Framework", HotCloud 2016:
//!   agents, and their transformations.
#![no_std]
#![deny(clippy::float_arithmetic)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod address;
mod agent;
mod backlog;
mod clock;
mod codec;
mod composition;
mod consensus_codec;
mod directory;
mod envelope;
mod event;
pub mod examples;
mod format;
mod frame;
mod gateway;
pub mod harness;
mod journal;
mod keys;
mod message;
mod probe;
mod proposals;
mod reference;
mod replica;
mod reply;
mod server;
mod settings;
mod spec_text;
mod state;
mod supervisor;
mod table;
mod trace;
mod types;
mod window;

pub use agent::{Address, Agent, AgentType, Guard, Key, MAX_MESSAGE, Output, Turn, TurnId};
pub use composition::{AgentSpec, Composition, MAX_AGENTS, Mistake};
pub use event::AgentsEvent;
pub use keys::BUCKETS;
pub use reference::{Answer, Dependency, Fault, Pending, Reference, Unfinished};
#[doc(hidden)]
pub use server::injected_bugs as flaws;
pub use server::{Agents, Command, Order};
pub use state::Observed;
pub use supervisor::Supervisor;
pub use table::{Placement, Table};
pub use trace::Traced;
pub use types::{Locks, Machine, Store, types};
