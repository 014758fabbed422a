//! The driver, which connects a machine to its sockets, clock and files.

mod batches;
mod catch_up;
mod connections;
mod listeners;
mod storing;
mod urgent;

use crate::directory::Directory;
use crate::lingering::LingeringClose;
use crate::observer::Observer;
use crate::remote::Remotes;
use crate::storage::{Files, FreeSpace};
use crate::{Addresses, Clock, Error, Os, Stop, System, predecessor};
use batches::Batch;
use chatroom_machine::{Conn, Dialled, ListenerId, Machine};
use chatroom_machine::{Duration, Instant};
use chatroom_storage::{Batcher, check_volumes};
use connections::{Connection, Stage, get, ignore_stale};
use listeners::{FirstRead, Listener};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

/// The usual maximum number of bytes read in one call.
const READ_SIZE: usize = 64 * 1024;
/// The maximum if the machine has [room](Machine::input_room) for more.
const LARGE_READ_SIZE: usize = 256 * 1024;
/// The time limit for a whole graceful shutdown, from the stop request until peers have received
/// all output. It includes the time that the machine needs to flush its queues.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(1750);
/// The minimum time for the last data to arrive, even beyond [`SHUTDOWN_TIMEOUT`].
const MIN_DRAIN: Duration = Duration::from_millis(250);

/// Owns a state machine and its sockets, and performs the machine's I/O. Waiting for readiness is
/// left to a runtime.
///
/// Every call tells the machine what happened, and executes all actions that it requests. Input is
/// never given a timestamp earlier than its arrival, even if the process is suspended during a
/// call.
///
/// No call blocks, except the constructors, which may wait for a port or the directory's lock,
/// [`start`](Driver::start), which reads files, and [`finish`](Driver::finish), which has a time
/// limit. Calls for a connection that no longer exists do nothing, so a runtime need not be careful
/// about the order of its events.
///
/// `S` is the underlying system: the operating system by default.
#[derive(Debug)]
pub struct Driver<M, O, S: System = Os> {
    machine: M,
    observer: O,
    system: S,
    /// The latest reading of the clock, which all calls to the machine get.
    now: Instant,
    listeners: Vec<Listener<S>>,
    remotes: Remotes,
    /// The number of remotes that the machine knows of.
    known_remotes: u32,
    connections: Vec<Option<Connection<S::Stream>>>,
    /// The machine's [listener for clients](Machine::client_listener).
    client_listener: Option<ListenerId>,
    /// Whether clients are being accepted or served ahead of a link. No link is read meanwhile.
    holds_links: bool,
    /// Connections that the machine has just resumed, to be read immediately.
    resumed: VecDeque<Conn>,
    /// The batch of ready sockets that is being served, if any.
    batch: Option<Batch>,
    /// Numbers the rounds of actions. A round ends when the machine has no more actions.
    round: u64,
    lingering: LingeringClose<S::Stream>,
    changes: Vec<Change>,
    buffer: Box<[u8]>,
    next_inspection: Instant,
    /// When the machine was first asked to stop.
    stopping: Option<Instant>,
    outcome: Option<Outcome>,
    /// The disk, until `start` recovers the volumes from it.
    disk: Option<S::Disk>,
    /// The directory of the machine's files, for errors.
    state: PathBuf,
    /// The recovered volumes, from `start` until the runtime takes them.
    files: Option<Files<S::Disk>>,
    free_space: Option<FreeSpace>,
    batcher: Batcher,
    /// Whether a [`Change::Store`] was reported for which no batch was taken yet.
    store_reported: bool,
    /// Whether the last commit has stalled for lack of space.
    is_disk_full: bool,
}

/// How a runtime waits for a socket to become readable. This determines the mode of the sockets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadMode {
    /// In a blocking call. On Linux, sockets are in blocking mode once they are connected. Elsewhere
    /// they never are, since a send could then block too, so that call is `poll(2)`.
    Blocking,
    /// By readiness. Sockets never block.
    Ready,
}

/// A change in what a runtime must wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The connection is established. Call [`Driver::readable`] whenever it has input, until it is
    /// closed.
    Opened(Conn),
    /// Wait until the socket is writable, once, then call [`Driver::writable`]. Also reported for a
    /// connection that is being dialled, before it is opened.
    Write(Conn),
    /// Stop waiting for input.
    Paused(Conn),
    /// Wait for input again.
    Resumed(Conn),
    /// The connection is closed, and [`Driver::socket`] no longer returns it. Stop waiting for it.
    Closed(Conn),
    /// Stop accepting at the listener.
    PauseAccept(ListenerId),
    /// Accept at the listener again. Listeners are initially open.
    ResumeAccept(ListenerId),
    /// There is a [batch](Driver::take_batch) to make durable.
    Store,
}

/// Whether there is more to do after a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Progress {
    /// There is probably more. Call again after serving other connections.
    More,
    /// There is nothing more now. Wait until the socket is ready.
    Wait,
    /// The connection or listener is paused, or not connected yet. Wait for a [`Change`] that
    /// resumes or opens it.
    Idle,
    /// There will be nothing more: the connection is closed, or its peer has finished.
    Over,
}

/// How a run ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The machine asked to crash. Exit the process immediately, without flushing.
    Crash,
    /// A graceful shutdown: peers have received everything that was queued for them.
    Done,
    /// A graceful shutdown, but the time limit passed before peers had received everything that was
    /// queued for them.
    Unfinished,
}

impl<M: Machine, O: Observer<M>> Driver<M, O> {
    /// Locks the directory for the machine's files if it has any, opens all listeners, and creates
    /// the clock.
    ///
    /// # Errors
    /// [`Error::Bind`] for the first listener that cannot be opened, [`Error::NoDirectory`],
    /// [`Error::Locked`], or [`Error::Storage`] if the directory cannot be created.
    pub fn new(
        machine: M,
        addresses: Addresses,
        observer: O,
        reads: ReadMode,
    ) -> Result<Self, Error> {
        let directory = match (machine.volumes(), &addresses.state) {
            ([], _) | (_, None) => None,
            (_, Some(path)) => Some(predecessor::retry(
                || Directory::lock(path, &addresses.listeners),
                |error| matches!(error, Error::Locked { .. }),
            )?),
        };
        Self::with_system(Os::new(reads), directory, machine, addresses, observer)
    }

    /// Returns the clock that provides the times for the machine.
    #[must_use]
    pub fn clock(&self) -> Clock {
        self.system.clock()
    }
}

impl<M: Machine, O: Observer<M>, S: System> Driver<M, O, S> {
    /// Creates a driver on another system, with a disk for the machine's files.
    ///
    /// # Errors
    /// [`Error::Bind`] for the first listener that cannot be opened, and [`Error::NoDirectory`] if
    /// the machine has volumes and there is no disk.
    pub fn with_system(
        mut system: S,
        disk: Option<S::Disk>,
        machine: M,
        addresses: Addresses,
        observer: O,
    ) -> Result<Self, Error> {
        let volumes = machine.volumes();
        check_volumes(volumes);
        if disk.is_none() && !volumes.is_empty() {
            return Err(Error::NoDirectory);
        }
        let client_listener = machine.client_listener();
        let mut listeners = Vec::with_capacity(addresses.listeners.len());
        for (i, &address) in addresses.listeners.iter().enumerate() {
            let (socket, address) = system.listen(address).map_err(|cause| Error::Bind {
                listener: ListenerId(u8::try_from(i).unwrap_or(u8::MAX)),
                address,
                cause,
            })?;
            listeners.push(Listener::new(socket, address));
        }
        Ok(Self {
            machine,
            observer,
            system,
            now: Instant::ZERO,
            listeners,
            known_remotes: addresses.remotes.count(),
            remotes: addresses.remotes,
            connections: Vec::new(),
            client_listener,
            holds_links: false,
            resumed: VecDeque::new(),
            batch: None,
            round: 1,
            lingering: LingeringClose::new(),
            changes: Vec::new(),
            buffer: vec![0; LARGE_READ_SIZE].into_boxed_slice(),
            next_inspection: Instant::ZERO,
            stopping: None,
            outcome: None,
            disk: disk.filter(|_| !volumes.is_empty()),
            state: addresses.state.unwrap_or_default(),
            files: None,
            free_space: None,
            batcher: Batcher::new(volumes),
            store_reported: false,
            is_disk_full: false,
        })
    }

    /// Recovers the machine's stored records and starts the machine. Must be called once, before
    /// anything else. Blocks while files are read.
    ///
    /// # Errors
    /// [`Error::Storage`] if the machine's files cannot be used, and [`Error::Refused`] if the
    /// machine can't run with their contents.
    pub fn start(&mut self) -> Result<(), Error> {
        self.start_with(None)
    }

    /// Like [`start`](Driver::start), but if the recovery needs disk space, waits for some until
    /// `stop` is requested.
    ///
    /// # Errors
    /// As `start`.
    pub fn start_patiently(&mut self, stop: &Stop) -> Result<(), Error> {
        self.start_with(Some(stop))
    }

    fn start_with(&mut self, stop: Option<&Stop>) -> Result<(), Error> {
        self.recover(stop)?;
        self.check_refusal()?;
        self.read_clock();
        self.report_free_space();
        self.watch_client_listener(true);
        self.machine.handle_start(self.now);
        self.drain();
        Ok(())
    }

    /// Checks whether the machine has rejected its stored state. A runtime also calls this after
    /// the machine halts, since peers may have revealed a rollback.
    ///
    /// # Errors
    /// [`Error::Refused`].
    pub fn check_refusal(&self) -> Result<(), Error> {
        match self.machine.refusal() {
            None => Ok(()),
            Some(reason) => Err(Error::Refused {
                path: self.state.clone(),
                reason: reason.to_owned(),
            }),
        }
    }

    /// Returns the machine.
    #[must_use]
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// Returns the underlying system.
    #[must_use]
    pub fn system(&self) -> &S {
        &self.system
    }

    /// Returns the underlying system mutably, for simulations.
    pub fn system_mut(&mut self) -> &mut S {
        &mut self.system
    }

    /// Returns the listening sockets, in the order of their ids.
    pub fn listeners(&self) -> impl Iterator<Item = (ListenerId, &Arc<S::Listener>)> {
        (0..)
            .map(ListenerId)
            .zip(self.listeners.iter().map(|listener| &listener.socket))
    }

    /// Returns the address of a listener; `None` if there is no such listener.
    #[must_use]
    pub fn address(&self, listener: ListenerId) -> Option<SocketAddr> {
        self.listeners
            .get(usize::from(listener.0))
            .map(|listener| listener.address)
    }

    /// Returns the socket of a connection; `None` once it is closed.
    #[must_use]
    pub fn socket(&self, conn: Conn) -> Option<&Arc<S::Stream>> {
        self.connection(conn).map(|connection| &connection.socket)
    }

    /// Returns whether the machine has paused reading from the connection.
    #[must_use]
    pub fn is_paused(&self, conn: Conn) -> bool {
        self.connection(conn)
            .is_some_and(|connection| connection.paused)
    }

    /// Returns how the run ended; `None` while it continues. After the end, the machine gets no
    /// more input, and `finish` remains to be called.
    #[must_use]
    pub fn outcome(&self) -> Option<Outcome> {
        self.outcome
    }

    /// Returns when to call [`expire`](Driver::expire); immediately if the run has ended.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        if self.outcome.is_some() {
            return Instant::ZERO;
        }
        let or_never = |at: Option<Instant>| at.unwrap_or(Instant::from_micros(u64::MAX));
        or_never(self.machine.poll_timeout().map(|timeout| timeout.at))
            .min(or_never(self.lingering.sweep_at()))
            .min(or_never(self.resumes_at()))
            .min(or_never(self.batcher.retry_at()))
    }

    /// Returns the changes since the last call, in order; `None` if there are none, as after most
    /// calls. Acting on changes may cause more, so call this until it returns `None`.
    pub fn take_changes(&mut self) -> Option<Vec<Change>> {
        (!self.changes.is_empty()).then(|| std::mem::take(&mut self.changes))
    }

    /// Accepts pending connections at `listener`, up to a limit, and handles what each has already
    /// sent.
    pub fn accept(&mut self, listener: ListenerId) -> Progress {
        self.read_clock();
        self.holds_links = self.client_listener == Some(listener);
        let progress = self.accept_some(listener, FirstRead::All);
        self.holds_links = false;
        self.drain();
        progress
    }

    /// Reads a limited amount of input from `conn`.
    pub fn readable(&mut self, conn: Conn) -> Progress {
        let progress = self.read(conn);
        self.drain();
        progress
    }

    /// Continues with a socket that has become writable, or whose dial has ended.
    pub fn writable(&mut self, conn: Conn) {
        self.read_clock();
        self.continue_writing(conn);
    }

    fn continue_writing(&mut self, conn: Conn) {
        if self.outcome.is_some() {
            return;
        }
        match self.connection_mut(conn) {
            Some(connection) if connection.stage == Stage::Dialling => self.end_dial(conn),
            Some(connection) if connection.blocked && !connection.write_failed => {
                connection.blocked = false;
                self.send(conn);
            }
            Some(_) | None => return,
        }
        self.drain();
    }

    /// Drops a connection that is broken, or that the runtime cannot wait for.
    pub fn abandon(&mut self, conn: Conn) {
        self.read_clock();
        if self.outcome.is_some() {
            return;
        }
        match self.connection(conn).map(|connection| connection.stage) {
            Some(Stage::Dialling) => {
                self.remove(conn);
                ignore_stale(self.machine.handle_dialled(self.now, conn, Dialled::Failed));
            }
            Some(Stage::Open | Stage::Finished) => self.report_broken(conn),
            None => return,
        }
        self.drain();
    }

    /// Reports that the runtime lacks a resource to serve connections properly, such as a thread.
    /// Every listener pauses, as after a failed `accept`.
    pub fn report_exhaustion(&mut self) {
        self.read_clock();
        for listener in self.listener_ids() {
            if self.outcome.is_none() {
                self.accept_failed(listener);
            }
        }
    }

    /// Does everything that is due now, if anything.
    ///
    /// Reads pending input and continues blocked writes first if the timeout may suspect peers.
    /// Otherwise the machine could consider a peer silent whose bytes wait in a socket, or stalled
    /// when it has just made room.
    pub fn expire(&mut self) {
        self.end_batch();
        self.read_clock();
        self.lingering
            .sweep(&mut self.system, self.now, &mut self.buffer[..READ_SIZE]);
        self.resume_listeners();
        self.report_remotes();
        if self.batcher.retry_at().is_some_and(|at| at <= self.now) {
            self.report_store();
        }
        let Some(timeout) = self
            .machine
            .poll_timeout()
            .filter(|timeout| timeout.at <= self.now)
        else {
            return;
        };
        if timeout.suspects_at.is_some_and(|at| at <= self.now) {
            self.catch_up();
        }
        self.machine.handle_timeout(self.now);
        self.drain();
    }

    /// Reads the clock. This must follow each system call that returns input: the process may have
    /// been paused since the last reading, and a lease that counts from that reading would expire
    /// early.
    fn read_clock(&mut self) {
        self.now = self.system.now();
    }

    /// Tells the machine if the number of remotes has changed.
    fn report_remotes(&mut self) {
        let count = self.remotes.count();
        if count != self.known_remotes && self.outcome.is_none() {
            self.known_remotes = count;
            // A machine that refuses continues as before. Its dials of removed remotes fail.
            let _ = self.machine.handle_remotes(self.now, count);
            self.drain();
        }
    }

    /// Asks the machine to shut down.
    pub fn stop(&mut self) {
        self.read_clock();
        self.stopping.get_or_insert(self.now);
        self.machine.handle_shutdown(self.now);
        self.drain();
    }

    /// Closes all remaining connections after the end of the run, and returns the final outcome.
    ///
    /// Unless the machine crashed, waits until the hosts of all peers have acknowledged everything
    /// that was sent, and their processes have finished or had a moment to do so. Waits at most
    /// until 1.75 s after the request to stop, or for 250 ms if less time is left. If something has
    /// not arrived by then, the outcome is [`Outcome::Unfinished`]; the system still tries to
    /// deliver it.
    pub fn finish(&mut self) -> Outcome {
        self.read_clock();
        let outcome = self.outcome.unwrap_or(Outcome::Unfinished);
        let stopping = *self.stopping.get_or_insert(self.now);
        self.watch_client_listener(false);
        self.listeners.clear();
        let connections = self.connections.iter().flatten();
        for conn in connections.map(|open| open.conn).collect::<Vec<_>>() {
            self.close(conn);
        }
        if outcome == Outcome::Crash {
            while self.lingering.close_oldest(&mut self.system) {}
            return outcome;
        }
        let until = (stopping + SHUTDOWN_TIMEOUT).max(self.now + MIN_DRAIN);
        if self
            .lingering
            .wait(&mut self.system, until, &mut self.buffer[..READ_SIZE])
        {
            outcome
        } else {
            Outcome::Unfinished
        }
    }
}
