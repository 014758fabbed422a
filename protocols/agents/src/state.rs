//! The replicated state of a group: the agent's key buckets, with their timers, outboxes and
//! deduplication records. It depends only on the log, so it is the same on all replicas.
//!
//! A *group* is the replicas of one shard of an agent, as the *table of agents*, the cluster
//! metadata, places them. A *value* is the contents of one log slot, and a *turn* is the handling
//! of one message by the agent. A *stream* is the numbered messages from one sender to one
//! receiver. A *position* in a stream is the sender's epoch and a sequence number.

mod audit;
mod backlog;
mod entities;
mod expiry;
mod export;
mod garbage;
mod mailbox;
mod marks;
mod moves;
mod queries;
mod reader;
mod rehash;
mod restoration;
mod sessions;
mod stop;
mod stream;
mod turn;
mod usage;
mod writer;

pub(crate) use audit::Audit;
pub(crate) use export::{BucketExport, Export, Holding, Inventory};
pub(crate) use garbage::Garbage;
pub(crate) use moves::{ALL_RECEIVED, Moves, Packed};
pub(crate) use queries::Trials;
pub(crate) use reader::Reader;
pub(crate) use rehash::Rehash;
pub(crate) use sessions::{ISSUING_BUCKET, Sessions, issued_ids};
pub(crate) use stop::Stop;
pub(crate) use stream::{MAGIC, StreamReader, StreamWriter};
pub(crate) use turn::{read, unroutable};
pub(crate) use writer::Writer;

use crate::agent::{BucketAddress, Output};
use crate::agent_type::{AgentType, AnyAgent};
use crate::bounds::Bounds;
use crate::codec::{Read, Write};
use crate::directory::{Agent, Directory};
use crate::event::Observed;
use crate::format::Format;
use crate::keys::{BUCKETS, GroupId};
use crate::message::{AgentMessage, Endpoint, Entry, OutboxEntry, Position};
use crate::reply::Reply;
use crate::settings::{Assignment, Settings, Target};
use crate::table::{Group, TableEntry};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque, btree_map};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use audit::Batch;
use backlog::{Backlog, ReplySizes};
use core::any::Any;
use mailbox::Mailboxes;
use restoration::Restoration;

/// A bucket deduplicates messages across this many epochs of each sending agent, which starts a new
/// epoch whenever it loses its state. A delayed message from an older epoch can be applied twice.
const MAX_EPOCHS: usize = 8;

pub(crate) const SNAPSHOT_PANICKED: &str = "its `snapshot` panicked. It goes on, but the server's log can't be shortened \
     until you deploy a correction or restart with --suspend-agent";

/// A group's entries in the table of agents, and the agent types needed to apply its log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scope<'a> {
    pub(crate) directory: &'a Directory,
    pub(crate) agent: &'a Agent,
    pub(crate) table_entry: &'a TableEntry,
    pub(crate) group: &'a Group,
    pub(crate) shard: u32,
}

impl<'a> Scope<'a> {
    pub(crate) fn new(directory: &'a Directory, group: usize) -> Self {
        Self {
            directory,
            agent: directory.agent_of(group),
            table_entry: directory.table_entry(group),
            group: directory.group(group),
            shard: directory.groups[group].1 as u32,
        }
    }

    /// Runs `code`, which calls `function` of the agent. Returns `None` if it panicked.
    pub(crate) fn call<T>(self, function: &'static str, code: impl FnOnce() -> T) -> Option<T> {
        self.agent.kind.call(&self.agent.name, function, code)
    }

    /// Like [`call`](Self::call), but turns a panic into an error that stops the replica.
    pub(crate) fn require<T>(
        self,
        function: &'static str,
        code: impl FnOnce() -> T,
    ) -> Result<T, Stop> {
        self.call(function, code).ok_or(Stop::Panicked { function })
    }

    /// Returns the bucket of `target` that receives a message. This may run the receiver's `key`
    /// function. A hang there is attributed to the sender, because replaying the sender's log would
    /// repeat it.
    pub(crate) fn receiver(
        self,
        format: Format,
        target: &Target,
        message: &[u8],
    ) -> Option<BucketAddress> {
        self.call("send", || self.directory.target_in(format, target, message))?
    }

    /// Returns the agent type called `name` or, if this program has no such type, the agent's
    /// currently configured type.
    fn kind(self, name: &str) -> &'a AgentType {
        self.directory.kind(name).unwrap_or(&self.agent.kind)
    }
}

/// The replicated state of one group.
#[derive(Clone, Debug, Default)]
pub(crate) struct State {
    /// The format version that governs how the next entry is applied.
    pub(crate) format: Format,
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
    /// The flow-control limits. `None` until a leader has logged them, which needs [`Format::V1`].
    pub(crate) bounds: Option<Bounds>,
    pub(crate) mailboxes: Mailboxes,
    pub(crate) sessions: Sessions,
    restoration: Option<Restoration>,
    pub(crate) audit: Audit,
}

/// One instance of the agent's state with its message streams. It moves between shards as a unit.
#[derive(Clone, Debug)]
pub(crate) struct Bucket {
    /// The agent's state. It is copied on write while a snapshot in progress shares it.
    pub(crate) agent: Arc<dyn AnyAgent>,
    pub(crate) handled: u64,
    /// The epoch of the group in which the bucket was created.
    pub(crate) epoch: u64,
    /// The bucket's time minus the group's log time, in microseconds and wrapping. It keeps the
    /// bucket's clock continuous when it moves between groups.
    offset: u64,
    /// The last applied message of each sender, for deduplication. A sending agent has one position
    /// per epoch, with the most recently active epoch last. An entry without positions records an id
    /// that this agent had before it was restored.
    pub(crate) inbox: BTreeMap<Endpoint, Vec<Position>>,
    pub(crate) outbox: BTreeMap<Endpoint, Stream>,
}

/// A bucket's unacknowledged messages to one receiver.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stream {
    /// The position of the newest message.
    last: Position,
    pub(crate) waiting: VecDeque<OutboxEntry>,
}

/// The side effects of applying one value, which the replica then acts on, and the options for
/// applying it.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    /// The server of the replica.
    pub(crate) server: u32,
    /// Replies to this server's clients, as (server incarnation, request number, reply). The
    /// incarnation identifies one run of the server's process. The local replica has computed
    /// these, so they don't go through the outbox.
    pub(crate) answers: Vec<(u64, u64, Reply)>,
    /// The streams from agents that need an acknowledgement, as (bucket, sender, sender's epoch).
    pub(crate) acks: BTreeSet<(u16, Endpoint, u64)>,
    /// The streams with new outbox entries, as (bucket, receiver).
    pub(crate) touched: BTreeSet<(u16, Endpoint)>,
    /// The buckets that have moved here from other groups.
    pub(crate) acquired: Vec<u16>,
    /// Whether a migration of keys or a restore has ended, during which messages had no effect.
    pub(crate) resumed: bool,
    /// A log line for each value that a store's key migration has put under another key, because
    /// its own key already had a different value.
    pub(crate) conflicts: Vec<String>,
    /// Acknowledgements of bucket chunks, as (source group, (bucket, move number), bytes received).
    pub(crate) arrived: Vec<(GroupId, (u16, u64), u64)>,
    /// Whether the agent could not restore a bucket.
    pub(crate) unreadable: bool,
    /// Whether the agent's handler panicked.
    pub(crate) panicked: bool,
    /// How many messages and timers the agent has handled.
    pub(crate) turns: usize,
    /// The data of an unfinished restore from backup that a new attempt has discarded, for the
    /// server to free gradually.
    pub(crate) garbage: Garbage,
    /// A reusable buffer for a turn's outputs. It is empty between turns.
    pub(crate) outputs: Vec<Output>,
    /// Collects each handled message for checkers and traces. `None` if nobody observes them.
    pub(crate) observed: Option<Vec<Observed>>,
    /// How many bytes of replies the value has caused for each server.
    pub(crate) replied: ReplySizes,
    /// Whether the leader wants the states after this value to be compared.
    pub(crate) compares_state: bool,
    /// Whether the value may be applied again, by another replica or after a restart.
    pub(crate) is_replayable: bool,
    /// Whether the operator [accepts](crate::Supervisor::accepts_replay) results that differ from
    /// the logged checksums.
    pub(crate) accepts_replay: bool,
    /// A user-defined agent's outputs, held back until the leader's checksum of them is committed.
    pub(crate) batch: Option<Batch>,
    /// Whether a replay of the value would depend on the user's code.
    pub(crate) ran_user_code: bool,
    /// A warning for the server's log about the agent's first mistake.
    pub(crate) warning: Option<String>,
}

impl Effects {
    fn warn(&mut self, text: impl Into<String>) {
        self.warning.get_or_insert_with(|| text.into());
    }
}

impl Bucket {
    fn new(kind: &AgentType, epoch: u64) -> Self {
        Self::with_agent((kind.new)().into(), epoch)
    }

    const fn with_agent(agent: Arc<dyn AnyAgent>, epoch: u64) -> Self {
        Self {
            agent,
            handled: 0,
            epoch,
            offset: 0,
            inbox: BTreeMap::new(),
            outbox: BTreeMap::new(),
        }
    }

    /// Copies the agent's state if a snapshot still reads it.
    fn unshare(&mut self, scope: Scope<'_>) -> Result<(), Stop> {
        if Arc::strong_count(&self.agent) > 1 {
            self.agent = scope.require("clone", || self.agent.duplicate())?;
        }
        Ok(())
    }

    /// Returns the agent's state for writing. Panics unless it is new or [unshared](Self::unshare).
    fn agent_mut(&mut self) -> &mut dyn AnyAgent {
        Arc::get_mut(&mut self.agent).expect("nobody else has it")
    }

    fn agent_as<A: Any>(&self) -> Option<&A> {
        (&*self.agent as &dyn Any).downcast_ref()
    }

    /// Returns the state as an `A` for writing, and copies it first if it is shared. Only for
    /// built-in types, because a panic in `clone` is not caught.
    fn agent_as_mut<A: AnyAgent>(&mut self) -> Option<&mut A> {
        if Arc::strong_count(&self.agent) > 1 {
            self.agent = self.agent_as::<A>()?.duplicate();
        }
        (self.agent_mut() as &mut dyn Any).downcast_mut()
    }

    /// Restores about `size` bytes of the agent's snapshot from offset `at`. Returns the next
    /// offset, or `None` if the agent fails or makes no progress.
    fn restore(&mut self, snapshot: &[u8], at: usize, size: usize) -> Option<usize> {
        let next = self.agent_mut().restore_part(snapshot, at, size)?;
        (next == snapshot.len() || (at + 1..snapshot.len()).contains(&next)).then_some(next)
    }

    fn restore_whole(&mut self, snapshot: &[u8]) -> Option<()> {
        let mut at = None;
        while at != Some(snapshot.len()) {
            at = Some(self.restore(snapshot, at.unwrap_or(0), usize::MAX)?);
        }
        Some(())
    }

    /// Returns the number of unacknowledged entries in the outbox.
    fn waiting(&self) -> usize {
        self.outbox
            .values()
            .map(|stream| stream.waiting.len())
            .sum()
    }
}

impl State {
    /// Returns whether the group is bootstrapped: its log has given it an epoch, which it needs to
    /// send messages.
    pub(crate) const fn has_begun(&self) -> bool {
        self.epoch > 0
    }

    /// Returns the agent's type at the current log position.
    pub(crate) fn kind<'a>(&self, scope: Scope<'a>) -> &'a AgentType {
        scope.kind(&self.settings.kind)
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
        let Some((now, mut value)) = rest
            .number()
            .zip(self.audit.admit(whole, rest, self.format))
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
                        self.notify_entities(&before);
                        self.open_batch(scope, effects);
                        (self.assignment, self.assigned_at) = (assignment, slot);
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
                Entry::Format(format) => {
                    self.format = self.format.max(format);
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
        let (id, from) = (message.bucket, message.from);
        let before = self.last_applied(id, from, message.at.epoch);
        let mut known = before;
        if !self.holds(scope, id)
            || self.defers(scope, &message)
            || !known.admit(message.last(), message.after)
        {
            return Ok(());
        }
        let (kind, epoch) = (&self.settings.kind, self.epoch);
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

    /// Starts a point-in-time snapshot of the state, prefixed with `head`.
    pub(crate) fn writer(&self, head: Vec<u8>) -> Writer {
        let mut writer = Writer::after(head);
        let out = &mut writer.frame;
        for number in [self.now, self.epoch, self.timers_set, self.assigned_at] {
            out.number(number);
        }
        self.settings.write(out);
        self.assignment.write(out);
        self.moves.write(out);
        out.number(self.timers.len() as u64);
        for ((at, order), (bucket, message)) in &self.timers {
            out.number(*at);
            out.number(*order);
            out.number((*bucket).into());
            out.bytes(message);
        }
        out.number(self.buckets.len() as u64);
        for (id, bucket) in &self.buckets {
            writer.frame.number((*id).into());
            bucket.write(&mut writer);
        }
        if self.format > Format::V0 {
            self.format.write(&mut writer.frame);
            self.audit.write(&mut writer.frame);
            self.rehash.write(&mut writer.frame);
            writer
                .frame
                .list(&self.bounds, |out, bounds| bounds.write(out));
            self.mailboxes.write(&mut writer.frame);
        }
        if self.format >= Format::V2 {
            self.sessions.write(&mut writer.frame);
            writer
                .frame
                .list(&self.restoration, |out, latest| latest.write(out));
        }
        writer
    }

    /// Reads the start of a snapshot's state, which needs none of the agent's code.
    pub(crate) fn read_header(from: &mut &[u8]) -> Option<Self> {
        Some(Self {
            now: from.number()?,
            epoch: from.number()?,
            timers_set: from.number()?,
            assigned_at: from.number()?,
            settings: Arc::new(Settings::read(from)?),
            assignment: Assignment::read(from)?,
            ..Self::default()
        })
    }

    /// Starts to restore a state from `end`, which must extend to the end of the snapshot. The
    /// returned reader restores the agent's own data in chunks.
    pub(crate) fn reader(scope: Scope<'_>, mut end: &[u8]) -> Option<Reader> {
        let (from, mut agents) = (&mut end, VecDeque::new());
        let mut state = Self::read_header(from)?;
        state.moves = Moves::read(from)?;
        for _ in 0..from.number()? {
            let key = (from.number()?, from.number()?);
            let message = (from.small()?, from.bytes()?.to_vec());
            state.timers.insert(key, message);
        }
        for _ in 0..from.number()? {
            let id = from.small().filter(|id| *id < BUCKETS)?;
            let length = from.bytes()?.len();
            agents.push_back((id, length, from.len()));
            let bucket = Bucket::read(scope.directory.kind(&state.settings.kind)?, from)?;
            state.waiting += bucket.waiting();
            state.buckets.insert(id, bucket);
        }
        if !from.is_empty() {
            state.format = Format::read(from)?;
            state.audit = Audit::read(from)?;
            state.rehash = Rehash::read(from)?;
            state.bounds = from.list(Bounds::read)?.pop();
            state.mailboxes = Mailboxes::read(from)?;
        }
        if state.format >= Format::V2 {
            state.sessions = Sessions::read(from)?;
            state.restoration = from.list(Restoration::read)?.pop();
        }
        state.count_backlog();
        from.is_empty().then(|| Reader::new(state, agents))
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

impl Bucket {
    fn write(&self, writer: &mut Writer) {
        writer.add(&self.agent);
        let out = &mut writer.frame;
        for number in [self.handled, self.epoch, self.offset] {
            out.number(number);
        }
        out.number(self.inbox.len() as u64);
        for (endpoint, epochs) in &self.inbox {
            endpoint.write(out);
            out.list(epochs, |out, position| position.write(out));
        }
        out.number(self.outbox.len() as u64);
        for (endpoint, stream) in &self.outbox {
            endpoint.write(out);
            stream.last.write(out);
            out.number(stream.waiting.len() as u64);
            stream
                .waiting
                .iter()
                .for_each(|outgoing| outgoing.write(out));
        }
    }

    /// Reads the fields that follow the agent's snapshot. The agent is left in its default state,
    /// for the caller to restore.
    fn read(kind: &AgentType, from: &mut &[u8]) -> Option<Self> {
        let mut bucket = Self {
            agent: (kind.new)().into(),
            handled: from.number()?,
            epoch: from.number()?,
            offset: from.number()?,
            inbox: BTreeMap::new(),
            outbox: BTreeMap::new(),
        };
        for _ in 0..from.number()? {
            bucket
                .inbox
                .insert(Endpoint::read(from)?, from.list(Position::read)?);
        }
        for _ in 0..from.number()? {
            let endpoint = Endpoint::read(from)?;
            let last = Position::read(from)?;
            let outgoing = (0..from.number()?).map(|_| OutboxEntry::read(from));
            let waiting = outgoing.collect::<Option<VecDeque<_>>>()?;
            if waiting.len() as u64 > last.number {
                return None;
            }
            bucket.outbox.insert(endpoint, Stream { last, waiting });
        }
        Some(bucket)
    }
}

/// Returns the address of a bucket of this group's agent.
pub(crate) const fn bucket_address(scope: Scope<'_>, bucket: u16) -> BucketAddress {
    BucketAddress {
        agent: scope.agent.id,
        bucket,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_epoch_that_was_quiet_for_longest_is_forgotten() {
        let (mut epochs, most) = (Vec::new(), MAX_EPOCHS as u64);
        let mut hear = |epoch| {
            let at = |number| Position { epoch, number };
            advance(&mut epochs, at(0), at(1));
            Vec::from_iter(epochs.iter().map(|position| position.epoch))
        };
        for epoch in 1..=most {
            assert_eq!(hear(epoch), Vec::from_iter(1..=epoch));
        }
        assert_eq!(hear(1), Vec::from_iter((2..=most).chain([1])));
        assert_eq!(hear(99), Vec::from_iter((3..=most).chain([1, 99])));
    }
}
