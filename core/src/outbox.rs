//! A single queue of the messages, replies and events that are waiting for earlier records to
//! become durable.
//!
//! The layer that owns a connection bounds the output held for that connection, and this module
//! bounds the messages that a server sends to itself. Output for closed connections is removed
//! lazily, so the queue can grow to twice the sum of these bounds. Events, and messages for
//! sessions that resume, are never dropped: like the records that they wait for, they pause clients.

use crate::slots::Slots;
use crate::volumes::Barrier;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use chatroom_machine::Conn;

/// Estimated memory overhead of a held output in bytes: its queue entry and its allocations.
const OVERHEAD: usize = 128;

/// Where a held output goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Receiver {
    /// A peer, as long as its session on this link lasts.
    Peer(u32, Conn),
    /// One peer of a protocol whose sessions resume.
    Stream(u32),
    /// All peers of a protocol whose sessions resume.
    All,
    Client(Conn),
    /// This server's own protocol.
    Own,
    /// The driver, which gets the next of the protocol's held events.
    Log,
}

/// A message or reply that waits for the disk.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Held {
    pub(crate) barrier: Barrier,
    pub(crate) receiver: Receiver,
    pub(crate) bytes: Vec<u8>,
}

/// Returns how many bytes of memory it takes to hold `bytes`.
pub(crate) const fn cost(bytes: &[u8]) -> usize {
    bytes.len() + OVERHEAD
}

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Outbox {
    queue: VecDeque<Held>,
    /// The total cost of the queue.
    size: usize,
    /// The part of `size` that is for this server itself.
    own: usize,
    /// The size above which output for closed connections is removed.
    purge_above: usize,
}

impl Outbox {
    pub(crate) const fn is_empty(&self) -> bool {
        self.size == 0
    }

    pub(crate) const fn size(&self) -> usize {
        self.size
    }

    /// Returns the cost of the messages that this server has sent to itself.
    pub(crate) const fn own(&self) -> usize {
        self.own
    }

    pub(crate) fn push(&mut self, slots: &Slots, held: Held) {
        self.size += cost(&held.bytes);
        if held.receiver == Receiver::Own {
            self.own += cost(&held.bytes);
        }
        self.queue.push_back(held);
        if self.size > self.purge_above {
            self.retain(|receiver| match receiver {
                Receiver::Peer(_, conn) | Receiver::Client(conn) => slots.owner(conn).is_ok(),
                Receiver::Stream(_) | Receiver::All | Receiver::Own | Receiver::Log => true,
            });
        }
    }

    /// Removes the oldest output if its barrier `is_passed`.
    pub(crate) fn pop_if(&mut self, is_passed: impl FnOnce(&Barrier) -> bool) -> Option<Held> {
        if !is_passed(&self.queue.front()?.barrier) {
            return None;
        }
        let held = self.queue.pop_front()?;
        self.size -= cost(&held.bytes);
        if held.receiver == Receiver::Own {
            self.own -= cost(&held.bytes);
        }
        self.purge_above = self.purge_above.min(2 * self.size);
        Some(held)
    }

    /// Drops the messages that this server has sent to itself.
    pub(crate) fn drop_own(&mut self) {
        self.own = 0;
        self.retain(|receiver| receiver != Receiver::Own);
    }

    fn retain(&mut self, keeps: impl Fn(Receiver) -> bool) {
        self.queue.retain(|held| keeps(held.receiver));
        self.size = self.queue.iter().map(|held| cost(&held.bytes)).sum();
        self.purge_above = 2 * self.size;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::Owner;

    #[test]
    fn output_for_closed_connections_does_not_pile_up() {
        let mut slots = Slots::default();
        let mut outbox = Outbox::default();
        let held = |receiver| Held {
            barrier: Barrier::default(),
            receiver,
            bytes: b"ok\n".to_vec(),
        };
        outbox.push(&slots, held(Receiver::Own));
        for _ in 0..1000 {
            let conn = slots.take(Owner::Clients);
            outbox.push(&slots, held(Receiver::Client(conn)));
            slots.release(conn);
            assert!(outbox.size() <= 4 * cost(b"ok\n"));
        }
        let first = outbox.pop_if(|_| true).map(|held| held.receiver);
        assert_eq!(first, Some(Receiver::Own));
    }
}
