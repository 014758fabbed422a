//! The state of a group: that of its agent, and everything that makes its messages take effect once.
//! It depends on the log alone, so all replicas have the same.

mod audit;
mod backlog;
mod epoch;
mod expiry;
mod mailbox;
mod moves;
mod reader;
mod rehash;
mod stop;
mod turn;
mod writer;

pub(crate) use audit::Audit;
pub(crate) use backlog::{Backpressure, Bounds};
pub(crate) use epoch::{first_id, new_epoch};
pub(crate) use moves::{ALL_RECEIVED, Moves, Packed};
pub(crate) use reader::Reader;
pub(crate) use rehash::Rehash;
pub(crate) use stop::Stop;
pub(crate) use turn::{read, unroutable};
pub(crate) use writer::Writer;

use crate::agent::{Address, AgentType, AnyAgent, BucketAddress, Output};
use crate::codec::{Read, Write};
use crate::directory::{Agent, Directory};
use crate::format::Format;
use crate::keys::{BUCKETS, GroupId};
use crate::message::{AgentMessage, Endpoint, Entry, OutboxEntry, Position};
use crate::reply::Reply;
use crate::settings::{Assignment, Settings, Target};
use crate::table::{Group, TableEntry};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque, btree_map};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use audit::Batch;
use backlog::{Backlog, ReplySizes};
use chatroom_machine::Duration;
use core::any::Any;
use mailbox::Mailboxes;

/// Of how many epochs of one agent a bucket knows what took effect. What the agent sent in an earlier one
/// could take effect again, if it were still on its way.
const MAX_EPOCHS: usize = 8;

pub(crate) const SNAPSHOT_PANICKED: &str = "its `snapshot` panicked. It goes on, but the server's log can't be shortened \
     until you deploy a correction or restart with --suspend-agent";

/// What a state depends on besides its log.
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

    /// Like [`call`](Self::call), for code without whose result the replica can't go on.
    pub(crate) fn require<T>(
        self,
        function: &'static str,
        code: impl FnOnce() -> T,
    ) -> Result<T, Stop> {
        self.call(function, code).ok_or(Stop::Panicked { function })
    }

    /// Returns the bucket that gets a message by a route. That may run the receiver's `key`, within a call of
    /// the sender: if it hangs, it is the sender's log that repeats the hang after a restart.
    pub(crate) fn receiver(
        self,
        format: Format,
        target: &Target,
        message: &[u8],
    ) -> Option<BucketAddress> {
        self.call("send", || self.directory.target_in(format, target, message))?
    }

    /// Returns the type with a name, or else the one that the table gives the agent.
    fn kind(self, name: &str) -> &'a AgentType {
        self.directory.kind(name).unwrap_or(&self.agent.kind)
    }
}

#[derive(Debug, Default)]
pub(crate) struct State {
    /// The rules by which the next entry is applied.
    pub(crate) format: Format,
    /// The time of its log in microseconds.
    pub(crate) now: u64,
    /// Distinguishes this state from one that was lost.
    pub(crate) epoch: u64,
    pub(crate) settings: Arc<Settings>,
    pub(crate) assignment: Assignment,
    /// The slot in which it got them.
    pub(crate) assigned_at: u64,
    pub(crate) buckets: BTreeMap<u16, Bucket>,
    pub(crate) moves: Moves,
    pub(crate) rehash: Rehash,
    /// No lock expires before this time of the log. Not stored.
    next_expiry: Option<u64>,
    /// Messages to itself, by time and order.
    pub(crate) timers: BTreeMap<(u64, u64), (u16, Vec<u8>)>,
    /// The number of timers that were ever set.
    timers_set: u64,
    /// How many messages wait for others.
    pub(crate) waiting: usize,
    pub(crate) backlog: Backlog,
    /// `None` until a leader has logged them, which needs [`Format::V1`].
    pub(crate) bounds: Option<Bounds>,
    pub(crate) mailboxes: Mailboxes,
    pub(crate) audit: Audit,
}

/// One state of the agent, with what moves if it moves.
#[derive(Debug)]
pub(crate) struct Bucket {
    /// Shared only with a snapshot that is being written.
    pub(crate) agent: Arc<dyn AnyAgent>,
    pub(crate) handled: u64,
    /// That of the group in which it began.
    pub(crate) epoch: u64,
    /// What must be added to the time of the log, with wrapping, to get its own: logs have different ones.
    offset: u64,
    /// The last message from each sender that took effect: from an agent one for each epoch, the latest last.
    pub(crate) inbox: BTreeMap<Endpoint, Vec<Position>>,
    pub(crate) outbox: BTreeMap<Endpoint, Stream>,
}

/// What a bucket has sent to a party, and may have to send again.
#[derive(Debug, Default)]
pub(crate) struct Stream {
    /// The last message.
    last: Position,
    pub(crate) waiting: VecDeque<OutboxEntry>,
}

/// What follows from entries that were applied, for the replica.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    /// The server of the replica.
    pub(crate) server: u32,
    /// Answers to the messages of its clients, after its incarnation and the request. Each server with a
    /// replica applies the log itself, so these need not be sent.
    pub(crate) answers: Vec<(u64, u64, Reply)>,
    /// The agents whose messages took effect, each with their epoch.
    pub(crate) acks: BTreeSet<(u16, Endpoint, u64)>,
    /// To whom there is something new to send.
    pub(crate) touched: BTreeSet<(u16, Endpoint)>,
    /// The buckets that were taken from other groups.
    pub(crate) acquired: Vec<u16>,
    /// Whether the migration of keys has ended, during which requests had no effect.
    pub(crate) resumed: bool,
    /// A log line for each value that the migration has put under another key.
    pub(crate) conflicts: Vec<String>,
    /// What to tell such groups: how much has arrived of a bucket, in the move with a number.
    pub(crate) arrived: Vec<(GroupId, (u16, u64), u64)>,
    /// Whether the agent could not restore a bucket.
    pub(crate) unreadable: bool,
    /// Whether it has panicked.
    pub(crate) panicked: bool,
    /// Empty between turns, which share its memory.
    pub(crate) outputs: Vec<Output>,
    /// Every message that took effect, and what it caused, for checkers.
    pub(crate) observed: Option<Vec<Observed>>,
    /// The replies that the value has caused.
    pub(crate) replied: ReplySizes,
    /// Whether the leader wants the states after this value to be compared.
    pub(crate) compares_state: bool,
    /// Whether the value may be applied again, by another replica or after a restart.
    pub(crate) is_replayable: bool,
    /// See [`Supervisor::accepts_replay`](crate::Supervisor::accepts_replay).
    pub(crate) accepts_replay: bool,
    /// The outputs that are held back, if they must be confirmed.
    pub(crate) batch: Option<Batch>,
    /// Whether a replay of the value would depend on the user's code.
    pub(crate) ran_user_code: bool,
    /// The first mistake of the agent that is worth a line in the server's log.
    pub(crate) warning: Option<String>,
}

impl Effects {
    fn warn(&mut self, text: impl Into<String>) {
        self.warning.get_or_insert_with(|| text.into());
    }
}

/// A message that took effect.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Observed {
    /// Distinguishes the state from an earlier one, which was lost.
    pub epoch: u64,
    /// The version of the table whose settings the agent had.
    pub version: u64,
    /// The bucket of the agent.
    pub bucket: u16,
    /// How many messages that bucket handled before.
    pub index: u64,
    /// The time of the log.
    pub now: Duration,
    /// At which port it arrived.
    pub port: Box<str>,
    /// Who sent it.
    pub sender: Address,
    /// The epoch in which an agent sent it.
    pub sent_in: u64,
    /// The message.
    pub message: Vec<u8>,
    /// A number for the message, then one for each that the agent sent meanwhile to agents or to itself.
    /// Sender and receiver have the same one for a message, and so do equal messages between them.
    pub marks: Vec<u64>,
}

impl Bucket {
    fn new(kind: &AgentType, epoch: u64) -> Self {
        Self {
            agent: (kind.new)().into(),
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

    /// The state must be new or [unshared](Self::unshare).
    fn agent_mut(&mut self) -> &mut dyn AnyAgent {
        Arc::get_mut(&mut self.agent).expect("nobody else has it")
    }

    fn agent_as<A: Any>(&self) -> Option<&A> {
        (&*self.agent as &dyn Any).downcast_ref()
    }

    /// Only for built-in types, whose `clone` needs no supervision.
    fn agent_as_mut<A: AnyAgent>(&mut self) -> Option<&mut A> {
        if Arc::strong_count(&self.agent) > 1 {
            self.agent = self.agent_as::<A>()?.duplicate();
        }
        (self.agent_mut() as &mut dyn Any).downcast_mut()
    }

    /// Restores about `size` bytes of its agent's snapshot from an offset, and returns the next one.
    fn restore(&mut self, snapshot: &[u8], at: usize, size: usize) -> Option<usize> {
        let next = self.agent_mut().restore_part(snapshot, at, size)?;
        (next == snapshot.len() || (at + 1..snapshot.len()).contains(&next)).then_some(next)
    }

    /// Returns how many messages wait for others.
    fn waiting(&self) -> usize {
        self.outbox
            .values()
            .map(|stream| stream.waiting.len())
            .sum()
    }
}

impl State {
    /// Returns whether the group has an epoch, without which it can't send anything.
    pub(crate) const fn has_begun(&self) -> bool {
        self.epoch > 0
    }

    /// Returns the type of the agent at this place of the log.
    pub(crate) fn kind<'a>(&self, scope: Scope<'a>) -> &'a AgentType {
        scope.kind(&self.settings.kind)
    }

    /// Returns how many messages were handled.
    pub(crate) fn handled(&self) -> u64 {
        self.buckets.values().map(|bucket| bucket.handled).sum()
    }

    /// Returns the last message of a sender that took effect; of an agent, in this epoch.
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
        timer.into_iter().chain(expiry).min()
    }

    /// Returns what waits for a party after a number, each with its own and that of the one before it.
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

    /// Returns whether something waits for the news that a party got this far.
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

    /// Returns everyone for whom something waits.
    pub(crate) fn receivers(&self) -> impl Iterator<Item = (u16, Endpoint)> {
        self.buckets.iter().flat_map(|(bucket, state)| {
            let streams = state
                .outbox
                .iter()
                .filter(|(_, stream)| !stream.waiting.is_empty());
            streams.map(|(endpoint, _)| (*bucket, *endpoint))
        })
    }

    /// Applies the value of a slot: the time, then entries. Returns `false` if the value is skipped.
    /// After an error the state must not be used.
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
                        self.set(scope, settings)?;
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
        self.free_expired_locks();
        self.continue_rehash(scope, effects);
        if may_move && !self.rehash.is_migrating() {
            self.start_moves(scope, effects)?;
        }
        self.close_batch(scope, slot, effects);
        Ok(true)
    }

    /// Goes on with these settings, and converts all states if they have another type.
    pub(crate) fn set(&mut self, scope: Scope<'_>, settings: Settings) -> Result<(), Stop> {
        let upgrades = settings.kind != self.settings.kind;
        // Equal ones are then compared at once.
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
        // A run that is sent again may begin earlier.
        while message.at <= before {
            if message.advance().is_none() {
                return Ok(());
            }
        }
        self.deliver(scope, message, effects)
    }

    /// Adds a message to a bucket's outbox. The backlog must count it already.
    fn enqueue(&mut self, from: u16, to: Endpoint, outgoing: OutboxEntry) {
        let Some(bucket) = self.buckets.get_mut(&from) else {
            return;
        };
        let stream = bucket.outbox.entry(to).or_default();
        stream.last.epoch = bucket.epoch;
        stream.last.number += 1;
        stream.waiting.push_back(outgoing);
        self.waiting += 1;
    }

    /// Forgets what took effect.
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
            self.waiting -= count;
        }
    }

    /// Begins a snapshot of this moment, after these bytes.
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

    /// Begins to read the state that is all of the end of a snapshot.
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
        state.count_backlog();
        from.is_empty().then(|| Reader::new(state, agents))
    }
}

/// Notes among the positions of a sender, one for each epoch, that a message took effect.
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

    /// Reads what follows the state of its agent, which is a new one.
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

/// Returns the place of a bucket.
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
