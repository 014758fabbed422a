//! Checksums in the log, by which a replica notices that it has diverged.
//!
//! Every value carries the checksum of the preceding log, as its leader expected it. That is enough
//! for the built-in types, whose behaviour changes only with the [`LogRules`].
//!
//! A user's handler may be nondeterministic, or may have changed in a deploy. So the replies and
//! messages that a value causes are held back as a [`Batch`], until the leader's checksum of them,
//! a [`Confirmation`], is committed too. A replica that computed something else, now or in a later
//! replay, stops instead of releasing it.

use super::effects::Batch;
use super::{Effects, Scope, State, Stop};
use crate::codec::{Read, Write};
use crate::log_rules::LogRules;
use crate::message::{Confirmation, Endpoint, Entry, OutboxEntry, StateChecksum};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use chatroom_consensus::ALPHA;
use chatroom_consensus::checksum::{MAX_STATE, Schedule, add};
use core::hash::Hasher;

/// The tag of the log checksum that follows a value's timestamp. No kind of entry uses this tag.
const EXPECTED_LOG: u8 = 16;
/// How many values in a row may be skipped for a wrong log checksum. A deposed leader leaves at
/// most [`ALPHA`] values behind (the limit on proposals in flight), so many more mean that this
/// replica's own log is wrong.
const MAX_SKIPPED: u64 = 2 * ALPHA;
/// The fixed cost of checksumming one key bucket, expressed in bytes of state.
const BUCKET_COST: usize = 16;
const HASH_PANICKED: &str =
    "its `Hash` panicked. It goes on, but its replicas can't compare their states";

/// The checksums and held-back outputs with which a replica detects that it has diverged.
#[derive(Clone, Debug, Default)]
pub(crate) struct Audit {
    /// The checksum of the values applied since [`LogRules::V1`], and their size in bytes.
    pub(crate) log: u64,
    bytes: u64,
    /// How many values in a row were skipped.
    skipped: u64,
    schedule: Schedule,
    /// The outputs that wait for the leader's checksum, in slot order. Bounded by the leader's
    /// window, since each value confirms all earlier ones that the leader has applied.
    pub(crate) unconfirmed: VecDeque<Batch>,
    /// Whether only outputs are compared, until the states match again. Two builds may lay out the
    /// same state differently, which no repair would cure.
    pub(crate) ignores_state: bool,
}

impl Audit {
    /// Returns the last slot for which `value` carries a state checksum.
    pub(crate) fn compared_slot(mut value: &[u8]) -> Option<u64> {
        value.number()?;
        let mut entries = value.strip_prefix(&[EXPECTED_LOG])?;
        entries.checksum()?;
        let mut last = None;
        // Leaders put confirmations first.
        while let Some(Entry::Confirmation(confirmation)) = Entry::read(&mut entries) {
            last = confirmation.state.map(|_| confirmation.slot).or(last);
        }
        last
    }

    /// Appends the checksum of the log that must precede a value.
    pub(crate) fn write_expected(log: u64, value: &mut Vec<u8>) {
        value.push(EXPECTED_LOG);
        value.checksum(log);
    }

    /// Returns the entries of a value, given the `rest` after its timestamp, or `None` if the value
    /// must be skipped.
    ///
    /// Paxos may decide a deposed leader's proposal after values of its successors. Its time and
    /// its confirmations then belong to a history that never happened. Skipping it is safe: no
    /// client was answered, and senders repeat their messages.
    pub(crate) fn admit<'a>(
        &mut self,
        value: &[u8],
        rest: &'a [u8],
        rules: LogRules,
    ) -> Option<&'a [u8]> {
        let Some(mut entries) = rest.strip_prefix(&[EXPECTED_LOG]) else {
            return (!rules.has_audits()).then_some(rest);
        };
        if entries.checksum()? != self.log {
            self.skipped += 1;
            return None;
        }
        self.log = add(self.log, value);
        self.skipped = 0;
        self.bytes += value.len() as u64;
        Some(entries)
    }

    pub(super) const fn has_another_log(&self) -> bool {
        self.skipped > MAX_SKIPPED
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.checksum(self.log);
        for number in [self.bytes, self.schedule.size as u64, self.schedule.applied] {
            out.number(number);
        }
        out.list(&self.unconfirmed, |out, batch| {
            batch.expected.write(out);
            out.push(batch.moves_bucket.into());
            out.list(&batch.outgoing, |out, (from, to, outgoing)| {
                out.number((*from).into());
                to.write(out);
                outgoing.write(out);
            });
        });
    }

    pub(super) fn read(from: &mut &[u8]) -> Option<Self> {
        let outgoing = |from: &mut &[u8]| {
            Some((
                from.small()?,
                Endpoint::read(from)?,
                OutboxEntry::read(from)?,
            ))
        };
        let batch = |from: &mut &[u8]| {
            Some(Batch {
                expected: Confirmation::read(from)?,
                moves_bucket: from.flag()?,
                outgoing: from.list(outgoing)?,
                answers: Vec::new(),
            })
        };
        Some(Self {
            log: from.checksum()?,
            bytes: from.number()?,
            schedule: Schedule {
                size: from.small()?,
                applied: from.number()?,
            },
            unconfirmed: from.list(batch)?.into(),
            ..Self::default()
        })
    }
}

impl State {
    /// Returns whether all outputs up to the slot that logged the group's current configuration are
    /// confirmed and released.
    pub(crate) fn has_confirmed_assignment(&self) -> bool {
        let oldest = self.audit.unconfirmed.front();
        oldest.is_none_or(|batch| batch.expected.slot > self.assigned_at)
    }

    /// Starts to hold outputs back until the leader confirms their checksum. This applies to
    /// user-defined agents under rules with audits, if the value can be replayed.
    pub(super) fn open_batch(&self, scope: Scope<'_>, effects: &mut Effects) {
        if effects.is_replayable && self.rules.has_audits() && !self.kind(scope).is_built_in {
            effects.batch.get_or_insert_default();
        }
    }

    /// Queues the outputs of `slot` until the leader confirms them, and adds a state checksum if
    /// one is due.
    pub(super) fn close_batch(&mut self, scope: Scope<'_>, slot: u64, effects: &mut Effects) {
        let Some(mut batch) = effects
            .batch
            .take()
            .filter(|batch| batch.expected.outputs != 0)
        else {
            return;
        };
        batch.expected.slot = slot;
        effects.ran_user_code = true;
        self.audit.unconfirmed.push_back(batch);
        let applied = self.audit.bytes;
        if self.audit.schedule.is_due(0, applied) {
            let measured = self
                .add_checksum(scope, MAX_STATE)
                .map_err(|warning| effects.warn(warning));
            self.audit.schedule = Schedule {
                size: measured.ok().flatten().unwrap_or(MAX_STATE + 1),
                applied,
            };
        }
    }

    /// Gives the newest batch the checksum of the agent's state, and returns the size of that state
    /// in bytes. Returns `None` instead if the size exceeds `max_size`, and a warning if the agent
    /// panics.
    pub(crate) fn add_checksum(
        &mut self,
        scope: Scope<'_>,
        max_size: usize,
    ) -> Result<Option<usize>, &'static str> {
        let mut size = 0;
        let mut snapshot = 0;
        let mut hasher = Checksum(0);
        let mut bytes = Vec::new();
        for bucket in self.buckets.values() {
            let agent = &bucket.agent;
            let mut bookmark = Vec::new();
            bytes.clear();
            let write = || {
                while !agent.snapshot_part(&mut bookmark, max_size, &mut bytes)
                    && bytes.len() <= max_size
                {}
            };
            scope
                .call("snapshot", write)
                .ok_or(super::SNAPSHOT_PANICKED)?;
            size += bytes.len() + BUCKET_COST;
            if size > max_size {
                return Ok(None);
            }
            snapshot = add(snapshot, &bytes);
            scope
                .call("hash", || agent.hash_state(&mut hasher))
                .ok_or(HASH_PANICKED)?;
        }
        if let Some(batch) = self.audit.unconfirmed.back_mut() {
            batch.expected.state = Some(StateChecksum {
                snapshot,
                hash: hasher.finish(),
            });
        }
        Ok(Some(size))
    }

    /// Releases the held outputs of a slot if their checksums match the leader's. A mismatch stops
    /// the replica, unless `effects.accepts_replay` turns the check off, as `--accept-replay` does.
    pub(super) fn confirm(
        &mut self,
        leaders: Confirmation,
        effects: &mut Effects,
    ) -> Result<(), Stop> {
        if !effects.accepts_replay {
            self.compare(leaders)?;
        }
        let count = self
            .audit
            .unconfirmed
            .partition_point(|batch| batch.expected.slot <= leaders.slot);
        for batch in self.audit.unconfirmed.drain(..count).collect::<Vec<_>>() {
            effects.answers.extend(batch.answers);
            for (from, to, outgoing) in batch.outgoing {
                self.enqueue(from, to, outgoing);
                effects.touched.insert((from, to));
            }
        }
        Ok(())
    }

    fn compare(&mut self, leaders: Confirmation) -> Result<(), Stop> {
        let slot = leaders.slot;
        let own = self.audit.unconfirmed.front().map(|batch| batch.expected);
        let own = own.filter(|own| (own.slot, own.outputs) == (slot, leaders.outputs));
        let own = own.ok_or(Stop::OutputsDiffer { slot })?;
        if let Some((own, leaders)) = own.state.zip(leaders.state) {
            if own.matches(leaders) {
                self.audit.ignores_state = false;
            } else if !self.audit.ignores_state {
                return Err(Stop::StateDiffers { slot });
            }
        }
        Ok(())
    }

    /// Moves a bucket's unconfirmed messages into its outbox, just before the bucket is serialized
    /// for a move. The whole bucket is then held back instead.
    pub(super) fn hold_bucket(&mut self, id: u16, effects: &mut Effects) {
        let Some(current) = &mut effects.batch else {
            return;
        };
        current.moves_bucket = true;
        current.record(id.into(), &[]);
        let batches = self.audit.unconfirmed.iter_mut().chain([current]);
        let held =
            batches.flat_map(|batch| batch.outgoing.extract_if(.., |(from, ..)| *from == id));
        for (from, to, outgoing) in held.collect::<Vec<_>>() {
            self.enqueue(from, to, outgoing);
        }
    }
}

pub(super) struct Checksum(pub(super) u64);

impl Hasher for Checksum {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = add(self.0, bytes);
    }
}
