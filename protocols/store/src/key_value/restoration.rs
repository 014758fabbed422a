//! Generates the commands that restore a backup into a new group of servers.

use super::history::History;
use super::refusal::Refusal;
use super::update::{Lifetime, MAX_STEPS, NUMBERS, Write};
use super::{Host, KeyValue};
use crate::pairs::Pair;
use crate::replica::dated_ids::{self, RANGE};
use crate::replica::escape::push_word;
use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;
use chatroom_machine::Duration;

/// The size up to which pairs share a command, in bytes.
const BATCH: usize = 16 << 10;
/// How far a restore advances revisions and lease ids that are ahead of the date. Clients of the old
/// group may hold ids issued after the backup was taken, and the new group must not reuse those.
const ID_GAP: u64 = 1 << 40;

impl KeyValue {
    /// Returns whether a restore from backup is in progress, so that keys may still be missing.
    #[must_use]
    pub const fn is_being_restored(&self) -> bool {
        self.restoration.is_some()
    }

    /// Raises all revisions and future lease ids after a restore from a snapshot, so that they
    /// exceed those that clients have seen since it was taken. Watchers must scan again.
    pub fn advance_ids(&mut self, by: u64) {
        self.adopt_v1();
        let by = by.min(
            NUMBERS
                .end()
                .saturating_sub(self.history.revision.max(self.leases.last)),
        );
        self.history = History::at(self.history.revision + by);
        self.base_revision += by;
        self.leases.last += by;
    }

    /// Returns the commands that copy this store into an empty one, each as a list of words. First
    /// send `restore`, which is answered with `restore NUMBER`, where `NUMBER` identifies this
    /// restore. Then send each command prefixed with those two words. `date` is the present time in
    /// nanoseconds since 1970.
    ///
    /// Leases restart with their full TTL. The change history is not restored, so watchers must
    /// scan again.
    #[must_use]
    pub fn restoration(&self, number: u64, date: u64) -> Vec<Vec<Vec<u8>>> {
        let text = |number: u64| number.to_string().into_bytes();
        let mut steps = Vec::new();
        let leases: Vec<_> = self.leases.iter().collect();
        for some in leases.chunks(MAX_STEPS) {
            let words = some
                .iter()
                .flat_map(|lease| [lease.id, lease.millis].map(text));
            steps.push([b"leases".to_vec()].into_iter().chain(words).collect());
        }
        let mut count = MAX_STEPS;
        let mut size = 0;
        let mut encoded = Vec::new();
        for Pair { key, value, .. } in self.pairs.iter() {
            let mut words = match self.leases.holder(key) {
                Some(id) => vec![b"hold".to_vec(), text(id)],
                None => vec![b"put".to_vec()],
            };
            words.extend([key.to_vec(), value.to_vec()]);
            encoded.clear();
            words.iter().for_each(|word| push_word(word, &mut encoded));
            if count == MAX_STEPS || size + encoded.len() > BATCH {
                steps.push(vec![b"pairs".to_vec()]);
                count = 0;
                size = 0;
            }
            count += 1;
            size += encoded.len();
            if let Some(step) = steps.last_mut() {
                step.append(&mut words);
            }
        }
        let keys = self.pairs.len() as u64;
        // The new group adds its first id, which is just below `number`.
        let current = dated_ids::at(date).unwrap_or(RANGE.start).max(number);
        let next = (self.id_after(current) - number).min(*NUMBERS.end());
        steps.push(vec![b"end".to_vec(), text(keys), text(next)]);
        steps
    }

    /// Returns the id from which a restored copy counts, if an empty store would count from `current`.
    fn id_after(&self, current: u64) -> u64 {
        let saved = self.history.revision.max(self.leases.last);
        if current > saved {
            return current;
        }
        // The date still puts each restore of this backup above the previous one.
        saved + ID_GAP + (current - RANGE.start)
    }
}

/// Methods that prepare a store to run as an agent, whose log has a clock for leases. That clock
/// starts at 0.
impl KeyValue {
    /// The start of the error for a request that arrives during a restore.
    pub const RESTORING: &'static str = Refusal::Restoring.tag();

    /// Returns whether the store has any lease.
    #[must_use]
    pub const fn has_leases(&self) -> bool {
        self.leases.all.len() > 0
    }

    /// Returns a copy in which every lease has its full time left.
    #[must_use]
    pub fn with_deadlines(&self) -> Self {
        let mut copy = self.clone();
        copy.adopt_v1();
        for lease in self.leases.iter() {
            copy.leases.set(lease.starting(Some(Duration::ZERO)));
        }
        copy
    }

    /// Divides the keys among the buckets of a sharded agent, each of which is a separate store. A
    /// lease can't span buckets, so each of its keys gets a time to live instead.
    pub fn split(&self, bucket_of: impl Fn(&[u8]) -> u16) -> BTreeMap<u16, Self> {
        let host = Host {
            now: Some(Duration::ZERO),
            quota: usize::MAX,
            ..Host::of_state_machine(0)
        };
        let mut empty = Self::default();
        empty.advance_ids(self.history.revision.max(self.leases.last));
        let mut buckets = BTreeMap::new();
        for Pair { key, value, .. } in self.pairs.iter() {
            let lease = self.leases.holder(key).and_then(|id| self.leases.get(id));
            let lifetime =
                lease.map_or(Lifetime::Unlimited, |lease| Lifetime::Millis(lease.millis));
            let store = buckets
                .entry(bucket_of(key))
                .or_insert_with(|| empty.clone());
            let written = store.write_all(
                &host,
                vec![Write {
                    key,
                    value: Some(value),
                    lifetime,
                }],
            );
            debug_assert!(written.is_ok(), "the host has no limits");
            store.history.close(store.rules, 0);
        }
        buckets
    }
}
