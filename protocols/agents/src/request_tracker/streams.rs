//! Numbers, batches and sends requests.
//!
//! This server's requests to one bucket form a stream, in which each request has an epoch and a
//! sequence number. The epoch starts as the server's incarnation, because a restart loses the
//! sequence numbers.

use super::{MAX_IN_FLIGHT, OVERHEAD, RequestTracker};
use crate::agent::BucketAddress;
use crate::codec::Write;
use crate::envelope::{Content, Envelope};
use crate::message::{AgentMessage, Endpoint, Entry, Position};
use crate::request::Request;
use crate::window::find;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use chatroom_consensus::Attempt;
use chatroom_machine::{Conn, Instant};
use core::ops::Range;

/// The size in bytes at which a batch of requests to one key bucket is closed.
pub(super) const MAX_BATCH_BYTES: usize = 16 << 10;
/// The initial capacity in bytes of a stream's payload buffer. Growing it from empty would cost
/// more than handling the requests.
const INITIAL_CAPACITY: usize = 1_000;
/// Once this many buckets have requests in flight, a bucket's new requests are batched until its
/// earlier ones are answered. Otherwise a client that alternates between many agents would use a
/// log slot for nearly every request.
const BATCHING_THRESHOLD: usize = 8;
/// A batch with this many requests is sent without waiting for earlier ones to be answered.
const FULL_BATCH: usize = 64;

/// This server's requests to one bucket that are not yet known to be applied.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) last: Position,
    /// The requests, in ascending order of both sequence number and request number.
    pub(crate) waiting: VecDeque<Waiting>,
    /// How many requests at the end of `waiting` have not been sent yet.
    pub(super) unsent: usize,
    pub(super) sent: Attempt,
    /// Whether a request was applied since the last tick. If so, the other requests are probably
    /// queued rather than lost, and are not retransmitted yet.
    pub(super) has_progressed: bool,
    /// The time of the last tick at which the agent had a leader or was electing one.
    pub(super) led_at: Instant,
    /// The requests' payloads, concatenated. `dropped` bytes have been removed from the front.
    payloads: Vec<u8>,
    dropped: u64,
}

/// A request that its bucket is not yet known to have applied.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) number: u64,
    pub(super) request: u64,
    /// The payload's offset and length in [`Stream::payloads`]. The offset includes dropped bytes.
    text: (u64, usize),
    pub(super) since: Instant,
}

impl Stream {
    fn has(&self, request: u64) -> bool {
        find(&self.waiting, request, |waiting| waiting.request).is_some()
    }

    fn text(&self, of: &Waiting) -> &[u8] {
        &self.payloads[(of.text.0 - self.dropped) as usize..][..of.text.1]
    }

    /// Returns whether any waiting request has been sent.
    pub(super) fn has_in_flight(&self) -> bool {
        self.waiting.len() > self.unsent
    }

    pub(super) fn bytes_in_flight(&self) -> usize {
        let last = (self.waiting.len() - self.unsent).checked_sub(1);
        last.map_or(0, |last| {
            let (offset, length) = self.waiting[last].text;
            (offset - self.waiting[0].text.0) as usize + length
        })
    }

    /// Returns the number and the length of each unsent request.
    pub(super) fn unsent(&self) -> impl Iterator<Item = (u64, usize)> {
        let unsent = self.waiting.range(self.waiting.len() - self.unsent..);
        unsent.map(|waiting| (waiting.request, waiting.text.1))
    }

    /// Removes the message of a request, and returns its length.
    pub(super) fn remove(&mut self, request: u64) -> Option<usize> {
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

impl RequestTracker {
    /// Returns whether any request has yet to be applied by its agent.
    pub(crate) const fn is_waiting(&self) -> bool {
        self.busy > 0
    }

    /// Returns the bucket that has yet to apply a request.
    pub(super) fn waits_at(&self, request: u64) -> Option<BucketAddress> {
        let address = self.requests.get(request)?.1?;
        self.streams.get(&address)?.has(request).then_some(address)
    }

    /// Returns the buckets that have waiting requests.
    pub(crate) fn addresses(&self) -> Vec<BucketAddress> {
        let waiting = self
            .streams
            .iter()
            .filter(|(_, stream)| !stream.waiting.is_empty());
        waiting.map(|(address, _)| *address).collect()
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
            let stream = self.streams.get(&address);
            if let Some(stream) = stream.filter(|stream| !self.is_batching(stream)) {
                self.send_next(now, address, stream.unsent, envelopes);
            }
        }
    }

    pub(super) fn is_batching(&self, stream: &Stream) -> bool {
        stream.has_in_flight() && self.busy >= BATCHING_THRESHOLD && stream.unsent < FULL_BATCH
    }

    /// Sends the first `count` of a bucket's unsent requests.
    pub(super) fn send_next(
        &mut self,
        now: Instant,
        address: BucketAddress,
        count: usize,
        envelopes: &mut Vec<Envelope>,
    ) {
        if let Some(stream) = self.streams.get_mut(&address) {
            if !stream.has_in_flight() {
                stream.sent = Attempt::first(now);
            }
            let first = stream.waiting.len() - stream.unsent;
            stream.unsent -= count;
            self.send(address, first..first + count, envelopes);
        }
    }

    /// Sends all of a bucket's waiting requests, unless the unsent ones must wait for their turn.
    pub(super) fn resend(&mut self, address: BucketAddress, envelopes: &mut Vec<Envelope>) {
        if let Some(stream) = self.streams.get_mut(&address) {
            if !self.held_back.contains(&address.agent) {
                stream.unsent = 0;
            }
            let count = stream.waiting.len() - stream.unsent;
            self.send(address, 0..count, envelopes);
        }
    }

    /// Appends some of a bucket's waiting requests to `envelopes`, in batches.
    fn send(&self, address: BucketAddress, range: Range<usize>, envelopes: &mut Vec<Envelope>) {
        let stream = &self.streams[&address];
        let before = range
            .start
            .checked_sub(1)
            .and_then(|at| stream.waiting.get(at));
        let mut after = before.map_or(0, |waiting| waiting.number);
        let mut waiting = stream.waiting.range(range).peekable();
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
        self.resend(address, envelopes);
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
            self.resend(address, envelopes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::Reply;
    use chatroom_core::Limits;

    /// Flushes the tracker, and returns the concatenated payloads of each batch.
    fn messages(tracker: &mut RequestTracker) -> Vec<Vec<u8>> {
        let mut envelopes = Vec::new();
        tracker.flush(Instant::ZERO, &mut envelopes);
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

    fn submit(tracker: &mut RequestTracker, agent: usize, text: &[u8]) -> u64 {
        let agent = agent as u64;
        let bucket = 0;
        tracker.submit(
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
            let tracker = &mut RequestTracker::new(0, 1, &Limits::default());
            let first: Vec<_> = (0..addresses)
                .map(|agent| submit(tracker, agent, b"a"))
                .collect();
            assert_eq!(messages(tracker).len(), addresses);
            submit(tracker, 0, b"b");
            if addresses < BATCHING_THRESHOLD {
                assert_eq!(messages(tracker), [b"b"]);
                continue;
            }
            assert!(messages(tracker).is_empty());
            submit(tracker, 0, b"c");
            tracker.handle_answers([(1, first[0], Reply::Text(None))].into());
            assert_eq!(messages(tracker), [b"bc"]);
            for _ in 1..FULL_BATCH {
                submit(tracker, 0, b"d");
                assert!(messages(tracker).is_empty());
            }
            submit(tracker, 0, b"d");
            assert_eq!(messages(tracker), [[b'd'; FULL_BATCH]]);
        }
    }
}
