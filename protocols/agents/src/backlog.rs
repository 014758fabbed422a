//! Outgoing traffic that waits for room on the link to one peer.
//!
//! The node closes a link whose send queue exceeds [`Limits::lag`](chatroom_core::Limits::lag). So
//! a server keeps that queue short, and holds further traffic here, in per-agent queues called
//! lanes, which are served round-robin. The peer sends no credits; it only has to read.
//!
//! - Envelopes and Paxos proposals wait in a lane. If it is full they are dropped, and their sender
//!   retransmits them.
//! - Missed slots, snapshots and promises can be large, so the peer's request waits instead of the
//!   response. A later request of the same kind for the same group replaces it.
//! - Other messages between replicas are small, and wait in a lane. Tables and announcements wait
//!   ahead of all lanes. Neither may be dropped, so the link is closed if they overflow.
//! - Nor may the packets of tunnels, which carry other pairs' sessions. Each tunnel's ends limit
//!   how much of it is under way.

use crate::keys::{GroupId, hash, mix};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use chatroom_core::PEER_TEXT;

/// How many bytes a lane may send before the next lane is served.
const QUANTUM: usize = 16 << 10;
/// How many agents may each have one answer to a catch-up request waiting.
const MAX_CATCH_UPS: usize = 4;
/// How many leading bytes of an envelope or proposal are hashed to detect duplicates. They contain
/// all of its sequence numbers, and so identify it.
const HEADER: usize = 128;

/// Identifies a FIFO queue in the backlog. Each agent has separate lanes for consensus and for
/// envelopes, so that a flood of envelopes does not delay commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    Replicas {
        agent: u64,
    },
    Envelopes {
        agent: u64,
    },
    /// The packets of all tunnels that use the link.
    Tunnels,
}

/// A replica's request whose answer may be large.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Request {
    pub(crate) agent: u64,
    pub(crate) group: GroupId,
    /// Whether this is a Paxos prepare rather than a catch-up request. Prepares have their own
    /// limit, so that an election never waits for a snapshot transfer.
    pub(crate) is_prepare: bool,
}

/// The traffic that waits for room on the link to one peer.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// Encoded items that precede all lanes.
    first: VecDeque<Vec<u8>>,
    /// The lanes that have items. An empty lane is removed.
    lanes: BTreeMap<Lane, Queue>,
    /// The round-robin order of the lanes. `turn_bytes` counts what the first lane has sent in its
    /// turn.
    turns: VecDeque<Lane>,
    turn_bytes: usize,
    /// The total size of all items in bytes.
    bytes: usize,
    /// The peer's requests that wait, as they were encoded, and their order of arrival.
    requests: BTreeMap<Request, Vec<u8>>,
    request_order: VecDeque<Request>,
    /// For each lane that holds a catch-up response, how many more items must be sent to finish it.
    catch_ups: BTreeMap<Lane, usize>,
}

#[derive(Debug, Default)]
struct Queue {
    items: VecDeque<Vec<u8>>,
    bytes: usize,
    /// The fingerprints of the queued items that their senders retransmit, so that a slow link
    /// carries no duplicates.
    repeatable: BTreeSet<u64>,
}

fn fingerprint(item: &[u8]) -> u64 {
    mix(hash(&item[..item.len().min(HEADER)]), item.len() as u64)
}

impl Backlog {
    pub(crate) const fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Returns whether so much undroppable traffic has piled up that the link should be closed. The
    /// bound allows for a single response or table, which may be far larger than a small `lag`, the
    /// limit in bytes on the link's send queue.
    pub(crate) const fn has_overflowed(&self, lag: usize) -> bool {
        self.bytes / 2 > lag + PEER_TEXT
    }

    /// Adds items that overtake all lanes.
    pub(crate) fn push_first(&mut self, items: Vec<u8>) {
        self.bytes += items.len();
        self.first.push_back(items);
    }

    /// Adds items that start or end sessions between replicas. They are sent after all queued
    /// messages between replicas, and before all later ones.
    pub(crate) fn push_barrier(&mut self, items: Vec<u8>) {
        self.lanes.retain(|lane, queue| {
            if let Lane::Replicas { .. } = lane {
                self.first.append(&mut queue.items);
            }
            !queue.items.is_empty()
        });
        self.turns.retain(|lane| self.lanes.contains_key(lane));
        self.catch_ups.clear();
        self.push_first(items);
    }

    /// Adds an item that must arrive unless the link closes.
    pub(crate) fn push(&mut self, lane: Lane, item: Vec<u8>) {
        let queue = self.lanes.entry(lane).or_default();
        if queue.items.is_empty() {
            self.turns.push_back(lane);
        }
        queue.bytes += item.len();
        self.bytes += item.len();
        queue.items.push_back(item);
    }

    /// Adds an item that its sender retransmits. Drops it if a copy is queued or its lane is full.
    pub(crate) fn offer(&mut self, lane: Lane, item: Vec<u8>, lag: usize) {
        // When others have taken all the room, an agent with little traffic still loses nothing.
        let share = if self.bytes < lag / 2 {
            lag / 4
        } else {
            lag / 4 / self.lanes.len().max(4)
        };
        let queue = self.lanes.entry(lane).or_default();
        if queue.bytes <= share && queue.repeatable.insert(fingerprint(&item)) {
            self.push(lane, item);
        }
    }

    /// Removes the next item, unless it has more than `room` bytes.
    pub(crate) fn pop(&mut self, room: usize) -> Option<Vec<u8>> {
        let item = match self.first.front() {
            Some(item) if item.len() > room => return None,
            Some(_) => self.first.pop_front()?,
            None => self.pop_lane(room)?,
        };
        self.bytes -= item.len();
        Some(item)
    }

    fn pop_lane(&mut self, room: usize) -> Option<Vec<u8>> {
        let lane = *self.turns.front()?;
        let queue = self.lanes.get_mut(&lane)?;
        if queue.items.front()?.len() > room {
            return None;
        }
        let item = queue.items.pop_front()?;
        queue.bytes -= item.len();
        queue.repeatable.remove(&fingerprint(&item));
        self.turn_bytes += item.len();
        if queue.items.is_empty() {
            self.lanes.remove(&lane);
            self.turns.pop_front();
            self.turn_bytes = 0;
        } else if self.turn_bytes >= QUANTUM {
            self.turns.rotate_left(1);
            self.turn_bytes = 0;
        }
        if let Some(left @ 2..) = self.catch_ups.remove(&lane) {
            self.catch_ups.insert(lane, left - 1);
        }
        Some(item)
    }

    fn has_room_for(&self, request: Request, lag: usize) -> bool {
        let lane = Lane::Replicas {
            agent: request.agent,
        };
        if request.is_prepare {
            self.bytes < lag.max(PEER_TEXT)
        } else {
            self.catch_ups.len() < MAX_CATCH_UPS && !self.catch_ups.contains_key(&lane)
        }
    }

    /// Returns whether a request that has just arrived may be answered at once.
    pub(crate) fn admits(&self, request: Request, lag: usize) -> bool {
        self.has_room_for(request, lag) && !self.requests.contains_key(&request)
    }

    /// Keeps a request until there is room for its answer.
    pub(crate) fn postpone(&mut self, request: Request, message: Vec<u8>) {
        if self.requests.insert(request, message).is_none() {
            self.request_order.push_back(request);
        }
    }

    /// Removes the oldest request for whose answer there is room, and returns its group and
    /// message.
    pub(crate) fn next_request(&mut self, lag: usize) -> Option<(GroupId, Vec<u8>)> {
        let at = self
            .request_order
            .iter()
            .position(|request| self.has_room_for(*request, lag))?;
        let request = self.request_order.remove(at)?;
        Some((request.group, self.requests.remove(&request)?))
    }

    /// Records that the response to `request` was just sent or queued. Further catch-up requests
    /// for the agent wait until a catch-up response has left the backlog.
    pub(crate) fn note_answer(&mut self, request: Request) {
        let lane = Lane::Replicas {
            agent: request.agent,
        };
        if let Some(queue) = self.lanes.get(&lane).filter(|_| !request.is_prepare) {
            self.catch_ups.insert(lane, queue.items.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    const LAG: usize = 16 * QUANTUM;

    /// Returns the first byte of each item.
    fn drain(backlog: &mut Backlog) -> Vec<u8> {
        core::iter::from_fn(|| backlog.pop(usize::MAX))
            .map(|item| item[0])
            .collect()
    }

    #[test]
    fn a_flood_is_bounded_has_no_copies_and_delays_others_by_one_turn() {
        let mut backlog = Backlog::default();
        for number in 0..100 {
            backlog.offer(Lane::Envelopes { agent: 1 }, vec![number / 2; QUANTUM], LAG);
        }
        backlog.offer(Lane::Envelopes { agent: 2 }, vec![99], LAG);
        assert_eq!(drain(&mut backlog), [0, 99, 1, 2, 3, 4]);
        assert!(backlog.is_empty());
    }

    #[test]
    fn messages_of_replicas_stay_on_their_side_of_a_barrier() {
        let mut backlog = Backlog::default();
        backlog.push(Lane::Replicas { agent: 1 }, vec![1]);
        backlog.push_barrier(vec![2]);
        backlog.push(Lane::Replicas { agent: 1 }, vec![3]);
        assert_eq!(drain(&mut backlog), [1, 2, 3]);
    }
}
