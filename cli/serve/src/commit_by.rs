//! The atomic commit protocol that servers of `--protocol commit` use, for `serve` and `sim`.

use clap::ValueEnum;

/// An atomic commit protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum CommitBy {
    /// Two-phase commit: blocks while server 0 is down.
    #[value(name = "2pc")]
    TwoPhases,
    /// Three-phase commit: survives any crash, but a network partition may cause conflicting
    /// decisions.
    #[value(name = "3pc")]
    ThreePhases,
    /// Paxos Commit: makes progress while a majority is up, and never reaches conflicting
    /// decisions.
    #[value(name = "paxos")]
    Paxos,
}

impl CommitBy {
    /// The number of acceptor failures that Paxos Commit tolerates, or `None` for the maximum.
    /// Two-phase commit runs as Paxos Commit with 0.
    #[must_use]
    pub const fn faults(self) -> Option<u32> {
        match self {
            Self::TwoPhases => Some(0),
            Self::ThreePhases | Self::Paxos => None,
        }
    }
}
