//! What operators and metrics can read of entities.

use super::Entities;
use super::mailbox::Head;
use super::records::{Kind, owner_of};
use alloc::string::{String, ToString};
use chatroom_entity_protocol::Filter;
use chatroom_entity_protocol::reply::{Status, Summary};
use chatroom_store::{Scan, ScanPage};

/// Returns the prefix of the records that a listing of keys with this filter reads.
pub(crate) const fn list_prefix(filter: Filter) -> u8 {
    let kind = match filter {
        Filter::All => Kind::State,
        Filter::Busy => Kind::Head,
        Filter::Stuck => Kind::Stuck,
        Filter::Dead => Kind::Dead,
    };
    kind as u8
}

impl Entities {
    /// Returns the reply to the request `show`.
    pub(super) fn show(&self, epoch: u64, key: &str) -> String {
        let head = self.head(key);
        let count = |kind: Kind| self.records.count(kind.key(key)) as u64;
        let summary = Summary {
            state: self.state(key),
            status: head.as_ref().map_or(Status::Idle, Head::status).name(),
            calls: count(Kind::Call),
            timers: count(Kind::Timer),
            deferred: count(Kind::Deferred),
            last_event: self.last_event(epoch, key),
            oldest: self.oldest_call(key).map(|call| call.invocation),
            reason: head.as_ref().map_or("", |head| &head.reason),
            dead_letters: count(Kind::Dead),
            maps: self.map_sizes(key),
        };
        summary.encode()
    }

    /// Adds the keys above `scan.after` to a page, each with its state, its status or its number of
    /// dead letters. `scan.prefix` is a [`list_prefix`].
    pub(crate) fn list(&self, scan: &Scan, page: &mut ScanPage) {
        let [kind] = *scan.prefix else {
            return;
        };
        for record in self.records.first_of_each(kind, &scan.after) {
            let key = owner_of(record.key);
            let detail = if Kind::State.is_kind_of(record.key) {
                record.value
            } else if Kind::Dead.is_kind_of(record.key) {
                &self
                    .records
                    .count(Kind::Dead.key(key))
                    .to_string()
                    .into_bytes()
            } else {
                self.head(key)
                    .unwrap_or_default()
                    .status()
                    .name()
                    .as_bytes()
            };
            if !page.insert(key.as_bytes(), detail) {
                break;
            }
        }
    }

    pub(crate) fn count_keys(&self) -> usize {
        self.records.count([Kind::State as u8].into())
    }

    pub(crate) fn count_calls(&self) -> usize {
        self.records.count([Kind::Call as u8].into())
    }

    pub(crate) fn count_stuck(&self) -> usize {
        self.records.count([Kind::Stuck as u8].into())
    }
}
