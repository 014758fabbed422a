//! Moves messages between the servers' connections, the pool and the workers' processes.
//!
//! One thread does all of it. Each round reads every ready socket once, and then writes to each
//! socket once, so batches grow with the load.

use crate::buffer::{self, Input};
use crate::children::Children;
use crate::connection::Connection;
use crate::pool::{Io, Pool, WorkerId};
use crate::program::{Mode, Program};
use crate::task::ConnectionId;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use signal_hook::consts::{SIGKILL, SIGTERM};
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::process::Child;
use std::time::{Duration, Instant};
use std::{fmt, mem};

/// How long a worker may take to exit after its socket has closed, before it is killed.
const EXIT_TIMEOUT: Duration = Duration::from_millis(500);
/// A worker that sends a longer line, in bytes, counts as crashed.
const MAX_LINE: usize = 64 << 20;

#[derive(Debug)]
struct Process {
    child: Child,
    /// `None` once the worker has closed it.
    socket: Option<UnixStream>,
    input: Input,
    /// Has at most the tasks of the servers' windows, and a ping.
    output: VecDeque<u8>,
}

#[derive(Debug)]
pub(crate) struct Relay {
    program: Program,
    children: Children,
    workers: BTreeMap<WorkerId, Process>,
    failed_starts: Vec<(WorkerId, io::Error)>,
    /// Workers that the pool has given up, each with the time at which it is killed.
    exiting: Vec<(Child, Instant)>,
    pub(crate) connections: BTreeMap<ConnectionId, Connection>,
    last_connection: ConnectionId,
    /// Connections that have failed, for the owner to replace.
    pub(crate) lost: Vec<(Connection, io::Error)>,
    last_round: Instant,
    /// The time of the pool's clock.
    now: Duration,
}

impl Relay {
    pub(crate) fn new(program: Program, children: Children) -> Self {
        Self {
            program,
            children,
            workers: BTreeMap::new(),
            failed_starts: Vec::new(),
            exiting: Vec::new(),
            connections: BTreeMap::new(),
            last_connection: 0,
            lost: Vec::new(),
            last_round: Instant::now(),
            now: Duration::ZERO,
        }
    }

    pub(crate) fn add(&mut self, connection: Connection) {
        self.last_connection += 1;
        self.connections.insert(self.last_connection, connection);
    }

    /// Writes what is queued, waits for input, and passes that to the pool. Returns whether
    /// `wakeups` is readable.
    pub(crate) fn round(&mut self, pool: &mut Pool, wakeups: &UnixStream) -> io::Result<bool> {
        pool.tick(self);
        for (id, error) in mem::take(&mut self.failed_starts) {
            pool.handle_failure(self, id, &format!("cannot be executed: {error}"));
        }
        self.flush(pool);
        for (child, _) in self
            .exiting
            .iter_mut()
            .filter(|(_, time)| *time <= self.last_round)
        {
            // It may have exited meanwhile.
            let _ = child.kill();
        }

        let mut sources = vec![Source::Wakeups];
        let mut sockets = vec![PollFd::new(wakeups, PollFlags::IN)];
        for (id, worker) in &self.workers {
            if let Some(socket) = &worker.socket {
                let mut flags = PollFlags::IN;
                flags.set(PollFlags::OUT, !worker.output.is_empty());
                sources.push(Source::Worker(*id));
                sockets.push(PollFd::new(socket, flags));
            }
        }
        sources.extend(self.connections.keys().map(|id| Source::Server(*id)));
        sockets.extend(self.connections.values().map(Connection::poll_fd));
        let timeout = Timespec::try_from(pool.timeout()).map_err(io::Error::other)?;
        rustix::io::retry_on_intr(|| poll(&mut sockets, Some(&timeout)))?;
        let mut events = sockets
            .iter()
            .map(|socket| socket.revents() - PollFlags::OUT);
        sources.retain(|_| events.next().is_some_and(|flags| !flags.is_empty()));

        let previous = mem::replace(&mut self.last_round, Instant::now());
        self.now = pool.advance(self.last_round - previous);
        let mut is_woken = false;
        for source in sources {
            match source {
                Source::Wakeups => is_woken = true,
                Source::Worker(id) => drop(self.read_worker(pool, id)),
                Source::Server(id) => self.read_server(pool, id),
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
        pool.handle_disconnect(id);
        self.lost
            .extend(self.connections.remove(&id).zip(Some(error)));
    }

    fn read_server(&mut self, pool: &mut Pool, id: ConnectionId) {
        let mut tasks = Vec::new();
        if let Some(connection) = self.connections.get_mut(&id)
            && let Err(error) = connection.receive(id, &mut tasks)
        {
            return self.disconnect(pool, id, error);
        }
        for task in tasks {
            pool.handle_task(self, task);
        }
    }

    /// Returns whether anything has arrived.
    fn read_worker(&mut self, pool: &mut Pool, id: WorkerId) -> bool {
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
                Ok(Some(line)) => pool.handle_message(self, id, line),
                Ok(None) => break,
                Err(error) => {
                    pool.handle_failure(self, id, &format!("sent an invalid line: {error}"));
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
    pub(crate) fn reap(&mut self, pool: &mut Pool) {
        let workers = self.workers.iter_mut();
        let exited = workers.filter_map(|(id, worker)| Some((*id, worker.child.try_wait().ok()??)));
        for (id, status) in exited.collect::<Vec<_>>() {
            // Calls that it has finished need not run again.
            while self.read_worker(pool, id) {}
            let what = format!("ended with {status}");
            if matches!(status.signal(), Some(SIGKILL | SIGTERM)) {
                pool.handle_kill(self, id, &what);
            } else {
                pool.handle_failure(self, id, &what);
            }
        }
        self.exiting
            .retain_mut(|(child, _)| matches!(child.try_wait(), Ok(None)));
    }

    /// Closes all sockets, and gives the workers time to exit by themselves.
    pub(crate) fn close(mut self) {
        self.connections.clear();
        while let Some(id) = self.workers.keys().next() {
            self.end(*id);
        }
        for (child, deadline) in &mut self.exiting {
            while matches!(child.try_wait(), Ok(None)) && Instant::now() < *deadline {
                std::thread::sleep(EXIT_TIMEOUT / 100);
            }
            let _ = child.kill().and_then(|()| child.wait());
        }
    }

    fn spawn(&self) -> io::Result<Process> {
        let (command, socket) = self.program.command(Mode::Serve)?;
        socket.set_nonblocking(true)?;
        Ok(Process {
            child: self.children.spawn(command)?,
            socket: Some(socket),
            input: Input::default(),
            output: VecDeque::new(),
        })
    }
}

/// What a polled socket belongs to.
enum Source {
    Wakeups,
    Worker(WorkerId),
    Server(ConnectionId),
}

impl Io for Relay {
    fn start(&mut self, worker: WorkerId) {
        match self.spawn() {
            Ok(process) => drop(self.workers.insert(worker, process)),
            Err(error) => self.failed_starts.push((worker, error)),
        }
    }

    fn end(&mut self, worker: WorkerId) {
        if let Some(process) = self.workers.remove(&worker) {
            self.exiting
                .push((process.child, Instant::now() + EXIT_TIMEOUT));
        }
    }

    fn tell_worker(&mut self, worker: WorkerId, message: fmt::Arguments<'_>) {
        if let Some(process) = self.workers.get_mut(&worker) {
            writeln!(process.output, "{message}").expect("writes to memory");
        }
    }

    fn tell_server(&mut self, connection: ConnectionId, message: fmt::Arguments<'_>) {
        if let Some(connection) = self.connections.get_mut(&connection) {
            connection.send(message);
        }
    }
}
