//! The events of a server, for logs, metrics and checkers, and the reasons why connections end.

use alloc::boxed::Box;
use chatroom_machine::Duration;
use chatroom_machine::{Conn, Event, Level, LinkNews, ListenerId};
use core::fmt;

/// An event of a node. `E` is the type of the protocol's events.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum NodeEvent<E> {
    /// A session with a peer began: its first valid line arrived on `conn`.
    Up {
        /// The peer's id.
        peer: u32,
        /// The link of the new session.
        conn: Conn,
    },
    /// The session with a peer on `conn` ended.
    Down {
        /// The peer's id.
        peer: u32,
        /// The link of the session.
        conn: Conn,
        /// Why the session ended.
        reason: CloseReason,
        /// How long the peer had been silent.
        silence: Duration,
    },
    /// A connection without a session ended: a dial, an unidentified link or a client.
    Closed {
        /// The connection.
        conn: Conn,
        /// The peer that this server dialled, or whose id the other side sent. `None` if there is
        /// none.
        peer: Option<u32>,
        /// Why it ended.
        reason: CloseReason,
    },
    /// A line of an unknown kind from a known peer was skipped. Emitted for the first, second,
    /// fourth and eighth such line in a session, and so on.
    Skipped {
        /// The peer's id.
        peer: u32,
        /// The number of such lines in this session.
        count: u64,
    },
    /// A peer runs a different protocol, or belongs to a grid with a different name or size. Not
    /// emitted again until the peer has been compatible, a dial to it has failed, or the grid was
    /// resized.
    Incompatible {
        /// The peer's id.
        peer: u32,
        /// The name of the peer's protocol, which is the first word of its messages.
        word: Box<str>,
        /// The number of servers in the peer's grid.
        servers: u32,
        /// The name of the peer's grid, if it sent one.
        grid: Option<Box<str>>,
    },
    /// A peer announced the position at which its broadcasts continue on a link.
    StreamStarted {
        /// The peer's id.
        peer: u32,
        /// The link of the session.
        conn: Conn,
        /// How many broadcasts the peer made between its start and that position.
        count: u64,
        /// Whether the session resumes an earlier one, with neither server having restarted.
        resumed: bool,
        /// How many of those `count` broadcasts this server has lost: the link broke, and the peer
        /// no longer retained them.
        lost: u64,
    },
    /// Servers joined the grid or were removed from it.
    Resized {
        /// The previous number of servers.
        before: u32,
        /// The new number of servers.
        servers: u32,
    },
    /// A connection could not be accepted because a resource was exhausted. Failures less than 10 s
    /// apart are reported once.
    AcceptFailed {
        /// The listener.
        listener: ListenerId,
    },
    /// The server began a graceful shutdown.
    Ending,
    /// An event of the protocol.
    Protocol(E),
}

impl<E> NodeEvent<E> {
    /// Converts the protocol's event, if this is one, with `convert`.
    pub fn map<F>(self, convert: impl FnOnce(E) -> F) -> NodeEvent<F> {
        match self {
            Self::Up { peer, conn } => NodeEvent::Up { peer, conn },
            Self::Down {
                peer,
                conn,
                reason,
                silence,
            } => NodeEvent::Down {
                peer,
                conn,
                reason,
                silence,
            },
            Self::Closed { conn, peer, reason } => NodeEvent::Closed { conn, peer, reason },
            Self::Skipped { peer, count } => NodeEvent::Skipped { peer, count },
            Self::Incompatible {
                peer,
                word,
                servers,
                grid,
            } => NodeEvent::Incompatible {
                peer,
                word,
                servers,
                grid,
            },
            Self::StreamStarted {
                peer,
                conn,
                count,
                resumed,
                lost,
            } => NodeEvent::StreamStarted {
                peer,
                conn,
                count,
                resumed,
                lost,
            },
            Self::Resized { before, servers } => NodeEvent::Resized { before, servers },
            Self::AcceptFailed { listener } => NodeEvent::AcceptFailed { listener },
            Self::Ending => NodeEvent::Ending,
            Self::Protocol(event) => NodeEvent::Protocol(convert(event)),
        }
    }
}

/// The event type of a protocol that has no events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NoEvent {}

impl fmt::Display for NoEvent {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {}
    }
}

impl Event for NoEvent {
    fn level(&self) -> Level {
        match *self {}
    }
}

/// Why a connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum CloseReason {
    /// The other side closed the connection gracefully.
    Finished,
    /// The transport failed.
    Broken,
    /// Nothing was received for the suspicion timeout, or this server stalled for so long that its
    /// peers may consider it failed.
    Silent,
    /// The same peer came back on a newer link.
    Replaced,
    /// A new link sent no valid line within the handshake timeout.
    NoGreeting,
    /// The dial failed.
    Refused,
    /// The dial exceeded its timeout.
    DialTimeout,
    /// The connection was still unidentified, and was evicted to make room for new ones.
    Crowded,
    /// The other side read too slowly: its send queue exceeded its limit or the memory budget for
    /// clients, or referred to data that the protocol has discarded.
    FellBehind,
    /// A line exceeded its length limit.
    TooLong,
    /// A line was not valid UTF-8.
    NotUtf8,
    /// A line of a known kind was malformed.
    Malformed,
    /// An id was outside the grid.
    OutsideGrid,
    /// A line carried this server's own id.
    OwnId,
    /// A line carried an id other than that of the link's peer.
    OtherId,
    /// A server with a lower id dialled this one, but links are always dialled from the higher id.
    ShouldNotDial,
    /// An unidentified link carried a line that does not name its sender.
    NoIdentity,
    /// The peer is already up on another link, which has recently received data.
    Contested,
    /// The peer runs a different protocol.
    OtherProtocol,
    /// The peer's grid has a different name.
    OtherGrid,
    /// The peer's grid has a different number of servers.
    OtherSize,
    /// The peer's messages are older than [`Protocol::OLDEST_VERSION`](crate::Protocol::OLDEST_VERSION).
    Outdated,
    /// An HTTP client, such as a web browser, connected to the clients' listener.
    Http,
    /// A TLS client connected to the clients' listener, which has no TLS.
    Tls,
    /// All connection slots for clients were in use, or the memory budget for clients was exceeded.
    Full,
    /// An idle client was evicted to free its connection slot.
    Idle,
    /// The peer was removed from the grid.
    Removed,
    /// The server is shutting down.
    Ending,
}

impl CloseReason {
    /// All reasons, in the order of their discriminants.
    pub const ALL: [Self; 28] = [
        Self::Finished,
        Self::Broken,
        Self::Silent,
        Self::Replaced,
        Self::NoGreeting,
        Self::Refused,
        Self::DialTimeout,
        Self::Crowded,
        Self::FellBehind,
        Self::TooLong,
        Self::NotUtf8,
        Self::Malformed,
        Self::OutsideGrid,
        Self::OwnId,
        Self::OtherId,
        Self::ShouldNotDial,
        Self::NoIdentity,
        Self::Contested,
        Self::OtherProtocol,
        Self::OtherGrid,
        Self::OtherSize,
        Self::Outdated,
        Self::Http,
        Self::Tls,
        Self::Full,
        Self::Idle,
        Self::Removed,
        Self::Ending,
    ];

    /// Returns a label for metrics.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Finished => "finished",
            Self::Broken => "broken",
            Self::Silent => "silent",
            Self::Replaced => "replaced",
            Self::NoGreeting => "no_greeting",
            Self::Refused => "refused",
            Self::DialTimeout => "dial_timeout",
            Self::Crowded => "crowded",
            Self::FellBehind => "fell_behind",
            Self::TooLong => "too_long",
            Self::NotUtf8 => "not_utf8",
            Self::Malformed => "malformed",
            Self::OutsideGrid => "outside_grid",
            Self::OwnId => "own_id",
            Self::OtherId => "other_id",
            Self::ShouldNotDial => "should_not_dial",
            Self::NoIdentity => "no_identity",
            Self::Contested => "contested",
            Self::OtherProtocol => "other_protocol",
            Self::OtherGrid => "other_grid",
            Self::OtherSize => "other_size",
            Self::Outdated => "outdated",
            Self::Http => "http",
            Self::Tls => "tls",
            Self::Full => "full",
            Self::Idle => "idle",
            Self::Removed => "removed",
            Self::Ending => "ending",
        }
    }

    /// Returns whether the other side violated the protocol.
    #[must_use]
    pub const fn is_fault(self) -> bool {
        match self {
            Self::TooLong
            | Self::NotUtf8
            | Self::Malformed
            | Self::OutsideGrid
            | Self::OwnId
            | Self::OtherId
            | Self::ShouldNotDial
            | Self::NoIdentity
            | Self::Contested
            | Self::OtherProtocol
            | Self::OtherGrid
            | Self::OtherSize
            | Self::Outdated
            | Self::Http
            | Self::Tls => true,
            Self::Finished
            | Self::Broken
            | Self::Silent
            | Self::Replaced
            | Self::NoGreeting
            | Self::Refused
            | Self::DialTimeout
            | Self::Crowded
            | Self::FellBehind
            | Self::Full
            | Self::Idle
            | Self::Removed
            | Self::Ending => false,
        }
    }
}

impl fmt::Display for CloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Finished => "end of stream",
            Self::Broken => "the connection broke",
            Self::Silent => "silent for too long",
            Self::Replaced => "replaced by a newer link",
            Self::NoGreeting => "no valid line in time",
            Self::Refused => "the dial failed",
            Self::DialTimeout => "the dial timed out",
            Self::Crowded => "evicted to make room for new connections",
            Self::FellBehind => "fell too far behind",
            Self::TooLong => "a line that is too long",
            Self::NotUtf8 => "a line that is not UTF-8",
            Self::Malformed => "a malformed line",
            Self::OutsideGrid => "an id outside the grid",
            Self::OwnId => "this server's own id",
            Self::OtherId => "the id of another peer",
            Self::ShouldNotDial => "dialled by a server with a lower id",
            Self::NoIdentity => "the peer did not identify itself",
            Self::Contested => "the peer is up on another link",
            Self::OtherProtocol => "the peer runs another protocol",
            Self::OtherGrid => "the peer belongs to another grid",
            Self::OtherSize => "the peer's grid has another size",
            Self::Outdated => "the peer must be upgraded",
            Self::Http => "an HTTP request: this is not a web server",
            Self::Tls => "a TLS handshake: this server has no TLS",
            Self::Full => "the limit of masters is reached",
            Self::Idle => "idle while other masters waited",
            Self::Removed => "the peer was removed from the grid",
            Self::Ending => "the server is shutting down",
        })
    }
}

/// Reasons that would flood the log: an absent peer is dialled many times a second, and a peer that
/// is incompatible is reported once by [`NodeEvent::Incompatible`] or by a warning.
const DEBUG_REASONS: [CloseReason; 6] = [
    CloseReason::Refused,
    CloseReason::DialTimeout,
    CloseReason::OtherProtocol,
    CloseReason::OtherGrid,
    CloseReason::OtherSize,
    CloseReason::Outdated,
];
/// Reasons that show that a limit was reached.
const LIMIT_REASONS: [CloseReason; 4] = [
    CloseReason::FellBehind,
    CloseReason::Crowded,
    CloseReason::Full,
    CloseReason::Idle,
];

impl<E: Event> Event for NodeEvent<E> {
    fn level(&self) -> Level {
        match self {
            Self::Up { .. } | Self::Resized { .. } | Self::Ending => Level::Info,
            Self::Down { reason, .. } => {
                if reason.is_fault() || *reason == CloseReason::FellBehind {
                    Level::Warn
                } else {
                    Level::Info
                }
            }
            Self::Closed { reason, .. } => {
                if DEBUG_REASONS.contains(reason) {
                    Level::Debug
                } else if reason.is_fault() || LIMIT_REASONS.contains(reason) {
                    Level::Warn
                } else {
                    Level::Info
                }
            }
            Self::StreamStarted { resumed, lost, .. } => match (*lost, resumed) {
                (0, false) => Level::Debug,
                (0, true) => Level::Info,
                (_, _) => Level::Warn,
            },
            Self::Skipped { .. } => Level::Info,
            Self::AcceptFailed { .. } | Self::Incompatible { .. } => Level::Warn,
            Self::Protocol(event) => event.level(),
        }
    }

    fn kind(&self) -> (&'static str, Option<u32>) {
        match self {
            Self::Up { peer, .. } => ("peer up", Some(*peer)),
            Self::Down { peer, .. } => ("peer down", Some(*peer)),
            Self::Closed { .. } => ("connection closed", None),
            Self::Skipped { peer, .. } => ("skipped", Some(*peer)),
            Self::Incompatible { peer, .. } => ("incompatible peer", Some(*peer)),
            Self::StreamStarted { peer, .. } => ("stream started", Some(*peer)),
            Self::Resized { .. } => ("resized", None),
            Self::AcceptFailed { .. } => ("accept failed", None),
            Self::Ending => ("ending", None),
            Self::Protocol(event) => event.kind(),
        }
    }

    fn link_news(&self) -> Option<LinkNews> {
        match self {
            Self::Up { .. } | Self::StreamStarted { resumed: true, .. } => Some(LinkNews::Up),
            Self::Down { .. } => Some(LinkNews::Down),
            Self::Closed { .. } | Self::StreamStarted { .. } => Some(LinkNews::Detail),
            Self::Protocol(event) => event.link_news(),
            Self::Skipped { .. }
            | Self::Incompatible { .. }
            | Self::Resized { .. }
            | Self::AcceptFailed { .. }
            | Self::Ending => None,
        }
    }
}

impl<E: fmt::Display> fmt::Display for NodeEvent<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Up { peer, conn } => write!(f, "peer {peer} up on {conn}"),
            Self::Down {
                peer,
                conn,
                reason,
                silence,
            } => write!(
                f,
                "peer {peer} down on {conn}: {reason}, last heard {silence} ago"
            ),
            Self::Closed {
                conn,
                peer: Some(peer),
                reason,
            } => write!(f, "connection {conn} with peer {peer} closed: {reason}"),
            Self::Closed { conn, reason, .. } => write!(f, "connection {conn} closed: {reason}"),
            Self::Skipped { peer, count } => {
                write!(
                    f,
                    "peer {peer} sent {count} lines of an unknown kind: skipped"
                )
            }
            Self::Incompatible {
                peer,
                word,
                servers,
                grid,
            } => {
                write!(f, "peer {peer} is incompatible: it runs {word:?} in ")?;
                match grid {
                    Some(name) => write!(f, "the grid {name:?} of {servers} servers"),
                    None => write!(f, "a grid of {servers} servers"),
                }
            }
            Self::StreamStarted {
                peer,
                conn,
                count,
                resumed,
                lost,
            } => {
                write!(f, "peer {peer} ")?;
                f.write_str(if *resumed { "resumes" } else { "starts" })?;
                write!(f, " after broadcast {count} on {conn}")?;
                match lost {
                    0 => Ok(()),
                    lost => write!(f, ": {lost} broadcasts lost"),
                }
            }
            Self::Resized { before, servers } => {
                write!(f, "grid resized from {before} to {servers} servers")
            }
            Self::AcceptFailed { listener } => write!(
                f,
                "accept failed on listener {} for lack of resources: retrying",
                listener.0
            ),
            Self::Protocol(event) => event.fmt(f),
            Self::Ending => f.write_str("shutting down gracefully"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn close_reasons_have_their_index_and_unique_labels() {
        for (i, reason) in CloseReason::ALL.iter().enumerate() {
            assert_eq!(*reason as usize, i);
            assert!(
                CloseReason::ALL[..i]
                    .iter()
                    .all(|w| w.label() != reason.label())
            );
        }
    }
}
