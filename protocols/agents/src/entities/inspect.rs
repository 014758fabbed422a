//! What operators and metrics can read of entities.

use super::Entities;
use super::mailbox::Head;
use super::records::{Kind, owner_of};
use alloc::format;
use alloc::string::{String, ToString};
use chatroom_store::{Scan, ScanPage};

/// The filters of a listing of keys, each with the prefix of the records that it lists.
pub(crate) const FILTERS: [(&str, u8); 4] = [
    ("all", Kind::State as u8),
    ("busy", Kind::Head as u8),
    ("stuck", Kind::Stuck as u8),
    ("dead", Kind::Dead as u8),
];

impl Entities {
    /// Returns the reply to the request `show`.
    pub(super) fn show(&self, epoch: u64, key: &str) -> String {
        let head = self.head(key);
        let status = head.as_ref().map_or("idle", Head::status);
        let [calls, timers, deferred] =
            [Kind::Call, Kind::Timer, Kind::Deferred].map(|kind| self.records.count(kind.key(key)));
        let (handler, arguments) = self.oldest_call(key).map_or(("", ""), |call| {
            (call.invocation.handler, call.invocation.arguments)
        });
        let (state, last, reason) = (
            self.state(key),
            self.last_event(epoch, key),
            head.unwrap_or_default().reason,
        );
        let mut reply = format!(
            "ok\t{state}\t{status}\t{calls}\t{timers}\t{deferred}\t{last}\t{handler}\t{arguments}\t{reason}"
        );
        let dead_letters = self.records.count(Kind::Dead.key(key));
        if dead_letters > 0 {
            reply += &format!("\t{dead_letters}");
        }
        reply
    }

    /// Adds the keys above `scan.after` to a page, each with its state, its status or its number of
    /// dead letters. `scan.prefix` is that of one of the [`FILTERS`].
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
                self.head(key).unwrap_or_default().status().as_bytes()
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
