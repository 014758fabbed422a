//! Multi-Paxos without a network, a disk, clocks or clients: servers agree on one log of values.
//!
//! A [`Consensus`] is one server. It is told what happened (`handle_*`), and says what to do
//! ([`poll`](Consensus::poll)): send messages over any transport that keeps their order, store records
//! anywhere. `examples/channels.rs` replicates a log over channels in 60 lines; the crate
//! `chatroom-paxos` builds replicated services on it, with sessions, reads and snapshots.
//!
//! # Parts
//! The roles are those of van Renesse and Altinbuken. Each part owns its state, and is handed what else
//! it needs:
//! - an *acceptor* promises ballots and accepts values. It answers once both are durable;
//! - a *leader* has a scout, which runs phase 1 once for all open slots, and a commander for each slot
//!   that it has proposed. It proposes a slot without waiting for earlier ones to be decided;
//! - the *election* decides who may stand for leader;
//! - the *log* has the decided slots, and a *learner* requests missing ones;
//! - the *members* are determined by the log.
//!
//! # Election
//! A server leads with the consent of a majority, for as long as it has sessions with one. Servers tell
//! their peers whether they lead, whether they have sessions with a majority, and whether they know a
//! leader. A leader that loses its majority, or whose disk hangs while others decide, steps down and
//! announces it. A server becomes a candidate if it has a majority and knows no leader, unless a peer
//! with a lower id is in the same state. It first asks whether a majority would promise it a ballot; a
//! server that has a session with a leader does not agree. So a server that cannot see the leader does
//! not depose one that works for others, as Ng et al. (2023) require, and candidates do not preempt
//! each other.
//!
//! No candidate gives up because answers take long: consent and promises count however late they
//! arrive, so slow links and disks only delay an election. A ballot ends if a higher one is promised,
//! if its server loses the majority, or if it learns that it needs a snapshot.
//!
//! A server that has promised a ballot supports no other candidate while the disks may still be
//! busy with it. All other waits grow with the suspicion timeout, and double with every ballot
//! that ends before it has decided anything.
//!
//! # A new leader
//! A server stores its ballot before it asks for promises: otherwise two of its incarnations could
//! use one ballot for two values. For each open slot it adopts the value with the highest ballot
//! that its majority reports, and it fills gaps with no-ops. An acceptor that knows a slot's
//! decision replies with that. When a session begins, unanswered requests of both phases are sent
//! again.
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
#[doc(hidden)]
pub mod checksum;
mod consensus;
mod election;
mod group;
mod leader;
mod learner;
mod log;
mod members;
mod output;
mod value;

pub use attempt::Attempt;
pub use ballot::{Ballot, ParseBallotError};
pub use consensus::{Config, Consensus, Disk, PAUSE};
pub use group::{Group, Peer};
pub use learner::MAX_ANSWER;
pub use log::Log;
pub use members::{ALPHA, Change, InitialQuorum, Members, Memberships, Quorums, Votes};
pub use output::{Message, Output, Record, Status};
pub use value::{Bytes, Value};
