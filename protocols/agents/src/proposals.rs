//! What a leader has to propose, and the values that it makes of this.

use crate::codec::Write;
use crate::letter::{Entry, Party, Position};
use crate::state::{Scope, State};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use chatroom_consensus::Bytes;
use chatroom_machine::{Duration, Instant};

/// The size in bytes beyond which a value gets no more entries.
const VALUE: usize = 48 << 10;
/// The size in bytes of all that waits beyond which a leader takes no more letters. Their senders repeat
/// them.
const MAX_QUEUE: usize = 4 << 20;
/// How long the news that something took effect waits for other entries, with which it needs no write of
/// its own.
const PATIENCE: Duration = Duration::from_millis(100);
/// How much of that news waits at most.
const MAX_TOOK: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Proposals {
    /// Entries, encoded.
    queue: VecDeque<Vec<u8>>,
    size: usize,
    /// The last letter of each stream that was queued since this server leads.
    admitted: BTreeMap<(u16, Party), Position>,
    /// What the agent sent and took effect, since when that is known.
    took: BTreeMap<(u16, Party), Position>,
    took_since: Instant,
    /// The version of the settings that this leader has proposed.
    settings: Option<u64>,
    /// The time of the log, and that of this server then.
    clock: (u64, Instant),
    /// The time of the last value.
    last: u64,
}

impl Proposals {
    /// Begins anew, as the leader of a group whose log is at this time.
    pub(crate) fn begin(&mut self, now: Instant, log_time: u64) {
        *self = Self {
            clock: (log_time, now),
            ..Self::default()
        };
    }

    /// Notes that the log is at this time: an earlier leader may have been further.
    pub(crate) fn advance(&mut self, now: Instant, log_time: u64) {
        if log_time > self.time(now) {
            self.clock = (log_time, now);
        }
    }

    /// Returns the time of a value that is proposed now.
    fn time(&self, now: Instant) -> u64 {
        self.clock.0 + now.since(self.clock.1).as_micros()
    }

    /// Returns when the log will be at this time.
    fn when(&self, log_time: u64) -> Instant {
        self.clock.1 + Duration::from_micros(log_time.saturating_sub(self.clock.0))
    }

    /// Queues a letter, if it is the next one of its stream. `taken` is the last one that took effect.
    pub(crate) fn admit(
        &mut self,
        (bucket, from): (u16, Party),
        (at, after): (Position, u64),
        taken: Position,
        entry: Vec<u8>,
    ) {
        if !self.has_room(&entry) {
            return;
        }
        let known = self.admitted.entry((bucket, from)).or_default();
        *known = match from.is_agent() && known.epoch != at.epoch {
            true => taken,
            false => taken.max(*known),
        };
        if known.admit(at, after) {
            self.push(entry);
        }
    }

    pub(crate) const fn has_room(&self, entry: &[u8]) -> bool {
        self.size + entry.len() <= MAX_QUEUE
    }

    pub(crate) fn push(&mut self, entry: Vec<u8>) {
        self.size += entry.len();
        self.queue.push_back(entry);
    }

    /// Forgets which letters to a bucket were queued: they had no effect while it was away.
    pub(crate) fn forget(&mut self, bucket: u16) {
        self.admitted.retain(|(of, _), _| *of != bucket);
    }

    /// Notes that what a bucket sent to a party took effect.
    pub(crate) fn note_taken(&mut self, now: Instant, bucket: u16, by: Party, at: Position) {
        if self.took.is_empty() {
            self.took_since = now;
        }
        let known = self.took.entry((bucket, by)).or_default();
        *known = (*known).max(at);
    }

    /// Returns when the next value is due, if nothing else comes.
    pub(crate) fn due(&self, state: &State) -> Option<Instant> {
        let took = (!self.took.is_empty()).then(|| self.took_since + PATIENCE);
        let timer = state.next_timer().filter(|at| *at > self.last);
        took.into_iter().chain(timer.map(|at| self.when(at))).min()
    }

    /// Returns whether there is anything to propose.
    pub(crate) fn wait(&self, now: Instant, state: &State, scope: Scope<'_>) -> bool {
        !self.queue.is_empty()
            || self.needs_settings(state, scope)
            || self.took.len() >= MAX_TOOK
            || self.due(state).is_some_and(|at| at <= now)
    }

    fn needs_settings(&self, state: &State, scope: Scope<'_>) -> bool {
        let version = scope.group.version;
        // Without a table, a file may have other settings after a restart.
        let differs =
            || scope.directory.register.is_none() && state.settings != scope.agent.settings;
        self.settings != Some(version)
            && (!state.has_begun() || state.orders.version < version || differs())
    }

    /// Returns the next value to propose. `epoch` is that of a group that has none.
    pub(crate) fn next(
        &mut self,
        now: Instant,
        state: &State,
        scope: Scope<'_>,
        epoch: u64,
    ) -> Option<Bytes> {
        if !self.wait(now, state, scope) {
            return None;
        }
        self.last = self.time(now);
        let mut value = Vec::with_capacity(self.size.min(VALUE) + 16);
        value.number(self.last);
        if self.needs_settings(state, scope) {
            self.settings = Some(scope.group.version);
            let (settings, orders) = (&*scope.agent.settings, scope.listed.orders(scope.group));
            Entry::Settings(epoch, settings.clone(), orders).write(&mut value);
        }
        while let Some(((bucket, by), at)) = self.took.pop_first() {
            Entry::Took(bucket, by, at).write(&mut value);
        }
        while let Some(entry) = self.queue.pop_front() {
            self.size -= entry.len();
            value.extend_from_slice(&entry);
            if value.len() >= VALUE {
                break;
            }
        }
        Some(Bytes::Data(value.into()))
    }
}
