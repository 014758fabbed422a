//! Ballots, in a total order: an acceptor rejects those below the one it promised.

use core::fmt;
use core::str::FromStr;

/// A round and the server that owns the ballot. No two servers share a ballot, and no server reuses
/// one after a restart, because it stores a ballot before it requests promises.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ballot {
    /// The election round, comparable to a Raft term. Rounds in use start at 1.
    pub round: u64,
    /// The owner, which breaks ties between ballots of one round.
    pub server: u32,
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.round, self.server)
    }
}

/// The error for a text that is not of the form `ROUND.SERVER`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParseBallotError;

impl fmt::Display for ParseBallotError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("expected a ballot ROUND.SERVER, as in 3.1")
    }
}

impl core::error::Error for ParseBallotError {}

impl FromStr for Ballot {
    type Err = ParseBallotError;

    fn from_str(text: &str) -> Result<Self, ParseBallotError> {
        let (round, server) = text.split_once('.').ok_or(ParseBallotError)?;
        Ok(Self {
            round: round.parse().map_err(|_| ParseBallotError)?,
            server: server.parse().map_err(|_| ParseBallotError)?,
        })
    }
}
