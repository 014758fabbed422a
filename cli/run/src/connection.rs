//! A non-blocking connection to a server, which hands out tasks on it and is told the date.

use crate::buffer::{self, Input, if_ready};
use crate::task::Task;
use crate::types::all_types;
use chatroom_client::entities::sans_io::GREETING_FRAMES;
use chatroom_client::{Tls, check_version};
use chatroom_entity_protocol::dates::When;
use chatroom_entity_protocol::descriptions::IndexRequest;
use chatroom_entity_protocol::limits::MAX_WINDOW;
use chatroom_entity_protocol::read::Data;
use chatroom_entity_protocol::reply::{OK, parse_types};
use chatroom_entity_protocol::{
    ACCEPTED, Assignment, FromWorker, Outcome, Receipt, Reply, Report, Request, TaskId,
};
use chatroom_manifest::{Manifest, next_date};
use chatroom_tls::rustls::ClientConnection;
use rustix::event::{PollFd, PollFlags};
use std::collections::{BTreeSet, VecDeque};
use std::io::{self, Write};
use std::mem;
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tracing::warn;

/// The tags of the requests, by which their replies are told apart. Those of background tasks are
/// numbers.
const WORK_TAG: &str = "work";
const PING_TAG: &str = "ping";
const DECLARE_TAG: &str = "declare";
const DESCRIBE_TAG: &str = "describe";
const NEXT_TAG: &str = "next";
const OUTDATED_TAG: &str = "outdated";
/// The number of the task follows.
const RECEIPT_TAG: &str = "receipt-";
/// A server's answer to the first of the [`GREETING_FRAMES`].
const CODES: &str = "codes";
/// A server expects a message every second, and a date comes only with the next ping.
const PING_INTERVAL: Duration = Duration::from_millis(400);
/// The pause before declarations are repeated that the grid could not take.
const DECLARE_INTERVAL: Duration = Duration::from_millis(50);
/// How often the server is asked for the types that have states to upgrade.
const OUTDATED_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for connecting, and how long a server may be silent.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Identifies one connection to a server. Ids are never reused.
pub(crate) type ConnectionId = u64;

/// A server to dial.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) address: String,
    /// Whether its calls run here. Another one only offers background tasks, and takes their requests.
    pub(crate) is_own: bool,
}

/// A server's message that the connection does not answer itself.
#[derive(Debug)]
pub(crate) enum Received {
    Task(TaskId, Task),
    Data(TaskId, String),
    Receipt(TaskId),
    /// The result for a request of background tasks.
    Reply(u64, String),
}

#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) target: Target,
    socket: TcpStream,
    tls: Option<ClientConnection>,
    input: Input,
    /// Has at most one answer for each task of the window.
    output: VecDeque<u8>,
    /// The window and the code of the last `work`.
    offer: Option<(usize, Arc<Manifest>)>,
    /// When to repeat the declarations.
    declare_at: Option<Duration>,
    /// Whether the connection has failed because of the server's version.
    pub(crate) is_too_old: bool,
    unanswered: usize,
    /// Whether the server has accepted a `work`.
    pub(crate) is_attached: bool,
    next_ping: Duration,
    /// The types that may have states to upgrade, until the supervisor takes them.
    pub(crate) outdated: BTreeSet<String>,
    ask_outdated_at: Duration,
    silent_since: Option<Duration>,
}

impl Connection {
    /// Connects to a server's client port. Blocks.
    pub(crate) fn open(target: &Target, tls: Option<&Tls>) -> io::Result<Self> {
        let mut socket = Err(io::ErrorKind::AddrNotAvailable.into());
        for address in target.address.to_socket_addrs()? {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&address, TIMEOUT));
        }
        let mut socket = socket?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        let handshake = tls.map(|tls| tls.handshake(&mut socket)).transpose()?;
        socket.set_nonblocking(true)?;
        Ok(Self {
            target: target.clone(),
            socket,
            tls: handshake.map(|(session, _)| session),
            input: Input::default(),
            output: GREETING_FRAMES.to_vec().into(),
            offer: None,
            declare_at: None,
            is_too_old: false,
            unanswered: 0,
            is_attached: false,
            next_ping: Duration::ZERO,
            outdated: BTreeSet::new(),
            ask_outdated_at: Duration::ZERO,
            silent_since: None,
        })
    }

    pub(crate) fn poll_fd(&self) -> PollFd<'_> {
        let has_records = self.tls.as_ref().is_some_and(|tls| tls.wants_write());
        let mut flags = PollFlags::IN;
        flags.set(PollFlags::OUT, has_records || !self.output.is_empty());
        PollFd::new(&self.socket, flags)
    }

    /// Queues a message for the next [`flush`](Self::flush).
    pub(crate) fn send(&mut self, message: &str) {
        write!(self.output, "{}-{message}", message.len()).expect("writes to memory");
    }

    /// Tells the server what the code declares, and whether to hand out tasks, if either has changed.
    pub(crate) fn offer(&mut self, manifest: &Arc<Manifest>, takes_tasks: bool) {
        let is_own = self.target.is_own;
        let window = match (takes_tasks, is_own) {
            // The largest window lets slow calls leave room for others.
            (true, true) => MAX_WINDOW,
            // The offers of background tasks take no room.
            (true, false) => 1,
            (false, _) => 0,
        };
        let known = self
            .offer
            .as_ref()
            .filter(|(_, known)| Arc::ptr_eq(known, manifest));
        let known_window = known.map(|(window, _)| *window);
        if known_window == Some(window) {
            return;
        }
        self.offer = Some((window, Arc::clone(manifest)));
        if known_window.is_none() {
            self.declare();
        }
        let mut types = all_types(manifest);
        types.retain(|name| is_own || !manifest.types.contains_key(name));
        let types = types.iter().map(String::as_str).collect();
        self.unanswered += 1;
        self.send(&Request::Work { window, types }.encode(WORK_TAG));
    }

    /// Declares the code's types, except to another host's server, whose queries that would attract.
    fn declare(&mut self) {
        if self.target.is_own
            && let Some((_, manifest)) = self.offer.clone()
        {
            for (name, entity_type) in &manifest.types {
                let descriptions = manifest.descriptions(entity_type);
                self.send(&IndexRequest::Describe(descriptions).encode(DESCRIBE_TAG));
                self.send(&entity_type.declaration(name, DECLARE_TAG));
            }
        }
    }

    /// Returns whether the code has a type whose states are upgraded in the background.
    fn has_upgrades(&self) -> bool {
        let mut types = self.offer.iter().flat_map(|(_, manifest)| &manifest.types);
        types.any(|(_, each)| each.indexed_version().is_some())
    }

    pub(crate) fn ping(&mut self) {
        let date = SystemTime::UNIX_EPOCH.elapsed().ok();
        let date = date.filter(|_| self.target.is_own);
        let date = date.and_then(|date| date.as_millis().try_into().ok());
        self.unanswered += 1;
        self.send(&Request::Ping { date }.encode(PING_TAG));
    }

    /// Reports on a task.
    pub(crate) fn report(&mut self, task: TaskId, report: Report<'_>) {
        self.send(&report.encode(task));
    }

    /// Asks to be told when the report on a task has been logged.
    pub(crate) fn ask_receipt(&mut self, task: TaskId) {
        let tag = &format!("{RECEIPT_TAG}{}", task.0);
        self.send(&Receipt { tag, task }.to_string());
    }

    /// Passes a handler's read on.
    pub(crate) fn read(&mut self, task: TaskId, read: &str) {
        self.send(&FromWorker::Read { task, read }.to_string());
    }

    /// Returns whether the server has read everything up to the last ping or offer.
    pub(crate) const fn is_answered(&self) -> bool {
        self.unanswered == 0
    }

    /// Reads from the socket, and appends what has arrived.
    pub(crate) fn receive(
        &mut self,
        now: Duration,
        received: &mut Vec<Received>,
    ) -> io::Result<()> {
        if let Some(tls) = &mut self.tls {
            if_ready(tls.read_tls(&mut self.socket))?;
            tls.process_new_packets().map_err(io::Error::other)?;
            while self.input.fill(tls.reader())? {}
        } else {
            self.input.fill(&self.socket)?;
        }
        let mut input = mem::take(&mut self.input);
        while let Some(message) = input.frame()? {
            self.silent_since = None;
            received.extend(self.handle(now, message).map_err(|hint| {
                let message = message.replace('\t', " ");
                io::Error::other(format!("it sent \"{message:.200}\": {hint}"))
            })?);
        }
        self.input = input;
        Ok(())
    }

    fn handle(&mut self, now: Duration, message: &str) -> Result<Option<Received>, &'static str> {
        if message.starts_with("status ") {
            self.is_too_old = check_version(message).is_err();
            return if self.is_too_old {
                Err("expected a later version")
            } else {
                Ok(None)
            };
        }
        if let Some(Assignment { id, task }) = Assignment::parse(message) {
            let task = Task::parse(task).ok_or("expected a task's fields")?;
            return Ok(Some(Received::Task(id, task)));
        }
        if let Some(Data { task, result }) = Data::parse(message) {
            return Ok(Some(Received::Data(task, result.to_owned())));
        }
        if let Some(when) = When::parse(message) {
            self.answer(when);
            return Ok(None);
        }
        let Reply { tag, result } = Reply::parse(message);
        if let Ok(tag) = tag.parse() {
            return Ok(Some(Received::Reply(tag, result.to_owned())));
        }
        if let Some(task) = tag.strip_prefix(RECEIPT_TAG).and_then(TaskId::parse) {
            return Ok(Some(Received::Receipt(task)));
        }
        match (tag, result) {
            (CODES | ACCEPTED, "") | (NEXT_TAG | DESCRIBE_TAG, _) => {}
            // After an error the question is repeated, if the code has anything to upgrade.
            (OUTDATED_TAG, _) => {
                if let Ok(Outcome::Ok(types)) = Outcome::parse(result) {
                    self.outdated = parse_types(types).map(String::from).collect();
                }
            }
            (WORK_TAG | PING_TAG, OK) => {
                self.is_attached |= tag == WORK_TAG;
                self.unanswered = self.unanswered.saturating_sub(1);
            }
            (DECLARE_TAG, OK) => {}
            // The grid is starting. The declaration itself was checked with its manifest.
            (DECLARE_TAG, _) => self.declare_at = Some(now + DECLARE_INTERVAL),
            _ => return Err("expected a server with entities"),
        }
        Ok(None)
    }

    fn answer(&mut self, when: When<'_>) {
        let date = next_date(when.schedule, when.after);
        let date = date
            .inspect_err(|why| warn!("a schedule waits: {why}"))
            .ok();
        let question = when.question;
        self.send(&Request::Next { question, date }.encode(NEXT_TAG));
    }

    /// Keeps the connection alive, and writes as much as the socket takes.
    pub(crate) fn flush(&mut self, now: Duration) -> io::Result<()> {
        if now >= *self.silent_since.get_or_insert(now) + TIMEOUT {
            return Err(io::Error::other(format!("no answer for {TIMEOUT:?}")));
        }
        if self.declare_at.take_if(|time| *time <= now).is_some() {
            self.declare();
        }
        if now >= self.next_ping {
            self.next_ping = now + PING_INTERVAL;
            self.ping();
        }
        if now >= self.ask_outdated_at {
            self.ask_outdated_at = now + OUTDATED_INTERVAL;
            if self.target.is_own && self.has_upgrades() {
                self.send(&IndexRequest::Outdated.encode(OUTDATED_TAG));
            }
        }
        let Some(tls) = &mut self.tls else {
            return buffer::flush(&mut self.output, &self.socket);
        };
        loop {
            buffer::flush(&mut self.output, tls.writer())?;
            if !tls.wants_write() || if_ready(tls.write_tls(&mut self.socket))?.is_none() {
                return Ok(());
            }
        }
    }
}
