//! What operators and metrics can read of entities.

use super::Entities;
use super::background_tasks::BackgroundTask;
use super::records::{Kind, number_of, owner_of};
use alloc::string::{String, ToString};
use chatroom_entity_protocol::reply::{Status, Summary};
use chatroom_entity_protocol::{Filter, Invocation};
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
    /// Returns the status of a mailbox, or of the background tasks of a function.
    fn status(&self, key: &str) -> Status {
        let has = |kind: Kind| self.records.first(&kind.key(key)).is_some();
        match self.head(key) {
            Some(head) => head.status(),
            None if has(Kind::Stuck) => Status::Retrying,
            None if has(Kind::BackgroundTask) => Status::Busy,
            None => Status::Idle,
        }
    }

    /// Returns the oldest background task of a function that is stuck, or else the oldest of all.
    fn notable_background_task(&self, function: &str) -> Option<BackgroundTask<'_>> {
        let stuck = self
            .records
            .numbered(Kind::Stuck, function, 0..=u64::MAX)
            .next();
        let oldest = number_of(self.records.first(&Kind::BackgroundTask.key(function))?.key);
        self.background_task(function, stuck.map_or(oldest, |(number, _)| number))
    }

    /// Returns the reply to the request `show`.
    pub(super) fn show(&self, epoch: u64, key: &str) -> String {
        let head = self.head(key);
        let count = |kind: Kind| self.records.count(kind.key(key)) as u64;
        let stuck_schedule = self.describe_stuck_schedule(key);
        let mut summary = Summary {
            state: self.state(key),
            status: self.status(key).name(),
            calls: count(Kind::Call) + count(Kind::BackgroundTask),
            timers: count(Kind::Timer),
            deferred: count(Kind::Deferred),
            last_event: self.last_event(epoch, key),
            oldest: self.oldest_call(key).map(|call| call.invocation),
            reason: head.as_ref().map_or("", |head| &head.reason),
            dead_letters: count(Kind::Dead),
            maps: self.map_sizes(key),
        };
        if let Some(background_task) = self.notable_background_task(key).filter(|_| head.is_none())
        {
            summary.reason = background_task.reason;
            summary.oldest = Some(Invocation {
                handler: key,
                arguments: background_task.arguments,
            });
        }
        if summary.reason.is_empty() {
            summary.reason = stuck_schedule.as_deref().unwrap_or_default();
        }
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
                self.status(key).name().as_bytes()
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
