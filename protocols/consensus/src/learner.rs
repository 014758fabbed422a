//! The learner: requests decided slots (committed log entries) that a server missed from peers, and
//! sends them to others.
//!
//! The leader broadcasts each decision. A server that finds a gap, or connects to a peer that is
//! ahead, requests ranges of slots until it has caught up. While it is not connected to a leader,
//! it polls its peers round-robin. Compacted slots arrive as a snapshot.

use crate::attempt::with_backoff;
use crate::log::Log;
use crate::output::{Message, Outbox};
use crate::value::Value;
use chatroom_machine::{Duration, Instant};

/// The target size of one reply to a server that is catching up, in bytes. That server then
/// requests more.
pub const MAX_ANSWER: usize = 512 << 10;

/// The request for missing slots. There is one at a time.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Learner {
    /// The peer that was asked, and when.
    asked: Option<(u32, Instant)>,
    /// How many peers in a row gave no answer in time.
    failures: u32,
    /// The peer last polled; peers are polled in turn.
    polled: usize,
}

impl Learner {
    pub(crate) const fn is_waiting(&self) -> bool {
        self.asked.is_some()
    }

    pub(crate) fn has_asked(&self, peer: u32) -> bool {
        self.asked.is_some_and(|(asked, _)| asked == peer)
    }

    /// Records that a catch-up request was sent to `peer`.
    pub(crate) const fn ask(&mut self, now: Instant, peer: u32) {
        self.asked = Some((peer, now));
    }

    /// Gives a peer more time for its answer, which has begun to arrive.
    pub(crate) fn extend(&mut self, now: Instant, peer: u32) {
        if self.has_asked(peer) {
            self.asked = Some((peer, now));
        }
    }

    /// Called when a peer's answer is complete.
    pub(crate) fn end(&mut self, peer: u32) {
        if self.has_asked(peer) {
            self.asked = None;
            self.failures = 0;
        }
    }

    /// Cancels the catch-up request to a peer that has disconnected.
    pub(crate) fn forget(&mut self, peer: u32) {
        self.asked.take_if(|(asked, _)| *asked == peer);
    }

    /// Abandons the catch-up request if it has timed out. `pause` is the timeout before backoff.
    pub(crate) fn tick(&mut self, now: Instant, pause: Duration) {
        let pause = with_backoff(pause, self.failures);
        if self
            .asked
            .is_some_and(|(_, since)| now.since(since) >= pause)
        {
            self.asked = None;
            self.failures += 1;
        }
    }

    /// Returns the next peer to poll, of those for which `is_up` holds.
    pub(crate) fn next(&mut self, count: usize, is_up: impl Fn(usize) -> bool) -> Option<u32> {
        let mut next = (1..=count).map(|step| (self.polled + step) % count);
        self.polled = next.find(|peer| is_up(*peer))?;
        u32::try_from(self.polled).ok()
    }
}

/// Sends decided slots, up to a limit, to a peer that requests them. The peer then requests the
/// next ones.
#[cold]
pub(crate) fn send_decided<V: Value>(out: &mut Outbox<V>, log: &Log<V>, peer: u32, from: u64) {
    let mut bytes = 0;
    let whole = log.range(from).zip(from..log.frontier());
    for ((slot, value), _) in whole {
        if bytes >= MAX_ANSWER {
            break;
        }
        bytes += value.size();
        let value = value.clone();
        out.send(peer, Message::Chosen(slot, value));
    }
}
