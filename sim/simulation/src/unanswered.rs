//! Counts the requests that no fault has affected, and that have no reply.

use chatroom_machine::Instant;
use chatroom_sim::observer::Event;
use std::collections::BTreeMap;

#[derive(Debug)]
pub(crate) struct Unanswered {
    /// Protocols may drop requests while they start, so only later connections count.
    heal: Instant,
    by_link: BTreeMap<u64, usize>,
}

impl Unanswered {
    pub(crate) const fn new(heal: Instant) -> Self {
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

    pub(crate) fn observe<E>(&mut self, now: Instant, event: &Event<'_, E>) {
        let lines = |bytes: &[u8]| bytes.iter().filter(|byte| **byte == b'\n').count();
        match *event {
            Event::ClientOpened { link, .. } if now > self.heal => {
                self.by_link.insert(link, 0);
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
