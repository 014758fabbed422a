//! A server's process: a driver with its machine, on a simulated kernel. For the engine it is a
//! machine.

use crate::disk::DriverDisk;
use crate::event::{DriverDiskEvent, DriverEvent};
use crate::kernel::{Kernel, address};
use crate::observed::{ObservedMachine, Shared};
use chatroom_driver::{
    Addresses, Change, Driver, Files, NoObserver, Outcome, Progress, Remote, Remotes, System,
};
use chatroom_machine::{
    Action, ApiMisuse, Conn, Dialled, Disconnect, Duration, Halt, Incoming, Instant, ListenerId,
    Machine, Refused, Timeout,
};
use chatroom_sim::disk::SimDisk;
use chatroom_sim::engine::Spawn;
use chatroom_sim::random::Choice;
use chatroom_storage::Batch;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;

/// The number of listeners of each process, whether its machine uses them or not.
const LISTENERS: u16 = 8;
/// The longest time, in microseconds, that a runnable process waits for a processor.
const SCHEDULED: u64 = 100;
/// The longest time that an ending process waits until its output is sent.
const END: Duration = Duration::from_millis(1750);

/// Returns the addresses of the first `count` hosts.
fn remotes(count: u32) -> impl Iterator<Item = Remote> {
    (0..count).map(|id| address(id).into())
}

/// What the process waits for on a connection.
#[derive(Clone, Copy, Debug)]
struct Watched {
    conn: Conn,
    reads: bool,
    writes: bool,
}

/// A source of events that is ready.
#[derive(Clone, Copy, Debug)]
enum Ready {
    Accept(ListenerId),
    Read(Conn),
    Write(Conn),
    Timer,
    Stop,
    Commit,
}

/// A machine with the production driver, on a simulated kernel.
///
/// Ready events are served in a random order, as if threads competed for a lock, and after a random
/// delay. `INJECTED_BUG` selects a bug to inject into the driver for tests; 0 is none.
#[derive(Debug)]
pub struct Process<M: Machine, const INJECTED_BUG: u8 = 0> {
    driver: Driver<ObservedMachine<M>, NoObserver, Kernel<M::Event, INJECTED_BUG>>,
    shared: Rc<Shared<M::Event>>,
    remotes: Remotes,
    disk: SimDisk,
    /// The readiness that the process waits for on each connection, by the connection's index in
    /// the machine's table of connections.
    watched: Vec<Option<Watched>>,
    /// Whether each listener accepts connections.
    accepts: Vec<bool>,
    files: Option<Files<DriverDisk>>,
    commit: Option<(Instant, Batch)>,
    stop: bool,
    /// When the process gets a processor.
    scheduled_at: Option<Instant>,
    /// When the process last had a processor.
    last_run: Instant,
    /// The outcome of an ending process, and its deadline for sending the remaining output.
    exiting: Option<(Halt, Instant)>,
    halted: bool,
}

impl<M: Machine, const INJECTED_BUG: u8> Process<M, INJECTED_BUG> {
    /// Creates a process that has not started, with its host's disk.
    ///
    /// # Panics
    /// If the driver rejects the machine.
    #[must_use]
    pub(crate) fn new(machine: M, args: &Spawn, disk: SimDisk) -> Self {
        let shared = Shared::new();
        let choice = Choice::seed(args.seed).on("process");
        let kernel = Kernel::new(Rc::clone(&shared), choice, LISTENERS.into());
        let listeners = (0..LISTENERS).map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let remotes: Remotes = remotes(args.hosts.into()).collect();
        let addresses = Addresses {
            listeners: listeners.collect(),
            remotes: remotes.clone(),
            state: None,
        };
        let observed = ObservedMachine::new(machine, Rc::clone(&shared));
        let driver_disk = DriverDisk(disk.clone());
        let driver =
            match Driver::with_system(kernel, Some(driver_disk), observed, addresses, NoObserver) {
                Ok(driver) => driver,
                Err(error) => panic!("the driver refuses: {error}"),
            };
        Self {
            driver,
            shared,
            remotes,
            disk,
            watched: Vec::new(),
            accepts: vec![true; LISTENERS.into()],
            files: None,
            commit: None,
            stop: false,
            scheduled_at: None,
            last_run: Instant::ZERO,
            exiting: None,
            halted: false,
        }
    }

    /// Returns the machine.
    #[must_use]
    pub(crate) fn machine(&self) -> &M {
        self.driver.machine().machine.machine()
    }

    /// Returns a socket on which nothing more will be sent, if there is one.
    pub(crate) fn take_end(&mut self) -> Option<Conn> {
        self.driver.system_mut().take_end()
    }

    /// Returns whether closing a socket resets it.
    pub(crate) fn take_reset(&mut self, socket: Conn) -> bool {
        self.driver.system_mut().take_reset(socket)
    }

    /// Returns the kernel, to be told of an event, and makes sure that the process will run.
    fn kernel(&mut self, now: Instant) -> &mut Kernel<M::Event, INJECTED_BUG> {
        let kernel = self.driver.system_mut();
        kernel.set_now(now);
        if self.scheduled_at.is_none() {
            let wait = kernel.draw().between(1, SCHEDULED);
            self.scheduled_at = Some(now + Duration::from_micros(wait));
        }
        kernel
    }

    fn watched(&mut self, conn: Conn) -> Option<&mut Watched> {
        let watched = self.watched.get_mut(conn.slot())?.as_mut()?;
        (watched.conn == conn).then_some(watched)
    }

    fn watch(&mut self, conn: Conn) -> &mut Watched {
        let slot = conn.slot();
        if self.watched.len() <= slot {
            self.watched.resize(slot + 1, None);
        }
        self.watched[slot].get_or_insert(Watched {
            conn,
            reads: false,
            writes: false,
        })
    }

    /// Applies the driver's changes to what it waits for, and handles the descriptors that it
    /// closed.
    fn apply_changes(&mut self) {
        while let Some(changes) = self.driver.take_changes() {
            for change in changes {
                match change {
                    Change::Opened(conn) | Change::Resumed(conn) | Change::Write(conn)
                        if self.driver.socket(conn).is_none() => {}
                    Change::Opened(conn) | Change::Resumed(conn) => self.watch(conn).reads = true,
                    Change::Write(conn) => self.watch(conn).writes = true,
                    Change::Paused(conn) => {
                        if let Some(watched) = self.watched(conn) {
                            watched.reads = false;
                        }
                    }
                    Change::Closed(conn) => {
                        if self.watched(conn).is_some() {
                            self.watched[conn.slot()] = None;
                        }
                    }
                    Change::PauseAccept(listener) => {
                        self.accepts[usize::from(listener.0)] = false;
                        self.shared.push(Action::PauseAccept(listener));
                    }
                    Change::ResumeAccept(listener) => {
                        self.accepts[usize::from(listener.0)] = true;
                        self.shared.push(Action::ResumeAccept(listener));
                    }
                    // Commits begin at the end of every turn.
                    Change::Store => {}
                }
            }
        }
        self.driver.system_mut().reap();
        if let Some(breach) = self.driver.machine().machine.breaches().first() {
            self.shared.emit(DriverEvent::Breach(breach.clone()));
        }
    }

    fn ready(&self) -> Vec<Ready> {
        let kernel = self.driver.system();
        let mut ready = Vec::new();
        for (listener, accepts) in (0..).map(ListenerId).zip(&self.accepts) {
            if *accepts && kernel.has_waiting(listener) {
                ready.push(Ready::Accept(listener));
            }
        }
        for watched in self.watched.iter().flatten() {
            let Some(socket) = self.driver.socket(watched.conn) else {
                continue;
            };
            if watched.reads && kernel.is_readable(socket) {
                ready.push(Ready::Read(watched.conn));
            }
            if watched.writes && kernel.is_writable(socket) {
                ready.push(Ready::Write(watched.conn));
            }
        }
        if self.stop {
            ready.push(Ready::Stop);
        }
        let now = kernel.now();
        if self.driver.deadline() <= now {
            ready.push(Ready::Timer);
        }
        if self.commit_ends().is_some_and(|at| at <= now) {
            ready.push(Ready::Commit);
        }
        ready
    }

    /// Runs the process, which serves everything that is ready.
    fn run(&mut self, now: Instant) {
        self.last_run = now;
        let mut ready = self.ready();
        self.driver.system_mut().draw().shuffle(&mut ready);
        for each in ready {
            match each {
                Ready::Accept(listener) => {
                    let _ = self.driver.accept(listener);
                }
                Ready::Read(conn) => {
                    let progress = self.driver.readable(conn);
                    if matches!(progress, Progress::Idle | Progress::Over)
                        && let Some(watched) = self.watched(conn)
                    {
                        watched.reads = false;
                    }
                }
                Ready::Write(conn) => {
                    // The driver requests each wait separately.
                    if let Some(watched) = self.watched(conn) {
                        watched.writes = false;
                    }
                    self.driver.writable(conn);
                }
                Ready::Timer => self.driver.expire(),
                Ready::Stop => {
                    self.stop = false;
                    self.driver.stop();
                }
                Ready::Commit => self.end_commit(),
            }
            self.apply_changes();
            if self.halted || self.exit_if_ended(now) {
                return;
            }
        }
        self.begin_commit(now);
        self.scheduled_at = None;
        if !self.ready().is_empty() {
            self.kernel(now);
        }
    }

    /// Returns when the commit in progress ends, unless the disk hangs.
    fn commit_ends(&self) -> Option<Instant> {
        let commit = self.commit.as_ref().filter(|_| !self.disk.is_hanging());
        commit.map(|(at, _)| *at)
    }

    fn begin_commit(&mut self, now: Instant) {
        if self.files.is_none() || self.commit.is_some() {
            return;
        }
        if let Some(batch) = self.driver.take_batch() {
            for (volume, first, count) in batch.records().filter(|_| !batch.is_stalled()) {
                let event = DriverDiskEvent::Storing(volume, first, count);
                let volumes = self.driver.machine().volumes();
                self.shared.emit(DriverEvent::Disk(event, volumes));
            }
            self.commit = Some((now + self.disk.latency(), batch));
        }
    }

    fn end_commit(&mut self) {
        if let Some((_, batch)) = self.commit.take()
            && let Some(files) = &mut self.files
        {
            match files.commit(&batch) {
                Ok(()) => self.driver.stored(batch),
                Err(error) => self.fail(&error),
            }
        }
    }

    fn fail(&mut self, error: &chatroom_driver::Error) {
        let event = DriverDiskEvent::Failed(error.to_string());
        let volumes = self.driver.machine().volumes();
        self.shared.emit(DriverEvent::Disk(event, volumes));
        self.halt(Halt::Crash);
    }

    fn halt(&mut self, halt: Halt) {
        self.halted = true;
        self.shared.push(Action::Halt(halt));
    }

    /// Begins the process's exit if its machine has halted, and returns whether the machine has.
    fn exit_if_ended(&mut self, now: Instant) -> bool {
        let Some(outcome) = self.driver.outcome() else {
            return false;
        };
        if outcome == Outcome::Crash {
            match self.driver.check_refusal() {
                Ok(()) => self.halt(Halt::Crash),
                Err(error) => self.fail(&error),
            }
            return true;
        }
        self.driver.system_mut().reset_backlog();
        let halt = match self.driver.finish() {
            Outcome::Crash => Halt::Crash,
            Outcome::Done => Halt::Done,
            Outcome::Unfinished => Halt::Unfinished,
        };
        self.apply_changes();
        // A runtime waits for the commit in progress.
        if let (Some((_, batch)), Some(files)) = (self.commit.take(), &mut self.files) {
            let _ = files.commit(&batch);
        }
        self.exiting = Some((halt, now + END));
        self.exit_if_flushed(now);
        true
    }

    /// Halts once the kernel has sent everything, or when the deadline has passed.
    fn exit_if_flushed(&mut self, now: Instant) {
        if let Some((halt, latest)) = self.exiting
            && !self.halted
            && (self.driver.system_mut().close_if_flushed() || now >= latest)
        {
            self.halt(halt);
        }
    }
}

/// When a process is killed during a commit, a random part of the commit is written.
impl<M: Machine, const INJECTED_BUG: u8> Drop for Process<M, INJECTED_BUG> {
    fn drop(&mut self) {
        if let (Some((_, batch)), Some(files)) = (self.commit.take(), &mut self.files) {
            self.disk.interrupt(|| {
                let _ = files.commit(&batch);
            });
        }
    }
}

impl<M: Machine, const INJECTED_BUG: u8> Machine for Process<M, INJECTED_BUG> {
    type Event = DriverEvent<M::Event>;

    fn check_invariants(&self) {
        self.driver.machine().check_invariants();
    }

    fn handle_start(&mut self, now: Instant) {
        self.kernel(now);
        if let Err(error) = self.driver.start() {
            return self.fail(&error);
        }
        self.files = self.driver.take_files();
        self.apply_changes();
    }

    fn handle_accepted(
        &mut self,
        now: Instant,
        listener: ListenerId,
        remote: Incoming,
    ) -> Result<Conn, Refused> {
        if self.halted || self.exiting.is_some() {
            return Err(Refused);
        }
        Ok(self.kernel(now).accepted(listener, remote))
    }

    fn handle_accept_failed(&mut self, now: Instant, listener: ListenerId) {
        self.kernel(now).has_no_descriptors = true;
        while self.driver.accept(listener) == Progress::More {}
        self.driver.system_mut().has_no_descriptors = false;
        self.apply_changes();
    }

    fn handle_dialled(
        &mut self,
        now: Instant,
        socket: Conn,
        outcome: Dialled,
    ) -> Result<(), ApiMisuse> {
        self.kernel(now).dialled(socket, outcome);
        Ok(())
    }

    fn handle_bytes(&mut self, now: Instant, socket: Conn, bytes: &[u8]) -> Result<(), ApiMisuse> {
        self.kernel(now).arrived(socket, bytes);
        Ok(())
    }

    fn handle_sent(&mut self, now: Instant, socket: Conn, count: usize) -> Result<(), ApiMisuse> {
        self.kernel(now).sent(socket, count);
        self.exit_if_flushed(now);
        Ok(())
    }

    fn handle_disconnected(
        &mut self,
        now: Instant,
        socket: Conn,
        loss: Disconnect,
    ) -> Result<(), ApiMisuse> {
        self.kernel(now).lost(socket, loss);
        self.exit_if_flushed(now);
        Ok(())
    }

    fn handle_remotes(&mut self, _: Instant, count: u32) -> Result<(), Refused> {
        self.remotes.replace(remotes(count));
        Ok(())
    }

    fn handle_timeout(&mut self, now: Instant) {
        self.driver.system_mut().set_now(now);
        if self.exiting.is_some() {
            self.exit_if_flushed(now);
        } else if !self.halted && self.due().is_some_and(|at| at <= now) {
            self.run(now);
        }
    }

    fn handle_shutdown(&mut self, now: Instant) {
        self.kernel(now);
        self.stop = true;
    }

    fn poll(&mut self) -> Option<Action<Self::Event>> {
        self.shared.out.borrow_mut().pop_front()
    }

    fn pending(&self, socket: Conn, skip: usize) -> &[u8] {
        self.driver.system().pending(socket, skip)
    }

    fn poll_timeout(&self) -> Option<Timeout> {
        let (at, suspects_at) = if !self.shared.out.borrow().is_empty() {
            (Instant::ZERO, None)
        } else if self.halted {
            return None;
        } else if let Some((_, latest)) = self.exiting {
            (latest, None)
        } else {
            // The machine's `suspects_at` is passed on, so that the engine delivers all input
            // before that.
            let timeout = self.driver.machine().poll_timeout();
            (self.due()?, timeout.and_then(|timeout| timeout.suspects_at))
        };
        Some(Timeout {
            at,
            reason: "process",
            suspects_at,
        })
    }
}

impl<M: Machine, const INJECTED_BUG: u8> Process<M, INJECTED_BUG> {
    /// Returns when the process runs next, which is never twice at the same moment.
    fn due(&self) -> Option<Instant> {
        let timer = Some(self.driver.deadline()).filter(|at| at.as_micros() < u64::MAX);
        let commit = self.commit_ends();
        let next = [self.scheduled_at, timer, commit]
            .into_iter()
            .flatten()
            .min()?;
        Some(next.max(self.last_run + Duration::from_micros(1)))
    }
}
