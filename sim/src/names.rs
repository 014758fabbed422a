//! The names used in plans, events and traces: hosts, their incarnations, and external clients.

use std::fmt;

/// A host of the simulated grid, numbered from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Host(pub u16);

impl Host {
    /// Returns the host as an index into a table.
    #[must_use]
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// One process of a host, from its start to its exit. Each restart begins a new incarnation; the
/// first has number 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation {
    /// The host.
    pub host: Host,
    /// The number of earlier incarnations.
    pub number: u32,
}

/// Formatted as `host.number`, for example `2.0`.
impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.host, self.number)
    }
}

/// A client outside the grid, identified by the host that it connects to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Client {
    /// The host that it connects to.
    pub host: Host,
    /// The client's number among those of that host.
    pub number: u8,
}

/// Formatted as `host/number`, for example `2/0`.
impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.host, self.number)
    }
}

/// The other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Peer {
    /// An incarnation of a host.
    Host(Incarnation),
    /// An external client.
    Client(Client),
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(who) => who.fmt(f),
            Self::Client(client) => client.fmt(f),
        }
    }
}
