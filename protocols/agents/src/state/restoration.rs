//! Loads a backup into an empty replica group through its log. The backup consists of *buckets*:
//! instances of the agent's state, each with a clock, timers and numbered message streams.
//!
//! From [`Action::Begin`] to [`Action::Finish`] the group refuses clients, exchanges no messages or
//! buckets, and its buckets' clocks stand still. So another attempt can load the group again from
//! the start, even if other groups have finished and are running.

use super::epoch::epoch_from;
use super::{Bucket, Effects, Packed, Scope, State, first_id};
use crate::agent::{AnyAgent, BucketAddress};
use crate::backup::{Record, Section};
use crate::codec::{Read, Write};
use crate::message::{Endpoint, Position};
use crate::types::Store;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_store::KeyValue;

/// The error for requests to a group that is being restored.
pub(crate) const RESTORING: &str = KeyValue::RESTORING;
const MOVING: &str = "its buckets are moving: wait until `chatroom grid apply` is done";

/// A log entry of a restore. It has no effect if it is repeated or out of order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Step<'a> {
    /// The id of the backup.
    pub(crate) backup: u64,
    /// The number from which lock tokens, lease ids and revisions count after the restore. It also
    /// identifies the attempt.
    pub(crate) first_id: u64,
    /// Whether the agent keeps its own message streams instead of those in the backup.
    pub(crate) is_isolated: bool,
    /// Counts the steps of this attempt in this group.
    pub(crate) number: u64,
    pub(crate) action: Action<'a>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action<'a> {
    Begin,
    /// Loads these [`Record`]s.
    Load(&'a [u8]),
    Finish,
}

impl<'a> Step<'a> {
    pub(crate) fn write(self, out: &mut Vec<u8>) {
        for number in [self.backup, self.first_id, self.number] {
            out.number(number);
        }
        out.push(self.is_isolated.into());
        match self.action {
            Action::Begin => out.push(0),
            Action::Load(records) => {
                out.push(1);
                out.bytes(records);
            }
            Action::Finish => out.push(2),
        }
    }

    pub(crate) fn read(from: &mut &'a [u8]) -> Option<Self> {
        Some(Self {
            backup: from.number()?,
            first_id: from.number()?,
            number: from.number()?,
            is_isolated: from.flag()?,
            action: match from.byte()? {
                0 => Action::Begin,
                1 => Action::Load(from.bytes()?),
                2 => Action::Finish,
                _ => return None,
            },
        })
    }
}

/// A group's latest restore.
#[derive(Clone, Debug, Default)]
pub(crate) struct Restoration {
    backup: u64,
    first_id: u64,
    /// The number of the last step that was applied.
    step: u64,
    /// The time on the log's clock at which the buckets' clocks were stopped.
    began: u64,
    is_finished: bool,
    /// Why the attempt has failed, or empty.
    failure: String,
    /// The sections of the bucket that is arriving.
    packed: Vec<u8>,
    snapshot: Vec<u8>,
    /// Whether a key-value store restores its snapshot block by block as it arrives, so that
    /// `snapshot` holds only an incomplete block.
    is_streaming: bool,
}

impl Restoration {
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        for number in [self.backup, self.first_id, self.step, self.began] {
            out.number(number);
        }
        out.extend([self.is_finished, self.is_streaming].map(u8::from));
        for bytes in [self.failure.as_bytes(), &self.packed, &self.snapshot] {
            out.bytes(bytes);
        }
    }

    pub(super) fn read(from: &mut &[u8]) -> Option<Self> {
        Some(Self {
            backup: from.number()?,
            first_id: from.number()?,
            step: from.number()?,
            began: from.number()?,
            is_finished: from.flag()?,
            is_streaming: from.flag()?,
            failure: from.text()?.into(),
            packed: from.bytes()?.into(),
            snapshot: from.bytes()?.into(),
        })
    }

    const fn is_attempt_of(&self, step: Step<'_>) -> bool {
        self.backup == step.backup && self.first_id == step.first_id
    }
}

impl Bucket {
    pub(super) fn retain_streams(&mut self, keeps: impl Fn(Endpoint) -> bool) {
        self.inbox.retain(|from, _| keeps(*from));
        self.outbox.retain(|to, _| keeps(*to));
    }
}

impl State {
    pub(crate) fn is_restoring(&self) -> bool {
        self.restoration
            .as_ref()
            .is_some_and(|latest| !latest.is_finished)
    }

    pub(crate) fn has_restored(&self, backup: u64) -> bool {
        self.restoration
            .as_ref()
            .is_some_and(|latest| latest.is_finished && latest.backup == backup)
    }

    /// Checks that the restore to which `step` belongs would destroy nothing.
    pub(crate) fn check_restorable(&self, scope: Scope<'_>, step: Step<'_>) -> Result<(), String> {
        if self.is_restoring() || self.has_restored(step.backup) {
            Ok(())
        } else if !self.moves.leaving.is_empty() {
            Err(MOVING.into())
        } else if self.has_data(scope)
            || self.has_postponed_messages()
            || !step.is_isolated && self.has_agent_streams()
        {
            Err("it has data: expected a new agent, which has none".into())
        } else {
            Ok(())
        }
    }

    pub(super) fn has_data(&self, scope: Scope<'_>) -> bool {
        let kind = self.kind(scope);
        if kind.is_store() {
            return self.used() > 0;
        }
        let start = |agent: &dyn AnyAgent| {
            let mut bytes = Vec::new();
            let is_whole = agent.snapshot_part(&mut Vec::new(), crate::MAX_MESSAGE, &mut bytes);
            (bytes, is_whole)
        };
        let differs = || {
            let blank = start(&*(kind.new)());
            self.buckets
                .values()
                .any(|bucket| start(&*bucket.agent) != blank)
        };
        !self.timers.is_empty() || scope.call("snapshot", differs) != Some(false)
    }

    fn has_agent_streams(&self) -> bool {
        let held = self
            .audit
            .unconfirmed
            .iter()
            .flat_map(|batch| &batch.outgoing);
        let streams = self
            .buckets
            .values()
            .flat_map(|bucket| bucket.inbox.keys().chain(bucket.outbox.keys()));
        streams
            .chain(held.map(|(_, to, _)| to))
            .any(|endpoint| endpoint.is_agent())
    }

    /// Returns the result of a step, or `None` if it has yet to be applied.
    pub(crate) fn outcome_of(
        &self,
        scope: Scope<'_>,
        step: Step<'_>,
    ) -> Option<Result<(), String>> {
        if self.has_restored(step.backup) {
            return Some(Ok(()));
        }
        match self
            .restoration
            .as_ref()
            .filter(|latest| latest.is_attempt_of(step))
        {
            Some(latest) if !latest.failure.is_empty() => Some(Err(latest.failure.clone())),
            Some(latest) => (latest.step >= step.number).then_some(Ok(())),
            None => self.check_restorable(scope, step).err().map(Err),
        }
    }

    pub(super) fn apply_step(&mut self, scope: Scope<'_>, step: Step<'_>, effects: &mut Effects) {
        if !self.has_begun() || self.outcome_of(scope, step).is_some() {
            return;
        }
        let is_next =
            |latest: &mut Restoration| latest.is_attempt_of(step) && latest.step + 1 == step.number;
        let mut restoration = if step.action == Action::Begin {
            Restoration {
                backup: step.backup,
                first_id: step.first_id,
                began: self.now,
                ..Restoration::default()
            }
        } else if let Some(latest) = self.restoration.take_if(is_next) {
            latest
        } else {
            return;
        };
        let outcome = scope.call("restore", || {
            match step.action {
                Action::Begin => self.clear(scope, step, effects),
                Action::Load(records) => {
                    self.load(scope, &mut restoration, step.is_isolated, records)?
                }
                Action::Finish => self.resume(&mut restoration, effects),
            }
            Ok(())
        });
        if let Err(failure) = outcome.unwrap_or_else(|| Err("its `restore` panicked".into())) {
            restoration.failure = failure;
        }
        restoration.step = step.number;
        self.restoration = Some(restoration);
        self.reset_caches();
        self.find_next_expiry();
    }

    /// Discards what an earlier attempt has loaded. The message streams to and from servers, which
    /// carry clients' requests and replies, are kept. If the agent is restored by itself, so are
    /// those to and from other agents.
    fn clear(&mut self, scope: Scope<'_>, step: Step<'_>, effects: &mut Effects) {
        self.epoch = epoch_from(step.first_id, scope.group.id);
        let kind = self.kind(scope);
        for bucket in self.buckets.values_mut() {
            effects
                .garbage
                .extend([core::mem::replace(&mut bucket.agent, (kind.new)().into())]);
            bucket.epoch = self.epoch;
            let keeps = |endpoint: Endpoint| step.is_isolated || !endpoint.is_agent();
            for (to, outgoing) in bucket.outbox_entries().filter(|(to, _)| !keeps(*to)) {
                self.backlog.remove(to, outgoing);
                self.waiting -= 1;
            }
            bucket.retain_streams(keeps);
        }
        self.timers.clear();
        self.backlog.timers = 0;
    }

    fn load(
        &mut self,
        scope: Scope<'_>,
        restoration: &mut Restoration,
        is_isolated: bool,
        mut records: &[u8],
    ) -> Result<(), String> {
        while let Some(Record {
            address,
            section,
            bytes,
        }) = Record::read(&mut records)
        {
            let id = address.bucket;
            if !self.holds(scope, id) {
                return Err(MOVING.into());
            }
            let loaded = match section {
                Section::Packed => {
                    restoration.packed.extend_from_slice(bytes);
                    Some(())
                }
                Section::Snapshot => self.load_snapshot(scope, id, restoration, bytes),
                Section::End => self.complete_bucket(scope, id, restoration, is_isolated),
                Section::Sent if is_isolated => Some(()),
                Section::Sent => self.rewind_inbox(id, bytes),
            };
            loaded.ok_or_else(|| {
                format!(
                    "its type {} can't read bucket {id} of the backup",
                    self.settings.kind
                )
            })?;
        }
        Ok(())
    }

    fn load_snapshot(
        &mut self,
        scope: Scope<'_>,
        id: u16,
        restoration: &mut Restoration,
        bytes: &[u8],
    ) -> Option<()> {
        let (kind, epoch) = (self.kind(scope), self.epoch);
        restoration.snapshot.extend_from_slice(bytes);
        restoration.is_streaming |=
            kind.is_store() && KeyValue::is_streamable(&restoration.snapshot);
        if restoration.is_streaming {
            let bucket = self
                .buckets
                .entry(id)
                .or_insert_with(|| Bucket::new(kind, epoch));
            let store = bucket.agent_as_mut::<Store>()?.key_value_mut();
            let (consumed, _) = store.restore_blocks(&restoration.snapshot)?;
            restoration.snapshot.drain(..consumed);
        }
        Some(())
    }

    fn complete_bucket(
        &mut self,
        scope: Scope<'_>,
        id: u16,
        restoration: &mut Restoration,
        is_isolated: bool,
    ) -> Option<()> {
        let mut packed = Packed::read(scope, &core::mem::take(&mut restoration.packed))?;
        let snapshot = core::mem::take(&mut restoration.snapshot);
        let is_streamed = core::mem::take(&mut restoration.is_streaming);
        if *packed.kind != *self.settings.kind || is_streamed && !snapshot.is_empty() {
            return None;
        }
        let bucket = &mut packed.bucket;
        if !is_streamed {
            bucket.agent = (self.kind(scope).new)().into();
            bucket.restore_whole(&snapshot)?;
        }
        bucket.retain_streams(|endpoint| endpoint.is_agent() && !is_isolated);
        if let Some(mut own) = self.buckets.remove(&id) {
            self.waiting -= own.waiting();
            for (to, outgoing) in own.outbox_entries() {
                self.backlog.remove(to, outgoing);
            }
            bucket.inbox.append(&mut own.inbox);
            bucket.outbox.append(&mut own.outbox);
            if is_streamed {
                bucket.agent = own.agent;
            }
        }
        // Clients may hold ids that were issued after the backup was taken.
        let gap = first_id(self.epoch).saturating_sub(first_id(bucket.epoch));
        bucket.epoch = self.epoch;
        if let Some(store) = bucket.agent_as_mut::<Store>() {
            store.key_value_mut().advance_ids(gap);
        }
        self.install(id, packed, restoration.began);
        Some(())
    }

    /// Moves a bucket's record of applied messages back to the last one that their sender remembers
    /// sending. Otherwise the bucket would drop that sender's next messages as duplicates.
    fn rewind_inbox(&mut self, id: u16, mut record: &[u8]) -> Option<()> {
        let sender = Endpoint::Agent(BucketAddress::read(&mut record)?);
        let sent = Position::read(&mut record)?;
        let known = self
            .buckets
            .get_mut(&id)
            .and_then(|bucket| bucket.inbox.get_mut(&sender));
        for applied in known
            .into_iter()
            .flatten()
            .filter(|applied| applied.epoch == sent.epoch)
        {
            *applied = sent.min(*applied);
        }
        Some(())
    }

    fn resume(&mut self, restoration: &mut Restoration, effects: &mut Effects) {
        let pause = self.now - restoration.began;
        for bucket in self.buckets.values_mut() {
            bucket.offset = bucket.offset.wrapping_sub(pause);
        }
        let timers = core::mem::take(&mut self.timers).into_iter();
        self.timers = timers
            .map(|((at, order), timer)| ((at.saturating_add(pause), order), timer))
            .collect();
        effects.touched.extend(self.receivers());
        (effects.resumed, restoration.is_finished) = (true, true);
    }
}
