//! The events of a run, and the observers that check them and may end the run.

use crate::engine::panics;
use crate::names::{Client, Host, Incarnation, Peer};
use crate::plan::{Change, CrashMode};
use crate::trace::RecordKind;
use chatroom_machine::Instant;
use chatroom_machine::{Conn, Disconnect, ListenerId, Machine, RemoteId, Volume, VolumeId};
use std::fmt;

/// Observes all events of a run, in order, and may end the run.
///
/// Observers compose: a pair of observers is an observer, and the first violation wins.
pub trait Observer<M: Machine> {
    /// Handles an event. An observer sees each input just before the machine does. The exception is
    /// an incoming connection, which the observer sees after the machine has accepted or refused
    /// it.
    ///
    /// # Errors
    /// A [`Violation`] ends the run.
    fn observe(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation>;
}

/// Ignores all events.
impl<M: Machine> Observer<M> for () {
    fn observe(&mut self, _: &Context<'_, M>, _: &Event<'_, M::Event>) -> Result<(), Violation> {
        Ok(())
    }
}

impl<M: Machine, A: Observer<M>, B: Observer<M>> Observer<M> for (A, B) {
    fn observe(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        self.0.observe(context, event)?;
        self.1.observe(context, event)
    }
}

/// Ignores all events if there is no observer. One engine is thus compiled for both cases.
impl<M: Machine, A: Observer<M>> Observer<M> for Option<A> {
    fn observe(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        match self {
            Some(observer) => observer.observe(context, event),
            None => Ok(()),
        }
    }
}

impl<M: Machine, A: Observer<M>> Observer<M> for &mut A {
    fn observe(
        &mut self,
        context: &Context<'_, M>,
        event: &Event<'_, M::Event>,
    ) -> Result<(), Violation> {
        (**self).observe(context, event)
    }
}

/// The context in which an event happens.
pub struct Context<'a, M> {
    /// The simulator's time. The host's local clock may differ.
    pub now: Instant,
    /// The number of the event in the run, from 0, to which [`Violation::events`] refers.
    pub step: u64,
    machine: &'a dyn Fn(Host) -> Option<&'a M>,
}

impl<'a, M> Context<'a, M> {
    /// Creates a context without machines, for observing events that do not come from the engine.
    #[must_use]
    pub const fn without_machines(now: Instant, step: u64) -> Self {
        Self::with_machines(now, step, &|_| None)
    }

    /// Creates a context for observing machines that are components of larger machines.
    #[must_use]
    pub const fn with_machines(
        now: Instant,
        step: u64,
        machine: &'a dyn Fn(Host) -> Option<&'a M>,
    ) -> Self {
        Self { now, step, machine }
    }

    /// Returns the machine of a host, or `None` while the host is down, starting or ending.
    #[must_use]
    pub fn machine(&self, host: Host) -> Option<&M> {
        (self.machine)(host)
    }
}

/// A violation of a property, with what a reader needs to understand it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The name of the property. A shrunk plan must violate the same one.
    pub property: &'static str,
    /// A sentence that says what went wrong.
    pub text: String,
    /// The [`Context::step`]s of the events that violate the property, ascending.
    pub events: Vec<u64>,
}

impl Violation {
    /// Returns `FILE:LINE:COLUMN`, if the violation is a panic or a failed assertion.
    #[must_use]
    pub fn place(&self) -> Option<&str> {
        let (_, place) = self.text.rsplit_once(", at ")?;
        let mut parts = place.rsplitn(3, ':');
        let mut is_number = || parts.next().is_some_and(|part| part.parse::<u32>().is_ok());
        (is_number() && is_number() && place.contains(".rs:")).then_some(place)
    }

    /// Returns a violation of `property` unless `holds` is true.
    ///
    /// # Errors
    /// The violation, if `holds` is false.
    pub fn unless(
        holds: bool,
        property: &'static str,
        events: impl IntoIterator<Item = u64>,
        text: impl FnOnce() -> String,
    ) -> Result<(), Self> {
        if holds {
            return Ok(());
        }
        let mut events: Vec<u64> = events.into_iter().collect();
        events.sort_unstable();
        Err(Self {
            property,
            text: text(),
            events,
        })
    }

    /// Calls `check`, and returns a violation of `property` if it panics, as a failed `assert!` does.
    ///
    /// # Errors
    /// The violation, whose text is the panic's message and source location.
    pub fn unless_panics(
        property: &'static str,
        events: impl IntoIterator<Item = u64>,
        check: impl FnOnce(),
    ) -> Result<(), Self> {
        panics::catch(check).or_else(|panic| {
            // The message of `assert_eq!` has three lines.
            let lines: Vec<_> = panic.message.lines().map(str::trim).collect();
            Self::unless(false, property, events, || lines.join(", ") + &panic.place)
        })
    }
}

/// An event of a run. `link` numbers the connections of a run from 0, and is the same on both
/// sides; `offset` counts the bytes in one direction of a link.
#[derive(Clone, Debug)]
pub enum Event<'a, N> {
    /// The plan makes a change, which may turn out to have no effect.
    Change {
        /// The change.
        change: &'a Change,
    },
    /// A process starts on a host.
    Started {
        /// The incarnation.
        who: Incarnation,
    },
    /// A process exits or is killed.
    Ended {
        /// The incarnation.
        who: Incarnation,
        /// How it ends.
        how: Ending,
    },
    /// A host is paused.
    Paused {
        /// The host's incarnation.
        who: Incarnation,
    },
    /// A host is resumed, and is about to receive the input that arrived in the meantime.
    Resumed {
        /// The host's incarnation.
        who: Incarnation,
    },
    /// A machine emits an event.
    Emitted {
        /// The machine's incarnation.
        who: Incarnation,
        /// The host's local time.
        local: Instant,
        /// The event.
        event: &'a N,
    },
    /// A machine dials.
    Dialling {
        /// The machine's incarnation.
        who: Incarnation,
        /// The machine's handle for the connection.
        conn: Conn,
        /// The remote that it dials.
        to: RemoteId,
        /// The host at that remote; `None` if there is none.
        host: Option<Host>,
        /// The connection's number.
        link: u64,
    },
    /// A machine is told that its dial failed.
    DialFailed {
        /// The machine's incarnation.
        who: Incarnation,
        /// The machine's handle for the connection.
        conn: Conn,
        /// The connection's number.
        link: u64,
    },
    /// One side of a connection is established. This is reported first for the dialler, and then
    /// for the other side once it accepts.
    Opened {
        /// The incarnation of this side.
        who: Incarnation,
        /// The machine's handle for the connection.
        conn: Conn,
        /// The connection's number.
        link: u64,
        /// The other side. The dialled host may start a new incarnation before it accepts, but then
        /// the connection breaks.
        peer: Peer,
        /// The listener that accepted the connection; `None` on the dialler's side.
        listener: Option<ListenerId>,
    },
    /// A machine refuses an incoming connection.
    Refused {
        /// The machine's incarnation.
        who: Incarnation,
        /// The listener.
        listener: ListenerId,
        /// The connection's number.
        link: u64,
    },
    /// The transport accepts bytes from a machine.
    Sent {
        /// The machine's incarnation.
        who: Incarnation,
        /// The machine's handle for the connection.
        conn: Conn,
        /// The connection's number.
        link: u64,
        /// The number of bytes sent before these.
        offset: u64,
        /// The bytes.
        bytes: &'a [u8],
    },
    /// A machine receives bytes.
    Received {
        /// The machine's incarnation.
        who: Incarnation,
        /// The machine's handle for the connection.
        conn: Conn,
        /// The connection's number.
        link: u64,
        /// The number of bytes received before these.
        offset: u64,
        /// The bytes.
        bytes: &'a [u8],
    },
    /// A machine is told that nothing more will arrive.
    Lost {
        /// The machine's incarnation.
        who: Incarnation,
        /// The machine's handle for the connection.
        conn: Conn,
        /// The connection's number.
        link: u64,
        /// What the machine is told.
        loss: Disconnect,
        /// The cause.
        cause: Cause,
    },
    /// A machine closes a connection, or cancels a dial.
    Closed {
        /// The machine's incarnation.
        who: Incarnation,
        /// The machine's handle for the connection.
        conn: Conn,
        /// The connection's number.
        link: u64,
    },
    /// A client is connected.
    ClientOpened {
        /// The client.
        client: Client,
        /// The connection's number.
        link: u64,
    },
    /// A client sends bytes.
    ClientSent {
        /// The client.
        client: Client,
        /// The connection's number.
        link: u64,
        /// The number of bytes sent before these.
        offset: u64,
        /// The bytes.
        bytes: &'a [u8],
    },
    /// A client receives bytes.
    ClientReceived {
        /// The client.
        client: Client,
        /// The connection's number.
        link: u64,
        /// The number of bytes received before these.
        offset: u64,
        /// The bytes.
        bytes: &'a [u8],
    },
    /// A client's dial fails, or its connection is ended by the host.
    ClientLost {
        /// The client.
        client: Client,
        /// The connection's number.
        link: u64,
        /// `Finished`: the host will send no more. `Broken`: the connection no longer exists.
        loss: Disconnect,
    },
    /// A client closes its connection.
    ClientClosed {
        /// The client.
        client: Client,
        /// The connection's number.
        link: u64,
    },
    /// An event between a machine and its disk.
    Disk {
        /// The machine's incarnation.
        who: Incarnation,
        /// The event.
        event: DiskEvent<'a>,
    },
    /// The run has reached the end of the plan.
    Over,
}

impl<'a, N> Event<'a, N> {
    /// Converts the type of a machine's event with `convert`. Returns `None` if `convert` does.
    #[must_use]
    pub fn map<K>(&self, convert: impl FnOnce(&'a N) -> Option<&'a K>) -> Option<Event<'a, K>> {
        macro_rules! copy_fields {
            ($($kind:ident { $($field:ident),* };)*) => {
                match *self {
                    Self::Emitted { who, local, event } => Event::Emitted {
                        who,
                        local,
                        event: convert(event)?,
                    },
                    Self::Over => Event::Over,
                    $(Self::$kind { $($field),* } => Event::$kind { $($field),* },)*
                }
            };
        }
        Some(copy_fields! {
            Change { change };
            Started { who };
            Ended { who, how };
            Paused { who };
            Resumed { who };
            Dialling { who, conn, to, host, link };
            DialFailed { who, conn, link };
            Opened { who, conn, link, peer, listener };
            Refused { who, listener, link };
            Sent { who, conn, link, offset, bytes };
            Received { who, conn, link, offset, bytes };
            Lost { who, conn, link, loss, cause };
            Closed { who, conn, link };
            ClientOpened { client, link };
            ClientSent { client, link, offset, bytes };
            ClientReceived { client, link, offset, bytes };
            ClientLost { client, link, loss };
            ClientClosed { client, link };
            Disk { who, event };
        })
    }
}

/// An event between a machine and its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskEvent<'a> {
    /// The machine receives a recovered record.
    Recovered {
        /// The volume.
        volume: VolumeId,
        /// The record's number.
        number: u64,
        /// The record.
        bytes: &'a [u8],
    },
    /// The machine is told that a volume contains no more records.
    RecoveryDone {
        /// The volume.
        volume: VolumeId,
        /// The number of the next record.
        next: u64,
    },
    /// A commit of records begins.
    Storing {
        /// The volume.
        volume: VolumeId,
        /// The number of the first record.
        first: u64,
        /// The number of records.
        count: usize,
    },
    /// The machine is told that records are durable.
    Stored {
        /// The volume.
        volume: VolumeId,
        /// The number of the first record.
        first: u64,
        /// The number of records.
        count: usize,
    },
    /// The disk failed, or its contents are unusable: the driver ends the incarnation.
    Failed {
        /// The driver's error message.
        error: &'a str,
    },
}

impl DiskEvent<'_> {
    /// Returns the kind of the event's record in a trace.
    #[must_use]
    pub const fn kind(&self) -> RecordKind {
        match self {
            Self::Recovered { .. } | Self::RecoveryDone { .. } => RecordKind::Recovered,
            Self::Storing { .. } => RecordKind::Storing,
            Self::Stored { .. } => RecordKind::Stored,
            Self::Failed { .. } => RecordKind::DiskFailed,
        }
    }

    /// Describes the event, with the name that its volume has among the machine's `volumes`.
    #[must_use]
    pub fn named(&self, volumes: &[Volume]) -> String {
        let mut text = String::new();
        let _ = self.write(&mut text, volumes);
        text
    }

    fn write(&self, out: &mut dyn fmt::Write, volumes: &[Volume]) -> fmt::Result {
        match *self {
            Self::Recovered {
                volume,
                number,
                bytes,
            } => {
                let volume = volume_name(volumes, volume);
                let bytes = bytes.escape_ascii();
                write!(out, "volume {volume} record {number} {bytes}")
            }
            Self::RecoveryDone { volume, next } => {
                let volume = volume_name(volumes, volume);
                write!(out, "volume {volume} up to record {next}")
            }
            Self::Storing {
                volume,
                first,
                count,
            }
            | Self::Stored {
                volume,
                first,
                count,
            } => {
                let volume = volume_name(volumes, volume);
                write!(out, "volume {volume}: {count} records from {first}")
            }
            Self::Failed { error } => out.write_str(error),
        }
    }
}

/// Shows a volume by its name, or by its number if it is not among `volumes`.
pub(crate) fn volume_name(volumes: &[Volume], id: VolumeId) -> String {
    match volumes.get(id.index()) {
        Some(volume) => volume.name.to_owned(),
        None => id.to_string(),
    }
}

/// Shows the volume by its number. The hash of a run includes this text.
impl fmt::Display for DiskEvent<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(f, &[])
    }
}

/// How an incarnation ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The plan killed the process.
    Killed(CrashMode),
    /// The machine halted with a crash.
    Crashed,
    /// The machine shut down gracefully.
    Done,
    /// The disk failed, or its contents were unusable: the driver ended the incarnation.
    Failed,
}

/// The cause of a lost connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The other side's machine or client closed the connection, or will send no more.
    Closed,
    /// The other side's incarnation ended.
    Ended(Ending),
    /// The other side received bytes for a connection that it had already discarded.
    Unknown,
    /// A fault in the plan broke the connection.
    Plan,
}
