//! Leases, and the keys that end with them.
//!
//! The log has no clock. A lease has a timer, and gets another one whenever it is renewed; a server that
//! has seen a timer for long enough proposes its end, which does nothing if the timer is gone by then.

use super::{numbered, split_numbered};
use crate::escape::escaped_len;
use crate::pairs::Pairs;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

/// How long a lease may last, in milliseconds.
pub(super) const LIFETIMES: RangeInclusive<u64> = 100..=86_400_000;
/// The maximum number of leases. Each server looks at all of them ten times a second.
pub(super) const MAX_LEASES: usize = 16_384;
/// The maximum [size](held_size) of the keys of one lease, which are deleted in one step.
pub(super) const MAX_HELD: usize = 256 << 10;

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Leases {
    /// The last number that a lease or a timer got.
    pub(super) last: u64,
    pub(super) all: BTreeMap<u64, Lease>,
    /// The lease of each timer.
    timers: BTreeMap<u64, u64>,
    /// The [number](numbered) of the lease of each key that has one.
    pub(super) holders: Pairs,
    /// The same keys, each behind that number.
    held: Pairs,
    /// Their [size](held_size).
    pub(super) size: usize,
}

#[derive(Clone, Debug, Hash)]
pub(super) struct Lease {
    pub(super) millis: u64,
    pub(super) timer: u64,
    /// The [size](held_size) of its keys.
    pub(super) size: usize,
}

/// Returns how many bytes it adds to the store that a key has a lease.
pub(super) fn held_size(key: &[u8]) -> usize {
    escaped_len(key) + 32
}

impl Leases {
    /// Returns a number for a lease or a timer.
    pub(super) const fn next_number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Adds a lease, or gives it another timer.
    pub(super) fn set(&mut self, id: u64, millis: u64, timer: u64) {
        let before = self.all.get(&id).map(|it| (it.timer, it.size));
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

    /// Returns the timers in order, each with its milliseconds.
    pub(super) fn timers(&self) -> impl DoubleEndedIterator<Item = (u64, u64)> {
        { self.timers.iter() }.map(|(timer, id)| (*timer, self.all[id].millis))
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

    /// Gives a key to a lease that exists, or to none.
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
