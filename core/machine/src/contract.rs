//! The trait between a protocol and its driver: a runtime on real sockets, or a simulator. This
//! module knows nothing about chat.

use crate::{Abandoned, Duration, Instant, Rights, Volume, VolumeId};
use alloc::borrow::Cow;
use alloc::vec::Vec;
use core::fmt;

/// See [`Machine::take_dropped`].
#[doc(hidden)]
pub type Dropped = Vec<(RemoteId, Vec<u8>)>;

/// A protocol as a state machine without I/O: a driver reports events to it and polls it for
/// actions.
///
/// Every driver runs the same loop:
///
/// 1. report what happened (`handle_*`) with a fresh clock reading;
/// 2. drain [`poll`](Machine::poll) until it returns `None`, performing each [`Action`];
/// 3. ask [`poll_timeout`](Machine::poll_timeout) when to call
///    [`handle_timeout`](Machine::handle_timeout), and wait for that moment or for I/O.
///
/// A driver may make several calls before it drains. Undrained output stays queued, and makes
/// `poll_timeout` due immediately.
///
/// A protocol's machine must not read a clock or draw entropy, and must produce the same outputs
/// for the same inputs. The TLS wrapper is exempt.
///
/// # Storage
///
/// A machine with persistent state declares [`volumes`](Machine::volumes). Storing works like
/// sending: [`Action::Store`] announces unsaved records, the driver reads them with
/// [`unsaved`](Machine::unsaved), makes them durable in batches, and reports that with
/// [`handle_stored`](Machine::handle_stored). Until then the records stay in the machine, which can
/// count and bound them.
///
/// **Until `handle_stored` covers a record, a machine emits nothing that depends on it**: no reply,
/// no message, no [`Action::Discard`] of what the record replaces. The driver can't know which
/// bytes depend on which record, so this is the machine's duty.
///
/// Records of different volumes are not ordered: a record in one volume may be durable while an
/// earlier record in another is lost. Where the order matters, store the second record only after
/// the first has been reported as durable.
///
/// To the machine, a full disk looks like one that hangs. Other failed writes, and failed syncs, are
/// not reported to it: the driver ends the run with an error and never retries.
/// After a failed sync the contents of the disk are unknown, and the next sync may
/// succeed without writing the data (Rebello et al., "Can Applications Recover from fsync
/// Failures?", USENIX ATC 2020).
///
/// # The rules
///
/// The rules below are the part of the contract that can be checked from outside.
/// [`Checked`](crate::Checked) enforces them: it wraps a machine and reports each
/// [`Rule`](crate::Rule) that the machine or its driver breaks, by the names given here.
///
/// **Start and end.** A driver calls `handle_start` before it reports anything but recovery
/// (`call-before-start`). [`Action::Halt`] is the last action: once it has been polled, every
/// handle is dead, the machine emits no actions, accepts no connections and needs no timeout
/// (`active-after-halt`), and the driver reports nothing more (`call-after-halt`). A start, a
/// timeout or a shutdown is still allowed then, because a shutdown request may race with the halt.
/// [`Halt::Done`] and [`Halt::Unfinished`] follow `handle_shutdown`, or a machine's own decision to
/// end.
///
/// **Time.** Timestamps never decrease (`time-went-back`). `poll_timeout` returns when to call
/// `handle_timeout`; `None` means that no timeout is pending, and the driver waits for its sockets
/// without a timer. Calling `handle_timeout` early does nothing. While output is waiting to be
/// polled, a timeout is due (`undrained-not-due`). After `handle_timeout` and a drain, the next
/// timeout is strictly in the future (`timeout-not-ahead`). A drain must terminate: a machine may
/// emit at most four million actions without time advancing (`livelock`).
///
/// **Handles.** A machine allocates a handle with [`Action::Dial`] or in `handle_accepted`. The
/// handle is dead once its [`Action::Close`] has been polled, once the driver has reported
/// [`Dialled::Failed`] or [`Disconnect::Broken`], or after the halt. Only then may its slot be
/// reused (`slot-in-use`), with a higher generation than any earlier connection in the slot
/// (`generation-reused`). Slots are dense: a slot is used for the first time only if all lower
/// slots have been used (`slots-not-dense`). Actions must refer to live handles (`dead-handle`).
/// However, an action that was queued before the driver reported the end of its connection may
/// still be polled, and the driver ignores it.
///
/// **Calls.** A valid call never returns an `Err` (`valid-call-refused`), with two exceptions.
/// First, `handle_accepted`, `handle_rights` and `handle_remotes` may always refuse. Second, a call
/// may return [`ApiMisuse::Stale`] if the machine has closed the connection and the `Close` has not
/// been polled yet.
///
/// An invalid call returns an `Err` (`invalid-call-accepted`) of the right kind (`wrong-error`) and
/// has no effect. A repeated start or shutdown, a timeout that is not due, and any call after the
/// halt also have no effect (`unexpected-output`). A call is invalid if it:
///
/// - uses a handle that is dead or was never allocated (`call-on-dead`);
///
/// - reports received bytes, sent bytes or a disconnect before the outcome of the dial, reports
///   that outcome twice, reports received bytes or a second `Finished` after
///   [`Disconnect::Finished`], or reports a recovered record after the start
///   (`call-in-wrong-state`);
///
/// - reports more bytes as sent than were pending, or more log records as stored than were unsaved
///   (`sent-too-much`).
///
/// **Reading.** While a connection is paused, a driver reports neither bytes nor
/// [`Disconnect::Finished`] on it (`read-while-paused`). A machine pauses only connections that are
/// not paused, and resumes only those that are (`repeated-action`).
///
/// **Writing.** When bytes become pending on a connection that had none, the machine emits an
/// [`Action::Send`] (`bytes-without-send`), and only then (`send-without-bytes`). If the connection
/// is still being dialled, the driver writes once the dial succeeds. Pending bytes do not change
/// until they are sent; more may be appended (`pending-changed`). The bytes at an offset are the
/// same, whichever chunk they are read from (`pieces-disagree`). A dead handle has no pending bytes
/// (`pending-on-dead`).
///
/// **Remotes.** The number of addresses to dial may change while the machine runs: the driver
/// reports it with [`handle_remotes`](Machine::handle_remotes). A machine that refuses the change
/// continues as before.
///
/// **Rights.** A layer that authenticates clients, such as TLS, reports a client's permissions with
/// [`handle_rights`](Machine::handle_rights), on an accepted connection that is not dead
/// (`call-on-dead`).
///
/// **Listeners.** Listeners accept from the start. While a listener is paused, the driver accepts
/// no connections on it (`accepted-while-paused`). After `handle_accept_failed` and a drain the
/// listener is paused until the machine resumes it (`accept-not-paused`), for which the machine
/// sets a timeout. A machine pauses only listeners that are accepting, and resumes only paused ones
/// (`repeated-action`).
///
/// **Events** are displayed as one line each (`multiline-event`).
pub trait Machine {
    /// The events that the machine emits for logs, metrics and checkers. A driver never has to act
    /// on them.
    type Event: Event;

    /// Returns the volumes of this machine, indexed by [`VolumeId`]. The list is empty by default,
    /// can have at most 256 entries, and must never change.
    ///
    /// A driver without a storage directory refuses to run a machine that has volumes.
    #[must_use]
    fn volumes(&self) -> &'static [Volume] {
        &[]
    }

    /// Handles a record recovered from `volume`. For a log, the driver passes every record that was
    /// not discarded, in order. For a snapshot, it passes only the newest record. Volumes are
    /// recovered one after the other, in the order of their ids. Called before
    /// [`handle_start`](Machine::handle_start); any output is polled after the start.
    ///
    /// `number` counts the records of the volume from 0, across restarts. Discarded records may be
    /// recovered too, and so may records that were never reported as stored, if the previous
    /// process exited before the report.
    fn handle_recovered(&mut self, now: Instant, volume: VolumeId, number: u64, record: &[u8]) {
        let _ = (now, volume, number, record);
    }

    /// Handles the end of the recovery of `volume`: `next` is the number of the next record that
    /// will be stored there. Called once for each volume, after its records, before
    /// [`handle_start`](Machine::handle_start). If all records of a log were discarded, this is the
    /// only way for the machine to learn the log's position.
    fn handle_recovery_done(&mut self, now: Instant, volume: VolumeId, next: u64) {
        let _ = (now, volume, next);
    }

    /// Returns why the machine can't run with the contents of its volumes, or `None` (the default)
    /// if it can. The reason is a single line for an operator, and must not quote stored data.
    ///
    /// The driver checks this after recovery, and does not start the machine if there is a reason.
    /// It checks again after [`Action::Halt`], because a machine may learn only from its peers that
    /// its volumes are unusable. In both cases the run fails with this error.
    #[must_use]
    fn refusal(&self) -> Option<&str> {
        None
    }

    /// Starts the machine: the driver is listening on every listener. Called once, before all other
    /// calls except those for recovery; repeated calls do nothing.
    fn handle_start(&mut self, now: Instant);

    /// Handles a connection accepted on `listener` and returns its handle.
    ///
    /// The driver then delivers what the connection has already sent before it accepts the next
    /// one, so that the machine never evicts a new connection as silent while its bytes wait in a
    /// socket.
    ///
    /// # Errors
    /// [`Refused`] if the machine rejects the connection. The driver then closes the socket
    /// immediately.
    fn handle_accepted(
        &mut self,
        now: Instant,
        listener: ListenerId,
        remote: Incoming,
    ) -> Result<Conn, Refused>;

    /// Handles a failure to accept a connection on `listener` for lack of a resource (file
    /// descriptors, memory, threads). Unless the listener is paused already, the machine must
    /// answer with [`Action::PauseAccept`] and resume the listener after a while: otherwise a
    /// driver that waits for readiness would spin.
    fn handle_accept_failed(&mut self, now: Instant, listener: ListenerId);

    /// Handles the outcome of a dial requested with [`Action::Dial`].
    ///
    /// # Errors
    /// [`ApiMisuse`] if `conn` is not being dialled.
    fn handle_dialled(
        &mut self,
        now: Instant,
        conn: Conn,
        outcome: Dialled,
    ) -> Result<(), ApiMisuse>;

    /// Sets the permissions of the client on an accepted connection. An authenticating wrapper,
    /// such as TLS, calls this before it delivers the client's first bytes. The machine then
    /// rejects requests that `rights` do not allow. Without this call, a client may do everything.
    ///
    /// # Errors
    /// [`Refused`] if the machine does not enforce permissions, which is the default, or the
    /// connection is not open. In that case, the caller must reject the client.
    fn handle_rights(&mut self, now: Instant, conn: Conn, rights: Rights) -> Result<(), Refused> {
        let _ = (now, conn, rights);
        Err(Refused)
    }

    /// Handles bytes received on `conn`, in order. `bytes` may be any chunk of the stream.
    ///
    /// # Errors
    /// [`ApiMisuse`] if `conn` is not open. Bad input from a peer is never an error here: the
    /// machine closes the connection.
    fn handle_bytes(&mut self, now: Instant, conn: Conn, bytes: &[u8]) -> Result<(), ApiMisuse>;

    /// Notifies the machine that the transport accepted the first `count`
    /// [`pending`](Machine::pending) bytes of `conn`, which may span several chunks.
    ///
    /// # Errors
    /// [`ApiMisuse`] if `conn` is not open or fewer bytes were pending.
    fn handle_sent(&mut self, now: Instant, conn: Conn, count: usize) -> Result<(), ApiMisuse>;

    /// Handles the end of the incoming half of `conn`, or of the whole connection.
    ///
    /// After [`Disconnect::Finished`] the connection may stay open until its pending bytes are
    /// sent; after [`Disconnect::Broken`] the handle is dead and the driver drops the socket.
    ///
    /// # Errors
    /// [`ApiMisuse`] if `conn` is not open.
    fn handle_disconnected(
        &mut self,
        now: Instant,
        conn: Conn,
        disconnect: Disconnect,
    ) -> Result<(), ApiMisuse>;

    /// Notifies the machine that the first `count` [`unsaved`](Machine::unsaved) records of
    /// `volume` are durable or, for a snapshot, were replaced by a later record that is durable.
    ///
    /// # Errors
    /// [`ApiMisuse::TooMuch`] if fewer records were unsaved, or there is no such volume.
    fn handle_stored(
        &mut self,
        now: Instant,
        volume: VolumeId,
        count: usize,
    ) -> Result<(), ApiMisuse> {
        let _ = (now, volume);
        if count == 0 {
            Ok(())
        } else {
            Err(ApiMisuse::TooMuch)
        }
    }

    /// Tells the machine how many bytes are free on the disk, so that optional writes can wait for
    /// space. This call causes no output, and may come before the start.
    ///
    /// A driver that can measure the free space reports it after recovery, and then each change
    /// that it sees. It measures after each batch, before it calls
    /// [`handle_stored`](Machine::handle_stored), and about once a second while it calls the machine
    /// for other reasons.
    fn handle_free_space(&mut self, now: Instant, bytes: u64) {
        let _ = (now, bytes);
    }

    /// Returns the numbers of log records that have been abandoned since the last call, such as
    /// the parts of a snapshot that will never be complete. Unlike discarded records, they may follow
    /// records that are still needed.
    ///
    /// To free their space, a driver may replace any of them with a
    /// [`LOG_BARRIER`](crate::LOG_BARRIER), which is then recovered in its place.
    ///
    /// An unsaved snapshot may be abandoned too. A driver that reports the free space stops writing
    /// it, and looks for a later one without being told.
    fn take_abandoned(&mut self) -> Abandoned {
        Abandoned::new()
    }

    /// Returns the messages that were dropped for lack of a link since the last call, each with its
    /// receiver. The machine keeps none before the first call, which only reports of runs make.
    #[doc(hidden)]
    fn take_dropped(&mut self) -> Dropped {
        Dropped::new()
    }

    /// Handles a change of the driver's address table, which now has the entries from [`RemoteId`]
    /// 0 up to but excluding `count`.
    ///
    /// # Errors
    /// [`Refused`] if the machine can't change its remotes while it runs, which is the default, or
    /// does not support this number. A refusal changes nothing.
    fn handle_remotes(&mut self, now: Instant, count: u32) -> Result<(), Refused> {
        let _ = (now, count);
        Err(Refused)
    }

    /// Performs everything that is due at `now`. Early and repeated calls do nothing.
    fn handle_timeout(&mut self, now: Instant);

    /// Starts a graceful shutdown: the machine sends its queued output within a time bound that it
    /// sets, then emits [`Action::Halt`]. Repeated calls do nothing.
    fn handle_shutdown(&mut self, now: Instant);

    /// Returns the next action, or `None` when there are no more.
    #[must_use]
    fn poll(&mut self) -> Option<Action<Self::Event>>;

    /// Returns one contiguous chunk of the bytes queued for `conn`, starting `skip` bytes in. The
    /// chunk is empty if there are no more bytes or `conn` is not open. To gather several chunks
    /// for one write, a driver skips the bytes that it already has.
    #[must_use]
    fn pending(&self, conn: Conn, skip: usize) -> &[u8];

    /// Returns the unsaved record of `volume` at index `skip`, or `None` if there are not that
    /// many. Records do not change while they are unsaved, and have at most
    /// [`RECORD_MAX`](crate::RECORD_MAX) bytes.
    #[must_use]
    fn unsaved(&self, volume: VolumeId, skip: usize) -> Option<&[u8]> {
        let _ = (volume, skip);
        None
    }

    /// Returns when to call [`handle_timeout`](Machine::handle_timeout) next, and why; `None` if no
    /// timeout is pending, as after [`Action::Halt`]. Without a timeout, a driver waits only for
    /// socket I/O.
    #[must_use]
    fn poll_timeout(&self) -> Option<Timeout>;

    /// Calls `report` once for each connection that a timeout may now close as silent or stalled,
    /// and returns true. Before a timeout at or after [`Timeout::suspects_at`], a driver then has
    /// to read from and write to only these connections, instead of thousands of idle clients. The
    /// default implementation reports nothing and returns false, which means that any connection
    /// may be closed.
    #[must_use]
    fn suspects(&self, report: &mut dyn FnMut(Conn)) -> bool {
        let _ = report;
        false
    }

    /// Returns how many bytes from `conn` the machine can handle now without reaching any of its
    /// limits; 0 by default. This is only a hint: a driver may read that much in a single read,
    /// even if it usually reads less, so that a burst causes fewer and larger writes.
    #[must_use]
    fn input_room(&self, conn: Conn) -> usize {
        let _ = conn;
        0
    }

    /// Returns the listener for clients, if their [urgent input](Machine::urgent_input) must not be
    /// overtaken by bytes on any other connection; `None` by default. The result must never change.
    #[must_use]
    fn client_listener(&self) -> Option<ListenerId> {
        None
    }

    /// Returns how many of `bytes`, which wait unread on a [client's](Machine::client_listener)
    /// connection, a driver should deliver before the waiting bytes of peers. `None`, the default,
    /// means that no input of this client will ever be urgent.
    #[must_use]
    fn urgent_input(&self, conn: Conn, bytes: &[u8]) -> Option<usize> {
        let _ = (conn, bytes);
        None
    }

    /// Asserts what must be true of this machine's state between any two calls. The simulator calls
    /// this regularly, in release builds too. Real drivers never do, so it may scan the whole state.
    /// A machine that wraps another should forward the call.
    ///
    /// # Panics
    /// If an invariant is violated. By default nothing is checked.
    fn check_invariants(&self) {}
}

/// Iterates over the first `most` bytes pending on `conn`, in contiguous chunks. No chunk is empty.
pub fn pieces<M: Machine + ?Sized>(
    machine: &M,
    conn: Conn,
    most: usize,
) -> impl Iterator<Item = &[u8]> {
    let mut left = most;
    core::iter::from_fn(move || {
        let piece = machine.pending(conn, most - left);
        let piece = &piece[..piece.len().min(left)];
        left -= piece.len();
        (!piece.is_empty()).then_some(piece)
    })
}

/// Returns the first `most` bytes pending on `conn`, or all if there are fewer, as one slice.
/// Copies only if they span several chunks.
#[must_use]
pub fn gather<M: Machine + ?Sized>(machine: &M, conn: Conn, most: usize) -> Cow<'_, [u8]> {
    let mut all = Cow::Borrowed(&[][..]);
    for piece in pieces(machine, conn, most) {
        if all.is_empty() {
            all = Cow::Borrowed(piece);
        } else {
            all.to_mut().extend_from_slice(piece);
        }
    }
    all
}

/// An event of a machine, for logs, metrics and checkers. Displayed as one line.
pub trait Event: fmt::Debug + fmt::Display {
    /// Returns how important the event is to an operator.
    #[must_use]
    fn level(&self) -> Level;

    /// Returns the kind of event, and the peer that it concerns. Logs treat events with the same
    /// kind and peer as repetitions, and the simulator's reports prefer events of rare kinds.
    #[must_use]
    fn kind(&self) -> (&'static str, Option<u32>) {
        ("event", None)
    }

    /// Returns what the event says about a link, or `None` if it is about the protocol. An event that
    /// wraps another forwards this.
    #[doc(hidden)]
    #[must_use]
    fn link_news(&self) -> Option<LinkNews> {
        None
    }
}

/// What an [`Event`] of the layers below a protocol says.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LinkNews {
    /// A session with a peer began or resumed.
    Up,
    /// A session ended.
    Down,
    /// Something happened on a connection that changes no session.
    Detail,
}

/// How important an [`Event`] is to an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Routine activity.
    Debug,
    /// Worth recording in the log.
    Info,
    /// Worth an operator's attention.
    Warn,
}

/// A listener of a machine: an index into the driver's table of addresses to listen on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ListenerId(pub u8);

/// What a driver knows about an incoming connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Incoming {
    /// An opaque identifier of the source (for TCP, of the IP address without the port). 0 if the
    /// driver cannot tell.
    pub source: u128,
    /// Whether the peer had already finished or reset the connection when it was accepted. What the
    /// peer sent can still be read.
    pub gone: bool,
}

/// An address that a machine may dial: an index into the driver's table of remote addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RemoteId(pub u32);

/// The handle of one connection of one machine, valid while the connection is open.
///
/// A handle consists of a slot and a generation. Slots are reused, but each use has a new
/// generation, so a report about a dead connection can't affect the next connection in its slot.
/// Slots are small and dense, so that a driver can index a table with them. [`Machine`] specifies
/// when a slot may be reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Conn {
    slot: u32,
    generation: u32,
}

impl Conn {
    /// Returns the handle of the `generation`-th connection in `slot`, counted from 0.
    #[must_use]
    pub const fn new(slot: u32, generation: u32) -> Self {
        Self { slot, generation }
    }

    /// Returns the index of the table entry that the connection occupies.
    #[must_use]
    pub const fn slot(self) -> usize {
        self.slot as usize
    }

    /// Returns how often the slot had been used before.
    #[must_use]
    pub const fn generation(self) -> u32 {
        self.generation
    }
}

/// Formats as `slot.generation`, for example `3.0`.
impl fmt::Display for Conn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.slot, self.generation)
    }
}

/// An action for the driver to perform.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[must_use]
pub enum Action<E> {
    /// Connect to `to` and report the outcome with [`Machine::handle_dialled`]. The machine chooses
    /// the handle; a [`Close`](Action::Close) before the report cancels the attempt.
    Dial {
        /// The new connection.
        conn: Conn,
        /// The address to connect to.
        to: RemoteId,
    },
    /// Bytes became [`pending`](Machine::pending) on a connection that had none: write them until
    /// none are left, continuing whenever the transport takes more.
    Send(Conn),
    /// Stop reading from the connection until [`Resume`](Action::Resume).
    Pause(Conn),
    /// Read from the connection again.
    Resume(Conn),
    /// Close both directions of the connection. Its handle is now dead, and must not be used in
    /// further calls.
    Close(Conn),
    /// Stop accepting on this listener until [`ResumeAccept`](Action::ResumeAccept). New
    /// connections wait in the operating system's backlog.
    PauseAccept(ListenerId),
    /// Accept on this listener again.
    ResumeAccept(ListenerId),
    /// There are [`unsaved`](Machine::unsaved) records in a volume that had none: make them durable
    /// in order, until none are left, and report that with [`Machine::handle_stored`].
    Store(VolumeId),
    /// The records of a log up to this number are no longer needed. A driver frees their space when
    /// it can.
    Discard {
        /// The log.
        volume: VolumeId,
        /// The number of the last record that is not needed.
        through: u64,
    },
    /// An event for logs and metrics. The driver does not have to act on it.
    Event(E),
    /// The machine has ended. This is the last action.
    Halt(Halt),
}

impl<E> Action<E> {
    /// Converts the event, if the action is one, with `convert`.
    pub fn map<F>(self, convert: impl FnOnce(E) -> F) -> Action<F> {
        match self {
            Self::Dial { conn, to } => Action::Dial { conn, to },
            Self::Send(conn) => Action::Send(conn),
            Self::Pause(conn) => Action::Pause(conn),
            Self::Resume(conn) => Action::Resume(conn),
            Self::Close(conn) => Action::Close(conn),
            Self::PauseAccept(listener) => Action::PauseAccept(listener),
            Self::ResumeAccept(listener) => Action::ResumeAccept(listener),
            Self::Store(volume) => Action::Store(volume),
            Self::Discard { volume, through } => Action::Discard { volume, through },
            Self::Event(event) => Action::Event(convert(event)),
            Self::Halt(halt) => Action::Halt(halt),
        }
    }
}

/// How a machine ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Halt {
    /// Immediately, as if the process had been killed: nothing is flushed.
    Crash,
    /// Gracefully, after [`Machine::handle_shutdown`] or by the machine's own decision: all queued
    /// output has been sent.
    Done,
    /// Gracefully, but the shutdown timed out before all queued output was sent.
    Unfinished,
}

/// The outcome of a dial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialled {
    /// The connection is established.
    Connected,
    /// The attempt failed, and the handle is dead.
    Failed,
}

/// How the incoming half of a connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disconnect {
    /// The peer will send no more (a FIN), but may still read.
    Finished,
    /// The transport failed (a reset, an error): nothing can be sent either.
    Broken,
}

/// The machine refused a connection, a client's rights or a new number of remotes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refused;

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("refused by the machine")
    }
}

impl core::error::Error for Refused {}

/// An invalid call, which indicates a bug in the driver. The call had no effect on the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApiMisuse {
    /// The handle names no open connection: it was closed, or was never allocated.
    Stale,
    /// The connection is in the wrong state for this call (the outcome of a dial that was not
    /// requested, bytes before the connection is established, bytes after its end).
    WrongState,
    /// More bytes were reported as sent than were pending, or more records as stored than were
    /// unsaved.
    TooMuch,
}

impl fmt::Display for ApiMisuse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Stale => "the handle names no open connection",
            Self::WrongState => "the connection is not in a state for this call",
            Self::TooMuch => "more was reported as sent or stored than was pending",
        })
    }
}

impl core::error::Error for ApiMisuse {}

/// When and why a machine needs its next call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeout {
    /// When [`Machine::handle_timeout`] next has something to do.
    pub at: Instant,
    /// What is due then, for logs and traces.
    pub reason: &'static str,
    /// When [`Machine::handle_timeout`] may next close connections for being silent. Before a call
    /// at or after this moment, a driver delivers the available input on all connections that are
    /// being read, so that a peer is not suspected while its bytes wait in a socket.
    /// [`Machine::suspects`] may narrow these connections down.
    pub suspects_at: Option<Instant>,
}

impl Timeout {
    /// Returns the time from `now` until the timeout is due; zero if it already is.
    #[must_use]
    pub fn after(&self, now: Instant) -> Duration {
        self.at.since(now)
    }
}
