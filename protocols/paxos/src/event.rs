//! Events of the protocol, for logs, metrics and checkers.

use crate::value::Value;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_consensus::Ballot;
use chatroom_consensus::Members;
use chatroom_machine::{Event, Level};
use core::fmt;

/// An event of the protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum PaxosEvent {
    /// This server became the leader: a majority promised its ballot.
    Leading {
        /// The ballot with which this server now leads.
        ballot: Ballot,
    },
    /// This server no longer leads, or failed to become the leader.
    Deposed {
        /// The ballot that this server has given up.
        ballot: Ballot,
    },
    /// This server learned a decision. Only emitted with
    /// [`Config::observe`](chatroom_core::Config::observe).
    Decided {
        /// The decided slot.
        slot: u64,
        /// The decided value.
        value: Value,
    },
    /// This server has a new snapshot of its state, which need not be durable yet.
    Snapshot {
        /// The first slot that the snapshot does not cover.
        slot: u64,
        /// The size of the snapshot in bytes.
        bytes: u64,
    },
    /// This server was so far behind that it installed a peer's snapshot.
    Restored {
        /// The first slot that the snapshot does not cover.
        slot: u64,
    },
    /// The log has a new set of members.
    Members {
        /// The first slot on which the new members vote.
        since: u64,
        /// The members.
        members: Arc<Members>,
    },
    /// This server has no vote among the latest members. It still learns, and serves its clients.
    NoVote {
        /// The id of this server.
        server: u32,
        /// Whether the server is a member, but registered with a disk other than its current one.
        member: bool,
    },
    /// A majority of the members is up, but too many of them have lost their state, and with it
    /// their votes. Without a quorum, no membership change can restore those votes.
    VotesLost {
        /// The members that are up but no longer have the disk with which they were registered.
        servers: Vec<u32>,
        /// Whether the servers keep their state on disk rather than only in memory.
        durable: bool,
    },
    /// A peer reported a decision that contradicts what this server has learned: agreement is
    /// violated. The first value is kept.
    Disagreement {
        /// The slot.
        slot: u64,
        /// The peer that reported it.
        peer: u32,
    },
}

impl Event for PaxosEvent {
    fn level(&self) -> Level {
        match self {
            Self::Leading { .. } | Self::Deposed { .. } | Self::Restored { .. } => Level::Info,
            Self::Members { .. } | Self::Snapshot { .. } | Self::Decided { .. } => Level::Debug,
            Self::NoVote { .. } | Self::VotesLost { .. } | Self::Disagreement { .. } => Level::Warn,
        }
    }

    fn kind(&self) -> (&'static str, Option<u32>) {
        match self {
            Self::Leading { .. } => ("leading", None),
            Self::Deposed { .. } => ("deposed", None),
            Self::Decided { .. } => ("decided", None),
            Self::Snapshot { .. } => ("snapshot", None),
            Self::Restored { .. } => ("restored", None),
            Self::Members { .. } => ("members", None),
            Self::NoVote { .. } => ("no vote", None),
            Self::VotesLost { .. } => ("votes lost", None),
            Self::Disagreement { peer, .. } => ("disagreement", Some(*peer)),
        }
    }
}

impl fmt::Display for PaxosEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leading { ballot } => write!(f, "leading with ballot {ballot}"),
            Self::Deposed { ballot } => write!(f, "no longer leading with ballot {ballot}"),
            Self::Decided { slot, value } => write!(f, "decided {slot} {value}"),
            Self::Snapshot { slot, bytes } => {
                write!(
                    f,
                    "a snapshot of {bytes} bytes covers all slots below {slot}"
                )
            }
            Self::Restored { slot } => write!(f, "installed a peer's snapshot at slot {slot}"),
            Self::Members { since, members } => {
                write!(
                    f,
                    "the members from slot {since} are {members}, each with its disk"
                )
            }
            Self::NoVote {
                server,
                member: true,
            } => write!(
                f,
                "no vote: server {server} is a member with another disk. If that disk is lost, \
                 send `replace {server}` to any server"
            ),
            Self::NoVote {
                server,
                member: false,
            } => write!(
                f,
                "no vote: server {server} is not a member. To add it, send `add {server}` to any \
                 server"
            ),
            Self::VotesLost { servers, durable } => {
                let advice = if *durable {
                    "If most members lost their files for good, the group must begin again, \
                         with empty directories on all servers: `chatroom backup --alone` first \
                         saves what a key-value store has left"
                } else {
                    "If all are up already, stop all servers and start them again"
                };
                write!(
                    f,
                    "no quorum: the servers {servers:?} forgot their votes, and too few others are \
                     up to decide anything. Start the other members. {advice}"
                )
            }
            Self::Disagreement { slot, peer } => write!(
                f,
                "peer {peer} has a different decision for slot {slot}: the first value is kept"
            ),
        }
    }
}
