//! Retransmits or fails the requests that have waited too long.

use super::clients::Client;
use super::streams::Waiting;
use super::{Replies, RequestTracker};
use crate::agent::BucketAddress;
use crate::envelope::Envelope;
use crate::message::RESEND_TIMEOUT;
use crate::reasons::Unanswered;
use crate::reply::Reply;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use chatroom_consensus::Attempt;
use chatroom_core::ErrorCode;
use chatroom_machine::{Conn, Duration, Instant};
use core::iter::from_fn;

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

impl RequestTracker {
    /// Returns whether anything can time out.
    pub(crate) fn needs_ticks(&self) -> bool {
        self.is_waiting() || !self.blocked.is_empty() || !self.throttled.is_empty()
    }

    /// Gives all open requests the short timeout of an agent without a leader, because their
    /// replies may never arrive.
    pub(crate) const fn mark_replies_maybe_missed(&mut self) {
        self.maybe_missed = self.last;
    }

    /// Fails a bucket's requests that have timed out, or else retransmits them if that is due.
    /// Returns the replies that are ready to send.
    pub(crate) fn tick(
        &mut self,
        now: Instant,
        address: BucketAddress,
        availability: Availability,
        (short, long): (Duration, Duration),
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
        let may_recover = now.since(stream.led_at.max(self.last_hello_at)) < short;
        let is_late = |waiting: &&Waiting| {
            let may_succeed = match availability {
                Availability::Deciding => waiting.request > self.maybe_missed,
                Availability::NoLeader => may_recover,
                Availability::NoQuorum => false,
            };
            now.since(waiting.since) >= if may_succeed { long } else { short }
        };
        let late = stream.waiting.iter().take_while(is_late);
        let late: Vec<_> = late.map(|waiting| waiting.request).collect();
        if core::mem::take(&mut stream.has_progressed) {
            stream.sent = Attempt::first(now);
        }
        if late.is_empty() && stream.sent.is_late(now, RESEND_TIMEOUT) {
            stream.sent.repeat(now);
            self.resend(address, envelopes);
        }
        let why = availability.timeout_reason();
        let error = Reply::Error(ErrorCode::Uncertain, why.into());
        let complete = |request| self.complete(request, error.clone());
        late.into_iter().flat_map(complete).collect()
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
}
