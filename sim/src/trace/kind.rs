//! The kinds of records in a trace, and their names.

use std::fmt;

/// What a [`Record`](super::Record) is about. The kinds from [`Timeout`](Self::Timeout) on occur only
/// in recordings of real servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordKind {
    /// The plan made a change.
    Change,
    /// The plan is at its end.
    Over,
    /// An incarnation of a host started.
    Started,
    /// The plan killed a server.
    Killed,
    /// A server crashed.
    Crashed,
    /// A server shut down gracefully.
    Done,
    /// A server halted because its disk failed.
    Failed,
    /// A server was paused.
    Paused,
    /// A paused server continued.
    Resumed,
    /// A machine emitted an event.
    Event,
    /// A server began to connect.
    Dialling,
    /// An attempt to connect failed.
    DialFailed,
    /// A connection opened.
    Opened,
    /// A server refused a connection.
    Refused,
    /// A server or a client wrote bytes.
    Sent,
    /// A server or a client read bytes.
    Received,
    /// The other side of a connection sends no more.
    Finished,
    /// A connection broke.
    Broken,
    /// A server closed a connection.
    Closed,
    /// A client closed its connection.
    Left,
    /// A server read a record back from a volume, or reached the volume's end.
    Recovered,
    /// A server began to store a record.
    Storing,
    /// Records became durable.
    Stored,
    /// A disk operation failed.
    DiskFailed,
    /// A timeout after which a server may suspect silent peers.
    Timeout,
    /// A server was asked to shut down.
    Shutdown,
    /// A driver misused its machine.
    Misuse,
    /// A listener could not accept a connection.
    AcceptFailed,
    /// The number of remotes to dial was set.
    Remotes,
    /// A server discarded the oldest records of a volume.
    Discard,
    /// A server paused or resumed reading from a connection.
    Reading,
    /// A server paused or resumed accepting at a listener.
    Accepting,
    /// The recording ends before its server does.
    RecordEnd,
}

impl RecordKind {
    /// Returns the word for this kind in traces and pictures.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Change => "change",
            Self::Over => "over",
            Self::Started => "started",
            Self::Killed => "killed",
            Self::Crashed => "crashed",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Paused => "paused",
            Self::Resumed => "resumed",
            Self::Event => "event",
            Self::Dialling => "dialling",
            Self::DialFailed => "dial-failed",
            Self::Opened => "opened",
            Self::Refused => "refused",
            Self::Sent => "sent",
            Self::Received => "received",
            Self::Finished => "finished",
            Self::Broken => "broken",
            Self::Closed => "closed",
            Self::Left => "left",
            Self::Recovered => "recovered",
            Self::Storing => "storing",
            Self::Stored => "stored",
            Self::DiskFailed => "disk-failed",
            Self::Timeout => "timeout",
            Self::Shutdown => "shutdown",
            Self::Misuse => "misuse",
            Self::AcceptFailed => "accept-failed",
            Self::Remotes => "remotes",
            Self::Discard => "discard",
            Self::Reading => "reading",
            Self::Accepting => "accepting",
            Self::RecordEnd => "record-end",
        }
    }
}

impl fmt::Display for RecordKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}
