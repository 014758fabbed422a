//! Paces the requests to an agent whose backlog exceeds what a leader can queue.
//!
//! Backpressure bounds what each client and each kind of call adds to a backlog, but their sum can
//! be larger. A leader would drop the excess, and its streams would wait for ever longer timeouts.

use super::RequestTracker;
use super::streams::MAX_BATCH_BYTES;
use crate::agent::BucketAddress;
use crate::envelope::Envelope;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use chatroom_machine::Instant;

impl RequestTracker {
    /// Like [`flush`](Self::flush), but keeps at most half of the budget in flight to each group of
    /// such an agent.
    pub(crate) fn flush_paced(
        &mut self,
        now: Instant,
        group_of: impl Fn(BucketAddress) -> Option<usize>,
        envelopes: &mut Vec<Envelope>,
    ) {
        let is_crowded =
            |agent| self.held_back.contains(&agent) || self.backlog(agent) > self.budget;
        let agents = self.unsent.iter().map(|address| address.agent);
        let mut crowded: Vec<_> = agents.filter(|agent| is_crowded(*agent)).collect();
        crowded.sort_unstable();
        crowded.dedup();
        self.unsent
            .retain(|address| !crowded.contains(&address.agent));
        self.flush(now, envelopes);
        for agent in crowded {
            self.send_in_turn(now, agent, &group_of, envelopes);
        }
    }

    /// Sends an agent's oldest unsent requests, as far as their groups have room.
    fn send_in_turn(
        &mut self,
        now: Instant,
        agent: u64,
        group_of: impl Fn(BucketAddress) -> Option<usize>,
        envelopes: &mut Vec<Envelope>,
    ) {
        let [first, last] = [0, u16::MAX].map(|bucket| BucketAddress { agent, bucket });
        let mut in_flight = BTreeMap::<_, usize>::new();
        let mut turns = Vec::new();
        for (&address, stream) in self.streams.range(first..=last) {
            *in_flight.entry(group_of(address)).or_default() += stream.bytes_in_flight();
            if !self.is_batching(stream) {
                turns.extend(
                    stream
                        .unsent()
                        .next()
                        .map(|(request, _)| (request, address)),
                );
            }
        }
        turns.sort_unstable();
        self.held_back.remove(&agent);
        for (_, address) in turns {
            let stream = &self.streams[&address];
            let bytes = in_flight.entry(group_of(address)).or_default();
            // A small request need not wait behind the large ones of other buckets.
            let mut spare = if stream.has_in_flight() {
                0
            } else {
                MAX_BATCH_BYTES
            };
            let fitting = stream.unsent().take_while(|&(_, length)| {
                let fits = *bytes <= self.budget / 2 || length <= spare;
                spare = spare.saturating_sub(length);
                *bytes += if fits { length } else { 0 };
                fits
            });
            let count = fitting.count();
            if count < stream.unsent {
                self.held_back.insert(agent);
            }
            self.send_next(now, address, count, envelopes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::Reply;
    use crate::request::{Header, Request};
    use chatroom_core::Limits;
    use proptest::prelude::*;

    proptest! {
        /// No time passes, so nothing is retransmitted.
        #[test]
        fn a_backlog_drains_within_its_budget(
            requests in prop::collection::vec((0..4u16, 20_000..40_000usize), 20..100),
        ) {
            let limits = Limits { lag: 1 << 20, ..Limits::default() };
            let mut tracker = RequestTracker::new(0, 1, &limits);
            for &(bucket, length) in &requests {
                let text = alloc::vec![0; length];
                let address = BucketAddress { agent: 1, bucket };
                tracker.submit(Instant::ZERO, None, &Request::new(Header::None, &text), address, true);
            }
            while tracker.is_waiting() {
                let is_crowded = tracker.backlog(1) > tracker.budget;
                tracker.flush_paced(Instant::ZERO, |_| Some(0), &mut Vec::new());
                let streams = tracker.streams.values();
                let bytes: usize = streams.clone().map(|stream| stream.bytes_in_flight()).sum();
                prop_assert!(!is_crowded || bytes <= tracker.budget / 2 + 41_000);
                let sent = streams.filter(|stream| stream.has_in_flight());
                let oldest = sent.map(|stream| stream.waiting[0].request).min();
                tracker.complete(oldest.expect("a request in flight"), Reply::Handled);
            }
        }
    }
}
