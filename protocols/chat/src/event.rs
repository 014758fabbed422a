//! Events of the chat for logs, metrics and checkers.

use alloc::boxed::Box;
use chatroom_machine::{Conn, Event, Level};
use core::fmt;

/// An event of the chat.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ChatEvent {
    /// A message was appended to the log. Emitted only with
    /// [`Config::observe`](chatroom_core::Config::observe).
    Delivered {
        /// The id of the server that broadcast the message.
        sender: u32,
        /// The link on which the message arrived; `None` for this server's own broadcasts.
        conn: Option<Conn>,
        /// The message's payload.
        text: Box<str>,
    },
    /// The log reached its size limit; messages that do not fit are rejected.
    LogFull {
        /// The limit in bytes.
        bytes: u64,
    },
    /// Messages of a peer were dropped because the log is full.
    Gap {
        /// The peer's id.
        peer: u32,
        /// The number of messages dropped since the last such event for this peer.
        count: u64,
    },
}

impl Event for ChatEvent {
    fn level(&self) -> Level {
        match self {
            Self::Delivered { .. } => Level::Debug,
            Self::LogFull { .. } | Self::Gap { .. } => Level::Warn,
        }
    }

    fn kind(&self) -> (&'static str, Option<u32>) {
        match self {
            Self::Delivered { sender, .. } => ("delivered", Some(*sender)),
            Self::LogFull { .. } => ("log full", None),
            Self::Gap { peer, .. } => ("gap", Some(*peer)),
        }
    }
}

impl fmt::Display for ChatEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Delivered { sender, conn, text } => match conn {
                Some(conn) => write!(f, "delivered {sender} on {conn}: {text}"),
                None => write!(f, "delivered {sender}: {text}"),
            },
            Self::LogFull { bytes } => {
                write!(
                    f,
                    "the log is full ({bytes} bytes): new messages are rejected"
                )
            }
            Self::Gap { peer, count } => {
                write!(
                    f,
                    "{count} messages of peer {peer} dropped: the log is full"
                )
            }
        }
    }
}
