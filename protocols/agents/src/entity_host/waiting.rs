//! The tickets that wait for a supervisor, in the order in which they get one.
//!
//! The calls of one shard with the same handler and the same kind of origin are a *flow*. Flows take
//! turns, so a burst of timers or sends holds up only its own flow, and no load of clients stops it.
//! Only the oldest call of a key has a ticket, so no order here can reorder a key's calls.

use crate::entities::Entities;
use crate::keys::{GroupId, hash, mix};
use alloc::collections::{BTreeMap, VecDeque, btree_map};
use chatroom_entity_protocol::Ticket;

/// A hash of what the calls of a flow share.
type Flow = u64;

/// A bucket, with its replica group.
pub(super) type Place = (GroupId, u16);

/// Has the tickets of the local replicas, which the quotas bound, and some that are void or repeated.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    /// No flow is empty.
    flows: BTreeMap<Flow, VecDeque<(Place, Ticket)>>,
    turns: VecDeque<Flow>,
    /// The last ticket of each bucket that was collected. Later ones have higher numbers.
    collected: BTreeMap<Place, Ticket>,
}

impl Waiting {
    pub(super) fn flows(&self) -> usize {
        self.turns.len()
    }

    /// Adds the tickets that a bucket has issued since the last call.
    pub(super) fn collect(&mut self, place: Place, epoch: u64, entities: &Entities) {
        let known = self
            .collected
            .get(&place)
            .filter(|ticket| ticket.epoch == epoch);
        let mut last = None;
        for (number, key) in entities.tickets_after(known.map_or(0, |ticket| ticket.number)) {
            let ticket = Ticket { epoch, number };
            self.push(place, ticket, entities, key);
            last = Some(ticket);
        }
        self.collected.extend(last.map(|ticket| (place, ticket)));
    }

    /// Lets the next [`collect`](Self::collect) add all tickets of a bucket.
    pub(super) fn forget(&mut self, place: Place) {
        self.collected.remove(&place);
    }

    pub(super) fn push(&mut self, place: Place, ticket: Ticket, entities: &Entities, key: &str) {
        let (origin, handler) = entities.kind_of_call(key).expect("a ticket has a call");
        let flow = mix(mix(place.0, origin as u64), hash(handler.as_bytes()));
        let tickets = self.flows.entry(flow).or_default();
        if tickets.is_empty() {
            self.turns.push_back(flow);
        }
        tickets.push_back((place, ticket));
    }

    /// Returns the ticket whose turn it is.
    pub(super) fn peek(&self) -> Option<(Place, Ticket)> {
        self.flows[self.turns.front()?].front().copied()
    }

    /// Removes that ticket, and ends its flow's turn.
    pub(super) fn pop(&mut self) {
        if let Some(flow) = self.turns.pop_front()
            && let btree_map::Entry::Occupied(mut tickets) = self.flows.entry(flow)
        {
            tickets.get_mut().pop_front();
            if tickets.get().is_empty() {
                tickets.remove();
            } else {
                self.turns.push_back(flow);
            }
        }
    }

    /// Keeps that ticket, and ends its flow's turn.
    pub(super) fn pass(&mut self) {
        self.turns.rotate_left(1);
    }
}
