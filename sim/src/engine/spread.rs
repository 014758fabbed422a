//! Taint tracking: the hosts that a fault has affected, directly or through bytes that an affected
//! host sent afterwards.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct Spread {
    hosts: BTreeSet<usize>,
    /// The offset from which a stream is affected, by the link's serial number and the sending
    /// side.
    streams: BTreeMap<(u64, usize), u64>,
}

impl Spread {
    pub(super) fn has_reached(&self, host: usize) -> bool {
        self.hosts.contains(&host)
    }

    pub(super) fn reach(&mut self, host: usize) {
        self.hosts.insert(host);
    }

    /// Notes that what a side of a link sends is affected from `offset` on.
    pub(super) fn mark(&mut self, link: u64, side: usize, offset: u64) {
        self.streams.entry((link, side)).or_insert(offset);
    }

    /// Notes that a host has read up to `end` of what a side of a link sent.
    pub(super) fn read(&mut self, host: usize, link: u64, side: usize, end: u64) {
        if self
            .streams
            .get(&(link, side))
            .is_some_and(|offset| *offset < end)
        {
            self.hosts.insert(host);
        }
    }
}
