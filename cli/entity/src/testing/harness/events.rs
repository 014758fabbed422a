//! The events of an entity in a harness.

use chatroom_entity_protocol::limits::{DEFAULT_HISTORY, EVENT_OVERHEAD};
use chatroom_entity_protocol::read::History;

/// A test sees all that were published. Handlers see those that servers would retain.
#[derive(Clone, Default)]
pub(super) struct Events {
    pub(super) published: Vec<String>,
    /// How many of them are no longer retained.
    trimmed: usize,
    bytes: usize,
}

impl Events {
    /// Appends the events of one call, which are retained even if they exceed the history.
    pub(super) fn publish(&mut self, events: Vec<String>) {
        let earlier = self.published.len();
        for event in events {
            self.bytes += event.len() + EVENT_OVERHEAD;
            self.published.push(event);
            while self.bytes > DEFAULT_HISTORY && self.trimmed < earlier {
                self.trim_oldest();
            }
        }
    }

    fn trim_oldest(&mut self) {
        self.bytes -= self.published[self.trimmed].len() + EVENT_OVERHEAD;
        self.trimmed += 1;
    }

    /// Hides the present events from handlers, because their entity is deleted.
    pub(super) fn close(&mut self) {
        self.trimmed = self.published.len();
        self.bytes = 0;
    }

    pub(super) fn read(&self, after: u64, limit: u64) -> History<'_> {
        let count = self.published.len();
        let after = after.clamp(self.trimmed as u64, count as u64);
        let events = self.published[after as usize..].iter().take(limit as usize);
        History {
            newest: if self.trimmed < count {
                count as u64
            } else {
                0
            },
            first: after + 1,
            events: events.map(String::as_str).collect(),
        }
    }
}
