//! Multiplexing, failure detection, failover and retries, as a state machine without I/O.

#[cfg(test)]
mod tests;

use super::numbering::{Numbering, Slot};
use super::reply::take_frame;
use super::request::{Kind, Request};
use super::{Code, Error};
use crate::socket::Socket;
use crate::{Config, Tls};
use chatroom_entity_protocol::{
    self as protocol, ACCEPTED, GREETING_FRAMES, Reply, UnknownCode, limits,
};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::mem;
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// The maximum number of open requests. Further ones fail with `Full`.
pub const MAX_OPEN: usize = limits::MAX_OPEN / 2;
/// The connection is replaced once the server owes this many replies, since a server limits the
/// open requests and can't be told that some were abandoned.
const MAX_OWED: usize = limits::MAX_OPEN / 4 * 3;
/// No further request joins a write of this many bytes.
const MAX_BATCH: usize = 64 << 10;
/// A server that owes a reply is pinged after this much silence.
const PING_AFTER: Duration = Duration::from_millis(500);
/// The range of the timeout for connecting, writing and pings. It doubles whenever all servers have
/// failed, and returns to four round-trip times with the next answer to a greeting or ping.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_TIMEOUT: Duration = Duration::from_secs(8);
/// The pause after all servers have failed, and before a server is asked the same again.
const BACKOFF: Duration = Duration::from_millis(50);
/// The minimum time between failovers that error replies cause. If one shard is down everywhere,
/// the requests to other shards must still get time to finish.
const SWITCH_INTERVAL: Duration = Duration::from_secs(1);

fn push_frame(out: &mut Vec<u8>, message: &str) {
    write!(out, "{}-{message}", message.len()).expect("writes to memory");
}

/// Returns the frame of a request whose reply nobody awaits. The others have tags from 1.
fn unawaited(request: &protocol::Request<'_>) -> Vec<u8> {
    let mut frame = Vec::new();
    push_frame(&mut frame, &request.encode(0));
    frame
}

/// Goes ahead of a request with a caller, which a server of version 0.1.0 would run without it. This
/// succeeds only if all servers have a later version, and matches no run.
const VERSION_CHECK: protocol::Request<'_> = protocol::Request::Recent {
    entity_type: "-",
    key: "-",
    trace: "-",
};

/// The fields after `ok` in a reply, or why the request failed.
pub type Outcome = Result<String, Error>;

/// What the owner of a [`Session`] must do next.
#[derive(Debug)]
pub enum Step {
    /// Close the connection, if there is one, and open this one. Report an error with `fail`.
    Dial(Dial),
    /// Write these bytes within `io_timeout`. Report an error with `fail`.
    Write(Vec<u8>),
    /// Poll again at this time, or when `wants_poll` becomes true.
    Wait(Option<Instant>),
}

/// A connection to open.
#[derive(Clone, Debug)]
pub struct Dial {
    /// The server's `HOST:PORT`.
    pub address: String,
    /// When to give up connecting, including the TLS handshake.
    pub deadline: Instant,
}

impl Dial {
    /// Opens the TCP connection. Blocks until the deadline at most.
    pub fn connect(&self) -> io::Result<TcpStream> {
        let socket = Socket::connect(&self.address, self.deadline)?;
        socket.stream.try_clone()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Link {
    Down {
        until: Option<Instant>,
    },
    Dialled,
    /// No request is sent yet, since a server without entities would pass it to an agent.
    Greeting,
    Up,
}

#[derive(Debug)]
struct Open<W> {
    kind: Kind,
    message: String,
    slot: Option<Slot>,
    waiter: W,
    /// Whether the current connection owes a reply to it.
    is_sent: bool,
    has_caller: bool,
    /// Whether it owes a reply to the `VERSION_CHECK` that was sent in its place.
    is_checking: bool,
    /// Whether an earlier attempt may have taken effect.
    is_in_doubt: bool,
    /// The reason in the last reply that led to a retry.
    reason: Option<String>,
}

impl<W> Open<W> {
    /// Returns the error for a failure that says nothing about other attempts.
    fn give_up(&self, mut error: Error) -> Error {
        let is_uncertain = match self.kind {
            Kind::Read => false,
            Kind::Idempotent | Kind::Repair => self.is_sent || self.is_in_doubt,
            // Its call may still take effect.
            Kind::Result { waits } => waits && error.code == Code::Unavailable,
        };
        if is_uncertain {
            error.code = Code::Uncertain;
        }
        error
    }
}

/// A client's open requests, and the state of its one connection. Each request has a waiter `W`,
/// which gets its outcome. A request is retried until its owner abandons it.
#[derive(Debug)]
pub struct Session<W> {
    config: Config,
    deliver: fn(W, Outcome),
    numbering: Numbering,
    /// Whether a connection has failed that may have carried calls, so that a copy of one may still
    /// be on its way.
    has_strays: bool,
    /// Whether the current connection has passed the `VERSION_CHECK`.
    takes_callers: bool,
    last_tag: u64,
    open: BTreeMap<u64, Open<W>>,
    /// The tags of the open requests to send now, and of those to send at `retry_at`.
    ready: BTreeSet<u64>,
    delayed: BTreeSet<u64>,
    retry_at: Option<Instant>,
    link: Link,
    /// The index of the server that is in use, or is tried next.
    server: usize,
    /// Why each server has failed since the last successful greeting.
    failures: BTreeMap<usize, Error>,
    /// When an error reply last caused a failover.
    switched: Option<Instant>,
    /// The beginning of a frame.
    input: Vec<u8>,
    /// The number of replies that the server owes, including those to abandoned requests.
    owed: usize,
    /// When to ping the server, if it owes a reply by then.
    ping_at: Option<Instant>,
    /// When the ping or greeting was sent that the server has not reacted to.
    probed: Option<Instant>,
    timeout: Duration,
    /// The time in the last `Step::Wait`.
    wakes_at: Option<Instant>,
}

impl<W> Session<W> {
    /// Creates a session that passes each outcome and its waiter to `deliver`.
    pub fn new(config: Config, deliver: fn(W, Outcome)) -> Self {
        Self {
            config,
            deliver,
            numbering: Numbering::new(),
            has_strays: false,
            takes_callers: false,
            last_tag: 0,
            open: BTreeMap::new(),
            ready: BTreeSet::new(),
            delayed: BTreeSet::new(),
            retry_at: None,
            link: Link::Down { until: None },
            server: 0,
            failures: BTreeMap::new(),
            switched: None,
            input: Vec::new(),
            owed: 0,
            ping_at: None,
            probed: None,
            timeout: MIN_TIMEOUT,
            wakes_at: None,
        }
    }

    /// Returns the credentials with which to connect.
    #[must_use]
    pub const fn tls(&self) -> Option<&Tls> {
        self.config.tls.as_ref()
    }

    /// Returns how long the server may take to accept a connection or a write, or to answer a ping.
    #[must_use]
    pub const fn io_timeout(&self) -> Duration {
        // Without another server, giving up early gains nothing.
        if self.config.servers.len() == 1 {
            MAX_TIMEOUT
        } else {
            self.timeout
        }
    }

    /// Queues a request, and returns its tag.
    pub fn submit(&mut self, request: Request, waiter: W) -> Result<u64, Error> {
        if self.open.len() >= MAX_OPEN {
            let message = format!("this client already has {MAX_OPEN} open requests");
            return Err(Error::new(Code::Full, message));
        }
        self.last_tag += 1;
        let (message, slot) = request.encode(self.last_tag, &mut self.numbering);
        let open = Open {
            kind: request.kind,
            message,
            slot,
            waiter,
            is_sent: false,
            has_caller: !request.caller.is_empty(),
            is_checking: false,
            is_in_doubt: false,
            reason: None,
        };
        self.open.insert(self.last_tag, open);
        self.ready.insert(self.last_tag);
        Ok(self.last_tag)
    }

    /// Stops retrying a request, and delivers the error that it has exceeded its time `limit`. Does
    /// nothing if the request has its outcome.
    pub fn abandon(&mut self, tag: u64, limit: Duration) {
        if let Some(open) = self.open.get(&tag) {
            let mut reasons = vec![format!("no result within {limit:?}")];
            reasons.extend(open.reason.clone());
            reasons.extend(self.describe_failures());
            self.give_up(tag, Error::new(Code::Unavailable, reasons.join("; ")));
        }
    }

    /// Returns what to write last, so that servers drop the results that they keep for this
    /// session's retries. They must keep them if a stray copy of a call could take effect again.
    pub(super) fn goodbye(&self) -> Option<Vec<u8>> {
        (self.link == Link::Up && self.owed == 0 && !self.has_strays)
            .then(|| unawaited(&protocol::Request::Bye))
    }

    /// Returns whether the last `Step::Wait` must end early.
    #[must_use]
    pub fn wants_poll(&self) -> bool {
        let is_earlier = |due| self.wakes_at.is_none_or(|wakes_at| due < wakes_at);
        let has_work = !self.ready.is_empty() && self.link != Link::Greeting;
        has_work || self.next_timer().is_some_and(is_earlier)
    }

    /// Returns the next thing to do.
    pub fn poll(&mut self, now: Instant) -> Step {
        let timeout = self.io_timeout();
        if self.probed.is_some_and(|since| now >= since + timeout) {
            let message = format!("the server is silent for {timeout:?}");
            self.fail(now, Error::new(Code::Unavailable, message));
        } else if self.owed >= MAX_OWED {
            self.fail(now, Error::new(Code::Unavailable, "too many replies due"));
        }
        if self.retry_at.take_if(|due| now >= *due).is_some() {
            self.ready.append(&mut self.delayed);
        }
        match self.link {
            Link::Down { until } if !self.open.is_empty() && until <= Some(now) => {
                self.link = Link::Dialled;
                Step::Dial(Dial {
                    address: self.config.servers[self.server].clone(),
                    deadline: now + self.io_timeout(),
                })
            }
            Link::Dialled => {
                self.link = Link::Greeting;
                self.probed = Some(now);
                Step::Write(GREETING_FRAMES.into())
            }
            Link::Up if self.ping_at.take_if(|due| now >= *due).is_some() && self.owed > 0 => {
                self.probed = Some(now);
                self.owed += 1;
                Step::Write(unawaited(&protocol::Request::Ping { date: None }))
            }
            Link::Up if !self.ready.is_empty() => Step::Write(self.take_batch(now)),
            Link::Down { .. } | Link::Greeting | Link::Up => {
                self.wakes_at = self.next_timer();
                Step::Wait(self.wakes_at)
            }
        }
    }

    fn next_timer(&self) -> Option<Instant> {
        if let Link::Down { until } = self.link {
            return until.filter(|_| !self.open.is_empty());
        }
        let silence = self.probed.map(|since| since + self.io_timeout());
        let timers = [silence, self.ping_at, self.retry_at];
        timers.into_iter().flatten().min()
    }

    fn take_batch(&mut self, now: Instant) -> Vec<u8> {
        if self.owed == 0 {
            self.ping_at = Some(now + PING_AFTER);
        }
        let mut batch = Vec::with_capacity(1024);
        while batch.len() < MAX_BATCH
            && let Some(tag) = self.ready.pop_first()
            && let Some(open) = self.open.get_mut(&tag)
        {
            if open.has_caller && !self.takes_callers {
                push_frame(&mut batch, &VERSION_CHECK.encode(tag));
                open.is_checking = true;
            } else {
                push_frame(&mut batch, &open.message);
                open.is_sent = true;
            }
            self.owed += 1;
        }
        batch
    }

    /// Handles the result of a read from the connection of the last `Step::Dial`, where no bytes
    /// mean its end. Returns whether to go on reading.
    pub fn receive(&mut self, now: Instant, read: io::Result<&[u8]>) -> bool {
        if matches!(self.link, Link::Down { .. }) {
            return false;
        }
        let handled = match read {
            Ok([]) => Err(Error::new(Code::Unavailable, "the server hung up")),
            Ok(bytes) => self.handle_bytes(now, bytes),
            Err(error) => Err(error.into()),
        };
        handled.map_err(|error| self.fail(now, error)).is_ok()
    }

    fn handle_bytes(&mut self, now: Instant, bytes: &[u8]) -> Result<(), Error> {
        let mut input = mem::take(&mut self.input);
        input.extend_from_slice(bytes);
        let mut rest = &input[..];
        while let Some(frame) = take_frame(&mut rest)? {
            self.handle_frame(now, frame)?;
        }
        input.drain(..input.len() - rest.len());
        self.input = input;
        if self.link == Link::Up {
            self.ping_at = Some(now + PING_AFTER);
            if let Some(since) = self.probed.take() {
                self.timeout = (4 * (now - since)).clamp(MIN_TIMEOUT, MAX_TIMEOUT);
            }
        }
        Ok(())
    }

    fn handle_frame(&mut self, now: Instant, frame: &str) -> Result<(), Error> {
        if let Some(text) = frame.strip_prefix("error ") {
            // A server without a free connection slot may answer before it has read `codes`.
            let (name, reason) = text.split_once(' ').unwrap_or_default();
            return Err(match Code::from_name(name) {
                Some(Code::Invalid | Code::Rejected) if self.link != Link::Up => {
                    let message = format!("the server has no entities: {reason}");
                    Error::new(Code::Invalid, message)
                }
                Some(code) => Error::new(code, reason),
                None => Error::new(Code::Unavailable, text),
            });
        }
        match (self.link, frame) {
            (Link::Up, _) => return self.handle_reply(now, frame),
            (Link::Greeting, "codes") => {}
            (Link::Greeting, ACCEPTED) => {
                self.link = Link::Up;
                self.failures.clear();
            }
            _ => return Err(Error::unexpected(frame)),
        }
        Ok(())
    }

    /// Handles `TAG CODE REST`. Returns an error if the client should leave this server.
    fn handle_reply(&mut self, now: Instant, frame: &str) -> Result<(), Error> {
        let Reply { tag, result } = Reply::parse(frame);
        let tag = tag.parse().map_err(|_| Error::unexpected(frame))?;
        self.owed = self.owed.saturating_sub(1);
        let Some(open) = self.open.get_mut(&tag) else {
            return Ok(());
        };
        open.is_sent = false;
        let is_check = mem::take(&mut open.is_checking);
        let (code, reason) = match protocol::Outcome::parse(result) {
            Ok(protocol::Outcome::Ok(_)) if is_check => {
                self.takes_callers = true;
                self.ready.insert(tag);
                return Ok(());
            }
            Ok(protocol::Outcome::Error(protocol::Code::Invalid, _)) if is_check => {
                let reason = "a call with a caller needs version 0.1.1 or later on all servers";
                (protocol::Code::Unavailable, reason)
            }
            Ok(protocol::Outcome::Error(protocol::Code::Pending, _))
                if open.kind == (Kind::Result { waits: false }) =>
            {
                self.finish(tag, Ok(String::new()));
                return Ok(());
            }
            Ok(protocol::Outcome::Error(code, reason)) => (code, reason),
            Ok(protocol::Outcome::Ok(fields)) => {
                self.finish(tag, Ok(fields.into()));
                return Ok(());
            }
            Err(UnknownCode { code, reason }) => {
                // The code of a later release promises nothing.
                let error = Error::new(Code::Uncertain, format!("{code}: {reason}"));
                self.finish(tag, Err(error));
                return Ok(());
            }
        };
        let Some(code) = Code::from_protocol(code) else {
            // The call is pending at this server.
            open.is_in_doubt = true;
            open.reason = Some(reason.into());
            self.ready.insert(tag);
            return Ok(());
        };
        let error = Error::new(code, reason);
        match code {
            Code::Refused | Code::Failed | Code::Invalid | Code::NotFound | Code::Rejected => {
                self.finish(tag, Err(error));
            }
            Code::TooLong | Code::Forbidden | Code::Full | Code::Expired => {
                self.give_up(tag, error);
            }
            Code::Uncertain if open.kind == Kind::Repair => self.finish(tag, Err(error)),
            Code::Unavailable | Code::Uncertain => {
                open.is_in_doubt |= code == Code::Uncertain;
                open.reason = Some(reason.into());
                self.delayed.insert(tag);
                self.retry_at.get_or_insert(now + BACKOFF);
                let may_switch = (self.switched).is_none_or(|last| now >= last + SWITCH_INTERVAL);
                if may_switch && self.config.servers.len() > 1 {
                    self.switched = Some(now);
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Gives up the connection of the last `Step::Dial`, and selects the next server.
    pub fn fail(&mut self, now: Instant, error: Error) {
        if matches!(self.link, Link::Down { .. }) {
            return;
        }
        self.has_strays |= self.link == Link::Up;
        (self.owed, self.probed, self.ping_at) = (0, None, None);
        self.input.clear();
        self.takes_callers = false;
        let mut unrepeatable = Vec::new();
        for (tag, open) in &mut self.open {
            if mem::take(&mut open.is_checking) {
                self.ready.insert(*tag);
            }
            if mem::take(&mut open.is_sent) {
                open.is_in_doubt = true;
                self.ready.insert(*tag);
                unrepeatable.extend((open.kind == Kind::Repair).then_some(*tag));
            }
        }
        for tag in unrepeatable {
            self.give_up(tag, error.clone());
        }

        let count = self.config.servers.len();
        let code = error.code;
        self.failures.insert(self.server, error);
        self.server = (self.server + 1) % count;
        // Pause once in each round, also if servers fail only after their greeting.
        let until = Some(if self.server == 0 { now + BACKOFF } else { now });
        self.link = Link::Down { until };
        if self.failures.len() < count {
            return;
        }
        if !self.failures.values().any(Error::is_transient) {
            let error = Error::new(code, self.describe_failures().join("; "));
            self.failures.clear();
            while let Some((&tag, _)) = self.open.first_key_value() {
                self.give_up(tag, error.clone());
            }
        } else if self.server == 0 {
            self.timeout = MAX_TIMEOUT.min(2 * self.timeout);
        }
    }

    fn describe_failures(&self) -> Vec<String> {
        let servers = &self.config.servers;
        let failures = self.failures.iter();
        let lines = failures.map(|(at, error)| format!("{}: {}", servers[*at], error.message));
        lines.collect()
    }

    fn give_up(&mut self, tag: u64, error: Error) {
        if let Some(open) = self.open.get(&tag) {
            self.finish(tag, Err(open.give_up(error)));
        }
    }

    fn finish(&mut self, tag: u64, outcome: Outcome) {
        if let Some(open) = self.open.remove(&tag) {
            self.ready.remove(&tag);
            self.delayed.remove(&tag);
            if let Some(slot) = open.slot {
                self.numbering.release(slot);
            }
            (self.deliver)(open.waiter, outcome);
        }
    }
}
