//! A bucket: its state, what it has received, and what it has yet to send.

use super::scope::Scope;
use super::stop::Stop;
use super::writer::Writer;
use crate::agent_type::{AgentType, AnyAgent};
use crate::codec::{Read, Write};
use crate::message::{Endpoint, OutboxEntry, Position};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::any::Any;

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
    pub(crate) offset: u64,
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
    pub(crate) last: Position,
    pub(crate) waiting: VecDeque<OutboxEntry>,
}

impl Bucket {
    pub(super) fn new(kind: &AgentType, epoch: u64) -> Self {
        Self::with_agent((kind.new)().into(), epoch)
    }

    pub(super) const fn with_agent(agent: Arc<dyn AnyAgent>, epoch: u64) -> Self {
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
    pub(super) fn unshare(&mut self, scope: Scope<'_>) -> Result<(), Stop> {
        if Arc::strong_count(&self.agent) > 1 {
            self.agent = scope.require("clone", || self.agent.duplicate())?;
        }
        Ok(())
    }

    /// Returns the agent's state for writing. Panics unless it is new or [unshared](Self::unshare).
    pub(super) fn agent_mut(&mut self) -> &mut dyn AnyAgent {
        Arc::get_mut(&mut self.agent).expect("nobody else has it")
    }

    pub(crate) fn agent_as<A: Any>(&self) -> Option<&A> {
        (&*self.agent as &dyn Any).downcast_ref()
    }

    /// Returns the state as an `A` for writing, and copies it first if it is shared. Only for
    /// built-in types, because a panic in `clone` is not caught.
    pub(super) fn agent_as_mut<A: AnyAgent>(&mut self) -> Option<&mut A> {
        if Arc::strong_count(&self.agent) > 1 {
            self.agent = self.agent_as::<A>()?.duplicate();
        }
        (self.agent_mut() as &mut dyn Any).downcast_mut()
    }

    /// Restores about `size` bytes of the agent's snapshot from offset `at`. Returns the next
    /// offset, or `None` if the agent fails or makes no progress.
    pub(super) fn restore(&mut self, snapshot: &[u8], at: usize, size: usize) -> Option<usize> {
        let next = self.agent_mut().restore_part(snapshot, at, size)?;
        (next == snapshot.len() || (at + 1..snapshot.len()).contains(&next)).then_some(next)
    }

    pub(super) fn restore_whole(&mut self, snapshot: &[u8]) -> Option<()> {
        let mut at = None;
        while at != Some(snapshot.len()) {
            at = Some(self.restore(snapshot, at.unwrap_or(0), usize::MAX)?);
        }
        Some(())
    }

    /// Returns the number of unacknowledged entries in the outbox.
    pub(super) fn waiting(&self) -> usize {
        self.outbox
            .values()
            .map(|stream| stream.waiting.len())
            .sum()
    }

    /// Returns all entries of the outbox, as (receiver, entry).
    pub(super) fn outbox_entries(&self) -> impl Iterator<Item = (Endpoint, &OutboxEntry)> {
        let streams = self.outbox.iter();
        streams.flat_map(|(to, stream)| stream.waiting.iter().map(|outgoing| (*to, outgoing)))
    }

    pub(super) fn write(&self, writer: &mut Writer) {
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
    pub(crate) fn read(kind: &AgentType, from: &mut &[u8]) -> Option<Self> {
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
