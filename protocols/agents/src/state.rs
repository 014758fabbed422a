//! The replicated state of a group: the agent's key buckets, with their timers, outboxes and
//! deduplication records. It depends only on the log, so it is the same on all replicas.

mod audit;
mod backlog;
mod bucket;
mod effects;
mod encoding;
mod expiry;
mod export;
mod extension;
mod garbage;
mod mailbox;
mod marks;
mod moves;
mod queries;
mod reader;
mod rehash;
mod restoration;
mod scope;
mod sessions;
mod stop;
mod stream;
mod turn;
mod usage;
mod writer;

pub(crate) use audit::Audit;
pub(crate) use bucket::Bucket;
pub(crate) use effects::Effects;
pub(crate) use export::{BucketExport, Export, Holding, Inventory};
pub(crate) use garbage::Garbage;
pub(crate) use moves::{ALL_RECEIVED, Moves, Packed};
pub(crate) use queries::Trials;
pub(crate) use reader::{Reader, StreamReader};
pub(crate) use rehash::Rehash;
pub(crate) use scope::{Scope, bucket_address};
pub(crate) use sessions::{ISSUING_BUCKET, Sessions, issued_ids};
pub(crate) use stop::Stop;
pub(crate) use stream::{MAGIC, StreamWriter};
#[cfg(feature = "simulation")]
pub(crate) use turn::{read, unroutable};
pub(crate) use writer::Writer;

use crate::agent_type::AgentType;
use crate::bounds::{Backpressure, Bounds};
use crate::codec::Read;
use crate::log_rules::LogRules;
use crate::message::{AgentMessage, Confirmation, Endpoint, Entry, OutboxEntry, Position};
use crate::settings::{Assignment, Settings};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque, btree_map};
use alloc::sync::Arc;
use alloc::vec::Vec;
use backlog::Backlog;
use mailbox::Mailboxes;
use restoration::Restoration;

/// A bucket deduplicates messages across this many epochs of each sending agent, which starts a new
/// epoch whenever it loses its state. A delayed message from an older epoch can be applied twice.
const MAX_EPOCHS: usize = 8;

pub(crate) const SNAPSHOT_PANICKED: &str = "its `snapshot` panicked. It goes on, but the server's log can't be shortened \
     until you deploy a correction or restart with --suspend-agent";

/// The replicated state of one group.
#[derive(Clone, Debug, Default)]
pub(crate) struct State {
    /// The rules by which the next entry is applied.
    pub(crate) rules: LogRules,
    /// Log time in microseconds: the highest timestamp of any applied value.
    pub(crate) now: u64,
    /// Identifies this history of the group, and differs after a state loss. 0 until it is
    /// bootstrapped.
    pub(crate) epoch: u64,
    pub(crate) settings: Arc<Settings>,
    pub(crate) assignment: Assignment,
    /// The slot in which `assignment` was logged.
    pub(crate) assigned_at: u64,
    pub(crate) buckets: BTreeMap<u16, Bucket>,
    pub(crate) moves: Moves,
    pub(crate) rehash: Rehash,
    /// No lock of a lock agent expires before this log time. Not stored in snapshots.
    next_expiry: Option<u64>,
    /// The cached total size of the buckets that share a quota, which each turn updates. Not stored in
    /// snapshots.
    used: Option<usize>,
    /// The number of buckets of entities with a running delay, cached like `used`.
    delayed: Option<usize>,
    /// The buckets that have changed since the server last looked for entities' calls to run, or
    /// `None` if any may have. Not stored in snapshots.
    pub(crate) changed: Option<BTreeSet<u16>>,
    /// The pending timers: (due time, creation order) maps to (bucket, payload).
    pub(crate) timers: BTreeMap<(u64, u64), (u16, Vec<u8>)>,
    /// The number of timers that were ever set.
    timers_set: u64,
    /// The number of unacknowledged entries in all outboxes.
    pub(crate) waiting: usize,
    pub(crate) backlog: Backlog,
    /// The flow-control limits. `None` until a leader has logged them.
    pub(crate) bounds: Option<Bounds>,
    pub(crate) mailboxes: Mailboxes,
    pub(crate) sessions: Sessions,
    restoration: Option<Restoration>,
    pub(crate) audit: Audit,
}

impl State {
    /// Asserts what must be true between two values. A cached total that drifts is dangerous: a
    /// replica that restores a snapshot counts again, and then decides differently from the others.
    pub(crate) fn check_invariants(&self) {
        assert_eq!(
            self.waiting,
            self.count_waiting(),
            "unacknowledged outbox entries"
        );
        assert_eq!(
            self.backlog,
            self.count_backlog(),
            "the size of the backlog"
        );
        if let Some(used) = self.used {
            assert_eq!(
                used,
                self.buckets.values().map(Bucket::used).sum(),
                "the bytes of quota used"
            );
        }
        if let Some(delayed) = self.delayed {
            let buckets = self.buckets.values().filter(|bucket| bucket.has_delays());
            assert_eq!(delayed, buckets.count(), "buckets with a running delay");
        }
        for ((_, order), (id, _)) in &self.timers {
            assert!(
                *order <= self.timers_set,
                "a new timer could replace timer {order}"
            );
            assert!(
                self.buckets.contains_key(id),
                "a timer of the missing bucket {id}"
            );
        }
        self.mailboxes.check_invariants();
        self.moves.check_invariants(&self.buckets);
    }

    /// Counts the unacknowledged entries in all outboxes.
    pub(crate) fn count_waiting(&self) -> usize {
        self.buckets.values().map(Bucket::waiting).sum()
    }

    /// Returns whether the group is bootstrapped: its log has given it an epoch, which it needs to
    /// send messages.
    pub(crate) const fn has_begun(&self) -> bool {
        self.epoch > 0
    }

    /// Returns the agent's type at the current log position.
    pub(crate) fn kind<'a>(&self, scope: Scope<'a>) -> &'a AgentType {
        scope.kind(&self.settings.kind)
    }

    /// Returns which work the group holds off under a [`Bounds::high_water`].
    pub(crate) fn pressure_at(&self, high_water: usize) -> Backpressure {
        if self.limits_each_result() {
            Backpressure::None
        } else {
            self.backlog.pressure(high_water)
        }
    }

    /// Drops the state, except for what is too large to free at once.
    pub(crate) fn discard(self, garbage: &mut Garbage) {
        garbage.extend(self.buckets.into_values().map(|bucket| bucket.agent));
    }

    /// Returns how many messages were handled.
    pub(crate) fn handled(&self) -> u64 {
        self.buckets.values().map(|bucket| bucket.handled).sum()
    }

    /// Returns the position of the last message from `from` that `bucket` has applied. For a
    /// sending agent, only messages in `epoch` count.
    pub(crate) fn last_applied(&self, bucket: u16, from: Endpoint, epoch: u64) -> Position {
        let known = self
            .buckets
            .get(&bucket)
            .and_then(|bucket| bucket.inbox.get(&from));
        let mut known = known.into_iter().flatten().copied();
        let last = known.find(|position| position.epoch == epoch || !from.is_agent());
        last.unwrap_or(Position { epoch, number: 0 })
    }

    /// Returns when the next timer is due or lock expires, in the time of the log.
    pub(crate) fn next_timer(&self) -> Option<u64> {
        let timer = self.timers.keys().next().map(|(at, _)| *at);
        // A snapshot of an earlier release may have locks that expired long ago.
        let expiry = self
            .next_expiry
            .map(|at| at.max(self.now.saturating_add(1)));
        timer
            .into_iter()
            .chain(expiry)
            .chain(self.vacant_until())
            .min()
            .filter(|_| !self.is_restoring())
    }

    /// Returns a bucket's outbox entries for `to` after the position `after`, as (position,
    /// predecessor's sequence number, entry). The oldest unacknowledged entry has the predecessor
    /// 0.
    pub(crate) fn outgoing(
        &self,
        bucket: u16,
        to: Endpoint,
        after: Position,
    ) -> impl Iterator<Item = (Position, u64, &OutboxEntry)> {
        let stream = self
            .buckets
            .get(&bucket)
            .and_then(|bucket| bucket.outbox.get(&to));
        stream.into_iter().flat_map(move |stream| {
            let Position { epoch, number } = stream.last;
            let first = number - stream.waiting.len() as u64 + 1;
            let after = if after.epoch == epoch {
                after.number
            } else {
                0
            };
            let outgoing = (first..).zip(&stream.waiting);
            outgoing
                .skip((after + 1).saturating_sub(first) as usize)
                .map(move |(number, outgoing)| {
                    let before = if number == first { 0 } else { number - 1 };
                    (Position { epoch, number }, before, outgoing)
                })
        })
    }

    /// Returns the sequence numbers of a bucket's outbox entries for `to`.
    pub(crate) fn outbox_numbers(&self, bucket: u16, to: Endpoint) -> core::ops::Range<u64> {
        let stream = self
            .buckets
            .get(&bucket)
            .and_then(|bucket| bucket.outbox.get(&to));
        stream.map_or(0..0, |stream| {
            let end = stream.last.number + 1;
            end - stream.waiting.len() as u64..end
        })
    }

    /// Returns whether an acknowledgement from `to` up to `at` would remove entries from the
    /// outbox.
    pub(crate) fn waits_for(&self, bucket: u16, to: Endpoint, at: Position) -> bool {
        let stream = self
            .buckets
            .get(&bucket)
            .and_then(|bucket| bucket.outbox.get(&to));
        stream
            .filter(|stream| !stream.waiting.is_empty())
            .is_some_and(|stream| {
                let first = stream.last.number - stream.waiting.len() as u64 + 1;
                at.epoch == stream.last.epoch && at.number >= first
            })
    }

    /// Returns each (bucket, receiver) pair with unacknowledged outbox entries.
    pub(crate) fn receivers(&self) -> impl Iterator<Item = (u16, Endpoint)> {
        self.buckets.iter().flat_map(|(bucket, state)| {
            let streams = state
                .outbox
                .iter()
                .filter(|(_, stream)| !stream.waiting.is_empty());
            streams.map(|(endpoint, _)| (*bucket, *endpoint))
        })
    }

    /// Applies a committed value, which consists of a timestamp and entries. Returns `false` if the
    /// value is skipped. After an error the state must not be used.
    pub(crate) fn apply(
        &mut self,
        scope: Scope<'_>,
        slot: u64,
        whole: &[u8],
        effects: &mut Effects,
    ) -> Result<bool, Stop> {
        let mut rest = whole;
        let Some((now, mut value)) = rest.number().zip(self.audit.admit(whole, rest, self.rules))
        else {
            return if self.audit.has_another_log() {
                Err(Stop::LogDiffers)
            } else {
                Ok(false)
            };
        };
        self.now = self.now.max(now);
        if self.has_begun() {
            self.open_batch(scope, effects);
        }
        self.fire_timers(scope, effects)?;
        let had_begun = self.has_begun();
        let mut may_move = false;
        while let Some(entry) = Entry::read(&mut value) {
            may_move |= !matches!(
                entry,
                Entry::Message(_) | Entry::Ack { .. } | Entry::Confirmation(_)
            );
            match entry {
                // Replicas that store nothing may have lost the first slots and kept a later one.
                Entry::Message(_) | Entry::BucketChunk(_) if !self.has_begun() => {}
                Entry::Message(message) if self.restore_delays(scope, message.from) => {}
                Entry::BucketChunk(_) if self.is_restoring() => {}
                Entry::Restore(step) => self.apply_step(scope, step, effects),
                Entry::Message(message) => self.receive(scope, message, effects)?,
                Entry::Confirmation(leaders) if leaders == Confirmation::FENCE => {}
                Entry::Confirmation(leaders) => self.confirm(leaders, effects)?,
                Entry::Ack {
                    bucket,
                    by: endpoint,
                    at,
                } => self.acknowledge(bucket, endpoint, at),
                Entry::Settings {
                    epoch,
                    settings,
                    assignment,
                } => {
                    if !self.has_begun() {
                        self.epoch = epoch;
                    }
                    // A leader may have an older table than the one before it.
                    if assignment.version >= self.assignment.version {
                        let before = Arc::clone(&self.settings);
                        self.set(scope, settings)?;
                        self.notify_extension(&before);
                        self.open_batch(scope, effects);
                        self.assignment = assignment;
                        self.assigned_at = slot;
                        self.begin_rehash(scope, had_begun);
                        self.find_next_expiry();
                    }
                }
                Entry::BucketChunk(chunk) => {
                    let arrived = self.receive_chunk(scope, &chunk, effects)?;
                    let news =
                        arrived.map(|received| (chunk.from, (chunk.bucket, chunk.count), received));
                    effects.arrived.extend(news);
                }
                Entry::Format(rules) => {
                    self.rules = self.rules.max(rules);
                    self.begin_rehash(scope, had_begun);
                    if self.has_begun() {
                        self.open_batch(scope, effects);
                    }
                }
                Entry::Probe(_) => self.finish_rehash(effects),
                Entry::MoveDone { bucket, count } => self.finish_move(bucket, count),
                Entry::Bounds(bounds) => self.bounds = Some(bounds),
                Entry::CompareStates => effects.request_comparison(),
            }
        }
        self.drain_mailboxes(scope, effects)?;
        self.check_vacancy(scope, effects);
        self.free_expired_locks();
        self.evict_sessions();
        self.continue_rehash(scope, effects);
        if may_move && !self.rehash.is_migrating() && !self.is_restoring() {
            self.start_moves(scope, effects)?;
        }
        self.close_batch(scope, slot, effects);
        Ok(true)
    }

    /// Switches to `settings`, and converts every bucket's state if the agent's type changes.
    pub(crate) fn set(&mut self, scope: Scope<'_>, settings: Settings) -> Result<(), Stop> {
        self.reset_caches();
        let upgrades = settings.kind != self.settings.kind;
        // Share the table's `Arc`, so that later comparisons only compare pointers.
        let known = &scope.agent.settings;
        self.settings = if settings == **known {
            Arc::clone(known)
        } else {
            Arc::new(settings)
        };
        let name = &self.settings.kind;
        let missing = || Stop::MissingType {
            name: Arc::clone(name),
        };
        let kind = scope.directory.kind(name).ok_or_else(missing)?;
        for bucket in self.buckets.values_mut().filter(|_| upgrades) {
            let upgraded = scope.require("upgrade", || kind.upgrade(&*bucket.agent))?;
            bucket.agent = upgraded.ok_or_else(missing)?.into();
        }
        Ok(())
    }

    fn receive(
        &mut self,
        scope: Scope<'_>,
        mut message: AgentMessage<'_>,
        effects: &mut Effects,
    ) -> Result<(), Stop> {
        let id = message.bucket;
        let from = message.from;
        let before = self.last_applied(id, from, message.at.epoch);
        let mut known = before;
        if !self.holds(scope, id)
            || self.defers(scope, &message)
            || !known.admit(message.last(), message.after)
        {
            return Ok(());
        }
        let kind = &self.settings.kind;
        let epoch = self.epoch;
        let new = || Bucket::new(scope.kind(kind), epoch);
        let bucket = match self.buckets.entry(id) {
            btree_map::Entry::Occupied(known) => known.into_mut(),
            btree_map::Entry::Vacant(unused) => unused.insert(scope.require("default", new)?),
        };
        advance(bucket.inbox.entry(from).or_default(), before, known);
        if from.is_agent() {
            effects.acks.insert((id, from, known.epoch));
        }
        // A retransmitted batch may start with messages that are already applied.
        while message.at <= before {
            if message.advance().is_none() {
                return Ok(());
            }
        }
        self.deliver(scope, message, effects)
    }

    /// Adds an entry to a bucket's outbox. The caller must already have added its size to
    /// `backlog`.
    fn enqueue(&mut self, from: u16, to: Endpoint, outgoing: OutboxEntry) {
        let Some(bucket) = self.buckets.get_mut(&from) else {
            return;
        };
        let stream = bucket.outbox.entry(to).or_default();
        // A restored bucket has a new epoch, but continues the streams that it had.
        if stream.last.number == 0 {
            stream.last.epoch = bucket.epoch;
        }
        stream.last.number += 1;
        stream.waiting.push_back(outgoing);
        self.waiting += 1;
    }

    /// Removes the outbox entries that `to` has acknowledged, up to position `at`.
    fn acknowledge(&mut self, bucket: u16, to: Endpoint, at: Position) {
        let bucket_of = self.buckets.get_mut(&bucket);
        let Some(stream) = bucket_of.and_then(|bucket| bucket.outbox.get_mut(&to)) else {
            return;
        };
        if at.epoch == stream.last.epoch {
            let first = stream.last.number - stream.waiting.len() as u64 + 1;
            let count = (at.number + 1).saturating_sub(first) as usize;
            let count = count.min(stream.waiting.len());
            for outgoing in stream.waiting.drain(..count) {
                self.backlog.remove(to, &outgoing);
            }
            if stream.waiting.is_empty() {
                // Two sharded agents have a million streams, of which few are in use at a time.
                stream.waiting = VecDeque::new();
            }
            self.waiting -= count;
        }
    }
}

/// Replaces a sender's position `before` with `now`, and evicts the least recently active epoch if
/// there are too many.
fn advance(epochs: &mut Vec<Position>, before: Position, now: Position) {
    epochs.retain(|position| position.epoch != before.epoch);
    if epochs.len() == MAX_EPOCHS {
        epochs.remove(0);
    }
    epochs.reserve_exact(1);
    epochs.push(now);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_epoch_that_was_quiet_for_longest_is_forgotten() {
        let mut epochs = Vec::new();
        let most = MAX_EPOCHS as u64;
        let mut hear = |epoch| {
            let at = |number| Position { epoch, number };
            advance(&mut epochs, at(0), at(1));
            epochs
                .iter()
                .map(|position| position.epoch)
                .collect::<Vec<_>>()
        };
        for epoch in 1..=most {
            assert_eq!(hear(epoch), (1..=epoch).collect::<Vec<_>>());
        }
        assert_eq!(hear(1), (2..=most).chain([1]).collect::<Vec<_>>());
        assert_eq!(hear(99), (3..=most).chain([1, 99]).collect::<Vec<_>>());
    }
}
