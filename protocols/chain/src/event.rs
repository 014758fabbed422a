//! What a server of a chain reports to logs, metrics and checkers.

use crate::playlist::Update;
use alloc::vec::Vec;
use chatroom_machine::{Event, Level};
use core::fmt;

/// An event of a server of a chain.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ChainEvent {
    /// This server found no chain to join, and started one with the history that it had.
    Founded,
    /// The chain has these members, from the head to the tail.
    Configured(Vec<u32>),
    /// This replica has copied the whole history, so the chain survives even if all others fail.
    Complete,
    /// This server is no longer a member, and will rejoin as a new replica.
    Left,
    /// This replica appended an update to its history. Emitted only with
    /// [`Config::observe`](chatroom_core::Config::observe).
    Appended(Update),
    /// The number of updates that the tail is known to have has changed to this value. Emitted only
    /// with [`Config::observe`](chatroom_core::Config::observe).
    Stable(usize),
}

impl Event for ChainEvent {
    fn level(&self) -> Level {
        match self {
            Self::Appended(_) | Self::Stable(_) => Level::Debug,
            Self::Founded | Self::Configured(_) | Self::Complete => Level::Info,
            Self::Left => Level::Warn,
        }
    }

    fn kind(&self) -> (&'static str, Option<u32>) {
        let kind = match self {
            Self::Founded => "founded",
            Self::Configured(_) => "configured",
            Self::Complete => "complete",
            Self::Left => "left",
            Self::Appended(_) => "appended",
            Self::Stable(_) => "stable",
        };
        (kind, None)
    }
}

impl fmt::Display for ChainEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Founded => f.write_str("found no chain, and began one"),
            Self::Configured(members) => write!(f, "the chain is {members:?}, from head to tail"),
            Self::Complete => f.write_str("this replica has the whole history"),
            Self::Left => f.write_str("this replica left its chain, and joins again as a new one"),
            Self::Appended(update) => write!(f, "appended {update}"),
            Self::Stable(count) => write!(f, "stable up to update {count}"),
        }
    }
}
