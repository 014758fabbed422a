//! Clients whose input is paused. They are indexed by what they are waiting for, so that an event
//! only has to visit the clients that it can resume.
//!
//! A waiting client has a *ticket*, a sequence number that gives the order in which clients began
//! to wait. A *half-closed* client has closed its sending side, but may still read replies.

use super::Clients;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use chatroom_machine::Conn;

/// After finding this many half-closed clients that are still owed a reply, one call of
/// `wake_answered` leaves the others to the next call.
const OWED_PER_CALL: usize = 32;

/// What a held client waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Wait {
    /// Its state has changed, and the node has to examine it again.
    Check,
    /// The peers, the disk or the protocol's queue to catch up.
    Congestion,
    /// A connection slot: one of the limited number of permits to be served.
    Slot,
    /// A connection slot, which may be one of those reserved for operators.
    AnySlot,
    /// Its turn to complete a large request while memory is short.
    Memory,
    /// The protocol to owe it nothing more, after it has closed its sending side or sent a malformed frame.
    Reply,
    /// An event of this client alone: it reads its output, or the protocol stops throttling it.
    OwnEvent,
}

/// One queue for each [`Wait`], ordered by tickets, which clients draw when they begin to wait. A
/// client is in at most one queue.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct WaitList {
    queues: [BTreeMap<u64, Conn>; Wait::OwnEvent as usize + 1],
    len: usize,
    next_ticket: u64,
    /// The ticket at which [`Clients::wake_answered`] continues.
    next_owed: u64,
}

impl WaitList {
    pub(super) const fn queue(&self, wait: Wait) -> &BTreeMap<u64, Conn> {
        &self.queues[wait as usize]
    }
}

impl Clients {
    /// Returns whether any client waits for something other than an event of its own.
    pub(crate) fn has_waiting(&self) -> bool {
        self.waiting.len > self.waiting.queue(Wait::OwnEvent).len()
    }

    pub(crate) fn any_waits_for(&self, wait: Wait) -> bool {
        !self.waiting.queue(wait).is_empty()
    }

    /// Moves a client to the queue for `wait`. One that already waits keeps its ticket.
    pub(crate) fn wait_for(&mut self, conn: Conn, wait: Wait) {
        let next_ticket = self.waiting.next_ticket;
        let Some(client) = self.get_mut(conn) else {
            return;
        };
        let ticket = client.waits.map_or(next_ticket, |(ticket, _)| ticket);
        if let Some((_, before)) = client.waits.replace((ticket, wait)) {
            self.waiting.queues[before as usize].remove(&ticket);
        } else {
            self.waiting.next_ticket += 1;
            self.waiting.len += 1;
        }
        self.waiting.queues[wait as usize].insert(ticket, conn);
    }

    /// Has the node examine a client again, if it waits.
    pub(super) fn wake(&mut self, conn: Conn) {
        if self.get(conn).is_some_and(|client| client.waits.is_some()) {
            self.wait_for(conn, Wait::Check);
        }
    }

    /// Removes the ticket of a client that was resumed or closed.
    pub(crate) fn stop_waiting(&mut self, ticket: u64, conn: Conn) {
        let waits = self.get_mut(conn).and_then(|client| client.waits.take());
        // Closing a client wakes it.
        let wait = waits.map_or(Wait::Check, |(_, wait)| wait);
        let list = &mut self.waiting;
        list.len -= usize::from(list.queues[wait as usize].remove(&ticket).is_some());
    }

    /// Restarts the tickets if nobody waits, so that a model checker recognises equal states.
    pub(crate) const fn reset_tickets(&mut self) {
        if self.waiting.len == 0 {
            self.waiting.next_ticket = 0;
            self.waiting.next_owed = 0;
        }
    }

    /// Returns the first ticket, beginning at `from`, whose client may be able to continue.
    pub(crate) fn next_waiting(&self, from: u64, is_congested: bool) -> Option<(u64, Conn)> {
        let has_slot = self.has_free_slot();
        [
            (Wait::Check, true),
            (Wait::Congestion, !is_congested),
            (Wait::Slot, has_slot),
            (Wait::AnySlot, has_slot || self.has_reserved_slot()),
            (Wait::Memory, self.budget.admits_upload()),
        ]
        .into_iter()
        .filter(|&(_, is_over)| is_over)
        .filter_map(|(wait, _)| self.waiting.queue(wait).range(from..).next())
        .map(|(&ticket, &conn)| (ticket, conn))
        .min()
    }

    /// Wakes half-closed clients that are no longer owed a reply. They have to be polled, because a
    /// protocol may finish a request without sending anything.
    pub(crate) fn wake_answered(&mut self, owes: &dyn Fn(Conn) -> bool) {
        let list = &mut self.waiting;
        let queue = &list.queues[Wait::Reply as usize];
        let from = list.next_owed;
        let mut answered = Vec::new();
        let mut owed = 0;
        for (&ticket, &conn) in queue.range(from..).chain(queue.range(..from)) {
            if owed == OWED_PER_CALL {
                list.next_owed = ticket;
                break;
            } else if owes(conn) {
                owed += 1;
            } else {
                answered.push(conn);
            }
        }
        for conn in answered {
            self.wake(conn);
        }
    }
}
