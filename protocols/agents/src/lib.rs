//! Builds replicated, sharded services from *agents*: deterministic state machines that handle one
//! message at a time. This crate does no I/O.
//!
//! A developer implements [`Agent`]. A [`Composition`] lists the agents with their types, the
//! routes between them, and their numbers of replicas and shards. [`Agents`] is the protocol that
//! hosts them on each server's [`Node`](chatroom_core::Node).
//!
//! # Terms
//! - The *grid's file* is the configuration file of all servers.
//! - A *turn* is the handling of one message by an agent.
//! - A *route* is a named output of an agent, which the configuration connects to other agents.
//! - A *bucket* is one instance of an agent's state. A sharded agent hashes its keys to [`BUCKETS`]
//!   buckets, and any other agent has one.
//! - A *group* is the set of replicas of one shard, or of an unsharded agent. Like a Raft group, it
//!   has its own log and leader.
//! - The [`Table`] is the cluster metadata: it lists the agents, and places their replicas and
//!   buckets. A built-in *metadata agent* replicates it, and every server stores a copy.
//! - An *epoch* identifies one history of a state. A group that loses its state starts a new epoch.
//!
//! The implementation also uses these terms:
//! - A *store* is an agent of the key-value type.
//! - A *value* is the contents of one log slot: a timestamp and many entries. The timestamps define
//!   *log time*, the group's replicated clock.
//! - A log's *rules* say what its entries do. They have versions, because stored logs are replayed.
//! - The *journal* is the write-ahead log that all replicas on a server share, and a *checkpoint*
//!   is a snapshot in the journal.
//! - An *incarnation* is one run of a server's process. The *tick* is the server's periodic timer,
//!   which drives elections, retransmissions and timeouts.
//! - An *endpoint* is a sender or receiver: a server, a group or a bucket. An *envelope* is a
//!   message with the endpoint to which servers must route it.
//! - A *stream* is the numbered messages from one sender to one receiver. A *position* in a stream
//!   is the sender's epoch and a sequence number. A snapshot is also called a stream if it is
//!   serialized only as far as it is consumed.
//! - A *peer session* lasts while two servers are connected, directly or through other servers, and
//!   begins with a handshake, the *hello*. An *item* is one encoded message to a peer, and a
//!   *frame* is a batch of items.
//! - In a *client session*, requests are numbered, so that a retry takes effect only once.
//! - A request is *deferred* if the agent has handled it and kept the sender's address to answer
//!   later.
//! - A bucket moves between groups as a unit, and its *move number* grows with each move.
//! - A table version's *step* is what a group must do before the reconfiguration can advance.
//! - A server *registers* its disk's id with the metadata agent, which can then detect a replaced
//!   disk.
//! - The *coordinator* of a backup or restore is the server whose client requested it.
//!
//! # How it works
//! - **Replication.** `chatroom-consensus` commits each group's log, by majority or along a chain.
//!   A single non-durable replica needs no consensus, and applies messages at once.
//! - **Delivery.** A sender numbers its messages to each bucket and retransmits them until they are
//!   applied, so each is applied once and in order despite failures. An agent's outbox is part of
//!   its replicated state: the leader sends from it, and a new leader continues to.
//! - **Time.** An agent sees the timestamps in its log. They advance at the rate of the leader's
//!   clock, and never go back.
//! - **Divergence.** The outputs of a user-defined agent are released only after their checksum is
//!   committed. A replica stops if it computes a different checksum, because its handler has
//!   changed or is not deterministic.
//! - **Reconfiguration.** A new version of the table gives groups other voters, buckets or
//!   settings. Each group applies the change through its own log while it keeps running.
//!
//! # Sources
//! - Altinbuken and van Renesse, "Ovid: A Software-Defined Distributed Systems Framework", HotCloud
//!   2016: agents, and their transformations.
#![no_std]
#![deny(clippy::float_arithmetic)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod agent;
mod agent_type;
mod backlog;
#[doc(hidden)]
pub mod backup;
mod backup_format;
mod bounds;
mod built_in;
mod clock;
mod codec;
mod composition;
mod consensus_codec;
mod directory;
mod entities;
mod entity_host;
mod envelope;
mod epoch;
mod event;
#[cfg(feature = "simulation")]
pub mod examples;
mod findings;
mod frame;
#[cfg(feature = "simulation")]
pub mod harness;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod inspect;
mod journal;
mod keys;
mod log_rules;
mod message;
mod probe;
mod proposals;
mod query;
#[doc(hidden)]
pub mod reasons;
#[cfg(feature = "simulation")]
mod reference;
mod replica;
mod reply;
mod request;
mod request_tracker;
mod server;
mod settings;
mod spec_text;
mod state;
mod supervisor;
mod table;
mod trace;
mod types;
mod window;

pub use agent::{Address, Agent, Key, MAX_MESSAGE, Turn, TurnId};
pub use agent_type::{AgentType, Guard};
pub use composition::{AgentSpec, Composition, DEFAULT_VOTERS, MAX_AGENTS, Mistake};
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub use entities::driver;
pub use entities::entity_type;
pub use event::{AgentsEvent, Observed};
pub use keys::BUCKETS;
#[cfg(feature = "simulation")]
pub use reference::{Answer, Dependency, Fault, Pending, Reference};
#[doc(hidden)]
pub use server::SpaceBug;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub use server::injected_bugs;
pub use server::{Agents, Command, Order};
pub use supervisor::Supervisor;
pub use table::{Placement, Table};
pub use trace::Traced;
pub use types::{Locks, Machine, Store, types};

/// False in a server-only build, so that the compiler removes the branches of injected bugs.
const HAS_INJECTED_BUGS: bool = cfg!(feature = "simulation");
