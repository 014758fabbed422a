//! Leases, and the keys that are deleted when they expire.
//!
//! If the host timestamps its log entries, each lease has a deadline on that clock. Otherwise the
//! host goes by the lease's timer id, which every renewal replaces: when the leader has seen a
//! timer id for the lease's TTL, it proposes an `expire` command with that id. The command has no
//! effect if the lease was renewed in the meantime.
//!
//! There can be millions of leases, so all tables are trees that clones share. Numbers in their
//! keys are big-endian, to sort by value. Besides its key and value, each entry of a tree holds one
//! number, its *tag*.

use super::rules::Rules;
use crate::pairs::{Pair, Pairs};
use alloc::vec::Vec;
use chatroom_machine::Duration;
use core::ops::RangeInclusive;

/// How long a lease may last, in milliseconds.
pub(super) const TTL_RANGE: RangeInclusive<u64> = 100..=86_400_000;
/// The maximum number of leases under [`Rules::V0`].
pub(super) const MAX_LEASES: usize = 16_384;
/// The maximum [size](Rules::held_size) of the keys of one lease, which are deleted in one step.
pub(super) const MAX_HELD: usize = 256 << 10;

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Leases {
    /// The last id issued. Leases and timers share this counter.
    pub(super) last: u64,
    /// The leases by id.
    pub(super) all: Pairs,
    /// The timer ids, each tagged with its lease's id.
    timers: Pairs,
    /// The deadlines. Each key is a deadline followed by its lease's id, and is tagged with that
    /// id.
    deadlines: Pairs,
    /// The leased keys, each tagged with its lease's id.
    pub(super) holders: Pairs,
    /// The reverse index of `holders`: each leased key, prefixed with its lease's id.
    held: Pairs,
    /// The total [size](Rules::held_size) of all leased keys, in bytes.
    pub(super) size: usize,
    /// The deadlines of the timers that the store has asked the host for in order to expire leases,
    /// in microseconds and in descending order.
    pub(super) alarms: Vec<u64>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Lease {
    pub(super) id: u64,
    pub(super) millis: u64,
    pub(super) timer: u64,
    /// The time of expiry in microseconds, or 0 if the host goes by `timer`.
    pub(super) deadline: u64,
    /// Whether the command `ttl` has created the lease for a single key. Such a lease ends when
    /// that key changes, and clients cannot name it.
    pub(super) is_private: bool,
    /// The total [size](Rules::held_size) of the keys attached to this lease, in bytes.
    pub(super) size: usize,
}

fn numbered(number: u64, key: &[u8]) -> Vec<u8> {
    [&number.to_be_bytes(), key].concat()
}

impl Lease {
    pub(super) fn new(id: u64, millis: u64) -> Self {
        Self {
            id,
            millis,
            timer: id,
            ..Self::default()
        }
    }

    /// Lets the lease's time run from `now`, if the host has a clock.
    pub(super) fn starting(self, now: Option<Duration>) -> Self {
        let deadline = now.map_or(0, |now| now.as_micros().saturating_add(self.millis * 1_000));
        Self { deadline, ..self }
    }

    /// Parses a pair of [`Leases::all`].
    pub(super) fn decode(pair: Pair<'_>) -> Option<Self> {
        let fields: [_; 4] = pair.value.as_chunks().0.try_into().ok()?;
        let [millis, timer, deadline, size] = fields.map(u64::from_be_bytes);
        Some(Self {
            id: u64::from_be_bytes(pair.key.try_into().ok()?),
            millis,
            timer,
            deadline,
            is_private: pair.tag == 1,
            size: size.try_into().ok()?,
        })
    }

    fn deadline_key(self) -> Vec<u8> {
        numbered(self.deadline, &self.id.to_be_bytes())
    }
}

impl Leases {
    /// See [`Pairs::free_part`].
    pub(super) fn free_part(&mut self) -> bool {
        [
            &mut self.all,
            &mut self.timers,
            &mut self.deadlines,
            &mut self.holders,
            &mut self.held,
        ]
        .into_iter()
        .any(Pairs::free_part)
    }

    /// Issues a new id for a lease or a timer.
    pub(super) const fn next_number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    pub(super) fn get(&self, id: u64) -> Option<Lease> {
        Lease::decode(self.all.get(&id.to_be_bytes())?)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Lease> {
        self.all.iter().filter_map(Lease::decode)
    }

    /// Writes a lease without updating the indexes of timers and deadlines.
    fn store(&mut self, lease: Lease) {
        let fields =
            [lease.millis, lease.timer, lease.deadline, lease.size as u64].map(u64::to_be_bytes);
        self.all.insert(Pair::new(
            &lease.id.to_be_bytes(),
            fields.as_flattened(),
            lease.is_private.into(),
        ));
    }

    /// Creates a lease, or replaces the one with its id, whose keys it keeps.
    pub(super) fn set(&mut self, lease: Lease) {
        let size = self.remove(lease.id).map_or(0, |before| before.size);
        self.store(Lease { size, ..lease });
        self.timers
            .insert(Pair::new(&lease.timer.to_be_bytes(), &[], lease.id));
        if lease.deadline > 0 {
            self.deadlines
                .insert(Pair::new(&lease.deadline_key(), &[], lease.id));
        }
    }

    /// Removes a lease, but not its keys.
    pub(super) fn remove(&mut self, id: u64) -> Option<Lease> {
        let lease = self.all.take(&id.to_be_bytes(), Lease::decode)??;
        self.timers.remove(&lease.timer.to_be_bytes());
        self.deadlines.remove(&lease.deadline_key());
        Some(lease)
    }

    pub(super) fn of_timer(&self, timer: u64) -> Option<u64> {
        self.timers.get(&timer.to_be_bytes()).map(|pair| pair.tag)
    }

    /// Returns the leases in ascending order of their timer ids.
    pub(super) fn by_timer(&self) -> impl DoubleEndedIterator<Item = Lease> {
        (0..self.timers.len()).filter_map(|rank| self.get(self.timers.nth(rank)?.tag))
    }

    /// Returns the earliest deadline, and the id of its lease.
    pub(super) fn first_deadline(&self) -> Option<(u64, u64)> {
        let first = self.deadlines.nth(0)?;
        Some((u64::from_be_bytes(*first.key.first_chunk()?), first.tag))
    }

    pub(super) fn holder(&self, key: &[u8]) -> Option<u64> {
        self.holders.get(key).map(|pair| pair.tag)
    }

    /// Returns the keys of a lease in ascending order.
    pub(super) fn keys(&self, id: u64) -> Vec<Vec<u8>> {
        let prefix = id.to_be_bytes();
        let held = self.held.skip(self.held.rank(&prefix));
        held.map_while(|pair| pair.key.strip_prefix(&prefix).map(Vec::from))
            .collect()
    }

    /// Detaches a key from its lease, if it has one.
    pub(super) fn detach(&mut self, rules: Rules, key: &[u8]) {
        if let Some(id) = self.holders.take(key, |pair| pair.tag)
            && let Some(mut lease) = self.get(id)
        {
            self.held.remove(&numbered(id, key));
            self.size -= rules.held_size(key);
            lease.size -= rules.held_size(key);
            if lease.is_private && lease.size == 0 {
                self.remove(id);
            } else {
                self.store(lease);
            }
        }
    }

    /// Attaches a key to a lease. Returns `false` if there is no such lease, or the key has one.
    pub(super) fn attach(&mut self, rules: Rules, key: &[u8], id: u64) -> bool {
        let Some(mut lease) = self.get(id).filter(|_| self.holder(key).is_none()) else {
            return false;
        };
        self.holders.insert(Pair::new(key, &[], id));
        self.held.insert(Pair::new(&numbered(id, key), &[], 0));
        self.size += rules.held_size(key);
        lease.size += rules.held_size(key);
        self.store(lease);
        true
    }
}
