//! A non-blocking connection on which a server hands out tasks.

use crate::buffer::{self, Input, if_ready};
use crate::task::Task;
use chatroom_client::Tls;
use chatroom_entity_protocol::limits::MAX_WINDOW;
use chatroom_entity_protocol::reply::OK;
use chatroom_entity_protocol::{ACCEPTED, Assignment, GREETING_FRAMES, Reply, Request, TaskId};
use chatroom_tls::rustls::ClientConnection;
use rustix::event::{PollFd, PollFlags};
use std::collections::VecDeque;
use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// The tags of the two requests, by which their replies are told apart.
const WORK_TAG: &str = "work";
const PING_TAG: &str = "ping";
/// A server's answer to the first of the [`GREETING_FRAMES`].
const CODES: &str = "codes";
/// A server expects a message every second.
const PING_INTERVAL: Duration = Duration::from_millis(700);
/// The timeout for connecting, and how long a server may be silent.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Identifies one connection to a server. Ids are never reused.
pub(crate) type ConnectionId = u64;

#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) address: SocketAddr,
    socket: TcpStream,
    tls: Option<ClientConnection>,
    input: Input,
    /// Has at most one answer for each task of the window.
    output: VecDeque<u8>,
    /// The window and the types of the last `work`.
    offer: (usize, Vec<String>),
    unanswered: usize,
    /// Whether the server has accepted a `work`.
    pub(crate) is_attached: bool,
    next_ping: Duration,
    silent_since: Option<Duration>,
}

impl Connection {
    /// Connects to a server's client port. Blocks.
    pub(crate) fn open(address: SocketAddr, tls: Option<&Tls>) -> io::Result<Self> {
        let mut socket = TcpStream::connect_timeout(&address, TIMEOUT)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        let handshake = tls.map(|tls| tls.handshake(&mut socket)).transpose()?;
        socket.set_nonblocking(true)?;
        Ok(Self {
            address,
            socket,
            tls: handshake.map(|(session, _)| session),
            input: Input::default(),
            output: GREETING_FRAMES.to_vec().into(),
            offer: (0, Vec::new()),
            unanswered: 0,
            is_attached: false,
            next_ping: Duration::ZERO,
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

    /// Tells the server the types, and whether to hand out tasks, if either has changed.
    pub(crate) fn offer(&mut self, types: &[String], takes_tasks: bool) {
        // The largest window lets slow calls leave room for others.
        let window = if takes_tasks { MAX_WINDOW } else { 0 };
        if self.offer.0 != window || self.offer.1 != types {
            self.offer = (window, types.to_vec());
            self.unanswered += 1;
            let types = types.iter().map(String::as_str).collect();
            self.send(&Request::Work { window, types }.encode(WORK_TAG));
        }
    }

    pub(crate) fn ping(&mut self) {
        self.unanswered += 1;
        self.send(&Request::Ping { date: None }.encode(PING_TAG));
    }

    /// Returns whether the server has read everything up to the last ping or offer.
    pub(crate) const fn is_answered(&self) -> bool {
        self.unanswered == 0
    }

    /// Reads from the socket, and appends the tasks that have arrived, with their numbers.
    pub(crate) fn receive(&mut self, tasks: &mut Vec<(TaskId, Task)>) -> io::Result<()> {
        if let Some(tls) = &mut self.tls {
            if_ready(tls.read_tls(&mut self.socket))?;
            tls.process_new_packets().map_err(io::Error::other)?;
            while self.input.fill(tls.reader())? {}
        } else {
            self.input.fill(&self.socket)?;
        }
        while let Some(message) = self.input.frame()? {
            self.silent_since = None;
            let unexpected = |hint| {
                let message = message.replace('\t', " ");
                io::Error::other(format!("it sent \"{message:.200}\": {hint}"))
            };
            if let Some(Assignment { id, task }) = Assignment::parse(message) {
                let task = Task::parse(task).ok_or_else(|| unexpected("expected a task's fields"));
                tasks.push((id, task?));
                continue;
            }
            let Reply { tag, result } = Reply::parse(message);
            match (tag, result) {
                (CODES | ACCEPTED, "") => {}
                (WORK_TAG | PING_TAG, OK) => {
                    self.is_attached |= tag == WORK_TAG;
                    self.unanswered = self.unanswered.saturating_sub(1);
                }
                _ => {
                    return Err(unexpected(
                        "expected a server of this release with entities",
                    ));
                }
            }
        }
        Ok(())
    }

    /// Keeps the connection alive, and writes as much as the socket takes.
    pub(crate) fn flush(&mut self, now: Duration) -> io::Result<()> {
        if now >= *self.silent_since.get_or_insert(now) + TIMEOUT {
            return Err(io::Error::other(format!("no answer for {TIMEOUT:?}")));
        }
        if now >= self.next_ping {
            self.next_ping = now + PING_INTERVAL;
            self.ping();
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
