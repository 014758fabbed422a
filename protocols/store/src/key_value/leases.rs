//! Leases, and the keys that are deleted when they expire.
//!
//! The replicated state has no clock. Instead, each lease has a timer id, which every renewal
//! replaces. When the leader has seen a timer id for the lease's TTL, it proposes an `expire`
//! command with that id. The command has no effect if the lease was renewed in the meantime.

use super::{numbered, split_numbered};
use crate::pairs::Pairs;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use chatroom_replica::escape::escaped_len;
use core::ops::RangeInclusive;

/// How long a lease may last, in milliseconds.
pub(super) const TTL_RANGE: RangeInclusive<u64> = 100..=86_400_000;
/// The maximum number of leases. Each server looks at all of them ten times a second.
pub(super) const MAX_LEASES: usize = 16_384;
/// The maximum [size](held_size) of the keys of one lease, which are deleted in one step.
pub(super) const MAX_HELD: usize = 256 << 10;

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Leases {
    /// The last id issued. Leases and timers share this counter.
    pub(super) last: u64,
    pub(super) all: BTreeMap<u64, Lease>,
    /// The lease of each timer.
    timers: BTreeMap<u64, u64>,
    /// Maps each leased key to its lease id, [in hexadecimal](numbered).
    pub(super) holders: Pairs,
    /// The reverse index of `holders`: each leased key, prefixed with its lease id.
    held: Pairs,
    /// The total [size](held_size) of all leased keys, in bytes.
    pub(super) size: usize,
}

#[derive(Clone, Debug, Hash)]
pub(super) struct Lease {
    pub(super) millis: u64,
    pub(super) timer: u64,
    /// The total [size](held_size) of the keys attached to this lease, in bytes.
    pub(super) size: usize,
}

/// Returns the extra bytes that a key counts against the store's limit while it has a lease.
pub(super) fn held_size(key: &[u8]) -> usize {
    escaped_len(key) + 32
}

impl Leases {
    /// Issues a new id for a lease or a timer.
    pub(super) const fn next_number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Creates a lease with a TTL of `millis`, or renews it by replacing its timer id.
    pub(super) fn set(&mut self, id: u64, millis: u64, timer: u64) {
        let before = self.all.get(&id).map(|lease| (lease.timer, lease.size));
        let (old, size) = before.unwrap_or((timer, 0));
        self.timers.remove(&old);
        self.timers.insert(timer, id);
        let lease = Lease {
            millis,
            timer,
            size,
        };
        self.all.insert(id, lease);
    }

    /// Removes a lease that has no keys.
    pub(super) fn remove(&mut self, id: u64) {
        if let Some(lease) = self.all.remove(&id) {
            self.timers.remove(&lease.timer);
        }
    }

    pub(super) fn of_timer(&self, timer: u64) -> Option<u64> {
        self.timers.get(&timer).copied()
    }

    /// Returns the timer ids in ascending order, each with its lease's TTL in milliseconds.
    pub(super) fn timers(&self) -> impl DoubleEndedIterator<Item = (u64, u64)> {
        self.timers
            .iter()
            .map(|(timer, id)| (*timer, self.all[id].millis))
    }

    pub(super) fn holder(&self, key: &[u8]) -> Option<u64> {
        split_numbered(self.holders.get(key)?).map(|(id, _)| id)
    }

    pub(super) fn keys(&self, id: u64) -> Vec<Vec<u8>> {
        let prefix = numbered(id, b"");
        let mut keys = self.held.keys_with(&prefix);
        for key in &mut keys {
            key.drain(..prefix.len());
        }
        keys
    }

    /// Detaches a key from its current lease, and attaches it to the existing lease `to`, if any.
    pub(super) fn assign(&mut self, key: &[u8], to: Option<u64>) {
        if let Some(id) = self.holder(key)
            && let Some(lease) = self.all.get_mut(&id)
        {
            self.holders.remove(key);
            self.held.remove(&numbered(id, key));
            let size = held_size(key);
            (lease.size, self.size) = (lease.size - size, self.size - size);
        }
        if let Some(id) = to
            && let Some(lease) = self.all.get_mut(&id)
        {
            self.holders.insert(key, &numbered(id, b""));
            self.held.insert(&numbered(id, key), b"");
            let size = held_size(key);
            (lease.size, self.size) = (lease.size + size, self.size + size);
        }
    }
}
