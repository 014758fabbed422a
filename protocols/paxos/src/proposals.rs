//! What a leader has been asked to have decided, until it is proposed.
//!
//! The commands of one read reach the leader in one message, and share a slot. Four slots may be
//! open; commands that arrive meanwhile share the next.

use crate::requests::MAX_PENDING;
use crate::state::Streams;
use crate::value::{Batch, Entries, Entry, Value};
use alloc::collections::VecDeque;

/// The queue of a leader; empty on other servers.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Proposals {
    /// The progress of each server's commands once everything proposed or queued is decided.
    pub(crate) streams: Streams,
    /// As many batches as the pending commands of all servers can fill.
    queue: VecDeque<Batch>,
}

impl Proposals {
    /// Creates an empty queue. These values are decided, or will be proposed again, and `streams` is
    /// the progress before them.
    pub(crate) fn after<'a>(mut streams: Streams, values: impl Iterator<Item = &'a Value>) -> Self {
        for entry in values.flat_map(Value::commands) {
            streams.admit(&entry);
        }
        Self {
            streams,
            queue: VecDeque::new(),
        }
    }

    pub(crate) fn are_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns the value to propose next.
    pub(crate) fn next(&mut self, first_id: Option<u64>) -> Option<Value> {
        self.queue
            .pop_front()
            .map(|batch| Value::with_first_id(first_id, &batch))
    }

    /// Queues commands. Skips a command that is already proposed or decided, and one
    /// whose predecessor is neither. `end` is the number of the last command if each
    /// is known to follow the one before it directly.
    pub(crate) fn push(&mut self, commands: &[u8], end: Option<u64>, max_value_len: usize) {
        // Two batches in a row are more than one full value.
        let max_batches = self.streams.len() * (2 * MAX_PENDING / max_value_len + 1);
        let mut entries = Entries::of(commands);
        let mut next = entries.next();
        while let Some(first) = next {
            if self.queue.len() >= max_batches {
                // Commands that their servers gave up are still here. Servers send the others again.
                return;
            }
            if !self.streams.admit(&first) {
                next = entries.next();
                continue;
            }
            let open = self.queue.back();
            if open.is_none_or(|batch| !batch.has_room(&first, max_value_len)) {
                let left = Entry::<str>::OVERHEAD + first.command.len() + entries.rest().len();
                let batch = Batch::with_capacity(left.min(max_value_len));
                self.queue.push_back(batch);
            }
            let Some(batch) = self.queue.back_mut() else {
                return;
            };
            batch.push(&first);
            // The entries after it keep their encoding, so they are copied together.
            let rest = entries.rest();
            if let Some(number) = end
                && batch.bytes().len() + rest.len() <= max_value_len
            {
                let last = Entry { number, ..first };
                self.streams.admit(&last);
                return batch.extend(rest, &last);
            }
            let (mut length, mut last) = (0, first);
            next = entries.next();
            while let Some(entry) = next
                && let through = rest.len() - entries.rest().len()
                && batch.bytes().len() + through <= max_value_len
                && self.streams.admit(&entry)
            {
                (length, last) = (through, entry);
                next = entries.next();
            }
            batch.extend(&rest[..length], &last);
        }
    }
}
