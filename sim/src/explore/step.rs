//! The steps of the search, and which of them commute.

use crate::plan::{PlanError, wrong};
use std::fmt;
use std::str::FromStr;

/// A connection between two servers, identified by the pair of servers and the number of earlier
/// dials for that pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Wire {
    /// The dialler.
    pub from: u8,
    /// The dialled server.
    pub to: u8,
    /// The number of earlier dials of this pair: below 255. The explorer does not support a server
    /// that dials more often.
    pub number: u8,
}

impl Wire {
    /// Returns the server on a side. Side 0 is the dialler's.
    #[must_use]
    pub const fn host(self, side: usize) -> u8 {
        if side == 0 { self.from } else { self.to }
    }
}

/// Formatted as `2>0#1`: server 2's second connection to server 0.
impl fmt::Display for Wire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}>{}#{}", self.from, self.to, self.number)
    }
}

/// Parses the output of [`Display`](fmt::Display).
impl FromStr for Wire {
    type Err = PlanError;

    fn from_str(text: &str) -> Result<Self, PlanError> {
        let parts = text.split_once('>');
        let parts = parts.and_then(|(from, rest)| Some((from, rest.split_once('#')?)));
        if let Some((from, (to, number))) = parts
            && let (Ok(from), Ok(to), Ok(number)) = (from.parse(), to.parse(), number.parse())
        {
            return Ok(Self { from, to, number });
        }
        wrong(0, "a connection such as 2>0#1", text)
    }
}

/// A step of the search. Steps are tried in the order of the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Step {
    /// The dialler learns the outcome of a dial: connected, if the other server is up.
    Dialled(Wire),
    /// The next item in flight to a side arrives: the connection itself, a line, or the end of the
    /// stream.
    Deliver(Wire, u8),
    /// The other side is gone, or the link broke. Everything still in flight from it is lost, and a
    /// reset arrives.
    Cut(Wire, u8),
    /// The other side is gone, or the link broke. Only the beginning of the next line in flight
    /// from it arrives, then the end of the stream.
    Tear(Wire, u8),
    /// A server's clock advances to its next deadline.
    Tick(u8),
    /// A client sends its next line to a server.
    Say(u8),
    /// A server starts, for the first time or again.
    Start(u8),
    /// A server is killed.
    Crash(u8),
    /// A connection between two live servers breaks.
    Break(Wire),
    /// The first unsaved record of a server's volume becomes durable, and the server is told.
    Store(u8, u8),
}

/// Formatted as in a plan, for example `deliver 2>0#1 to 0`.
impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Dialled(wire) => write!(f, "dialled {wire}"),
            Self::Deliver(wire, side) => write!(f, "deliver {wire} to {}", wire.host(side.into())),
            Self::Cut(wire, side) => write!(f, "cut {wire} to {}", wire.host(side.into())),
            Self::Tear(wire, side) => write!(f, "tear {wire} to {}", wire.host(side.into())),
            Self::Tick(host) => write!(f, "tick {host}"),
            Self::Say(host) => write!(f, "say {host}"),
            Self::Start(host) => write!(f, "start {host}"),
            Self::Crash(host) => write!(f, "crash {host}"),
            Self::Break(wire) => write!(f, "break {wire}"),
            Self::Store(host, volume) => write!(f, "store {host} {volume}"),
        }
    }
}

/// Parses the output of [`Display`](fmt::Display).
impl FromStr for Step {
    type Err = PlanError;

    fn from_str(text: &str) -> Result<Self, PlanError> {
        let words: Vec<&str> = text.split(' ').collect();
        let side = |wire: &str, to: &str| {
            let wire: Wire = wire.parse()?;
            let to = to.parse().ok();
            match [wire.from, wire.to]
                .iter()
                .position(|host| Some(*host) == to)
            {
                Some(side) => Ok((wire, side as u8)),
                None => wrong(0, "one of the connection's two servers", text),
            }
        };
        let host = |host: &str| {
            host.parse()
                .or_else(|_| wrong(0, "a server's number", text))
        };
        Ok(match words[..] {
            ["dialled", wire] => Self::Dialled(wire.parse()?),
            ["deliver", wire, "to", to] => side(wire, to).map(|(w, s)| Self::Deliver(w, s))?,
            ["cut", wire, "to", to] => side(wire, to).map(|(w, s)| Self::Cut(w, s))?,
            ["tear", wire, "to", to] => side(wire, to).map(|(w, s)| Self::Tear(w, s))?,
            ["tick", id] => Self::Tick(host(id)?),
            ["say", id] => Self::Say(host(id)?),
            ["start", id] => Self::Start(host(id)?),
            ["crash", id] => Self::Crash(host(id)?),
            ["break", wire] => Self::Break(wire.parse()?),
            ["store", id, volume] => Self::Store(host(id)?, host(volume)?),
            _ => {
                return wrong(
                    0,
                    "a step such as \"crash 1\" or \"deliver 2>0#1 to 0\"",
                    text,
                );
            }
        })
    }
}

impl Step {
    /// Returns whether the environment may omit the step. All other steps happen sooner or later.
    pub(super) const fn is_optional(self) -> bool {
        match self {
            Self::Say(_) | Self::Start(_) | Self::Crash(_) | Self::Break(_) => true,
            Self::Dialled(_)
            | Self::Deliver(..)
            | Self::Cut(..)
            | Self::Tear(..)
            | Self::Tick(_)
            | Self::Store(..) => false,
        }
    }

    /// Returns the servers whose state the step changes: two, or the same one twice.
    const fn actors(self) -> [u8; 2] {
        let one = match self {
            Self::Dialled(wire) => wire.from,
            Self::Deliver(wire, side) | Self::Cut(wire, side) | Self::Tear(wire, side) => {
                wire.host(side as usize)
            }
            Self::Tick(host)
            | Self::Say(host)
            | Self::Start(host)
            | Self::Crash(host)
            | Self::Store(host, _) => host,
            Self::Break(wire) => return [wire.from, wire.to],
        };
        [one, one]
    }

    /// Returns whether the order of two possible steps may matter. If it does not, neither step
    /// disables the other, and both orders lead to the same state. The only way that two
    /// independent steps interact is that one reads from the head of a stream while the other
    /// appends to its tail.
    #[must_use]
    pub(crate) fn depends_on(self, other: Self) -> bool {
        let theirs = other.actors();
        if self.actors().iter().any(|host| theirs.contains(host)) {
            return true;
        }
        match (self, other) {
            // They share a budget.
            (Self::Say(_), Self::Say(_))
            | (Self::Start(_), Self::Start(_))
            | (Self::Crash(_), Self::Crash(_))
            | (Self::Break(_), Self::Break(_))
            // The outcome of a dial depends on whether the other server is up.
            | (Self::Dialled(_), Self::Start(_) | Self::Crash(_))
            | (Self::Start(_) | Self::Crash(_), Self::Dialled(_)) => true,
            (
                Self::Dialled(_)
                | Self::Deliver(..)
                | Self::Cut(..)
                | Self::Tear(..)
                | Self::Tick(_)
                | Self::Say(_)
                | Self::Start(_)
                | Self::Crash(_)
                | Self::Break(_)
                | Self::Store(..),
                _,
            ) => false,
        }
    }
}
