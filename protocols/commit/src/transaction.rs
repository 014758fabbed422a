//! Transactions: their ids, operations and outcomes.

use crate::servers::Servers;
use alloc::string::String;
use core::fmt::{self, Write};

/// A coordinator's epoch: a term, and a counter within that term. Servers ignore a coordinator
/// whose rank is below the highest that they know.
///
/// The coordinator of term `t` is server `t` modulo the number of servers, so the role rotates, and
/// no two servers share a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Rank {
    /// The coordinator's term.
    pub term: u64,
    /// Increases whenever the coordinator forms a group, admits servers or restarts the termination
    /// protocol, so that replies to an earlier attempt are ignored.
    pub number: u64,
}

impl Rank {
    /// Returns the coordinator of this term in a grid of `servers` servers.
    #[must_use]
    pub(crate) const fn coordinator(self, servers: u32) -> u32 {
        (self.term % servers as u64) as u32
    }
}

impl fmt::Display for Rank {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.term.fmt(f)?;
        f.write_char('.')?;
        self.number.fmt(f)
    }
}

/// The id of a transaction: its slot in the global order, and the term in which it began. A
/// coordinator uses each id once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Txn {
    /// The transaction's slot, or position in the global order, starting at 1.
    pub seq: u64,
    /// The term of the coordinator that began the transaction.
    pub term: u64,
}

impl fmt::Display for Txn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.seq.fmt(f)?;
        f.write_char('.')?;
        self.term.fmt(f)
    }
}

/// An operation on the playlist.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Op {
    /// Sets the URL of a song, replacing any earlier one.
    Add {
        /// The song.
        song: String,
        /// The song's new URL.
        url: String,
    },
    /// Removes a song, if present.
    Delete {
        /// The song.
        song: String,
    },
}

impl Op {
    /// Returns the song that the operation changes.
    #[must_use]
    pub fn song(&self) -> &str {
        match self {
            Self::Add { song, .. } | Self::Delete { song } => song,
        }
    }

    /// Returns the total length of the song and the URL, in bytes.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Add { song, url } => song.len() + url.len(),
            Self::Delete { song } => song.len(),
        }
    }
}

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add { song, url } => write!(f, "add {song} {url}"),
            Self::Delete { song } => write!(f, "delete {song}"),
        }
    }
}

/// A transaction that a server has recorded, but whose decision it does not know.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Pending {
    /// The transaction's id.
    pub txn: Txn,
    /// The change that the transaction makes if it commits.
    pub op: Op,
    /// The servers that vote on the transaction.
    pub participants: Servers,
    /// Whether a pre-commit arrived: all voted YES. Otherwise the server is uncertain.
    pub committable: bool,
}

impl fmt::Display for Pending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = if self.committable {
            "committable"
        } else {
            "uncertain"
        };
        let Self {
            txn,
            op,
            participants,
            ..
        } = self;
        write!(f, "{state} {txn} {participants} {op}")
    }
}

/// A decided transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Decision {
    /// The transaction's id.
    pub txn: Txn,
    /// The change that the transaction requested.
    pub op: Op,
    /// `true` if the transaction was committed, `false` if it was aborted.
    pub commit: bool,
}

impl fmt::Display for Decision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = if self.commit { "commit" } else { "abort" };
        write!(f, "{word} {} {}", self.txn, self.op)
    }
}
