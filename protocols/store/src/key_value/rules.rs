//! The versions of the store's rules, which say what its commands do and how bytes count against
//! the quota. Stored logs are replayed, so an entry keeps the meaning that it had when it was
//! written.

use super::KeyValue;
use crate::replica::escape::escaped_len;

/// The minimum number of bytes that a pair counts against the quota, which bounds the memory and
/// snapshot size of tiny pairs. Under `Rules::V0`, a key of three bytes counts this much too, so
/// the switch to `Rules::V1` does not push a store of many small pairs over its quota.
const MIN_PAIR_SIZE: usize = 5;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Rules {
    /// Bytes count as escaped text, leases are limited in number, and keys have no revisions.
    #[default]
    V0,
    V1,
}

impl Rules {
    pub(super) fn length(self, bytes: &[u8]) -> usize {
        match self {
            Self::V0 => escaped_len(bytes),
            Self::V1 => bytes.len(),
        }
    }

    /// Returns how many bytes a pair counts against the quota.
    pub(super) fn pair_size(self, key: &[u8], value: &[u8]) -> usize {
        match self {
            Self::V0 => escaped_len(key) + escaped_len(value) + 2,
            Self::V1 => MIN_PAIR_SIZE.max(key.len() + value.len()),
        }
    }

    /// Returns how many bytes a lease counts against the quota.
    pub(super) const fn lease_size(self) -> usize {
        match self {
            Self::V0 => 0,
            Self::V1 => 128,
        }
    }

    /// Returns how many more bytes a key counts against the quota while it has a lease.
    pub(super) fn held_size(self, key: &[u8]) -> usize {
        self.length(key) + 32
    }
}

impl KeyValue {
    /// Switches to [`Rules::V1`], unless they are in force. The existing keys get revision 1.
    pub(super) fn adopt_v1(&mut self) {
        if core::mem::replace(&mut self.rules, Rules::V1) == Rules::V1 {
            return;
        }
        self.is_upgraded = true;
        self.base_revision = if self.pairs.len() == 0 {
            self.history.revision
        } else {
            1
        };
        self.history.revision = self.history.revision.max(self.base_revision);
        self.size = self
            .pairs
            .iter()
            .map(|pair| Rules::V1.pair_size(pair.key, pair.value))
            .sum();
        self.history.recount(Rules::V1);
        for holder in self.leases.holders.clone().iter() {
            self.leases.detach(Rules::V0, holder.key);
            self.leases.attach(Rules::V1, holder.key, holder.tag);
        }
    }
}
