//! Multiplexing, failure detection, failover and retries, as a state machine without I/O.
//!
//! New requests go to the *current* server. If a server can't serve a request, only that request
//! moves to the next server, over a separate connection, so other requests are not interrupted. The
//! session switches servers if the current server's connection fails, or if another server has
//! served a request that the current one could not. Once the first configured server passes a
//! health check, it becomes current again, so that clients stay distributed as configured.

mod link;
#[cfg(test)]
mod tests;

use super::numbering::{Numbering, Slot};
use super::reply::take_frame;
use super::request::{Kind, Request};
use super::{Code, Error};
use crate::connection::check_version;
use crate::error::sentence_with;
use crate::socket::Socket;
use crate::{Config, Tls};
use chatroom_core::Cause;
use chatroom_entity_protocol::{self as protocol, ACCEPTED, Inbound, Reply, UnknownCode, limits};
use link::{Link, Phase};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::mem;
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// The maximum number of outstanding requests. Further requests fail with `Full`.
pub const MAX_OPEN: usize = limits::MAX_OPEN / 2;
/// The connection is replaced once the server owes this many replies, since a server limits the
/// open requests and can cancel only queries.
const MAX_OWED: usize = limits::MAX_OPEN / 4 * 3;
/// No further request joins a write of this many bytes.
const MAX_BATCH: usize = 64 << 10;
/// A server that owes a reply is pinged after this much silence.
const PING_AFTER: Duration = Duration::from_millis(500);
/// The range of the timeout for connecting, writing and pings. It doubles whenever all servers have
/// failed, and returns to four round-trip times with the next answer to a greeting or ping.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_TIMEOUT: Duration = Duration::from_secs(8);
/// The pause before a server is dialled again, or asked the same again.
const BACKOFF: Duration = Duration::from_millis(50);
/// The minimum time between the moves of one request that error replies cause.
const SWITCH_INTERVAL: Duration = Duration::from_secs(1);
/// The interval of the first server's health checks, while requests go to another.
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);
const HEALTH_TAG: &str = "health";
/// The protocol's greeting, and a request for the server's version.
pub const GREETING_FRAMES: &[u8] = b"5-codes6-status14-@grid entities";

/// Returns how long before a request's timeout `limit` expires to call [`Session::stop_retries`].
#[must_use]
pub fn notice(limit: Duration) -> Duration {
    Duration::from_millis(250).min(limit / 10)
}

fn push_frame(out: &mut Vec<u8>, message: &str) {
    write!(out, "{}-{message}", message.len()).expect("writes to memory");
}

/// Returns the frame of a request whose reply nobody awaits. The others have tags from 1.
fn unawaited(request: &protocol::Request<'_>) -> Vec<u8> {
    let mut frame = Vec::new();
    push_frame(&mut frame, &request.encode(0));
    frame
}

/// Returns a cheap request that succeeds only if its server reaches all shards of the type in
/// `message`. A server that is cut off still answers pings.
fn health_check(message: &str) -> Option<String> {
    let Ok(Inbound::Request { request, .. }) = Inbound::parse(message.as_bytes()) else {
        return None;
    };
    let check = protocol::Request::Keys {
        entity_type: request.ok()?.entity_type()?,
        filter: protocol::Filter::Stuck,
        after: "",
    };
    Some(check.encode(HEALTH_TAG))
}

/// The fields after `ok` in a reply, or why the request failed.
pub type Outcome = Result<String, Error>;

/// What the owner of a [`Session`] must do next for one server.
#[derive(Debug)]
pub enum Step {
    /// Close the connection, if there is one.
    Close,
    /// Open the connection. Report an error with `fail`.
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

#[derive(Debug)]
struct Open<W> {
    kind: Kind,
    message: String,
    slot: Option<Slot>,
    waiter: W,
    /// The index of the server that has it, or gets it next.
    server: usize,
    /// When an error reply last moved it.
    switched: Option<Instant>,
    /// The last server that could not serve it while that was the current one.
    refused_by: Option<usize>,
    /// Whether that server owes a reply to it.
    is_sent: bool,
    /// Whether an earlier attempt may have taken effect.
    is_in_doubt: bool,
    /// Whether its time is too short for a reply to lead to a retry.
    is_ending: bool,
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

/// A client's outstanding requests, and the state of its connections. Each request has a waiter
/// `W`, which receives the request's outcome. A request is retried until its owner abandons it.
#[derive(Debug)]
pub struct Session<W> {
    config: Config,
    deliver: fn(W, Outcome),
    numbering: Numbering,
    /// Whether calls may have used another connection than the current one, so that a copy of one
    /// may still be on its way.
    has_strays: bool,
    last_tag: u64,
    open: BTreeMap<u64, Open<W>>,
    /// One for each server.
    links: Vec<Link>,
    current: usize,
    check_health_at: Option<Instant>,
    /// Why each server has failed since the last successful greeting.
    failures: BTreeMap<usize, Error>,
    timeout: Duration,
}

impl<W> Session<W> {
    /// Creates a session that passes each outcome and its waiter to `deliver`.
    pub fn new(config: Config, deliver: fn(W, Outcome)) -> Self {
        Self {
            links: config.servers.iter().map(|_| Link::default()).collect(),
            config,
            deliver,
            numbering: Numbering::new(),
            has_strays: false,
            last_tag: 0,
            open: BTreeMap::new(),
            current: 0,
            check_health_at: None,
            failures: BTreeMap::new(),
            timeout: MIN_TIMEOUT,
        }
    }

    /// Returns the number of servers. Other methods take a server's index.
    #[must_use]
    pub const fn servers(&self) -> usize {
        self.links.len()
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
            server: self.current,
            switched: None,
            refused_by: None,
            is_sent: false,
            is_in_doubt: false,
            is_ending: false,
            reason: None,
        };
        self.open.insert(self.last_tag, open);
        self.links[self.current].ready.insert(self.last_tag);
        Ok(self.last_tag)
    }

    /// Stops retrying a call whose attempts have had no effect, so that it can fail as
    /// `Unavailable`. A server holds a query while it pauses between attempts, and only the
    /// server's reply distinguishes such a query from a call that may still take effect.
    pub fn stop_retries(&mut self, tag: u64) {
        if let Some(open) = self.open.get_mut(&tag)
            && open.kind == Kind::Idempotent
            && open.reason.is_some()
            && !open.is_in_doubt
        {
            open.is_ending = true;
            self.links[open.server].cancel(tag, open.is_sent);
        }
    }

    /// Stops retrying a request, and delivers an error saying that its timeout `limit` has expired.
    /// Does nothing if the request has already completed.
    pub fn abandon(&mut self, tag: u64, limit: Duration) {
        if let Some(open) = self.open.get(&tag) {
            if open.kind == Kind::Idempotent && !open.is_ending {
                self.links[open.server].cancel(tag, open.is_sent);
            }
            let mut reasons = vec![format!("no result within {limit:?}")];
            reasons.extend(open.reason.clone());
            reasons.extend(self.describe_failures());
            self.give_up(tag, Error::new(Code::Unavailable, reasons.join("; ")));
        }
    }

    /// Returns where to write what last, so that servers drop the results that they keep for this
    /// session's retries. They must keep them if a stray copy of a call could take effect again.
    pub(super) fn goodbye(&self) -> Option<(usize, Vec<u8>)> {
        let link = &self.links[self.current];
        (link.phase == Phase::Up && link.owed == 0 && !self.has_strays)
            .then(|| (self.current, unawaited(&protocol::Request::Bye)))
    }

    /// Returns whether a server's last `Step::Wait` must end early. Any call that changes the
    /// session can cause this, even a call for another server.
    #[must_use]
    pub fn wants_poll(&self, server: usize) -> bool {
        self.links[server].wants_poll(self.io_timeout())
    }

    /// Returns the next thing to do for a server.
    pub fn poll(&mut self, server: usize, now: Instant) -> Step {
        let timeout = self.io_timeout();
        let link = &self.links[server];
        if link.probed.is_some_and(|since| now >= since + timeout) {
            let message = format!("the server is silent for {timeout:?}");
            self.fail(server, now, Error::new(Code::Unavailable, message));
        } else if link.owed >= MAX_OWED {
            self.fail(
                server,
                now,
                Error::new(Code::Unavailable, "too many replies due"),
            );
        }
        let link = &mut self.links[server];
        if link.retry_at.take_if(|due| now >= *due).is_some() {
            link.ready.append(&mut link.delayed);
        }
        match link.phase {
            Phase::Failed => {
                link.phase = Phase::Down;
                Step::Close
            }
            Phase::Down if link.has_output() && link.dial_at <= Some(now) => {
                link.phase = Phase::Dialled;
                Step::Dial(Dial {
                    address: self.config.servers[server].clone(),
                    deadline: now + timeout,
                })
            }
            Phase::Dialled => {
                link.phase = Phase::Greeting;
                link.probed = Some(now);
                Step::Write(GREETING_FRAMES.into())
            }
            Phase::Up if link.ping_at.take_if(|due| now >= *due).is_some() && link.owed > 0 => {
                link.probed = Some(now);
                link.owed += 1;
                Step::Write(unawaited(&protocol::Request::Ping { date: None }))
            }
            Phase::Up if link.has_output() => {
                self.check_health_if_due(now);
                Step::Write(self.take_batch(server, now))
            }
            Phase::Down | Phase::Greeting | Phase::Up => {
                link.wakes_at = link.next_timer(timeout);
                Step::Wait(link.wakes_at)
            }
        }
    }

    fn check_health_if_due(&mut self, now: Instant) {
        if self.current == 0 || !self.config.follows_leader {
            self.check_health_at = None;
        } else if now >= *self.check_health_at.get_or_insert(now + HEALTH_INTERVAL)
            && let Some((_, newest)) = self.open.last_key_value()
            && let Some(check) = health_check(&newest.message)
        {
            self.check_health_at = Some(now + HEALTH_INTERVAL);
            self.links[0].control.push(check);
        }
    }

    fn take_batch(&mut self, server: usize, now: Instant) -> Vec<u8> {
        let link = &mut self.links[server];
        if link.owed == 0 {
            link.ping_at = Some(now + PING_AFTER);
        }
        let mut batch = Vec::with_capacity(1024);
        for message in link.control.drain(..) {
            push_frame(&mut batch, &message);
            link.owed += 1;
        }
        while batch.len() < MAX_BATCH
            && let Some(tag) = link.ready.pop_first()
            && let Some(open) = self.open.get_mut(&tag)
        {
            push_frame(&mut batch, &open.message);
            open.is_sent = true;
            link.owed += 1;
        }
        batch
    }

    /// Handles the result of a read from the connection of a server's last `Step::Dial`. An empty
    /// read means the end of the stream. Returns whether to keep reading.
    pub fn receive(&mut self, server: usize, now: Instant, read: io::Result<&[u8]>) -> bool {
        if self.links[server].is_down() {
            return false;
        }
        let handled = match read {
            Ok([]) => Err(Error::new(Code::Unavailable, "the server hung up")),
            Ok(bytes) => self.handle_bytes(server, now, bytes),
            Err(error) => Err(error.into()),
        };
        handled
            .map_err(|error| self.fail(server, now, error))
            .is_ok()
    }

    fn handle_bytes(&mut self, server: usize, now: Instant, bytes: &[u8]) -> Result<(), Error> {
        let mut input = mem::take(&mut self.links[server].input);
        input.extend_from_slice(bytes);
        let mut rest = &input[..];
        while let Some(frame) = take_frame(&mut rest)? {
            self.handle_frame(server, now, frame)?;
        }
        input.drain(..input.len() - rest.len());
        let link = &mut self.links[server];
        link.input = input;
        if link.phase == Phase::Up {
            link.ping_at = Some(now + PING_AFTER);
            if let Some(since) = link.probed.take() {
                self.timeout = (4 * (now - since)).clamp(MIN_TIMEOUT, MAX_TIMEOUT);
            }
        }
        Ok(())
    }

    fn handle_frame(&mut self, server: usize, now: Instant, frame: &str) -> Result<(), Error> {
        let link = &mut self.links[server];
        if let Some(text) = frame.strip_prefix("error ") {
            // A server without a free connection slot may answer before it has read `codes`.
            let (name, reason) = text.split_once(' ').unwrap_or_default();
            return Err(match Code::from_name(name) {
                Some(Code::Invalid | Code::Rejected) if link.phase != Phase::Up => {
                    let message = format!("the server has no entities: {reason}");
                    Error::new(Code::Invalid, message)
                }
                Some(code) => Error::new(code, reason),
                None => Error::new(Code::Unavailable, text),
            });
        }
        match (link.phase, frame) {
            (Phase::Up, _) => return self.handle_reply(server, now, frame),
            (Phase::Greeting, "codes") => {}
            (Phase::Greeting, _) if frame.starts_with("status ") => check_version(frame)?,
            (Phase::Greeting, ACCEPTED) => {
                link.phase = Phase::Up;
                self.failures.clear();
            }
            _ => return Err(Error::unexpected(frame)),
        }
        Ok(())
    }

    /// Handles `TAG CODE REST`.
    fn handle_reply(&mut self, server: usize, now: Instant, frame: &str) -> Result<(), Error> {
        let Reply { tag, result } = Reply::parse(frame);
        let next = (server + 1) % self.servers();
        let link = &mut self.links[server];
        link.owed = link.owed.saturating_sub(1);
        if tag == HEALTH_TAG {
            if let Ok(protocol::Outcome::Ok(_)) = protocol::Outcome::parse(result) {
                self.current = server;
                self.has_strays = true;
            }
            return Ok(());
        }
        let tag = tag.parse().map_err(|_| Error::unexpected(frame))?;
        let Some(open) = self.open.get_mut(&tag).filter(|open| open.server == server) else {
            return Ok(());
        };
        open.is_sent = false;
        let (code, reason) = match protocol::Outcome::parse(result) {
            Ok(protocol::Outcome::Error(protocol::Code::Pending, _))
                if open.kind == (Kind::Result { waits: false }) =>
            {
                self.finish(tag, Ok(String::new()));
                return Ok(());
            }
            Ok(protocol::Outcome::Error(code, reason)) => (code, reason),
            Ok(protocol::Outcome::Ok(fields)) => {
                if open.refused_by == Some(self.current) {
                    self.current = server;
                }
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
            let retried = sentence_with(Cause::QueryRetried, reason);
            open.is_in_doubt |= retried.is_none();
            open.reason = Some(retried.unwrap_or(reason).into());
            if !open.is_ending {
                link.ready.insert(tag);
            }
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
            Code::Unavailable if open.is_ending => {}
            Code::Unavailable | Code::Uncertain => {
                open.is_in_doubt |= code == Code::Uncertain;
                open.reason = Some(reason.into());
                if server == self.current {
                    open.refused_by = Some(server);
                }
                if next != server
                    && open
                        .switched
                        .is_none_or(|last| now >= last + SWITCH_INTERVAL)
                {
                    open.switched = Some(now);
                    open.server = next;
                    self.links[next].ready.insert(tag);
                    self.has_strays = true;
                } else {
                    link.delayed.insert(tag);
                    link.retry_at.get_or_insert(now + BACKOFF);
                }
            }
        }
        Ok(())
    }

    /// Abandons the connection of a server's last `Step::Dial`, and moves its requests to the next
    /// server.
    pub fn fail(&mut self, server: usize, now: Instant, error: Error) {
        let count = self.servers();
        let next = (server + 1) % count;
        let link = &mut self.links[server];
        if link.is_down() {
            return;
        }
        self.has_strays |= link.phase == Phase::Up;
        *link = Link {
            phase: Phase::Failed,
            dial_at: Some(now + BACKOFF),
            ..Link::default()
        };
        if self.current == server {
            self.current = next;
        }
        let mut unrepeatable = Vec::new();
        for (tag, open) in self
            .open
            .iter_mut()
            .filter(|(_, open)| open.server == server)
        {
            open.server = next;
            self.links[next].ready.insert(*tag);
            if mem::take(&mut open.is_sent) {
                open.is_in_doubt = true;
                unrepeatable.extend((open.kind == Kind::Repair).then_some(*tag));
            }
        }
        for tag in unrepeatable {
            self.give_up(tag, error.clone());
        }

        let code = error.code;
        self.failures.insert(server, error);
        if self.failures.len() < count {
            return;
        }
        if !self.failures.values().any(Error::is_transient) {
            let error = Error::new(code, self.describe_failures().join("; "));
            self.failures.clear();
            while let Some((&tag, _)) = self.open.first_key_value() {
                self.give_up(tag, error.clone());
            }
        } else if next == 0 {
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
            let link = &mut self.links[open.server];
            link.ready.remove(&tag);
            link.delayed.remove(&tag);
            if let Some(slot) = open.slot {
                self.numbering.release(slot);
            }
            (self.deliver)(open.waiter, outcome);
        }
    }
}
