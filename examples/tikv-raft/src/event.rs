//! What a server reports to operators and to the simulation's checkers.

use chatroom_machine::{Event, Level};
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum StoreEvent {
    Following { term: u64 },
    Campaigning { term: u64 },
    Elected { term: u64 },
    Applied { index: u64, term: u64 },
}

impl fmt::Display for StoreEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Following { term } => write!(f, "following in term {term}"),
            Self::Campaigning { term } => write!(f, "campaigning in term {term}"),
            Self::Elected { term } => write!(f, "elected in term {term}"),
            Self::Applied { index, term } => write!(f, "applied entry {index} of term {term}"),
        }
    }
}

impl Event for StoreEvent {
    fn level(&self) -> Level {
        if matches!(self, Self::Elected { .. }) {
            Level::Info
        } else {
            Level::Debug
        }
    }
}
