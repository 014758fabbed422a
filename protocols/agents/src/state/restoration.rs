//! Loads a backup into an empty replica group through its log. The backup consists of buckets, each
//! with a clock, timers and numbered message streams.
//!
//! From [`Action::Begin`] to [`Action::Finish`] the group refuses clients, exchanges no messages or
//! buckets, and its buckets' clocks stand still. So another attempt can load the group again from
//! the start, even if other groups have finished and are running.

mod streams;
mod vacancy;

use super::{Bucket, Effects, Packed, Scope, State};
use crate::agent::BucketAddress;
use crate::agent_type::AnyAgent;
use crate::backup_format::{Record, Section};
use crate::codec::{Read, Write};
use crate::entities::extension::BucketExtension;
use crate::epoch::{epoch_from, first_id, succeeding};
use crate::message::{Action, Step};
use crate::types::Store;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_store::KeyValue;

const MOVING: &str = "its buckets are moving: wait until `chatroom grid apply` is done";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Loading,
    Finished,
    Vacant,
    /// Loading with `Mode::loads_own_streams`.
    LoadingOwnStreams,
}

/// A group's latest restore.
#[derive(Clone, Debug, Default)]
pub(crate) struct Restoration {
    backup: u64,
    first_id: u64,
    /// The number of the last step that was applied.
    step: u64,
    /// The time on the log's clock at which the buckets' clocks were stopped or, in a vacant group,
    /// at which it became so.
    began: u64,
    stage: Stage,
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
        out.extend([self.stage as u8, self.is_streaming.into()]);
        for bytes in [self.failure.as_bytes(), &self.packed, &self.snapshot] {
            out.bytes(bytes);
        }
    }

    pub(super) fn read(from: &mut &[u8]) -> Option<Self> {
        const STAGES: [Stage; 4] = [
            Stage::Loading,
            Stage::Finished,
            Stage::Vacant,
            Stage::LoadingOwnStreams,
        ];
        Some(Self {
            backup: from.number()?,
            first_id: from.number()?,
            step: from.number()?,
            began: from.number()?,
            stage: *STAGES.get(usize::from(from.byte()?))?,
            is_streaming: from.flag()?,
            failure: from.text()?.into(),
            packed: from.bytes()?.into(),
            snapshot: from.bytes()?.into(),
        })
    }

    const fn is_finished(&self) -> bool {
        matches!(self.stage, Stage::Finished | Stage::Vacant)
    }

    const fn is_attempt_of(&self, step: Step<'_>) -> bool {
        self.backup == step.backup && self.first_id == step.first_id
    }
}

impl State {
    pub(crate) fn is_restoring(&self) -> bool {
        self.restoration
            .as_ref()
            .is_some_and(|latest| !latest.is_finished())
    }

    pub(crate) fn has_restored(&self, backup: u64) -> bool {
        self.restoration
            .as_ref()
            .is_some_and(|latest| latest.is_finished() && latest.backup == backup)
    }

    pub(crate) fn is_loading_own_streams(&self) -> bool {
        self.restoration
            .as_ref()
            .is_some_and(|latest| latest.stage == Stage::LoadingOwnStreams)
    }

    /// Checks that the restore to which `step` belongs would destroy nothing.
    pub(crate) fn check_restorable(&self, scope: Scope<'_>, step: Step<'_>) -> Result<(), String> {
        if self.is_restoring() || self.has_restored(step.backup) {
            Ok(())
        } else if !self.moves.leaving.is_empty() {
            Err(MOVING.into())
        } else if !step.mode.overwrites && self.has_data(scope)
            || self.has_postponed_messages()
            || !step.mode.is_isolated && self.has_agent_streams()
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
        if kind.extension().is_some() && self.rules.restores_despite_polls() {
            let mut buckets = self
                .buckets
                .values()
                .filter_map(|bucket| bucket.agent.extension());
            return buckets.any(BucketExtension::has_data);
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
                stage: if step.mode.loads_own_streams {
                    Stage::LoadingOwnStreams
                } else {
                    Stage::Loading
                },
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
                Action::Load(records) => self.load(scope, &mut restoration, step, records)?,
                Action::Finish => self.resume(&mut restoration, effects),
                Action::FinishVacant => {
                    self.resume(&mut restoration, effects);
                    restoration.stage = Stage::Vacant;
                    restoration.began = self.now;
                }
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

    /// Discards the data, which an earlier attempt may have loaded, and the message streams that the
    /// backup [replaces](crate::message::Mode::loads).
    fn clear(&mut self, scope: Scope<'_>, step: Step<'_>, effects: &mut Effects) {
        self.epoch = epoch_from(step.first_id, scope.group.id);
        let kind = self.kind(scope);
        if step.mode.renumbers_events && kind.is_entity_type() {
            self.epoch = succeeding(self.epoch);
        }
        for bucket in self.buckets.values_mut() {
            effects
                .garbage
                .extend([core::mem::replace(&mut bucket.agent, (kind.new)().into())]);
            bucket.epoch = self.epoch;
            let keeps = |other| !step.mode.loads(scope.agent.id, other);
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
        step: Step<'_>,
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
                Section::End => self.complete_bucket(scope, address, restoration, step),
                Section::Sent => self.rewind_inbox(scope, address, step, bytes),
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
        let kind = self.kind(scope);
        let epoch = self.epoch;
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
        saved: BucketAddress,
        restoration: &mut Restoration,
        step: Step<'_>,
    ) -> Option<()> {
        let id = saved.bucket;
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
        bucket.select_streams(scope, step, saved.agent);
        if let Some(mut own) = self.buckets.remove(&id) {
            self.waiting -= own.waiting();
            for (to, outgoing) in own.outbox_entries() {
                self.backlog.remove(to, outgoing);
            }
            if step.mode.loads_own_streams {
                // Outputs of overwritten data may have waited for their checksum until after `clear`.
                own.retain_streams(|other| !step.mode.loads(scope.agent.id, other));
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
        self.fail_cut_callbacks(scope, step.mode, &mut packed);
        self.install(id, packed, restoration.began);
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
        effects.resumed = true;
        restoration.stage = Stage::Finished;
    }
}
