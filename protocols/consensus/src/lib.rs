//! Multi-Paxos without a network, a disk, clocks or clients: servers agree on one log of values.
//!
//! A [`Consensus`] is one server. The caller feeds it events through the `handle_*` methods, and
//! [polls](Consensus::poll) it for outputs: messages to send over any ordered transport, records to
//! store, and decided values to apply. `examples/channels.rs` replicates a log over channels. The
//! crate `chatroom-paxos` adds state machines, client sessions, reads and snapshots.
//!
//! # Terms
//! A *slot* is a log index, a *ballot* corresponds to a Raft term, and *decided* means committed. A
//! slot is *open* until it is decided. Slots may be decided out of order; a server's *frontier* is
//! the first slot that it does not know to be decided.
//!
//! # Parts
//! The roles are those of van Renesse and Altinbuken. Each part owns its state, and is handed what
//! else it needs:
//! - an *acceptor* promises ballots and accepts values. It answers once both are durable;
//! - a *leader* has a scout, which runs phase 1 once for all open slots, and a commander for each
//!   slot that it has proposed. It proposes a slot without waiting for earlier ones to be decided;
//! - the *election* decides who may stand for leader;
//! - the *log* has the decided slots, and a *learner* requests missing ones;
//! - the *members* are determined by the log.
//!
//! # Election
//! A server is elected by a majority, and leads for as long as it is connected to one. Servers tell
//! their peers whether they lead, whether they are connected to a majority, and whether they know a
//! leader. A leader steps down, and announces that, if it loses its majority or if its disk hangs
//! while others decide.
//!
//! A server becomes a candidate if it is connected to a majority and knows no leader. If a peer
//! with a lower id is in the same state, the server first waits a while for that peer to win. A
//! candidate starts with a pre-vote, which servers connected to a leader do not grant. So a server
//! that cannot reach the leader does not depose one that works for others, as Ng et al. (2023)
//! require, and candidates do not preempt each other.
//!
//! Elections do not time out: pre-votes and promises count however late they arrive, so slow links
//! and disks only delay the result. A candidate gives up if a higher ballot is promised, if it
//! loses its majority, or if it learns that it needs a snapshot.
//!
//! After promising a ballot, a server supports no other candidate for as long as other acceptors
//! may need to store their promises. All other timeouts are multiples of [`Config::pause`]. The
//! election backoff is longer on a slow disk, and doubles with every ballot that ends before it has
//! decided anything. A new connection shortens it again.
//!
//! # A new leader
//! A candidate stores its ballot before it asks for promises; otherwise it could use one ballot for
//! two values across a restart. For each open slot, the new leader adopts the value with the
//! highest ballot that its majority reports, and it fills gaps with no-ops. An acceptor that knows
//! a slot's decision replies with the decision. After a reconnect, unanswered requests of both
//! phases are resent.
//!
//! # Sources
//! - Lamport, "The Part-Time Parliament", TOCS 1998, and "Paxos Made Simple", 2001: the protocol.
//! - van Renesse and Altinbuken, "Paxos Made Moderately Complex", ACM Computing Surveys 2015: the
//!   roles.
//! - Lamport, Malkhi and Zhou, "Reconfiguring a State Machine", 2010: changes of the members.
//! - Chandra, Griesemer and Redstone, "Paxos Made Live", 2007: lost disks.
//! - Ng, Haridi and Carbone, "Omni-Paxos: Breaking the Barriers of Partial Connectivity", EuroSys
//!   2023: a leader has a majority or steps down.
#![no_std]
#![deny(clippy::float_arithmetic)]

extern crate alloc;

mod acceptor;
mod attempt;
mod ballot;
pub mod checksum;
mod consensus;
mod election;
mod group;
mod leader;
mod learner;
mod log;
mod members;
mod output;
#[cfg(test)]
mod tests;
mod value;

pub use attempt::Attempt;
pub use ballot::{Ballot, ParseBallotError};
pub use consensus::Credit;
pub use consensus::{Config, Consensus, Disk, PAUSE};
pub use group::{Group, Peer};
pub use learner::MAX_ANSWER;
pub use log::Log;
pub use members::{ALPHA, Change, InitialQuorum, Members, Memberships, Quorums, Votes};
pub use output::{Message, Output, Record, Status};
pub use value::{Bytes, Value};
