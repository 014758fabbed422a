//! Tracks the requests of a server's clients from submission to reply. The server gives each
//! request a sequence number, and retransmits it to the agent until it is applied or times out.

mod backpressure;
mod barrier;
mod clients;
mod pacing;
mod pipeline;
pub(crate) mod reads;
mod relay;
mod replies;
mod streams;
mod timeouts;

pub(crate) use timeouts::Availability;

use crate::agent::{Address, BucketAddress, Origin};
use crate::message::Position;
use crate::reply::{Reply, Style};
use crate::window::Window;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use chatroom_core::Limits;
use chatroom_machine::{Conn, Instant};
use clients::Client;
use core::ops::Range;
use reads::Readers;
use relay::Relays;
use streams::Stream;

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

/// Replies that are ready to send, as (connection, request number, reply).
pub(crate) type Replies = Vec<(Conn, u64, Reply)>;

/// The open requests of this server's clients, and their streams to the agents' buckets.
#[derive(Debug, Default)]
pub(crate) struct RequestTracker {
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
    /// snapshot or new cluster metadata while they were open. They always get the short timeout.
    maybe_missed: u64,
    pub(crate) streams: BTreeMap<BucketAddress, Stream>,
    /// How many streams have waiting requests.
    busy: usize,
    /// The buckets with unsent requests, for the next [`flush`](Self::flush) to consider.
    pub(crate) unsent: Vec<BucketAddress>,
    /// The agents with requests that wait for room among those in flight.
    held_back: BTreeSet<u64>,
    /// The position of the last reply received from each bucket, for deduplication.
    answered: BTreeMap<BucketAddress, Position>,
    /// The total size in bytes of waiting requests, by agent id. Agents without any have no entry.
    backlogs: BTreeMap<u64, usize>,
    /// The requests for which their clients wait because disk space is short, each with the bytes by
    /// which it grows its store. At most one for each client.
    paced: BTreeMap<u64, usize>,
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

impl RequestTracker {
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

    /// Returns the address that agents see as the sender of a request.
    pub(crate) const fn sender(&self, request: u64) -> Address {
        Address::new(Origin::Client {
            server: self.server,
            incarnation: self.incarnation,
            request,
        })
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
}
