//! Events for logs, metrics and checkers.

use crate::servers::Servers;
use crate::transaction::{Decision, Pending};
use alloc::string::String;
use chatroom_machine::{Event, Level};
use core::fmt;

/// An event of a commit protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum CommitEvent {
    /// This server became the coordinator, and is about to tell its clients.
    Coordinator,
    /// After a total failure (of all members), this server waits for others, one of which may have
    /// failed last and so may know more decisions.
    Waiting {
        /// The servers that must still come back.
        missing: Servers,
    },
    /// This server became a member, or activated a new membership.
    Member {
        /// All members.
        members: Servers,
    },
    /// This server is no longer a member, typically because others continued without it. It will
    /// rejoin.
    Left,
    /// This server voted YES on a transaction, or stored a pre-commit.
    Recorded {
        /// The state of the transaction.
        pending: Pending,
    },
    /// A transaction was decided, and no crash can reverse that. A server that restarts may emit
    /// its last decisions again.
    Decided {
        /// The decision.
        decision: Decision,
    },
    /// A request was aborted at once, because an unfinished one touches the same song.
    Conflict {
        /// The song.
        song: String,
    },
    /// This server caught up by copying the whole playlist of another server.
    Copied {
        /// The last decision that the copy includes.
        last: Option<Decision>,
    },
    /// A server that can't read a record [refuses](chatroom_core::Protocol::refusal) to start, so
    /// this is never emitted.
    Unreadable {
        /// The number of the record.
        number: u64,
    },
    /// A server whose log was written with another number of acceptors refuses to start, so this is
    /// never emitted.
    OtherAcceptors {
        /// The number of acceptors with which the log was written.
        stored: u32,
        /// The number of acceptors in the current configuration.
        configured: u32,
    },
}

impl Event for CommitEvent {
    fn level(&self) -> Level {
        match self {
            Self::Recorded { .. } | Self::Decided { .. } | Self::Conflict { .. } => Level::Debug,
            Self::Coordinator | Self::Member { .. } | Self::Copied { .. } => Level::Info,
            Self::Waiting { .. } => Level::Info,
            Self::Left | Self::Unreadable { .. } | Self::OtherAcceptors { .. } => Level::Warn,
        }
    }

    fn kind(&self) -> (&'static str, Option<u32>) {
        let kind = match self {
            Self::Coordinator => "coordinator",
            Self::Waiting { .. } => "waits",
            Self::Member { .. } => "member",
            Self::Left => "left",
            Self::Recorded { .. } => "recorded",
            Self::Decided { .. } => "decided",
            Self::Conflict { .. } => "conflict",
            Self::Copied { .. } => "copied",
            Self::Unreadable { .. } => "unreadable",
            Self::OtherAcceptors { .. } => "other_acceptors",
        };
        (kind, None)
    }
}

impl fmt::Display for CommitEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Coordinator => f.write_str("this server is the coordinator"),
            Self::Waiting { missing } => write!(
                f,
                "waiting for {missing} after a total failure: one of them may have failed last"
            ),
            Self::Member { members } => write!(f, "members are {members}"),
            Self::Left => f.write_str("other servers continued without this one: rejoining them"),
            Self::Recorded { pending } => write!(f, "{pending}"),
            Self::Decided { decision } => write!(f, "{decision}"),
            Self::Conflict { song } => {
                write!(
                    f,
                    "aborted a request: another request for {song} is in progress"
                )
            }
            Self::Copied { last: Some(last) } => write!(f, "copied a playlist as of {last}"),
            Self::Copied { last: None } => f.write_str("copied an empty playlist"),
            Self::Unreadable { number } => write!(
                f,
                "record {number} cannot be read: it is damaged, or was written by another version \
                 or in a larger grid"
            ),
            Self::OtherAcceptors { stored, configured } => write!(
                f,
                "the log was written with {stored} acceptors, not {configured}: \
                 use the earlier options, or another state directory for all servers"
            ),
        }
    }
}
