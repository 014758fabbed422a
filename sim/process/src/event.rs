//! The events of a process: what passes between its machine and its driver.
//!
//! A *volume* is one of the machine's logs or snapshots on disk.

use chatroom_machine::{
    Breach, Conn, Disconnect, Event, Level, LinkNews, ListenerId, Volume, VolumeId,
};
use chatroom_sim::observer::DiskEvent;
use std::fmt;

/// Something that a machine was told or did, or that happened to its process. `conn` is the
/// machine's handle of a connection, `socket` the kernel's.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum DriverEvent<N> {
    /// The machine emitted an event.
    Emitted(N),
    /// The machine dialled.
    Dialling {
        /// The machine's handle.
        conn: Conn,
        /// The kernel's handle.
        socket: Conn,
    },
    /// The machine was told that a dial failed.
    DialFailed {
        /// The machine's handle.
        conn: Conn,
        /// The kernel's handle.
        socket: Conn,
    },
    /// The machine was told of an established connection.
    Opened {
        /// The machine's handle.
        conn: Conn,
        /// The kernel's handle.
        socket: Conn,
        /// The listener that accepted it; `None` on the dialler's side.
        listener: Option<ListenerId>,
    },
    /// The machine refused a connection.
    Refused {
        /// The kernel's handle.
        socket: Conn,
        /// The listener.
        listener: ListenerId,
    },
    /// The kernel accepted bytes from the machine.
    Sent {
        /// The machine's handle.
        conn: Conn,
        /// The kernel's handle.
        socket: Conn,
        /// The bytes.
        bytes: Box<[u8]>,
    },
    /// The machine received bytes.
    Received {
        /// The machine's handle.
        conn: Conn,
        /// The kernel's handle.
        socket: Conn,
        /// The bytes.
        bytes: Box<[u8]>,
    },
    /// The machine was told that nothing more will arrive.
    Lost {
        /// The machine's handle.
        conn: Conn,
        /// The kernel's handle.
        socket: Conn,
        /// What the machine was told.
        loss: Disconnect,
    },
    /// The machine closed a connection.
    Closed {
        /// The machine's handle.
        conn: Conn,
        /// The kernel's handle.
        socket: Conn,
    },
    /// An event between the machine and its disk, and the machine's volumes.
    Disk(DriverDiskEvent, &'static [Volume]),
    /// The machine or its driver broke the contract between them.
    Breach(Breach),
}

/// An event between a machine and its disk.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum DriverDiskEvent {
    /// The machine was told of a recovered record: its volume, number and content.
    Recovered(VolumeId, u64, Box<[u8]>),
    /// The machine was told that a volume contains no more records: the volume, and the number of
    /// the next record.
    RecoveryDone(VolumeId, u64),
    /// A commit of records began: their volume, the number of the first, and how many there are.
    Storing(VolumeId, u64, usize),
    /// The machine was told that records are durable: their volume, the number of the first, and
    /// how many there are.
    Stored(VolumeId, u64, usize),
    /// The disk failed, which ends the process.
    Failed(String),
}

impl<N: Event> Event for DriverEvent<N> {
    fn level(&self) -> Level {
        match self {
            Self::Emitted(event) => event.level(),
            Self::Disk(DriverDiskEvent::Failed(_), _) | Self::Breach(_) => Level::Warn,
            Self::Dialling { .. }
            | Self::DialFailed { .. }
            | Self::Opened { .. }
            | Self::Refused { .. }
            | Self::Sent { .. }
            | Self::Received { .. }
            | Self::Lost { .. }
            | Self::Closed { .. }
            | Self::Disk(..) => Level::Debug,
        }
    }

    fn kind(&self) -> (&'static str, Option<u32>) {
        match self {
            Self::Emitted(event) => event.kind(),
            _ => ("driver", None),
        }
    }

    fn link_news(&self) -> Option<LinkNews> {
        match self {
            Self::Emitted(event) => event.link_news(),
            _ => Some(LinkNews::Detail),
        }
    }
}

/// Formats the machine's events as they are, and everything else as an action of the driver.
impl<N: fmt::Display> fmt::Display for DriverEvent<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Emitted(event) => event.fmt(f),
            Self::Dialling { conn, socket } => write!(f, "driver: {conn} dials on {socket}"),
            Self::DialFailed { conn, .. } => write!(f, "driver: the dial {conn} failed"),
            Self::Opened { conn, socket, .. } => write!(f, "driver: {conn} is open on {socket}"),
            Self::Refused { socket, .. } => write!(f, "driver: {socket} was refused"),
            Self::Sent { conn, bytes, .. } => {
                write!(f, "driver: {conn} sent {} bytes", bytes.len())
            }
            Self::Received { conn, bytes, .. } => {
                write!(f, "driver: {conn} received {} bytes", bytes.len())
            }
            Self::Lost { conn, loss, .. } => write!(f, "driver: {conn} is lost: {loss:?}"),
            Self::Closed { conn, .. } => write!(f, "driver: {conn} is closed"),
            Self::Disk(event, volumes) => {
                let event = event.as_disk_event();
                write!(f, "driver: {}: {}", event.kind(), event.named(volumes))
            }
            Self::Breach(breach) => breach.fmt(f),
        }
    }
}

impl DriverDiskEvent {
    pub(crate) fn as_disk_event(&self) -> DiskEvent<'_> {
        match self {
            Self::Recovered(volume, number, bytes) => DiskEvent::Recovered {
                volume: *volume,
                number: *number,
                bytes,
            },
            Self::RecoveryDone(volume, next) => DiskEvent::RecoveryDone {
                volume: *volume,
                next: *next,
            },
            Self::Storing(volume, first, count) => DiskEvent::Storing {
                volume: *volume,
                first: *first,
                count: *count,
            },
            Self::Stored(volume, first, count) => DiskEvent::Stored {
                volume: *volume,
                first: *first,
                count: *count,
            },
            Self::Failed(error) => DiskEvent::Failed { error },
        }
    }
}
