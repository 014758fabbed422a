//! Encodes and decodes records. The crate's front page lists the tags.
//!
//! A recording holds what passes between a machine and its driver. A *volume* is one of the
//! machine's logs or snapshots on disk. A *remote* is an address that the machine may dial.

use chatroom_machine::Instant;
use chatroom_machine::{
    ApiMisuse, Conn, Dialled, Disconnect, Halt, Incoming, Level, ListenerId, Machine, RemoteId,
    Role, VolumeId,
};
use std::fmt;

/// The version of the format that is written.
pub(crate) const VERSION: u8 = 3;
/// The oldest version that can be read.
pub(crate) const OLDEST_VERSION: u8 = 2;
/// The longest body of a record, in bytes. A call that needs more ends the recording.
pub(crate) const RECORD_MAX: usize = 16 << 20;
/// The longest header, in bytes.
pub const HEADER_MAX: usize = 64 << 10;

const TRAILING: &str = "there are bytes after the last field";

pub(crate) const MAGIC: &[u8; 8] = b"chatrec\n";

/// A call from the driver to the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call<'a> {
    /// The machine was started with [`Machine::handle_start`].
    Start,
    /// A connection was accepted; [`Output::Accepted`] or [`Output::Refused`] comes next.
    Accepted(ListenerId, Incoming),
    /// A connection could not be accepted for lack of a resource.
    AcceptFailed(ListenerId),
    /// A dial ended.
    Dialled(Conn, Dialled),
    /// Bytes arrived.
    Bytes(Conn, &'a [u8]),
    /// Bytes were sent: the connection, the count that the driver reported, and the bytes
    /// themselves. There are fewer bytes if the driver reported more than were pending.
    Sent(Conn, u64, &'a [u8]),
    /// The peer closed its sending side, or the connection broke.
    Disconnected(Conn, Disconnect),
    /// The number of remotes changed; [`Output::Refused`] comes next if the machine refused that.
    Remotes(u32),
    /// A timeout may be due.
    Timeout,
    /// The machine was asked to shut down.
    Shutdown,
    /// A record was recovered: its number in the storage volume, and its bytes.
    Recovered(VolumeId, u64, &'a [u8]),
    /// All records of a volume were recovered: the number of the next one.
    RecoveryDone(VolumeId, u64),
    /// Records became durable: the volume, the count that the driver reported, and the
    /// length-prefixed records. There are fewer records if the driver reported more than were
    /// unsaved.
    Stored(VolumeId, u64, &'a [u8]),
}

/// A call for which the public enum [`Call`] has no variant.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ExtraCall {
    Role(Conn, Role),
    FreeSpace(u64),
}

/// The result of a call, or of one `poll`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output<'a> {
    /// The machine accepted the connection under this handle.
    Accepted(Conn),
    /// The machine refused the connection, or the number of remotes.
    Refused,
    /// The previous call was a misuse by the driver and changed nothing.
    ApiMisuse(ApiMisuse),
    /// Connect to a remote.
    Dial(Conn, RemoteId),
    /// There are bytes to send.
    Send(Conn),
    /// Stop reading from the connection.
    Pause(Conn),
    /// Resume reading from the connection.
    Resume(Conn),
    /// Close the connection.
    Close(Conn),
    /// Stop accepting at the listener.
    PauseAccept(ListenerId),
    /// Resume accepting at the listener.
    ResumeAccept(ListenerId),
    /// A volume has unsaved records.
    Store(VolumeId),
    /// Records of a log up to this number are no longer needed.
    Discard(VolumeId, u64),
    /// An event, as text.
    Event(Level, &'a str),
    /// The machine has halted.
    Halt(Halt),
    /// Nothing more to do until the timeout or the next call.
    Idle(Option<NextTimeout<'a>>),
}

/// The timeout that a machine requested after its last action was polled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NextTimeout<'a> {
    /// When the timeout is due.
    pub at: Instant,
    /// The earliest time at which the machine may close connections for being silent.
    pub suspects_at: Option<Instant>,
    /// The name of the timer that is due.
    pub reason: &'a str,
}

/// One entry of a recording: a call to the machine, or an output from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// A call, with its time on the driver's clock, which starts at zero.
    Call(Instant, Call<'a>),
    /// An output of the previous call.
    Output(Output<'a>),
}

mod tag {
    pub(super) const START: u8 = 1;
    pub(super) const ACCEPTED: u8 = 2;
    pub(super) const ACCEPT_FAILED: u8 = 3;
    pub(super) const DIALLED: u8 = 4;
    pub(super) const BYTES: u8 = 5;
    pub(super) const SENT: u8 = 6;
    pub(super) const SENT_AGAIN: u8 = 7;
    pub(super) const DISCONNECTED: u8 = 8;
    pub(super) const TIMEOUT: u8 = 9;
    pub(super) const SHUTDOWN: u8 = 10;
    pub(super) const RECOVERED: u8 = 11;
    pub(super) const RECOVERY_DONE: u8 = 12;
    pub(super) const STORED: u8 = 13;
    pub(super) const REMOTES: u8 = 14;
    pub(super) const ROLE: u8 = 15;
    pub(super) const FREE_SPACE: u8 = 16;
    pub(super) const ACCEPTED_CONN: u8 = 32;
    pub(super) const REFUSED: u8 = 33;
    pub(super) const MISUSE: u8 = 34;
    pub(super) const DIAL: u8 = 35;
    pub(super) const SEND: u8 = 36;
    pub(super) const PAUSE: u8 = 37;
    pub(super) const RESUME: u8 = 38;
    pub(super) const CLOSE: u8 = 39;
    pub(super) const PAUSE_ACCEPT: u8 = 40;
    pub(super) const RESUME_ACCEPT: u8 = 41;
    pub(super) const EVENT: u8 = 42;
    pub(super) const HALT: u8 = 43;
    pub(super) const IDLE: u8 = 44;
    pub(super) const IDLE_UNTIL: u8 = 45;
    pub(super) const IDLE_STILL: u8 = 46;
    pub(super) const STORE: u8 = 47;
    pub(super) const DISCARD: u8 = 48;
}

/// The state that the encoder and the decoder keep between records.
#[derive(Default)]
pub(crate) struct Codec {
    now: Instant,
    sent: Vec<u8>,
    timeout: Option<(Instant, Option<Instant>, String)>,
}

impl Codec {
    /// Appends the body of `record` to `out`.
    pub(crate) fn encode(&mut self, record: &Record<'_>, out: &mut Vec<u8>) {
        match *record {
            Record::Call(now, call) => self.encode_call(now, call, out),
            Record::Output(output) => self.encode_output(output, out),
        }
    }

    fn encode_call(&mut self, now: Instant, call: Call<'_>, out: &mut Vec<u8>) {
        let again = matches!(call, Call::Sent(_, _, bytes) if bytes == self.sent);
        out.push(match call {
            Call::Start => tag::START,
            Call::Accepted(..) => tag::ACCEPTED,
            Call::AcceptFailed(_) => tag::ACCEPT_FAILED,
            Call::Dialled(..) => tag::DIALLED,
            Call::Bytes(..) => tag::BYTES,
            Call::Sent(..) if again => tag::SENT_AGAIN,
            Call::Sent(..) => tag::SENT,
            Call::Disconnected(..) => tag::DISCONNECTED,
            Call::Remotes(_) => tag::REMOTES,
            Call::Timeout => tag::TIMEOUT,
            Call::Shutdown => tag::SHUTDOWN,
            Call::Recovered(..) => tag::RECOVERED,
            Call::RecoveryDone(..) => tag::RECOVERY_DONE,
            Call::Stored(..) => tag::STORED,
        });
        put_varint(out, now.as_micros().wrapping_sub(self.now.as_micros()));
        self.now = now;
        match call {
            Call::Start | Call::Timeout | Call::Shutdown => {}
            Call::Remotes(count) => put_varint(out, count.into()),
            Call::Accepted(listener, remote) => {
                out.extend_from_slice(&[listener.0, u8::from(remote.gone)]);
                put_varint(out, (remote.source >> 64) as u64);
                put_varint(out, remote.source as u64);
            }
            Call::AcceptFailed(listener) => out.push(listener.0),
            Call::Dialled(conn, outcome) => {
                put_conn(out, conn);
                out.push(match outcome {
                    Dialled::Connected => 0,
                    Dialled::Failed => 1,
                });
            }
            Call::Bytes(conn, bytes) => {
                put_conn(out, conn);
                out.extend_from_slice(bytes);
            }
            Call::Sent(conn, count, bytes) => {
                put_conn(out, conn);
                put_varint(out, count);
                if !again {
                    out.extend_from_slice(bytes);
                    self.sent.clear();
                    self.sent.extend_from_slice(bytes);
                }
            }
            Call::Disconnected(conn, loss) => {
                put_conn(out, conn);
                out.push(match loss {
                    Disconnect::Finished => 0,
                    Disconnect::Broken => 1,
                });
            }
            Call::Recovered(volume, number, bytes) | Call::Stored(volume, number, bytes) => {
                out.push(volume.0);
                put_varint(out, number);
                out.extend_from_slice(bytes);
            }
            Call::RecoveryDone(volume, next) => {
                out.push(volume.0);
                put_varint(out, next);
            }
        }
    }

    fn encode_output(&mut self, output: Output<'_>, out: &mut Vec<u8>) {
        let mut with_conn = |tag, conn| {
            out.push(tag);
            put_conn(out, conn);
        };
        match output {
            Output::Accepted(conn) => with_conn(tag::ACCEPTED_CONN, conn),
            Output::Refused => out.push(tag::REFUSED),
            Output::ApiMisuse(misuse) => out.extend_from_slice(&[
                tag::MISUSE,
                match misuse {
                    ApiMisuse::Stale => 0,
                    ApiMisuse::WrongState => 1,
                    ApiMisuse::TooMuch => 2,
                },
            ]),
            Output::Dial(conn, to) => {
                with_conn(tag::DIAL, conn);
                put_varint(out, u64::from(to.0));
            }
            Output::Send(conn) => with_conn(tag::SEND, conn),
            Output::Pause(conn) => with_conn(tag::PAUSE, conn),
            Output::Resume(conn) => with_conn(tag::RESUME, conn),
            Output::Close(conn) => with_conn(tag::CLOSE, conn),
            Output::PauseAccept(listener) => {
                out.extend_from_slice(&[tag::PAUSE_ACCEPT, listener.0])
            }
            Output::ResumeAccept(listener) => {
                out.extend_from_slice(&[tag::RESUME_ACCEPT, listener.0])
            }
            Output::Store(volume) => out.extend_from_slice(&[tag::STORE, volume.0]),
            Output::Discard(volume, through) => {
                out.extend_from_slice(&[tag::DISCARD, volume.0]);
                put_varint(out, through);
            }
            Output::Event(level, text) => {
                out.push(tag::EVENT);
                out.push(match level {
                    Level::Debug => 0,
                    Level::Info => 1,
                    Level::Warn => 2,
                });
                out.extend_from_slice(text.as_bytes());
            }
            Output::Halt(halt) => out.extend_from_slice(&[
                tag::HALT,
                match halt {
                    Halt::Crash => 0,
                    Halt::Done => 1,
                    Halt::Unfinished => 2,
                },
            ]),
            Output::Idle(None) => {
                out.push(tag::IDLE);
                self.timeout = None;
            }
            Output::Idle(Some(due)) if self.timeout() == Some(due) => out.push(tag::IDLE_STILL),
            Output::Idle(Some(due)) => {
                out.push(tag::IDLE_UNTIL);
                let from_now = |time: Instant| time.as_micros().wrapping_sub(self.now.as_micros());
                put_varint(out, from_now(due.at));
                put_varint(
                    out,
                    due.suspects_at.map_or(0, |at| from_now(at).wrapping_add(1)),
                );
                out.extend_from_slice(due.reason.as_bytes());
                self.remember(due);
            }
        }
    }

    /// Appends the body of a record with `call` to `out`.
    pub(crate) fn encode_extra(&mut self, now: Instant, call: ExtraCall, out: &mut Vec<u8>) {
        out.push(match call {
            ExtraCall::Role(..) => tag::ROLE,
            ExtraCall::FreeSpace(_) => tag::FREE_SPACE,
        });
        put_varint(out, now.as_micros().wrapping_sub(self.now.as_micros()));
        self.now = now;
        match call {
            ExtraCall::Role(conn, role) => {
                put_conn(out, conn);
                out.push(role as u8);
            }
            ExtraCall::FreeSpace(bytes) => put_varint(out, bytes),
        }
    }

    /// Returns the call encoded in `body`, with its time; `None` if it is another record.
    pub(crate) fn decode_extra(
        &mut self,
        body: &[u8],
    ) -> Result<Option<(Instant, ExtraCall)>, &'static str> {
        let Some((&tag @ (tag::ROLE | tag::FREE_SPACE), rest)) = body.split_first() else {
            return Ok(None);
        };
        let mut fields = Fields(rest);
        let now = self.now.as_micros().wrapping_add(fields.varint()?);
        self.now = Instant::from_micros(now);
        let call = if tag == tag::ROLE {
            ExtraCall::Role(fields.conn()?, *fields.one_of(&Role::ALL)?)
        } else {
            ExtraCall::FreeSpace(fields.varint()?)
        };
        match fields.0 {
            [] => Ok(Some((self.now, call))),
            _ => Err(TRAILING),
        }
    }

    /// Returns the record encoded in `body`, or a description of the fault.
    pub(crate) fn decode<'a>(&'a mut self, body: &'a [u8]) -> Result<Record<'a>, &'static str> {
        let mut fields = Fields(body);
        let tag = fields.byte()?;
        if tag < tag::ACCEPTED_CONN {
            let now = self.now.as_micros().wrapping_add(fields.varint()?);
            self.now = Instant::from_micros(now);
        }
        let now = self.now;
        let record = match tag {
            tag::START => Record::Call(now, Call::Start),
            tag::ACCEPTED => {
                let listener = ListenerId(fields.byte()?);
                let gone = *fields.one_of(&[false, true])?;
                let high = u128::from(fields.varint()?);
                let source = high << 64 | u128::from(fields.varint()?);
                Record::Call(now, Call::Accepted(listener, Incoming { source, gone }))
            }
            tag::ACCEPT_FAILED => Record::Call(now, Call::AcceptFailed(ListenerId(fields.byte()?))),
            tag::DIALLED => {
                let conn = fields.conn()?;
                let outcome = *fields.one_of(&[Dialled::Connected, Dialled::Failed])?;
                Record::Call(now, Call::Dialled(conn, outcome))
            }
            tag::BYTES => {
                let conn = fields.conn()?;
                return Ok(Record::Call(now, Call::Bytes(conn, fields.0)));
            }
            tag::SENT => {
                let conn = fields.conn()?;
                let count = fields.varint()?;
                self.sent.clear();
                self.sent.extend_from_slice(fields.0);
                return Ok(Record::Call(now, Call::Sent(conn, count, fields.0)));
            }
            tag::SENT_AGAIN => {
                let conn = fields.conn()?;
                let count = fields.varint()?;
                Record::Call(now, Call::Sent(conn, count, &self.sent))
            }
            tag::DISCONNECTED => {
                let conn = fields.conn()?;
                let loss = *fields.one_of(&[Disconnect::Finished, Disconnect::Broken])?;
                Record::Call(now, Call::Disconnected(conn, loss))
            }
            tag::REMOTES => Record::Call(now, Call::Remotes(fields.narrow()?)),
            tag::TIMEOUT => Record::Call(now, Call::Timeout),
            tag::SHUTDOWN => Record::Call(now, Call::Shutdown),
            tag::RECOVERED => {
                let volume = VolumeId(fields.byte()?);
                let number = fields.varint()?;
                return Ok(Record::Call(now, Call::Recovered(volume, number, fields.0)));
            }
            tag::RECOVERY_DONE => {
                let volume = VolumeId(fields.byte()?);
                let next = fields.varint()?;
                Record::Call(now, Call::RecoveryDone(volume, next))
            }
            tag::STORED => {
                let volume = VolumeId(fields.byte()?);
                let count = fields.varint()?;
                return Ok(Record::Call(now, Call::Stored(volume, count, fields.0)));
            }
            tag::IDLE_UNTIL => {
                let moment = |after: u64| Instant::from_micros(now.as_micros().wrapping_add(after));
                let at = moment(fields.varint()?);
                let suspects = fields.varint()?;
                let due = NextTimeout {
                    at,
                    suspects_at: (suspects != 0).then(|| moment(suspects.wrapping_sub(1))),
                    reason: fields.text()?,
                };
                self.remember(due);
                Record::Output(Output::Idle(Some(due)))
            }
            tag::IDLE_STILL => {
                let due = self
                    .timeout()
                    .ok_or("a repeated timeout has no predecessor")?;
                Record::Output(Output::Idle(Some(due)))
            }
            tag::IDLE => {
                self.timeout = None;
                Record::Output(Output::Idle(None))
            }
            _ => Record::Output(fields.output(tag)?),
        };
        if fields.0.is_empty() {
            Ok(record)
        } else {
            Err(TRAILING)
        }
    }

    fn timeout(&self) -> Option<NextTimeout<'_>> {
        self.timeout
            .as_ref()
            .map(|(at, suspects_at, reason)| NextTimeout {
                at: *at,
                suspects_at: *suspects_at,
                reason,
            })
    }

    fn remember(&mut self, due: NextTimeout<'_>) {
        self.timeout = Some((due.at, due.suspects_at, due.reason.to_owned()));
    }
}

/// The rest of a record's body.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn byte(&mut self) -> Result<u8, &'static str> {
        let (&first, rest) = self.0.split_first().ok_or("a field is missing")?;
        self.0 = rest;
        Ok(first)
    }

    fn varint(&mut self) -> Result<u64, &'static str> {
        let mut varint = Varint::default();
        loop {
            if let Some(value) = varint.take(self.byte()?)? {
                return Ok(value);
            }
        }
    }

    fn narrow(&mut self) -> Result<u32, &'static str> {
        u32::try_from(self.varint()?).map_err(|_| "a number is too large")
    }

    fn conn(&mut self) -> Result<Conn, &'static str> {
        Ok(Conn::new(self.narrow()?, self.narrow()?))
    }

    fn one_of<T>(&mut self, kinds: &'static [T]) -> Result<&'static T, &'static str> {
        kinds
            .get(usize::from(self.byte()?))
            .ok_or("a kind is unknown")
    }

    fn text(&mut self) -> Result<&'a str, &'static str> {
        let rest = std::mem::take(&mut self.0);
        std::str::from_utf8(rest).map_err(|_| "a text is not UTF-8")
    }

    fn output(&mut self, tag: u8) -> Result<Output<'a>, &'static str> {
        const MISUSES: &[ApiMisuse] =
            &[ApiMisuse::Stale, ApiMisuse::WrongState, ApiMisuse::TooMuch];
        const HALTS: &[Halt] = &[Halt::Crash, Halt::Done, Halt::Unfinished];
        const LEVELS: &[Level] = &[Level::Debug, Level::Info, Level::Warn];
        Ok(match tag {
            tag::ACCEPTED_CONN => Output::Accepted(self.conn()?),
            tag::REFUSED => Output::Refused,
            tag::MISUSE => Output::ApiMisuse(*self.one_of(MISUSES)?),
            tag::DIAL => Output::Dial(self.conn()?, RemoteId(self.narrow()?)),
            tag::SEND => Output::Send(self.conn()?),
            tag::PAUSE => Output::Pause(self.conn()?),
            tag::RESUME => Output::Resume(self.conn()?),
            tag::CLOSE => Output::Close(self.conn()?),
            tag::PAUSE_ACCEPT => Output::PauseAccept(ListenerId(self.byte()?)),
            tag::RESUME_ACCEPT => Output::ResumeAccept(ListenerId(self.byte()?)),
            tag::STORE => Output::Store(VolumeId(self.byte()?)),
            tag::DISCARD => Output::Discard(VolumeId(self.byte()?), self.varint()?),
            tag::EVENT => Output::Event(*self.one_of(LEVELS)?, self.text()?),
            tag::HALT => Output::Halt(*self.one_of(HALTS)?),
            _ => return Err("the tag is unknown"),
        })
    }
}

/// A varint that is decoded byte by byte.
#[derive(Default)]
pub(crate) struct Varint {
    value: u64,
    shift: u32,
}

impl Varint {
    /// Takes the next byte; returns the value after the last one.
    pub(crate) fn take(&mut self, byte: u8) -> Result<Option<u64>, &'static str> {
        let bits = u64::from(byte & 0x7f);
        if self.shift > 63 || (self.shift == 63 && bits > 1) {
            return Err("a number is too large");
        }
        self.value |= bits << self.shift;
        self.shift += 7;
        Ok((byte & 0x80 == 0).then_some(self.value))
    }
}

/// Returns the first `count` unsaved records of `volume`, or all if there are fewer, each preceded
/// by its length.
pub(crate) fn unsaved<M: Machine + ?Sized>(machine: &M, volume: VolumeId, count: u64) -> Vec<u8> {
    let mut out = Vec::new();
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let records = (0..count).map_while(|skip| machine.unsaved(volume, skip));
    for record in records {
        put_varint(&mut out, record.len() as u64);
        out.extend_from_slice(record);
    }
    out
}

/// Appends a varint.
pub(crate) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

fn put_conn(out: &mut Vec<u8>, conn: Conn) {
    put_varint(out, conn.slot() as u64);
    put_varint(out, u64::from(conn.generation()));
}

/// The running checksum of a file's contents.
#[derive(Clone, Copy)]
pub(crate) struct Checksum(u32);

impl Checksum {
    /// Returns the checksum at the beginning of a file of this version. From version 3 on, it
    /// covers the version.
    pub(crate) fn new(version: u8) -> Self {
        let mut checksum = Self(0x811c_9dc5);
        if version > 2 {
            checksum.update(&[version]);
        }
        checksum
    }

    /// Adds `bytes`, and returns the two bytes to write after them.
    pub(crate) fn update(&mut self, bytes: &[u8]) -> [u8; 2] {
        self.0 = bytes.iter().fold(self.0, |checksum, &byte| {
            (checksum ^ u32::from(byte)).wrapping_mul(0x0100_0193)
        });
        ((self.0 >> 16) as u16 ^ self.0 as u16).to_le_bytes()
    }
}

/// Formats bytes as text if they are UTF-8, and escaped otherwise.
struct DisplayBytes<'a>(&'a [u8]);

impl fmt::Display for DisplayBytes<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match std::str::from_utf8(self.0) {
            Ok(text) => write!(f, "{text:?}"),
            Err(_) => write!(f, "b\"{}\"", self.0.escape_ascii()),
        }
    }
}

impl fmt::Display for Call<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start => f.write_str("start"),
            Self::Accepted(listener, remote) => {
                write!(
                    f,
                    "accepted at listener {} from {:#x}",
                    listener.0, remote.source
                )?;
                f.write_str(if remote.gone { ", already gone" } else { "" })
            }
            Self::AcceptFailed(listener) => write!(f, "accept failed at listener {}", listener.0),
            Self::Dialled(conn, Dialled::Connected) => write!(f, "dialled {conn}: connected"),
            Self::Dialled(conn, Dialled::Failed) => write!(f, "dialled {conn}: failed"),
            Self::Bytes(conn, bytes) => write!(f, "bytes on {conn}: {}", DisplayBytes(bytes)),
            Self::Sent(conn, count, bytes) => {
                write!(f, "sent {count} on {conn}: {}", DisplayBytes(bytes))
            }
            Self::Disconnected(conn, Disconnect::Finished) => {
                write!(f, "disconnected {conn}: finished")
            }
            Self::Disconnected(conn, Disconnect::Broken) => {
                write!(f, "disconnected {conn}: broken")
            }
            Self::Remotes(count) => write!(f, "{count} remotes"),
            Self::Timeout => f.write_str("timeout"),
            Self::Shutdown => f.write_str("shutdown"),
            Self::Recovered(volume, number, bytes) => {
                let bytes = DisplayBytes(bytes);
                write!(f, "recovered record {number} of volume {volume}: {bytes}")
            }
            Self::RecoveryDone(volume, next) => {
                write!(f, "recovered volume {volume}: record {next} is next")
            }
            Self::Stored(volume, count, records) => {
                write!(
                    f,
                    "stored {count} in volume {volume}: {}",
                    DisplayBytes(records)
                )
            }
        }
    }
}

impl fmt::Display for Output<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Accepted(conn) => write!(f, "accepted as {conn}"),
            Self::Refused => f.write_str("refused"),
            Self::ApiMisuse(misuse) => write!(f, "misuse: {misuse}"),
            Self::Dial(conn, to) => write!(f, "dial {conn} to remote {}", to.0),
            Self::Send(conn) => write!(f, "send {conn}"),
            Self::Pause(conn) => write!(f, "pause {conn}"),
            Self::Resume(conn) => write!(f, "resume {conn}"),
            Self::Close(conn) => write!(f, "close {conn}"),
            Self::PauseAccept(listener) => write!(f, "pause accepting at listener {}", listener.0),
            Self::ResumeAccept(listener) => {
                write!(f, "resume accepting at listener {}", listener.0)
            }
            Self::Store(volume) => write!(f, "store volume {volume}"),
            Self::Discard(volume, through) => {
                write!(f, "discard volume {volume} through record {through}")
            }
            Self::Event(level, text) => write!(f, "event {level:?} {text:?}"),
            Self::Halt(halt) => write!(f, "halt {halt:?}"),
            Self::Idle(None) => f.write_str("nothing, no timeout"),
            Self::Idle(Some(due)) => {
                write!(f, "nothing until {} for {:?}", due.at, due.reason)?;
                match due.suspects_at {
                    Some(at) => write!(f, ", suspecting at {at}"),
                    None => Ok(()),
                }
            }
        }
    }
}
