//! The leader's queue of commands to propose, grouped into batches.
//!
//! Commands that a server reads from its sockets together reach the leader in one message, and
//! share a slot (one log entry). Up to four slots are in flight; commands that arrive meanwhile are
//! batched into the next.

use crate::requests::MAX_PENDING;
use crate::state::Streams;
use crate::value::{Batch, Entries, Entry, Value};
use alloc::collections::VecDeque;

/// The queue of a leader; empty on other servers.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Proposals {
    /// The deduplication state as it will be once all proposed and queued commands are applied.
    pub(crate) streams: Streams,
    /// The batches to propose, bounded by what the pending commands of all servers can fill.
    queue: VecDeque<Batch>,
}

impl Proposals {
    /// Creates the empty queue of a new leader. `streams` is the deduplication state of the applied
    /// log, and `values` are the later values inherited from earlier leaders.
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

    /// Returns the queued commands.
    pub(crate) fn commands(&self) -> impl Iterator<Item = Entry<'_, [u8]>> {
        self.queue
            .iter()
            .flat_map(|batch| Entries::of(batch.bytes()))
    }

    /// Returns the value to propose next. `prefix` is the number for the value's `#NUMBER `
    /// prefix, if it needs one. That prefix sets the start of a new log's ids, or upgrades the
    /// state machine's rules.
    pub(crate) fn next(&mut self, prefix: Option<u64>) -> Option<Value> {
        self.queue
            .pop_front()
            .map(|batch| Value::with_first_id(prefix, &batch))
    }

    /// Queues commands. Skips a command that is already proposed or decided, and one
    /// whose predecessor is neither. `end` is the number of the last command if each
    /// is known to follow the one before it directly.
    pub(crate) fn push(&mut self, commands: &[u8], end: Option<u64>, max_value_len: usize) {
        // Any two consecutive batches together exceed `max_value_len`, hence the factor 2.
        let max_batches = self.streams.len() * (2 * MAX_PENDING / max_value_len + 1);
        let mut entries = Entries::of(commands);
        let mut next = entries.next();
        while let Some(first) = next {
            if self.queue.len() >= max_batches {
                // The queue is full because it still holds commands that have timed out. Dropping
                // new ones is safe, since their servers resend them.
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
            let mut length = 0;
            let mut last = first;
            next = entries.next();
            while let Some(entry) = next
                && let through = rest.len() - entries.rest().len()
                && batch.bytes().len() + through <= max_value_len
                && self.streams.admit(&entry)
            {
                length = through;
                last = entry;
                next = entries.next();
            }
            batch.extend(&rest[..length], &last);
        }
    }
}
