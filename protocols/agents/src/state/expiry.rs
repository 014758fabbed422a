//! Frees expired [`Locks`], also in key buckets that get no more messages.
//!
//! The next expiry counts as a [timer](State::next_timer), so it reaches the log without a request.
//! It does not use [`Turn::wake`](crate::Turn::wake), which would use up a token and outlive an
//! `unlock`. No reply depends on whether an expired lock is still stored, so this applies under all
//! versions of the rules.

use super::{Bucket, State};
use crate::types::Locks;
use chatroom_machine::Duration;

impl Bucket {
    /// Returns the log time at which the bucket's next lock expires, or `now` if one has already
    /// expired.
    fn next_expiry(&self, now: u64) -> Option<u64> {
        let expiry = self.agent_as::<Locks>()?.next_expiry()?.as_micros();
        Some(now.saturating_add(expiry.saturating_sub(now.wrapping_add(self.offset))))
    }
}

impl State {
    /// Brings the group's next expiry forward if bucket `id` has a lock that expires earlier.
    pub(super) fn note_expiry(&mut self, id: u16) {
        if let Some(expiry) = self
            .buckets
            .get(&id)
            .and_then(|bucket| bucket.next_expiry(self.now))
        {
            self.next_expiry = Some(self.next_expiry.map_or(expiry, |known| known.min(expiry)));
        }
    }

    /// Recomputes the group's next lock expiry from all buckets.
    pub(super) fn find_next_expiry(&mut self) {
        let buckets = self.buckets.values();
        self.next_expiry = buckets
            .filter_map(|bucket| bucket.next_expiry(self.now))
            .min();
    }

    pub(super) fn free_expired_locks(&mut self) {
        let now = self.now;
        if self.next_expiry.is_none_or(|expiry| expiry > now) || self.is_restoring() {
            return;
        }
        for bucket in self.buckets.values_mut() {
            let bucket_time = Duration::from_micros(now.wrapping_add(bucket.offset));
            if bucket.next_expiry(now) == Some(now)
                && let Some(locks) = bucket.agent_as_mut::<Locks>()
            {
                locks.expire(bucket_time);
            }
        }
        self.find_next_expiry();
    }
}
