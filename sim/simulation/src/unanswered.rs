//! Counts the requests that no fault has affected, and that have no reply.

use chatroom_machine::Instant;
use chatroom_sim::observer::Event;
use std::collections::BTreeMap;

#[derive(Debug)]
pub(crate) struct Unanswered {
    /// Protocols may drop requests under the load that ends with the heal, so only later connections
    /// count. If a plan has no heal before its end, all requests after the recovery count.
    heal: Option<Instant>,
    by_link: BTreeMap<u64, usize>,
}

impl Unanswered {
    pub(crate) const fn new(heal: Option<Instant>) -> Self {
        Self {
            heal,
            by_link: BTreeMap::new(),
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.by_link.values().sum()
    }

    /// Forgets the connections so far, since a fault may have cost them a reply.
    pub(crate) fn clear(&mut self) {
        self.by_link.clear();
    }

    pub(crate) fn observe<E>(&mut self, now: Instant, has_recovered: bool, event: &Event<'_, E>) {
        let lines = |bytes: &[u8]| bytes.iter().filter(|byte| **byte == b'\n').count();
        match *event {
            Event::ClientOpened { link, .. } if self.heal.is_some_and(|heal| now > heal) => {
                self.by_link.insert(link, 0);
            }
            Event::ClientSent { link, bytes, .. } if self.heal.is_none() && has_recovered => {
                *self.by_link.entry(link).or_default() += lines(bytes);
            }
            Event::ClientSent { link, bytes, .. } => {
                let count = self.by_link.entry(link);
                count.and_modify(|count| *count += lines(bytes));
            }
            Event::ClientReceived { link, bytes, .. } => {
                let count = self.by_link.entry(link);
                count.and_modify(|count| *count = count.saturating_sub(lines(bytes)));
            }
            Event::ClientLost { link, .. } | Event::ClientClosed { link, .. } => {
                self.by_link.remove(&link);
            }
            _ => {}
        }
    }
}
