//! What a server of a chain reports to logs, metrics and checkers.

use crate::playlist::Update;
use alloc::vec::Vec;
use chatroom_machine::{Event, Level};
use core::fmt;

/// An event of a server of a chain.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ChainEvent {
    /// It found no chain, and began one with what it had.
    Founded,
    /// The chain has these members, from the head to the tail.
    Configured(Vec<u32>),
    /// It has the whole history, and could go on alone.
    Complete,
    /// It is no longer a member, and joins again as a new replica.
    Left,
    /// Its history has one more update. Only for [checkers](chatroom_core::Config::observe).
    Appended(Update),
    /// So many updates are stable. Only for checkers.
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
