//! The tickets that this server has handed out, and how much memory their tasks take.
//!
//! A supervisor keeps a copy of each task's state and arguments. Its window limits only their
//! number, so a burst of large calls would otherwise be in memory twice.

use crate::agent::BucketAddress;
use crate::keys::{hash, mix};
use alloc::collections::BTreeMap;
use chatroom_entity_protocol::Ticket;

/// The size in bytes of one handler's tasks at which its further calls stay in their mailboxes.
const MAX_BYTES: usize = 32 << 20;

/// A hash of an entity type and the name of a handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Handler(u64);

impl Handler {
    pub(super) fn new(agent: u64, name: &str) -> Self {
        Self(mix(agent, hash(name.as_bytes())))
    }
}

#[derive(Debug, Default)]
pub(super) struct Taken {
    /// The handler and the size of each task.
    tasks: BTreeMap<(BucketAddress, Ticket), (Handler, usize)>,
    /// Their total size by handler, unless that is 0.
    bytes: BTreeMap<Handler, usize>,
}

impl Taken {
    pub(super) fn contains(&self, address: BucketAddress, ticket: Ticket) -> bool {
        self.tasks.contains_key(&(address, ticket))
    }

    pub(super) fn has_room_for(&self, handler: Handler) -> bool {
        self.bytes.get(&handler) < Some(&MAX_BYTES)
    }

    pub(super) fn insert(
        &mut self,
        address: BucketAddress,
        ticket: Ticket,
        handler: Handler,
        size: usize,
    ) {
        self.tasks.insert((address, ticket), (handler, size));
        *self.bytes.entry(handler).or_default() += size;
    }

    pub(super) fn remove(&mut self, address: BucketAddress, ticket: Ticket) {
        if let Some((handler, size)) = self.tasks.remove(&(address, ticket)) {
            match self.bytes[&handler] - size {
                0 => self.bytes.remove(&handler),
                left => self.bytes.insert(handler, left),
            };
        }
    }
}
