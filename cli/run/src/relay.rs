//! Moves messages between the servers' connections, the [`Schedulers`] and the workers' processes.
//!
//! One thread does all of it. Each round reads every ready socket once, and then writes to each
//! socket once, so batches grow with the load.

use crate::background_tasks::{self, BackgroundTasks};
use crate::buffer::{self, Input};
use crate::children::{Children, Session};
use crate::connection::{Connection, ConnectionId, Received};
use crate::hook::{GATEWAY, Questions};
use crate::pool::{self, Claim, Pool};
use crate::program::{Code, Mode, Program};
use crate::task::Task;
use crate::workers::{Source, WorkerId, Workers};
use chatroom_entity_protocol::{
    self as protocol, Effect, OriginKind, Outcome, Report, SOURCES, ToWorker,
};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use signal_hook::consts::{SIGKILL, SIGTERM};
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Write};
use std::mem;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};

/// How long a worker may take to exit after its socket has closed, before it is killed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// A worker that sends a longer line, in bytes, counts as crashed.
const MAX_LINE: usize = 64 << 20;

#[derive(Debug)]
struct Process {
    session: Session,
    /// What it was started from, if that came from disk and is known.
    code: Option<Code>,
    /// `None` once the worker has closed it.
    socket: Option<UnixStream>,
    input: Input,
    /// Has at most the saved code, the tasks of the servers' windows, and a ping.
    output: VecDeque<u8>,
}

/// What decides about workers: the pool for calls, and its counterpart for background tasks.
#[derive(Debug)]
pub(crate) struct Schedulers {
    pub(crate) pool: Pool,
    pub(crate) background_tasks: BackgroundTasks,
}

impl Schedulers {
    fn handle_message(&mut self, relay: &mut Relay, id: WorkerId, line: &str) {
        if id < background_tasks::FIRST_WORKER {
            self.pool.handle_message(relay, id, line);
        } else {
            self.background_tasks.handle_message(relay, id, line);
        }
    }

    fn handle_failure(&mut self, relay: &mut Relay, id: WorkerId, what: &str) {
        if id < background_tasks::FIRST_WORKER {
            self.pool.handle_failure(relay, id, what);
        } else {
            self.background_tasks.handle_failure(relay, id, what);
        }
    }
}

pub(crate) struct Relay {
    program: Program,
    saved_code: Option<Code>,
    children: Children,
    workers: BTreeMap<WorkerId, Process>,
    failed_starts: Vec<(WorkerId, io::Error)>,
    /// Workers that have been given up, each with the time at which it is killed.
    exiting: Vec<(WorkerId, Session, Instant)>,
    /// The processes that handlers have started in workers which have since exited, as in a deploy.
    /// Their calls have finished, so they may run for as long as the supervisor does.
    orphans: Vec<Session>,
    pub(crate) connections: BTreeMap<ConnectionId, Connection>,
    last_connection: ConnectionId,
    /// Connections that have failed, for the owner to replace.
    pub(crate) lost: Vec<(Connection, io::Error)>,
    pub(crate) questions: Questions,
    /// The zero of the background tasks' clock.
    started: Instant,
    last_round: Instant,
    /// The time of the pool's clock.
    now: Duration,
}

impl Relay {
    pub(crate) fn new(program: Program, children: Children) -> Self {
        Self {
            program,
            saved_code: None,
            children,
            workers: BTreeMap::new(),
            failed_starts: Vec::new(),
            exiting: Vec::new(),
            orphans: Vec::new(),
            connections: BTreeMap::new(),
            last_connection: GATEWAY,
            lost: Vec::new(),
            questions: Questions::default(),
            started: Instant::now(),
            last_round: Instant::now(),
            now: Duration::ZERO,
        }
    }

    pub(crate) fn add(&mut self, connection: Connection) {
        self.last_connection += 1;
        self.connections.insert(self.last_connection, connection);
    }

    /// Writes what is queued, waits for input, and passes that on. Returns whether `wakeups` is
    /// readable.
    pub(crate) fn round(&mut self, to: &mut Schedulers, wakeups: &UnixStream) -> io::Result<bool> {
        for claim in self.questions.unwanted() {
            to.pool.cancel(claim);
        }
        to.pool.tick(self);
        to.background_tasks.tick(self);
        for (id, error) in mem::take(&mut self.failed_starts) {
            to.handle_failure(self, id, &format!("cannot be executed: {error}"));
        }
        self.flush(&mut to.pool);
        for (_, session, deadline) in &self.exiting {
            if *deadline <= self.last_round {
                session.kill();
            }
        }
        self.orphans.retain(Session::has_processes);

        let count = 1 + self.workers.len() + self.connections.len();
        let mut owners = Vec::with_capacity(count);
        let mut sockets = Vec::with_capacity(count);
        owners.push(Owner::Wakeups);
        sockets.push(PollFd::new(wakeups, PollFlags::IN));
        for (id, worker) in &self.workers {
            if let Some(socket) = &worker.socket {
                let mut flags = PollFlags::empty();
                flags.set(PollFlags::IN, !to.background_tasks.is_congested(*id));
                flags.set(PollFlags::OUT, !worker.output.is_empty());
                owners.push(Owner::Worker(*id));
                sockets.push(PollFd::new(socket, flags));
            }
        }
        owners.extend(self.connections.keys().map(|id| Owner::Server(*id)));
        sockets.extend(self.connections.values().map(Connection::poll_fd));
        let timeout = Timespec::try_from(to.pool.timeout()).map_err(io::Error::other)?;
        rustix::io::retry_on_intr(|| poll(&mut sockets, Some(&timeout)))?;
        let mut events = sockets
            .iter()
            .map(|socket| socket.revents() - PollFlags::OUT);
        owners.retain(|_| events.next().is_some_and(|flags| !flags.is_empty()));

        let previous = mem::replace(&mut self.last_round, Instant::now());
        self.now = to.pool.advance(self.last_round - previous);
        to.background_tasks.set_time(self.last_round - self.started);
        let mut is_woken = false;
        for owner in owners {
            match owner {
                Owner::Wakeups => is_woken = true,
                Owner::Worker(id) => drop(self.read_worker(to, id)),
                Owner::Server(id) => self.read_server(to, id),
            }
        }
        Ok(is_woken)
    }

    fn flush(&mut self, pool: &mut Pool) {
        for worker in self.workers.values_mut() {
            if let Some(socket) = &worker.socket
                && buffer::flush(&mut worker.output, socket).is_err()
            {
                // The pool learns of this when the worker exits, or misses a ping.
                worker.output.clear();
            }
        }
        let connections = self.connections.iter_mut();
        let failed = connections.filter_map(|(id, each)| Some((*id, each.flush(self.now).err()?)));
        for (id, error) in failed.collect::<Vec<_>>() {
            self.disconnect(pool, id, error);
        }
    }

    fn disconnect(&mut self, pool: &mut Pool, id: ConnectionId, error: io::Error) {
        if let Some(connection) = self.connections.remove(&id) {
            if connection.target.is_own {
                pool.handle_disconnect(self, id);
            }
            self.lost.push((connection, error));
        }
    }

    fn read_server(&mut self, to: &mut Schedulers, connection: ConnectionId) {
        let mut received = Vec::new();
        if let Some(server) = self.connections.get_mut(&connection)
            && let Err(error) = server.receive(self.now, &mut received)
        {
            return self.disconnect(&mut to.pool, connection, error);
        }
        let claim = |number| Claim { connection, number };
        for message in received {
            match message {
                Received::Task(_, task) if task.origin == OriginKind::Job => {
                    to.background_tasks.handle_offer(&task.fields);
                }
                Received::Task(number, task) => self.pass_call(&mut to.pool, claim(number), task),
                Received::Data(number, result) => to.pool.handle_data(self, claim(number), &result),
                Received::Receipt(number) => to.pool.handle_receipt(self, claim(number)),
                Received::Reply(tag, result) => {
                    to.background_tasks.handle_reply(self, tag, &result)
                }
            }
        }
    }

    /// Fails a call to a type that only keeps background tasks. A worker would let it wait for
    /// other code.
    fn pass_call(&mut self, pool: &mut Pool, claim: Claim, task: Task) {
        if let Some(manifest) = pool.manifest()
            && let Err(reason) = manifest.check_has_entities(task.entity_type())
            && let Some(server) = self.connections.get_mut(&claim.connection)
        {
            let effects =
                &Effect::Return(Outcome::Error(protocol::Code::NotFound, &reason)).to_string();
            return server.report(claim.number, Report::Done { effects });
        }
        pool.handle_task(self, claim, task);
    }

    /// Returns whether anything has arrived.
    fn read_worker(&mut self, to: &mut Schedulers, id: WorkerId) -> bool {
        let Some(worker) = self.workers.get_mut(&id) else {
            return false;
        };
        let Some(Ok(has_arrived)) = worker
            .socket
            .as_ref()
            .map(|socket| worker.input.fill(socket))
        else {
            worker.socket = None;
            return false;
        };
        let mut input = mem::take(&mut worker.input);
        loop {
            match input.line(MAX_LINE) {
                Ok(Some(line)) if line.starts_with(SOURCES) && self.program.python.is_some() => {
                    if let Some(worker) = self.workers.get_mut(&id) {
                        worker.code = Some(Code::Sources(line.to_owned()));
                    }
                }
                Ok(Some(line)) => to.handle_message(self, id, line),
                Ok(None) => break,
                Err(error) => {
                    to.handle_failure(self, id, &format!("sent an invalid line: {error}"));
                    break;
                }
            }
        }
        if let Some(worker) = self.workers.get_mut(&id) {
            worker.input = input;
        }
        has_arrived
    }

    /// Reports the workers that have exited. Call it after SIGCHLD.
    pub(crate) fn reap(&mut self, to: &mut Schedulers) {
        let workers = self.workers.iter_mut();
        let exited = workers.filter_map(|(id, worker)| Some((*id, worker.session.status()?)));
        for (id, status) in exited.collect::<Vec<_>>() {
            // Calls that it has finished need not run again.
            while self.read_worker(to, id) {}
            let what = format!("ended with {status}");
            if id < background_tasks::FIRST_WORKER
                && matches!(status.signal(), Some(SIGKILL | SIGTERM))
            {
                to.pool.handle_kill(self, id, &what);
            } else {
                to.handle_failure(self, id, &what);
            }
        }
        for (id, mut session, deadline) in mem::take(&mut self.exiting) {
            if session.status().is_none() {
                self.exiting.push((id, session, deadline));
            } else if id < background_tasks::FIRST_WORKER {
                self.orphans.push(session);
            }
        }
    }

    /// Closes all sockets, and gives the workers time to exit by themselves.
    pub(crate) fn close(mut self) {
        self.connections.clear();
        while let Some(id) = self.workers.keys().next() {
            self.end(*id);
        }
        for (_, mut session, deadline) in self.exiting {
            while session.status().is_none() && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(5));
            }
        }
    }

    fn spawn(&self, source: Source) -> io::Result<Process> {
        let saved = self.saved_code.as_ref().filter(|_| source == Source::Saved);
        let command = self.program.command(Mode::Serve, saved)?;
        let (socket, theirs) = UnixStream::pair()?;
        let input = OwnedFd::from(theirs).into();
        socket.set_nonblocking(true)?;
        let mut output = VecDeque::new();
        if let Some(Code::Sources(message)) = saved {
            writeln!(output, "{message}")?;
        }
        Ok(Process {
            code: self.program.executable().filter(|_| saved.is_none()),
            session: self.children.spawn_session(&command, input)?,
            socket: Some(socket),
            input: Input::default(),
            output,
        })
    }
}

/// What a polled socket belongs to.
enum Owner {
    Wakeups,
    Worker(WorkerId),
    Server(ConnectionId),
}

impl Workers for Relay {
    fn start(&mut self, worker: WorkerId, source: Source) {
        match self.spawn(source) {
            Ok(process) => drop(self.workers.insert(worker, process)),
            Err(error) => self.failed_starts.push((worker, error)),
        }
    }

    fn end(&mut self, worker: WorkerId) {
        if let Some(process) = self.workers.remove(&worker) {
            self.exiting
                .push((worker, process.session, Instant::now() + EXIT_TIMEOUT));
        }
    }

    fn kill(&mut self, worker: WorkerId) {
        if let Some(process) = self.workers.remove(&worker) {
            process.session.kill();
            self.exiting.push((worker, process.session, Instant::now()));
        }
    }

    fn tell_worker(&mut self, worker: WorkerId, message: ToWorker<'_>) {
        if let Some(process) = self.workers.get_mut(&worker) {
            writeln!(process.output, "{message}").expect("writes to memory");
        }
    }
}

impl pool::Io for Relay {
    fn save_code(&mut self, worker: WorkerId) -> bool {
        let process = self.workers.get_mut(&worker);
        self.saved_code = process.and_then(|process| process.code.take());
        self.saved_code.is_some()
    }

    fn tell_server(&mut self, claim: Claim, report: Report<'_>) {
        if claim.connection == GATEWAY {
            self.questions.answer(claim.number, report);
        } else if let Some(connection) = self.connections.get_mut(&claim.connection) {
            connection.report(claim.number, report);
        }
    }

    fn ask_receipt(&mut self, claim: Claim) {
        if let Some(connection) = self.connections.get_mut(&claim.connection) {
            connection.ask_receipt(claim.number);
        }
    }

    fn ask_server(&mut self, claim: Claim, read: &str) {
        if let Some(connection) = self.connections.get_mut(&claim.connection) {
            connection.read(claim.number, read);
        }
    }
}

impl background_tasks::Io for Relay {
    fn ask(&mut self, route: usize, request: &str) {
        let mut connections: Vec<_> = self.connections.values_mut().collect();
        connections.sort_by_key(|connection| !connection.target.is_own);
        if let Some(index) = route.checked_rem(connections.len()) {
            connections[index].send(request);
        }
    }

    fn set_deadline(&mut self, worker: WorkerId, deadline: Option<Duration>) {
        if let Some(process) = self.workers.get(&worker) {
            let remaining = deadline.map(|time| time.saturating_sub(self.started.elapsed()));
            process.session.set_deadline(remaining);
        }
    }
}
