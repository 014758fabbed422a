//! Reads the recording of one server: its connections with all their data, and its events in order.

use chatroom_core::{LINKS, MAX_SERVERS};
use chatroom_machine::Instant;
use chatroom_machine::{Conn, Dialled, Disconnect, Halt, ListenerId};
use chatroom_record::{Call, FormatError, Output, Record, Records};
use chatroom_serve::settings;
use chatroom_sim::trace::RecordKind;
use std::collections::BTreeMap;
use std::io::Read;
use std::ops::Range;

/// The inputs and outputs of one server.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recording {
    /// The name of the recording's file.
    pub(crate) name: String,
    pub(crate) id: u32,
    pub(crate) servers: u32,
    pub(crate) connections: Vec<Connection>,
    pub(crate) events: Vec<TimedEvent>,
    /// The number of bytes at the end of the file that are not a complete record.
    pub(crate) torn: u64,
}

/// A connection as one server saw it. All times are on that server's clock.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    pub(crate) conn: Conn,
    pub(crate) side: Side,
    /// When it was dialled or accepted.
    pub(crate) began: Instant,
    /// Whether it ended during the recording.
    pub(crate) ended: bool,
    pub(crate) sent: Stream,
    pub(crate) received: Stream,
}

/// Which end of a connection a server has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    /// The server dialled this peer.
    Dialled(u32),
    /// The server accepted it on this listener.
    Accepted(ListenerId),
}

/// The bytes of one direction, with the times at which they were sent or received.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stream {
    pub(crate) bytes: Vec<u8>,
    /// The time of each chunk, and the offset at which it ends, in ascending order.
    pub(crate) chunks: Vec<(Instant, usize)>,
}

/// An event, and its time on the server's clock.
#[derive(Clone, Debug)]
pub(crate) struct TimedEvent {
    pub(crate) at: Instant,
    pub(crate) kind: EventKind,
}

/// The kind of an event. A `usize` is an index into [`Recording::connections`], and a range selects
/// bytes that this connection received or sent.
#[derive(Clone, Debug)]
pub(crate) enum EventKind {
    Started,
    Dialling(usize),
    Connected(usize),
    DialFailed(usize),
    Accepted(usize),
    Refused(ListenerId),
    Received(usize, Range<usize>),
    Sent(usize, Range<usize>),
    Lost(usize, Disconnect),
    Closed(usize),
    MachineEvent(String),
    /// An event without a variant of its own, as its kind and a description.
    Remark(RecordKind, String),
    Halted(Halt),
    /// The recording ends before the server does.
    End,
}

impl Stream {
    fn push(&mut self, at: Instant, bytes: &[u8]) -> Range<usize> {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        self.chunks.push((at, self.bytes.len()));
        start..self.bytes.len()
    }

    fn pop(&mut self) {
        self.chunks.pop();
        let end = self.chunks.last().map_or(0, |(_, end)| *end);
        self.bytes.truncate(end);
    }
}

impl Connection {
    fn new(conn: Conn, side: Side, began: Instant) -> Self {
        Self {
            conn,
            side,
            began,
            ended: false,
            sent: Stream::default(),
            received: Stream::default(),
        }
    }

    /// Returns the server at the other end: the one that was dialled, or the one whose id the first
    /// line of an accepted link claims. `None` for a client or an unidentified peer.
    pub(crate) fn peer(&self, own: u32, servers: u32) -> Option<u32> {
        let named = match self.side {
            Side::Dialled(peer) => Some(peer),
            Side::Accepted(LINKS) => self.named(),
            Side::Accepted(_) => None,
        };
        named.filter(|peer| *peer < servers && *peer != own)
    }

    fn named(&self) -> Option<u32> {
        let bytes = &self.received.bytes;
        let end = bytes.iter().position(|byte| *byte == b'\n')?;
        let line = std::str::from_utf8(&bytes[..end]).ok()?;
        let mut words = line.split(' ');
        match words.next()? {
            "ping" | "msg" => words.next()?.parse().ok(),
            _ => None,
        }
    }
}

/// Reads the recording of a chat server, and calls it `name`.
///
/// # Errors
/// `input` is not a recording, not of a chat server, or damaged. A recording that ends within a
/// record is valid: see [`Recording::torn`].
pub(crate) fn read(name: String, input: impl Read) -> Result<Recording, FormatError> {
    let mut records = Records::open(input)?;
    let (config, _) = settings::parse(records.header()).map_err(FormatError::Header)?;
    if config.servers > MAX_SERVERS || config.id >= config.servers {
        let found = format!("id {} of {} servers", config.id, config.servers);
        return Err(FormatError::Header(found));
    }
    let mut reader = Reader {
        recording: Recording {
            name,
            id: config.id,
            servers: config.servers,
            ..Recording::default()
        },
        ..Reader::default()
    };
    while let Some(record) = records.next_record()? {
        match record {
            Record::Call(now, call) => reader.handle_call(now, call),
            Record::Output(output) => reader.handle_output(output),
        }
    }
    reader.recording.torn = records.torn();
    Ok(reader.finish())
}

#[derive(Debug, Default)]
struct Reader {
    recording: Recording,
    now: Instant,
    open: BTreeMap<Conn, usize>,
    /// The listener of an accepted connection whose handle comes next.
    accepted: Option<ListenerId>,
    /// The number of events that the last call added.
    added: usize,
    /// When a timeout may suspect a peer, and the reason for the timeout.
    suspicion: Option<(Instant, String)>,
    halted: bool,
}

impl Reader {
    fn push(&mut self, kind: EventKind) {
        let at = self.now;
        self.recording.events.push(TimedEvent { at, kind });
    }

    fn add(&mut self, conn: Conn, side: Side) -> usize {
        let connections = &mut self.recording.connections;
        connections.push(Connection::new(conn, side, self.now));
        self.open.insert(conn, connections.len() - 1);
        connections.len() - 1
    }

    /// Adds the event of a call for `conn`, unless that connection is unknown.
    fn push_for(&mut self, conn: Conn, make: impl FnOnce(usize) -> EventKind) {
        if let Some(index) = self.open.get(&conn) {
            let kind = make(*index);
            self.push(kind);
        }
    }

    fn end(&mut self, conn: Conn) {
        if let Some(index) = self.open.remove(&conn) {
            self.recording.connections[index].ended = true;
        }
    }

    fn handle_call(&mut self, now: Instant, call: Call<'_>) {
        self.now = now;
        let before = self.recording.events.len();
        match call {
            Call::Start => self.push(EventKind::Started),
            Call::Accepted(listener, _) => self.accepted = Some(listener),
            Call::AcceptFailed(listener) => {
                let text = format!("no resources to accept at listener {}", listener.0);
                self.push(EventKind::Remark(RecordKind::AcceptFailed, text));
            }
            Call::Dialled(conn, Dialled::Connected) => self.push_for(conn, EventKind::Connected),
            Call::Dialled(conn, Dialled::Failed) => self.push_for(conn, EventKind::DialFailed),
            Call::Bytes(conn, bytes) => self.bytes(conn, bytes, true),
            Call::Sent(conn, _, bytes) => self.bytes(conn, bytes, false),
            Call::Disconnected(conn, loss) => {
                self.push_for(conn, |index| EventKind::Lost(index, loss))
            }
            Call::Remotes(count) => {
                self.remark(RecordKind::Remotes, format!("{count} remotes to dial"));
            }
            Call::Timeout => {
                let due = self.suspicion.take_if(|(at, _)| *at <= now);
                if let Some((_, reason)) = due {
                    let text = format!("may suspect silent peers ({reason} was due)");
                    self.push(EventKind::Remark(RecordKind::Timeout, text));
                }
            }
            Call::Shutdown => {
                let text = "shutdown requested".to_owned();
                self.push(EventKind::Remark(RecordKind::Shutdown, text));
            }
            Call::Recovered(volume, number, bytes) => {
                let bytes = bytes.escape_ascii();
                self.remark(
                    RecordKind::Recovered,
                    format!("volume {volume} record {number} {bytes}"),
                );
            }
            Call::RecoveryDone(volume, next) => {
                self.remark(
                    RecordKind::Recovered,
                    format!("volume {volume} up to record {next}"),
                );
            }
            Call::Stored(volume, count, _) => {
                self.remark(RecordKind::Stored, format!("volume {volume}: {count} more"));
            }
        }
        self.added = self.recording.events.len() - before;
        // The handle is invalid after these calls, unless the call was a misuse.
        if let Call::Dialled(conn, Dialled::Failed) | Call::Disconnected(conn, Disconnect::Broken) =
            call
        {
            self.end(conn);
        }
    }

    fn bytes(&mut self, conn: Conn, bytes: &[u8], received: bool) {
        let Some(index) = self.open.get(&conn).copied() else {
            return;
        };
        let connection = &mut self.recording.connections[index];
        let kind = if received {
            EventKind::Received(index, connection.received.push(self.now, bytes))
        } else {
            EventKind::Sent(index, connection.sent.push(self.now, bytes))
        };
        self.push(kind);
    }

    /// Handles a call that the server rejected as a misuse of its API. That call had no effect, so
    /// its events are replaced by a remark.
    fn handle_misuse(&mut self, text: String) {
        for _ in 0..std::mem::take(&mut self.added) {
            let event = self.recording.events.pop();
            let connections = &mut self.recording.connections;
            match event.map(|event| event.kind) {
                Some(EventKind::Received(index, _)) => connections[index].received.pop(),
                Some(EventKind::Sent(index, _)) => connections[index].sent.pop(),
                Some(EventKind::Lost(index, _) | EventKind::DialFailed(index)) => {
                    connections[index].ended = false;
                    self.open.insert(connections[index].conn, index);
                }
                Some(
                    EventKind::Started
                    | EventKind::Dialling(_)
                    | EventKind::Connected(_)
                    | EventKind::Accepted(_)
                    | EventKind::Refused(_)
                    | EventKind::Closed(_)
                    | EventKind::MachineEvent(_)
                    | EventKind::Remark(..)
                    | EventKind::Halted(_)
                    | EventKind::End,
                )
                | None => {}
            }
        }
        self.push(EventKind::Remark(RecordKind::Misuse, text));
    }

    fn handle_output(&mut self, output: Output<'_>) {
        let conns = |verb: &str, conn: Conn| format!("{verb} {conn}");
        match output {
            Output::Accepted(conn) => {
                if let Some(listener) = self.accepted.take() {
                    let index = self.add(conn, Side::Accepted(listener));
                    self.push(EventKind::Accepted(index));
                }
            }
            Output::Refused => {
                if let Some(listener) = self.accepted.take() {
                    self.push(EventKind::Refused(listener));
                }
            }
            Output::ApiMisuse(misuse) => self.handle_misuse(misuse.to_string()),
            Output::Dial(conn, to) => {
                let index = self.add(conn, Side::Dialled(to.0));
                self.push(EventKind::Dialling(index));
            }
            // Sent bytes and stored records come with later calls.
            Output::Send(_) | Output::Store(_) => {}
            Output::Discard(volume, through) => {
                self.remark(
                    RecordKind::Discard,
                    format!("volume {volume} through record {through}"),
                );
            }
            Output::Pause(conn) => self.remark(RecordKind::Reading, conns("paused on", conn)),
            Output::Resume(conn) => self.remark(RecordKind::Reading, conns("resumed on", conn)),
            Output::Close(conn) => {
                self.push_for(conn, EventKind::Closed);
                self.end(conn);
            }
            Output::PauseAccept(listener) => self.remark(
                RecordKind::Accepting,
                format!("paused at listener {}", listener.0),
            ),
            Output::ResumeAccept(listener) => self.remark(
                RecordKind::Accepting,
                format!("resumed at listener {}", listener.0),
            ),
            Output::Event(_, text) => self.push(EventKind::MachineEvent(text.to_owned())),
            Output::Halt(halt) => {
                self.halted = true;
                self.push(EventKind::Halted(halt));
            }
            Output::Idle(due) => {
                self.suspicion =
                    due.and_then(|due| Some((due.suspects_at?, due.reason.to_owned())));
            }
        }
    }

    fn remark(&mut self, kind: RecordKind, text: String) {
        self.push(EventKind::Remark(kind, text));
    }

    fn finish(mut self) -> Recording {
        if !self.halted {
            self.push(EventKind::End);
        }
        self.recording
    }
}
