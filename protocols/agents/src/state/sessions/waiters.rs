//! The retries that wait for an agent's answer to a deferred request. The agent knows only the
//! first attempt's address. Retries are kept apart from their client session, which may go on to a
//! later request or expire before the answer comes.

use crate::agent::{Address, Origin};
use crate::codec::{Read, Write};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The waiting retries, by (address of the first attempt, address of the retry).
#[derive(Clone, Debug, Default)]
pub(super) struct Waiters(BTreeMap<(Address, Address), Waiter>);

#[derive(Clone, Copy, Debug)]
struct Waiter {
    bucket: u16,
    /// When the retry arrived, on the logical clock that counts the uses of sessions.
    since: u64,
}

impl Waiters {
    pub(super) fn add(&mut self, original: Address, retry: Address, bucket: u16, since: u64) {
        self.0.insert((original, retry), Waiter { bucket, since });
    }

    /// Removes and returns a retry of the request from `original`.
    pub(super) fn pop(&mut self, original: &Address) -> Option<Address> {
        let lowest = (original.clone(), Address::new(Origin::Timer));
        let (key, _) = self
            .0
            .range(lowest..)
            .next()
            .filter(|(key, _)| key.0 == *original)?;
        let key = key.clone();
        self.0.remove(&key);
        Some(key.1)
    }

    pub(super) fn take_bucket(&mut self, bucket: u16) -> Self {
        let (taken, kept) = core::mem::take(&mut self.0)
            .into_iter()
            .partition(|(_, waiter)| waiter.bucket == bucket);
        self.0 = kept;
        Self(taken)
    }

    pub(super) fn merge(&mut self, others: Self, now: u64) {
        for ((original, retry), waiter) in others.0 {
            self.add(original, retry, waiter.bucket, now);
        }
    }

    /// Forgets the older half of the retries if there are more than `most`, since an agent may
    /// never answer.
    pub(super) fn limit(&mut self, most: usize) {
        if self.0.len() > most {
            let mut times: Vec<_> = self.0.values().map(|waiter| waiter.since).collect();
            let (_, median, _) = times.select_nth_unstable(self.0.len() / 2);
            self.0.retain(|_, waiter| waiter.since > *median);
        }
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.list(&self.0, |out, ((original, retry), waiter)| {
            original.write(out);
            retry.write(out);
            out.number(waiter.bucket.into());
            out.number(waiter.since);
        });
    }

    pub(super) fn read(from: &mut &[u8]) -> Option<Self> {
        let mut waiters = Self::default();
        for _ in 0..from.number()? {
            waiters.add(
                Address::read(from)?,
                Address::read(from)?,
                from.small()?,
                from.number()?,
            );
        }
        Some(waiters)
    }
}
