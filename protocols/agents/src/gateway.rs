//! Tracks the requests of a server's clients from submission to reply. The server gives each
//! request a sequence number, and retransmits it to the agent until it is applied or times out.
//!
//! A request is addressed to a *bucket*: the instance of the agent's state that has its key. This
//! server's requests to one bucket form a *stream*. A *position* in a stream is the sender's
//! *epoch*, which changes when the sender loses its sequence numbers, and a sequence number. This
//! server's epoch starts as its *incarnation*, which identifies this run of its process. An
//! *envelope* is a message with its destination, for the server to route.
//!
//! Backpressure is per client. The server stops reading from a client that has too many open
//! requests, or that adds to an agent's full backlog, until half of the limit is free again or, for
//! a backlog, its own request has left it. Other clients are not affected.

mod barrier;
mod pipeline;
pub(crate) mod reads;
mod relay;

use crate::agent::{Address, BucketAddress, Origin};
use crate::codec::Write;
use crate::envelope::{Content, Envelope};
use crate::message::{AgentMessage, Endpoint, Entry, Position, RESEND_TIMEOUT};
use crate::reasons::Unanswered;
use crate::reply::{Reply, Style};
use crate::request::Request;
use crate::window::{Window, find};
use alloc::borrow::ToOwned;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque, btree_map};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use barrier::Barrier;
use chatroom_consensus::Attempt;
use chatroom_core::{ErrorCode, Limits};
use chatroom_machine::{Conn, Duration, Instant};
use core::iter::from_fn;
use core::ops::Range;
use pipeline::Pipeline;
use reads::{ReadKind, Readers, Reads};
use relay::Relays;

/// The bytes that a waiting request counts towards a backlog, in addition to its payload.
const OVERHEAD: usize = 128;
/// How many requests with replies of unknown size a client may have in flight, however small its
/// replies have been. The next ones may be large, and the server keeps them until the client reads.
const MAX_IN_FLIGHT: usize = 2_048;
/// The bound on an agent's backlog, as a multiple of [`Limits::lag`]: 128 MiB by default.
const MAX_BACKLOG: usize = 4;
/// How many abandoned requests are remembered, to tell a late reply from a second reply. A second
/// reply to a request older than these causes no warning.
const MAX_GIVEN_UP: usize = 4_096;
/// The size in bytes at which a batch of requests to one key bucket is closed.
const MAX_BATCH_BYTES: usize = 16 << 10;
/// The initial capacity in bytes of a stream's payload buffer. Growing it from empty would cost
/// more than handling the requests.
const INITIAL_CAPACITY: usize = 1_000;
/// Once this many buckets have requests in flight, a bucket's new requests are batched until its
/// earlier ones are answered. Otherwise a client that alternates between many agents would use a
/// log slot for nearly every request.
const BATCHING_THRESHOLD: usize = 8;
/// A batch with this many requests is sent without waiting for earlier ones to be answered.
const FULL_BATCH: usize = 64;
/// The factor by which the request timeout grows while the agent has a leader or is electing one. A
/// delay then means only that disks or links are slow.
pub(crate) const LEADER_TIMEOUT_FACTOR: u64 = 16;

/// Replies that are ready to send, as (connection, request number, reply).
pub(crate) type Replies = Vec<(Conn, u64, Reply)>;

/// The open requests of this server's clients, and their streams to the agents' buckets.
#[derive(Debug, Default)]
pub(crate) struct Gateway {
    server: u32,
    incarnation: u64,
    /// The number of the last request.
    last: u64,
    pub(crate) clients: BTreeMap<Conn, Client>,
    /// The connection and the target bucket of each open request. The server's own requests have no
    /// connection, and requests that it answers itself have no bucket.
    requests: Window<(Option<Conn>, Option<BucketAddress>)>,
    /// The replies to the server's own requests.
    pub(crate) own: Vec<(u64, Reply)>,
    /// The client of each open *detached* request, which is outside its connection's order of
    /// replies. Its replies go to `detached_replies`, first `Text(None)` if it is deferred.
    pub(crate) detached: BTreeMap<u64, Conn>,
    pub(crate) detached_replies: Replies,
    /// Requests up to this number may never get their reply, because this server installed a
    /// snapshot or new cluster metadata while they were open. They get the short timeout, which
    /// `LEADER_TIMEOUT_FACTOR` does not extend.
    maybe_missed: u64,
    pub(crate) streams: BTreeMap<BucketAddress, Stream>,
    /// How many streams have waiting requests.
    busy: usize,
    /// The buckets with unsent requests, for the next [`flush`](Self::flush) to consider.
    pub(crate) unsent: Vec<BucketAddress>,
    /// The position of the last reply received from each bucket, for deduplication.
    answered: BTreeMap<BucketAddress, Position>,
    /// The total size in bytes of waiting requests, by agent id. Agents without any have no entry.
    backlogs: BTreeMap<u64, usize>,
    /// The size in bytes of a client's or an agent's backlog beyond which a client that adds to it
    /// is throttled.
    budget: usize,
    /// The size in bytes of an agent's backlog beyond which requests are refused. Throttling keeps
    /// a backlog below this, unless very many clients send large requests at once, or disconnect
    /// and leave their requests behind.
    max_backlog: usize,
    /// The clients that the server has stopped reading from, each with its latest request number.
    throttled: BTreeMap<Conn, u64>,
    /// A client that was just throttled, and that the node has yet to be told to pause.
    pub(crate) newly_throttled: Option<Conn>,
    /// The throttled clients whose requests have made progress since they were last checked.
    may_resume: BTreeSet<Conn>,
    /// The clients with a reply that may be waiting for an earlier one.
    blocked: BTreeSet<Conn>,
    /// The ids of client sessions that each sharded agent is known to have issued, by agent id.
    issued: BTreeMap<u64, Range<u64>>,
    /// The clock for requests that an agent has handled but not yet answered. It counts the calls
    /// of [`Self::tick_deferred`].
    ticks: u64,
    /// The most recent requests that were abandoned before their agent replied.
    given_up: BTreeSet<u64>,
    /// When a peer last sent a hello, the handshake between servers. Replicas then need a few round
    /// trips to find a leader, so timeouts are lenient for a while.
    pub(crate) last_hello_at: Instant,
    pub(crate) relays: Relays,
    pub(crate) readers: Readers,
}

/// Whether an agent can commit requests, as far as this server knows. Ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Availability {
    /// The agent has a leader, or is electing one.
    Deciding,
    /// Enough of the agent's servers are up, but there is neither a leader nor an election.
    NoLeader,
    NoQuorum,
}

impl Availability {
    /// Returns the error text for a request that has timed out.
    pub(crate) const fn timeout_reason(self) -> &'static str {
        match self {
            Self::Deciding => Unanswered::Slow.text(),
            Self::NoLeader => Unanswered::NoLeader.text(),
            Self::NoQuorum => Unanswered::NoQuorum.text(),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Client {
    /// The agent that the client selected with `agent NAME`.
    agent: Option<String>,
    /// The desired configuration that the client has sent with `@grid want`, one item per line.
    wants: String,
    /// Multi-line replies to requests above this number are preceded by their line count.
    /// `u64::MAX` until the client sends `@grid lines`.
    counts_lines_after: u64,
    pub(crate) pipeline: Pipeline,
    pub(crate) reads: Reads,
    barrier: Option<Barrier>,
}

/// This server's requests to one bucket that are not yet known to be applied.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) last: Position,
    /// The requests, in ascending order of both sequence number and request number.
    pub(crate) waiting: VecDeque<Waiting>,
    /// How many requests at the end of `waiting` have not been sent yet.
    unsent: usize,
    sent: Attempt,
    /// Whether a request was applied since the last tick. If so, the other requests are probably
    /// queued rather than lost, and are not retransmitted yet.
    has_progressed: bool,
    /// The time of the last tick at which the agent had a leader or was electing one.
    led_at: Instant,
    /// The requests' payloads, concatenated. `dropped` bytes have been removed from the front.
    payloads: Vec<u8>,
    dropped: u64,
}

/// A request that its bucket is not yet known to have applied.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) number: u64,
    request: u64,
    /// The payload's offset and length in [`Stream::payloads`]. The offset includes dropped bytes.
    text: (u64, usize),
    since: Instant,
}

impl Stream {
    fn has(&self, request: u64) -> bool {
        find(&self.waiting, request, |waiting| waiting.request).is_some()
    }

    fn text(&self, of: &Waiting) -> &[u8] {
        &self.payloads[(of.text.0 - self.dropped) as usize..][..of.text.1]
    }

    /// Returns whether any waiting request has been sent.
    fn has_in_flight(&self) -> bool {
        self.waiting.len() > self.unsent
    }

    /// Removes the message of a request, and returns its length.
    fn remove(&mut self, request: u64) -> Option<usize> {
        let removed = match find(&self.waiting, request, |waiting| waiting.request)? {
            0 => self.waiting.pop_front(),
            at => self.waiting.remove(at),
        };
        let (_, length) = removed?.text;
        match self.waiting.front() {
            None => (self.payloads, self.dropped) = (Vec::new(), 0),
            Some(first) => {
                let unused = (first.text.0 - self.dropped) as usize;
                if unused > self.payloads.len() / 2 {
                    self.payloads.drain(..unused);
                    self.dropped = first.text.0;
                }
            }
        }
        Some(length)
    }
}

impl Gateway {
    pub(crate) fn new(server: u32, incarnation: u64, limits: &Limits) -> Self {
        let budget = limits.lag / 8;
        Self {
            server,
            incarnation,
            budget,
            max_backlog: limits.lag.saturating_mul(MAX_BACKLOG),
            ..Self::default()
        }
    }

    /// Returns whether any request has yet to be applied by its agent.
    pub(crate) const fn is_waiting(&self) -> bool {
        self.busy > 0
    }

    /// Returns whether anything can time out.
    pub(crate) fn needs_ticks(&self) -> bool {
        self.is_waiting() || !self.blocked.is_empty() || !self.throttled.is_empty()
    }

    /// Returns whether a client has open requests.
    pub(crate) fn owes(&self, conn: Conn) -> bool {
        let client = self.clients.get(&conn);
        client.is_some_and(|client| {
            !client.pipeline.is_empty()
                || !client.reads.queue.is_empty()
                || client.barrier.is_some()
        })
    }

    /// Returns an error text if the agent's backlog is too large to accept another request.
    pub(crate) fn overload(&self, agent: u64) -> Option<String> {
        let size = *self.backlogs.get(&agent)?;
        let most = self.max_backlog;
        (size > most).then(|| {
            format!(
                "{size} bytes already wait for the agent on this server: expected at most {most}"
            )
        })
    }

    fn throttle(&mut self, conn: Conn) {
        self.throttled.insert(conn, self.last);
        self.may_resume.insert(conn);
        self.newly_throttled = Some(conn);
    }

    /// Returns the throttled clients that have room again.
    pub(crate) fn unthrottle(&mut self) -> Vec<Conn> {
        let mut resumed = Vec::new();
        while let Some(conn) = self.may_resume.pop_first() {
            if self
                .throttled
                .get(&conn)
                .is_some_and(|request| !self.must_wait(conn, *request))
            {
                self.throttled.remove(&conn);
                resumed.push(conn);
            }
        }
        resumed
    }

    /// Returns whether a client that was throttled at `request` still has no room.
    fn must_wait(&self, conn: Conn, request: u64) -> bool {
        // A client may send again once its own request has left the agent's backlog, so that
        // another client's flood can't starve it.
        let is_backlogged = |address: BucketAddress| {
            self.backlogs
                .get(&address.agent)
                .is_some_and(|size| *size > self.budget / 2)
        };
        // Reads and barriers throttle a client without a request, so the latest may be another's.
        let is_own = self
            .requests
            .get(request)
            .is_some_and(|(owner, _)| *owner == Some(conn));
        self.clients.get(&conn).is_some_and(|client| {
            !client.pipeline.has_room()
                || !self.has_room_for_reads(conn)
                || is_own && self.waits_at(request).is_some_and(is_backlogged)
                || client.barrier.is_some() && client.pipeline.has_in_flight()
        })
    }

    /// Returns the bucket that has yet to apply a request.
    fn waits_at(&self, request: u64) -> Option<BucketAddress> {
        let address = self.requests.get(request)?.1?;
        self.streams.get(&address)?.has(request).then_some(address)
    }

    /// Forgets a client. Its requests that are in a stream stay until they are applied or time out.
    pub(crate) fn close(&mut self, conn: Conn) {
        let Some(client) = self.clients.remove(&conn) else {
            return;
        };
        self.throttled.remove(&conn);
        self.blocked.remove(&conn);
        self.readers.ready.remove(&conn);
        self.readers.backpressured.remove(&conn);
        for request in client.pipeline.requests() {
            if self.requests.get(request).is_some() && self.waits_at(request).is_none() {
                self.give_up(request);
            }
        }
    }

    /// Abandons a request, and remembers that its reply may still arrive.
    fn give_up(&mut self, request: u64) {
        self.requests.remove(request);
        self.given_up.insert(request);
        if self.given_up.len() > MAX_GIVEN_UP {
            self.given_up.pop_first();
        }
    }

    /// Stops waiting for the deferred reply to a detached request.
    pub(crate) fn abandon(&mut self, request: u64) {
        self.detached.remove(&request);
        self.give_up(request);
    }

    /// Returns whether a request is known to have had an answer from its agent.
    pub(crate) fn was_answered(&self, incarnation: u64, request: u64) -> bool {
        let is_remembered =
            self.given_up.len() < MAX_GIVEN_UP || self.given_up.first() < Some(&request);
        incarnation == self.incarnation
            && self.requests.get(request).is_none()
            && is_remembered
            && !self.given_up.contains(&request)
    }

    fn client(&mut self, conn: Conn) -> &mut Client {
        self.clients.entry(conn).or_insert_with(|| Client {
            agent: None,
            wants: String::new(),
            counts_lines_after: u64::MAX,
            pipeline: Pipeline::new(self.budget),
            reads: Reads::default(),
            barrier: None,
        })
    }

    /// Sets how the reply to a client's next request is presented.
    pub(crate) fn set_style(&mut self, conn: Conn, style: Style) {
        self.client(conn).pipeline.style = style;
    }

    pub(crate) fn count_lines(&mut self, conn: Conn) {
        let last = self.last;
        let client = self.client(conn);
        client.counts_lines_after = client.counts_lines_after.min(last);
    }

    pub(crate) fn counts_lines(&self, conn: Conn, request: u64) -> bool {
        self.clients
            .get(&conn)
            .is_some_and(|client| request > client.counts_lines_after)
    }

    pub(crate) fn knows(&self, conn: Conn) -> bool {
        self.clients.contains_key(&conn)
    }

    pub(crate) fn choose(&mut self, conn: Conn, agent: &str) {
        agent.clone_into(self.client(conn).agent.get_or_insert_default());
    }

    pub(crate) fn agent_of(&self, conn: Conn) -> Option<&str> {
        self.clients.get(&conn)?.agent.as_deref()
    }

    pub(crate) fn wants(&mut self, conn: Conn) -> &mut String {
        &mut self.client(conn).wants
    }

    fn begin(&mut self, conn: Option<Conn>, address: Option<BucketAddress>, length: usize) -> u64 {
        self.last += 1;
        if let Some(conn) = conn {
            let request = self.last;
            let pipeline = &mut self.client(conn).pipeline;
            pipeline.push(request, length);
            if pipeline.is_full() {
                self.throttle(conn);
            }
        }
        self.requests.push(self.last, (conn, address));
        self.last
    }

    /// Opens a request of `length` bytes that the server itself answers later, and returns its
    /// number.
    pub(crate) fn reserve(&mut self, conn: Conn, length: usize) -> u64 {
        self.set_style(conn, Style::default());
        self.begin(Some(conn), None, length)
    }

    /// Queues a reply from the server itself behind the client's open requests. Returns the replies
    /// that are ready to send.
    pub(crate) fn reply(&mut self, conn: Conn, reply: Reply) -> Replies {
        self.set_style(conn, Style::default());
        if self.first_read(conn).is_some() {
            let size = reply.size();
            self.push_read(conn, ReadKind::Reply(reply), size);
            return Vec::new();
        }
        let request = self.begin(Some(conn), None, 0);
        self.complete(request, reply)
    }

    /// Queues the result of a read that bypassed the log behind the client's open requests. Returns
    /// the read's request number, and the replies that are ready to send.
    pub(crate) fn answer(&mut self, conn: Conn, text: Vec<u8>) -> (u64, Replies) {
        let request = self.begin(Some(conn), None, 0);
        (request, self.complete(request, Reply::text(text)))
    }

    pub(crate) fn refuse(&mut self, conn: Conn, code: ErrorCode, why: String) -> Replies {
        self.reply(conn, Reply::Error(code, why))
    }

    /// Returns the address that agents see as the sender of a request.
    pub(crate) const fn sender(&self, request: u64) -> Address {
        Address::new(Origin::Client {
            server: self.server,
            incarnation: self.incarnation,
            request,
        })
    }

    /// Queues a request for a bucket, and returns its request number. `conn` is `None` for the
    /// server's own requests.
    pub(crate) fn submit(
        &mut self,
        now: Instant,
        conn: Option<Conn>,
        message: &Request<'_>,
        address: BucketAddress,
        has_short_reply: bool,
    ) -> u64 {
        let reserved = if has_short_reply {
            0
        } else {
            self.budget / MAX_IN_FLIGHT
        };
        let request = self.begin(conn, Some(address), message.message.len().max(reserved));
        let epoch = self.incarnation;
        let stream = self.streams.entry(address).or_insert_with(|| Stream {
            last: Position { epoch, number: 0 },
            waiting: VecDeque::new(),
            unsent: 0,
            sent: Attempt::default(),
            has_progressed: false,
            led_at: Instant::ZERO,
            payloads: Vec::new(),
            dropped: 0,
        });
        if stream.waiting.is_empty() {
            stream.payloads.reserve(INITIAL_CAPACITY);
            self.busy += 1;
            stream.has_progressed = false;
            stream.sent = Attempt::first(now);
        }
        let start = stream.payloads.len();
        message.write(&mut stream.payloads);
        let length = stream.payloads.len() - start;
        stream.last.number += 1;
        stream.waiting.push_back(Waiting {
            number: stream.last.number,
            request,
            text: (stream.dropped + start as u64, length),
            since: now,
        });
        stream.unsent += 1;
        if stream.unsent == 1 || stream.unsent == FULL_BATCH {
            self.unsent.push(address);
        }
        let backlog = self.backlogs.entry(address.agent).or_default();
        *backlog += length + OVERHEAD;
        if let Some(conn) = conn.filter(|_| *backlog > self.budget) {
            self.throttle(conn);
        }
        request
    }

    /// Appends the unsent requests to `envelopes`, except those that are held back for batching.
    pub(crate) fn flush(&mut self, now: Instant, envelopes: &mut Vec<Envelope>) {
        for address in core::mem::take(&mut self.unsent) {
            let Some(stream) = self.streams.get_mut(&address) else {
                continue;
            };
            let count = stream.unsent;
            if !stream.has_in_flight() {
                stream.sent = Attempt::first(now);
            } else if self.busy >= BATCHING_THRESHOLD && count < FULL_BATCH {
                continue;
            }
            self.send(address, count, envelopes);
        }
    }

    /// Appends a bucket's last `count` waiting requests to `envelopes`, in batches.
    fn send(&mut self, address: BucketAddress, count: usize, envelopes: &mut Vec<Envelope>) {
        let Some(stream) = self.streams.get_mut(&address) else {
            return;
        };
        stream.unsent = 0;
        let stream = &self.streams[&address];
        let skip = stream.waiting.len().saturating_sub(count);
        let before = skip.checked_sub(1).and_then(|at| stream.waiting.get(at));
        let mut after = before.map_or(0, |waiting| waiting.number);
        let mut waiting = stream.waiting.range(skip..).peekable();
        let others = waiting.len().saturating_sub(1);
        let mut more = Vec::with_capacity(MAX_BATCH_BYTES.min(others * OVERHEAD));
        while let Some(first) = waiting.next() {
            let mut last = first;
            let body = stream.text(first);
            more.clear();
            while body.len() + more.len() < MAX_BATCH_BYTES
                && let Some(next) = waiting.next_if(|waiting| waiting.number == last.number + 1)
            {
                more.number(next.request - last.request);
                more.bytes(stream.text(next));
                last = next;
            }
            let mut entry = Vec::with_capacity(body.len() + more.len() + 64);
            Entry::Message(AgentMessage {
                bucket: address.bucket,
                from: Endpoint::Server(self.server),
                at: Position {
                    number: first.number,
                    ..stream.last
                },
                after,
                port: "",
                sender: self.sender(first.request),
                body,
                more: (last.number - first.number, &more),
                wants_relay: self.relays.contains(address.agent),
            })
            .write(&mut entry);
            after = last.number;
            envelopes.push(Envelope {
                to: Endpoint::Agent(address),
                content: Content::Entry(entry),
            });
        }
    }

    /// Retransmits all requests that wait for a bucket.
    pub(crate) fn send_all(
        &mut self,
        now: Instant,
        address: BucketAddress,
        envelopes: &mut Vec<Envelope>,
    ) {
        if let Some(stream) = self.streams.get_mut(&address) {
            stream.sent = Attempt::first(now);
        }
        self.send(address, usize::MAX, envelopes);
    }

    /// Completes requests with their replies, given as (server incarnation, request number, reply).
    /// Ignores replies to other incarnations. Returns the replies that are ready to send.
    pub(crate) fn handle_answers(&mut self, answers: Vec<(u64, u64, Reply)>) -> Replies {
        let mut sends = Vec::with_capacity(answers.len());
        for (incarnation, request, reply) in answers {
            if incarnation == self.incarnation {
                self.complete_into(request, reply, &mut sends);
            }
        }
        sends
    }

    /// Acknowledges a reply from a bucket's outbox. Returns whether the reply is the next in the
    /// bucket's stream to this server, rather than a duplicate or out of order.
    pub(crate) fn receive(
        &mut self,
        from: BucketAddress,
        (at, after): (Position, u64),
        envelopes: &mut Vec<Envelope>,
    ) -> bool {
        let known = self.answered.entry(from).or_default();
        if known.epoch != at.epoch {
            // Forgetting the old epoch is safe: a duplicate reply finds no open request.
            *known = Position { number: 0, ..at };
        }
        let is_new = known.admit(at, after);
        envelopes.push(Envelope {
            to: Endpoint::Agent(from),
            content: Content::Ack {
                by: Endpoint::Server(self.server),
                at: *known,
            },
        });
        is_new
    }

    /// Notes the answer to a request, and returns everything that clients may be sent now.
    fn complete(&mut self, request: u64, reply: Reply) -> Replies {
        let mut sends = Vec::new();
        self.complete_into(request, reply, &mut sends);
        sends
    }

    fn complete_into(&mut self, request: u64, reply: Reply, sends: &mut Replies) {
        let Some((conn, address)) = self.requests.get(request).copied() else {
            return;
        };
        if let Some(address) = address
            && let Some(stream) = self.streams.get_mut(&address)
            && let Some(length) = stream.remove(request)
        {
            stream.sent.reset();
            stream.has_progressed |= !matches!(reply, Reply::Error(..));
            stream.unsent = stream.unsent.min(stream.waiting.len());
            if stream.waiting.is_empty() {
                self.busy -= 1;
            } else if !stream.has_in_flight() {
                self.unsent.push(address);
            }
            if let btree_map::Entry::Occupied(mut backlog) = self.backlogs.entry(address.agent) {
                let before = *backlog.get();
                *backlog.get_mut() -= length + OVERHEAD;
                if (*backlog.get()..before).contains(&(self.budget / 2)) {
                    self.may_resume.extend(self.throttled.keys());
                }
                if *backlog.get() == 0 {
                    backlog.remove();
                }
            }
        }
        let detached = self.detached.get(&request).copied();
        match reply {
            Reply::Text(Some(_)) | Reply::AgentError { .. } | Reply::Handled | Reply::OneWay => {
                self.requests.remove(request)
            }
            Reply::Text(None)
                if detached.is_some() || conn.is_some_and(|conn| self.knows(conn)) => {}
            Reply::Text(None) | Reply::Error(..) => self.give_up(request),
        }
        if let Some(client) = detached {
            if reply != Reply::Text(None) {
                self.detached.remove(&request);
            }
            return self.detached_replies.push((client, request, reply));
        }
        let Some(conn) = conn else {
            return self.own.push((request, reply));
        };
        let Some(Client {
            pipeline,
            barrier,
            reads,
            ..
        }) = self.clients.get_mut(&conn)
        else {
            return;
        };
        if self.throttled.contains_key(&conn) {
            self.may_resume.insert(conn);
        }
        if !reads.queue.is_empty() {
            self.readers.ready.insert(conn);
        }
        if matches!(reply, Reply::Text(None)) {
            pipeline.defer(request, self.ticks);
            while let Some(evicted) = self.client(conn).pipeline.evict(0) {
                self.give_up(evicted);
            }
            return;
        }
        let issued = barrier
            .as_mut()
            .and_then(|barrier| barrier.note_reply(request, &reply));
        if let Some((ids, issuer)) = issued.zip(address) {
            self.issued.insert(issuer.agent, ids);
            pipeline.cancel(request);
        } else {
            pipeline.complete(request, self.ticks, reply);
        }
        while let Some((request, reply)) = pipeline.pop() {
            sends.push((conn, request, reply));
        }
        if pipeline.is_blocked() {
            self.blocked.insert(conn);
        }
    }

    /// Fails the deferred requests, which an agent has handled but not answered, once they have
    /// held up their connection for `timeout` ticks. Returns what clients may be sent now, and the
    /// agents that have not answered.
    pub(crate) fn tick_deferred(
        &mut self,
        timeout: u64,
        is_backpressured: impl Fn(Conn) -> bool,
    ) -> (Replies, BTreeSet<u64>) {
        self.ticks += 1;
        let deadline = self.ticks.saturating_sub(timeout);
        let why = Unanswered::Deferred.text();
        let error = || Reply::Error(ErrorCode::Uncertain, why.into());
        let mut sends = Vec::new();
        let mut overdue = Vec::new();
        let mut evicted = Vec::new();
        let mut held_up = core::mem::take(&mut self.blocked);
        held_up.extend(self.throttled.keys());
        for conn in held_up {
            self.readers.ready.insert(conn);
            let Some(Client { pipeline, .. }) = self.clients.get_mut(&conn) else {
                continue;
            };
            if !is_backpressured(conn) {
                // Evicted requests have lost their numbers, so use 0, which no request has.
                sends.extend((0..pipeline.take_evicted()).map(|_| (conn, 0, error())));
                sends.extend(
                    from_fn(|| pipeline.pop()).map(|(request, reply)| (conn, request, reply)),
                );
            }
            if self.throttled.contains_key(&conn) {
                self.may_resume.insert(conn);
                evicted.extend(from_fn(|| pipeline.evict(deadline)));
            }
            overdue.extend(pipeline.overdue(deadline));
            if pipeline.is_blocked() {
                self.blocked.insert(conn);
            }
        }
        let agent_of = |request: &u64| Some(self.requests.get(*request)?.1?.agent);
        let agents = overdue
            .iter()
            .chain(&evicted)
            .filter_map(agent_of)
            .collect();
        for request in evicted {
            self.give_up(request);
        }
        for request in overdue {
            self.complete_into(request, error(), &mut sends);
        }
        (sends, agents)
    }

    /// Handles a bucket's acknowledgement of this server's requests. It matters only if the bucket
    /// has seen a higher epoch from this server, as when the clock went back across a restart. The
    /// bucket has then ignored all requests, so they are resent in a still higher epoch.
    pub(crate) fn handle_ack(
        &mut self,
        address: BucketAddress,
        at: Position,
        envelopes: &mut Vec<Envelope>,
    ) {
        if let Some(stream) = self.streams.get_mut(&address)
            && at.epoch > stream.last.epoch
        {
            stream.last.epoch = at.epoch + 1;
            self.send(address, usize::MAX, envelopes);
        }
    }

    /// Fails the requests to a bucket up to position `at` as uncertain. They were applied, but the
    /// local replica installed a snapshot that covers them, and so never computed their replies. A
    /// request stays open if this server has asked the leader to send the reply.
    pub(crate) fn skip(&mut self, address: BucketAddress, at: Position) -> Replies {
        let stream = self.streams.get(&address);
        let stream = stream.filter(|stream| stream.last.epoch == at.epoch);
        let waiting = stream.into_iter().flat_map(|stream| &stream.waiting);
        let skipped = waiting.take_while(|waiting| {
            waiting.number <= at.number && !self.relays.covers(address.agent, waiting.request)
        });
        let skipped: Vec<_> = skipped.map(|waiting| waiting.request).collect();
        let why = Unanswered::Missed.text();
        let error = Reply::Error(ErrorCode::Uncertain, why.into());
        let complete = |request| self.complete(request, error.clone());
        skipped.into_iter().flat_map(complete).collect()
    }

    /// Gives all open requests the short timeout of an agent without a leader, because their
    /// replies may never arrive.
    pub(crate) const fn mark_replies_maybe_missed(&mut self) {
        self.maybe_missed = self.last;
    }

    /// Fails all open requests to the `removed` agents, and drops their streams.
    pub(crate) fn forget(&mut self, removed: &BTreeSet<u64>) -> Replies {
        let is_removed = |address: &BucketAddress| removed.contains(&address.agent);
        let requests = self.requests.iter();
        let requests =
            requests.filter(|(_, (_, address))| address.as_ref().is_some_and(is_removed));
        let requests: Vec<_> = requests.map(|(request, _)| request).collect();
        let error = Reply::Error(ErrorCode::Uncertain, "the agent was removed".into());
        let complete = |request| self.complete(request, error.clone());
        let replies = requests.into_iter().flat_map(complete).collect();
        self.streams.retain(|address, _| !is_removed(address));
        self.issued.retain(|agent, _| !removed.contains(agent));
        self.answered.retain(|address, _| !is_removed(address));
        replies
    }

    /// Returns the buckets that have waiting requests.
    pub(crate) fn addresses(&self) -> Vec<BucketAddress> {
        let waiting = self
            .streams
            .iter()
            .filter(|(_, stream)| !stream.waiting.is_empty());
        waiting.map(|(address, _)| *address).collect()
    }

    /// Fails a bucket's requests that have timed out, or else retransmits them if that is due.
    /// Returns the replies that are ready to send.
    pub(crate) fn tick(
        &mut self,
        now: Instant,
        address: BucketAddress,
        availability: Availability,
        timeout: Duration,
        envelopes: &mut Vec<Envelope>,
    ) -> Replies {
        let Some(stream) = self.streams.get_mut(&address) else {
            return Vec::new();
        };
        if availability == Availability::Deciding {
            stream.led_at = now;
        }
        // While a quorum is up, a brief loss of the leader must not fail requests that have already
        // waited longer than the short timeout.
        let may_recover = now.since(stream.led_at.max(self.last_hello_at)) < timeout;
        let is_late = |waiting: &&Waiting| {
            let may_succeed = match availability {
                Availability::Deciding => waiting.request > self.maybe_missed,
                Availability::NoLeader => may_recover,
                Availability::NoQuorum => false,
            };
            now.since(waiting.since)
                >= timeout.times(if may_succeed {
                    LEADER_TIMEOUT_FACTOR
                } else {
                    1
                })
        };
        let late = stream.waiting.iter().take_while(is_late);
        let late: Vec<_> = late.map(|waiting| waiting.request).collect();
        if core::mem::take(&mut stream.has_progressed) {
            stream.sent = Attempt::first(now);
        }
        if late.is_empty() && stream.sent.is_late(now, RESEND_TIMEOUT) {
            stream.sent.repeat(now);
            self.send(address, usize::MAX, envelopes);
        }
        let why = availability.timeout_reason();
        let error = Reply::Error(ErrorCode::Uncertain, why.into());
        let complete = |request| self.complete(request, error.clone());
        late.into_iter().flat_map(complete).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Flushes the gateway, and returns the concatenated payloads of each batch.
    fn messages(gateway: &mut Gateway) -> Vec<Vec<u8>> {
        let mut envelopes = Vec::new();
        gateway.flush(Instant::ZERO, &mut envelopes);
        let payloads = |envelope: Envelope| {
            let Content::Entry(entry) = envelope.content else {
                panic!("{envelope:?}");
            };
            let Some(Entry::Message(mut message)) = Entry::read(&mut &*entry) else {
                panic!("{entry:?}");
            };
            let mut payloads = message.body.to_vec();
            while message.advance().is_some() {
                payloads.extend(message.body);
            }
            payloads
        };
        envelopes.into_iter().map(payloads).collect()
    }

    fn submit(gateway: &mut Gateway, agent: usize, text: &[u8]) -> u64 {
        let agent = agent as u64;
        let bucket = 0;
        gateway.submit(
            Instant::ZERO,
            None,
            &Request::new(crate::request::Header::None, text),
            BucketAddress { agent, bucket },
            false,
        )
    }

    #[test]
    fn requests_are_batched_while_many_buckets_are_busy() {
        for addresses in [
            BATCHING_THRESHOLD - 1,
            BATCHING_THRESHOLD,
            BATCHING_THRESHOLD + 1,
        ] {
            let gateway = &mut Gateway::new(0, 1, &Limits::default());
            let first: Vec<_> = (0..addresses)
                .map(|agent| submit(gateway, agent, b"a"))
                .collect();
            assert_eq!(messages(gateway).len(), addresses);
            submit(gateway, 0, b"b");
            if addresses < BATCHING_THRESHOLD {
                assert_eq!(messages(gateway), [b"b"]);
                continue;
            }
            assert!(messages(gateway).is_empty());
            submit(gateway, 0, b"c");
            gateway.handle_answers([(1, first[0], Reply::Text(None))].into());
            assert_eq!(messages(gateway), [b"bc"]);
            for _ in 1..FULL_BATCH {
                submit(gateway, 0, b"d");
                assert!(messages(gateway).is_empty());
            }
            submit(gateway, 0, b"d");
            assert_eq!(messages(gateway), [[b'd'; FULL_BATCH]]);
        }
    }
}
