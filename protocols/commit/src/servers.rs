//! Sets of servers.

use alloc::collections::BTreeSet;
use core::fmt::{self, Write};

/// A set of server ids, formatted as `0,2,5`, or `-` if it is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Servers {
    /// The ids below 64, one bit each.
    low: u64,
    /// The ids from 64 up.
    high: BTreeSet<u32>,
}

/// Returns the bit of an id below 64.
const fn bit(server: u32) -> Option<u64> {
    1_u64.checked_shl(server)
}

impl Servers {
    /// Returns whether the set contains `server`.
    #[must_use]
    pub(crate) fn contains(&self, server: u32) -> bool {
        match bit(server) {
            Some(bit) => self.low & bit != 0,
            None => self.high.contains(&server),
        }
    }

    /// Returns whether the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.low == 0 && self.high.is_empty()
    }

    /// Returns the number of servers.
    pub(crate) fn len(&self) -> usize {
        self.low.count_ones() as usize + self.high.len()
    }

    /// Returns whether the set contains all of `other`.
    #[must_use]
    pub(crate) fn is_superset(&self, other: &Self) -> bool {
        self.low & other.low == other.low && self.high.is_superset(&other.high)
    }

    /// Returns the servers in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u32> {
        let mut rest = self.low;
        let low = core::iter::from_fn(move || {
            let server = rest.trailing_zeros();
            rest &= rest.wrapping_sub(1);
            (server < 64).then_some(server)
        });
        low.chain(self.high.iter().copied())
    }

    /// Returns the intersection with `other`.
    #[must_use]
    pub(crate) fn intersection(&self, other: &Self) -> Self {
        Self {
            low: self.low & other.low,
            high: self.high.intersection(&other.high).copied().collect(),
        }
    }

    /// Returns a copy without `server`.
    #[must_use]
    pub(crate) fn without(&self, server: u32) -> Self {
        let mut rest = self.clone();
        rest.remove(server);
        rest
    }

    pub(crate) fn insert(&mut self, server: u32) {
        match bit(server) {
            Some(bit) => self.low |= bit,
            None => _ = self.high.insert(server),
        }
    }

    /// Removes a server. Returns whether it was contained.
    pub(crate) fn remove(&mut self, server: u32) -> bool {
        let was = self.contains(server);
        match bit(server) {
            Some(bit) => self.low &= !bit,
            None => _ = self.high.remove(&server),
        }
        was
    }
}

impl FromIterator<u32> for Servers {
    fn from_iter<I: IntoIterator<Item = u32>>(ids: I) -> Self {
        let mut servers = Self::default();
        for id in ids {
            servers.insert(id);
        }
        servers
    }
}

impl fmt::Display for Servers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return f.write_str("-");
        }
        for (i, id) in self.iter().enumerate() {
            if i > 0 {
                f.write_char(',')?;
            }
            id.fmt(f)?;
        }
        Ok(())
    }
}
