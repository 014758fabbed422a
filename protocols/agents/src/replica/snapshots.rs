//! A replica's checkpoints. They are written in chunks, so that the server stays responsive, and
//! restored at startup. This file also has the code that checkpoints share with uploads and
//! downloads.

use super::restoring::{Header, Restoring};
use super::transfer::{Snapshot, TransferLimits};
use super::{Log, Outputs, Replica, ReplicaEnv, ToStore, encode};
use crate::codec::Write;
use crate::consensus_codec::members;
use crate::journal::CHUNK_SIZE;
use crate::state::{Garbage, SNAPSHOT_PANICKED, State, Stop};
use alloc::vec::Vec;
use chatroom_consensus::{Credit, MAX_ANSWER, Memberships, Record};
use chatroom_machine::{Duration, Instant};
use chatroom_store::replica::compaction::Retention;
use chatroom_store::replica::room::Room;

/// After a checkpoint has run out of disk space, the next one waits this long, times the server's id
/// plus one. Servers that share a disk then take turns.
const ROOM_BACKOFF: Duration = Duration::from_millis(1_000);

#[derive(Debug, Default)]
pub(super) struct Snapshots {
    pub(super) limits: TransferLimits,
    checkpoint: Option<Snapshot>,
    /// The slot of the last checkpoint that was attempted.
    pub(super) last_begun: u64,
    /// The size in bytes of the last snapshot that was written or restored.
    pub(super) last_size: usize,
    /// How many bytes a snapshot has beyond those that count against the state's quota.
    unmetered: usize,
    /// How many bytes counted against the quota when the last checkpoint began.
    metered: usize,
    /// While a checkpoint waits for disk space, the earliest time at which it may begin.
    pub(super) waits_for_room: Option<Instant>,
}

impl ReplicaEnv<'_> {
    /// Returns how many bytes of a stream answer one request. A snapshot that fits into one answer
    /// needs no permit, so that a small agent never waits for a large one.
    pub(super) fn answer_size(&self) -> usize {
        MAX_ANSWER.min(4 * self.bounds.high_water)
    }
}

impl Replica {
    pub(crate) fn with_limits(mut self, limits: &TransferLimits) -> Self {
        self.snapshots.limits = limits.clone();
        self
    }

    /// Cancels the transfers from and to a peer. Called when the peer's replica connects or
    /// disconnects.
    pub(super) fn cancel_transfers(&mut self, peer: u32) {
        self.downloads.forget_source(peer, &mut self.garbage);
        self.uploads.cancel(peer, &mut self.garbage);
    }

    pub(super) fn cancel_checkpoint(&mut self) {
        if let Some(checkpoint) = self.snapshots.checkpoint.take() {
            checkpoint.discard(&mut self.garbage);
            self.snapshots.last_begun = 0;
        }
    }

    /// Returns whether [`work`](Self::work) is needed.
    pub(crate) fn has_work(&self) -> bool {
        self.snapshots.checkpoint.is_some()
            || self.uploads.have_work()
            || self.downloads.have_work()
    }

    /// Returns whether the checkpoint that is due is still being written.
    pub(crate) fn owes_checkpoint(&self) -> bool {
        self.checkpoint_due > self.checkpointed
            && (self.snapshots.checkpoint.is_some() || self.downloads.have_work())
    }

    /// Advances the open checkpoint and the transfers by one step each. Called once the chunks and
    /// records of the previous step are durable.
    pub(crate) fn work(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        self.abandon_unless_fitting(env, outputs);
        self.continue_checkpoint(env, outputs);
        self.continue_download(env, outputs);
        self.prepare_uploads(env, outputs);
    }

    /// Returns the states that this replica no longer needs, for the server to free.
    pub(crate) const fn garbage(&mut self) -> &mut Garbage {
        &mut self.garbage
    }

    /// Drops the replica, except for what is too large to free at once.
    pub(crate) fn discard(mut self, garbage: &mut Garbage) {
        self.cancel_checkpoint();
        self.downloads.cancel(&mut self.garbage);
        self.uploads.cancel_all(&mut self.garbage);
        garbage.append(&mut self.garbage);
        self.state.discard(garbage);
    }

    /// Returns about how many bytes a snapshot would have.
    pub(super) fn snapshot_size(&self) -> usize {
        self.snapshots.last_size.max(self.state.used())
    }

    /// Returns about how many bytes a checkpoint would have. Unlike
    /// [`snapshot_size`](Self::snapshot_size), this falls as soon as data is deleted.
    pub(crate) fn checkpoint_size(&self) -> u64 {
        (self.state.metered_size() + self.snapshots.unmetered) as u64
    }

    pub(crate) const fn checkpoint_waits_for_room(&self) -> bool {
        self.snapshots.waits_for_room.is_some()
    }

    /// Returns how many more bytes must be free for the checkpoint or download that waits, if any.
    pub(crate) fn missing_space(&self, room: Room) -> u64 {
        let waits = self.snapshots.waits_for_room;
        let checkpoint = waits.map(|_| room.missing_to_compact(self.checkpoint_size()));
        let download = self.downloads.waiting_size();
        let download = download.map(|size| room.missing_to_compact(size));
        checkpoint.max(download).unwrap_or_default()
    }

    /// Returns how many bytes of undecided values a checkpoint would store again.
    pub(crate) fn undecided_size(&self) -> u64 {
        match &self.log {
            Log::Decided(consensus) if self.is_stored => consensus.undecided_size(),
            Log::Decided(_) | Log::Direct => 0,
        }
    }

    /// Returns whether the replica has stopped for lack of credit, and `offered` would help.
    pub(crate) const fn awaits_credit(&self, offered: Credit) -> bool {
        matches!(&self.log, Log::Decided(consensus) if consensus.awaits_credit(offered))
    }

    pub(crate) fn download_waits_for_room(&self) -> bool {
        self.downloads.waiting_size().is_some()
    }

    /// Returns about how many bytes of the open checkpoint or download are not written yet.
    pub(crate) fn checkpoint_left(&self) -> u64 {
        let expected = self.snapshots.metered + self.snapshots.unmetered;
        let open = self.snapshots.checkpoint.as_ref();
        let own = open.map_or(0, |open| expected.saturating_sub(open.offset) as u64);
        let download = self.snapshot_length().zip(self.snapshot_progress());
        own + download.map_or(0, |(length, offset)| length.saturating_sub(offset))
    }

    /// Ends a checkpoint's wait for disk space, if it fits now.
    pub(super) fn review_room(&mut self, env: ReplicaEnv<'_>) {
        let may_retry = self
            .snapshots
            .waits_for_room
            .is_some_and(|at| at <= env.now);
        if may_retry && env.room.missing_to_compact(self.checkpoint_size()) == 0 {
            self.snapshots.waits_for_room = None;
        }
    }

    /// Abandons the open checkpoint if the rest of it no longer fits on the disk.
    fn abandon_unless_fitting(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        let snapshots = &mut self.snapshots;
        let Some(Snapshot { offset, .. }) = snapshots.checkpoint else {
            return;
        };
        let expected = snapshots.metered + snapshots.unmetered;
        let left = expected.checked_sub(offset).unwrap_or(env.chunk_size);
        if env
            .room
            .can_finish(expected.max(offset) as u64, left as u64)
        {
            return;
        }
        if offset > expected {
            // The state has grown by an unknown amount, so the next attempt asks for more.
            snapshots.unmetered += offset;
        }
        snapshots.waits_for_room = Some(env.now + ROOM_BACKOFF.times((env.server + 1).into()));
        self.cancel_checkpoint();
        outputs.records.push((env.group, ToStore::Abandon));
    }

    /// Drops the applied values that peers are unlikely to ask for.
    pub(super) fn shorten(&mut self, env: ReplicaEnv<'_>) {
        let Log::Decided(consensus) = &self.log else {
            return;
        };
        let retention = Retention {
            min_log: env.kept,
            state: self.snapshot_size(),
            needed_from: self.uploads.needed_from(env.now),
        };
        let below = retention
            .trim_below(consensus.log())
            .map(|below| below.min(self.next));
        if let Some((below, consensus)) = below.zip(self.consensus()) {
            consensus.forget_below(below);
        }
    }

    /// Drops the values that the last checkpoint covers, so that no new peer stores them again.
    pub(crate) fn forget_checkpointed(&mut self, now: Instant) {
        let needed_from = self.uploads.needed_from(now).unwrap_or(u64::MAX);
        let below = self.checkpointed.min(needed_from);
        if let Some(consensus) = self.consensus() {
            consensus.forget_below(below);
        }
    }

    /// Starts a snapshot of the current state, headed by the next slot to apply and the voters.
    pub(super) fn snapshot(&mut self) -> Snapshot {
        let mut head = Vec::new();
        head.number(self.next);
        let memberships = self
            .consensus()
            .map(|consensus| members(consensus.group().memberships()));
        head.bytes(memberships.unwrap_or_default().as_bytes());
        Snapshot {
            slot: self.next,
            offset: 0,
            writer: self.state.writer(head).into_stream(),
        }
    }

    /// Restores the state from the chunks of a checkpoint, and returns whether they are valid. For
    /// a built-in type, each chunk is freed once it is read. Users' agent types may panic in
    /// `restore`, and the server then needs the chunks to keep the replica's data.
    pub(crate) fn restore(
        &mut self,
        env: ReplicaEnv<'_>,
        chunks: &mut [Vec<u8>],
        outputs: &mut Outputs,
    ) -> Result<bool, Stop> {
        let scope = env.scope;
        let mut restoring = Restoring::default();
        let count = chunks.len();
        let size = chunks.iter().map(Vec::len).sum();
        let mut frees_chunks = false;
        for (number, chunk) in (1..).zip(chunks) {
            restoring.push(chunk, number == count);
            let begun = scope.require("default", || restoring.begin(env))?;
            if let Some(header) = &restoring.header
                && let Some(name) = header.kind.clone()
            {
                let Some(kind) = scope.directory.kind(&name) else {
                    // This program lacks the checkpoint's agent type. An upgrade to another type is
                    // done once a majority has stored it, and any of those replicas can repair this
                    // one.
                    self.skip_to(env, header.next, header.memberships.clone());
                    self.recovered_end = header.next;
                    self.stop(env, 0, Stop::MissingType { name }, outputs);
                    return Ok(true);
                };
                frees_chunks = kind.has_built_in_handler();
            }
            if begun.is_none() {
                return Ok(false);
            }
            match scope.require("restore", || restoring.advance(env, usize::MAX)) {
                Ok(Some(_)) if frees_chunks => *chunk = Vec::new(),
                Ok(Some(_)) => {}
                // A parked replica would write what is left of its chunks as its checkpoint.
                Err(reason) if !frees_chunks => return Err(reason),
                Ok(None) | Err(_) => return Ok(false),
            }
        }
        let Some((header, state)) = restoring.finish() else {
            return Ok(false);
        };
        self.replace_state(env, header, state, size);
        Ok(true)
    }

    /// Continues with the state from a snapshot of `size` bytes.
    pub(super) fn replace_state(
        &mut self,
        env: ReplicaEnv<'_>,
        header: Header,
        state: State,
        size: usize,
    ) {
        let old = core::mem::replace(&mut self.state, state);
        old.discard(&mut self.garbage);
        self.size = size as u64;
        self.snapshots.last_size = size;
        self.snapshots.unmetered = size.saturating_sub(self.state.metered_size());
        self.proposals.clock.set(env.now, self.state.now);
        self.skip_to(env, header.next, header.memberships);
    }

    /// Continues the log at the slot of a snapshot.
    fn skip_to(&mut self, env: ReplicaEnv<'_>, next: u64, memberships: Memberships) {
        self.next = next;
        self.checkpointed = next;
        // The members of a chain may have changed since the snapshot began to be read.
        let memberships = match env.chain {
            Some(_) => Memberships::new(env.initial_voters()),
            None => memberships,
        };
        if let Some(consensus) = self.consensus() {
            consensus.restore(env.now, next, memberships);
        }
    }

    /// Starts a checkpoint: a snapshot and the consensus records after it, which let the journal
    /// discard this replica's earlier records. Starts none while the replica has stopped applying
    /// its log, receives a peer's snapshot, or has yet to check the log that it replayed at startup
    /// against the logged checksums, nor if it does not fit on the disk.
    pub(crate) fn checkpoint(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        if self.downloads.is_arriving() {
            return;
        }
        // Until a replay has matched the logged checksums, keep the log: a rollback to the previous
        // program may need it.
        let is_unverified =
            self.next < self.recovered_end && !self.state.audit.unconfirmed.is_empty();
        if is_unverified || self.stopped().is_some() {
            return outputs.records.push((env.group, ToStore::Postpone));
        }
        if env.room.missing_to_compact(self.checkpoint_size()) > 0 {
            self.snapshots.waits_for_room.get_or_insert(env.now);
        }
        if self.checkpoint_waits_for_room() {
            return;
        }
        self.snapshots.metered = self.state.metered_size();
        // Until the checkpoint's last chunk is durable, only this record has the commit index.
        self.record(env, outputs);
        self.open_checkpoint(env, self.next, outputs);
        self.snapshots.last_begun = self.next;
        self.snapshots.checkpoint = Some(self.snapshot());
        self.continue_checkpoint(env, outputs);
    }

    /// Opens a checkpoint in the journal in place of any unfinished one, and stores again the
    /// consensus records that a snapshot at `slot` does not cover.
    pub(super) fn open_checkpoint(
        &mut self,
        env: ReplicaEnv<'_>,
        slot: u64,
        outputs: &mut Outputs,
    ) {
        self.cancel_checkpoint();
        self.close_cancelled_download(env, outputs);
        outputs.records.push((env.group, ToStore::Begin));
        if let Log::Decided(consensus) = &self.log {
            let records = consensus.records_after(slot).filter(
                |record| !matches!(record, Record::Accepted(accepted, ..) if *accepted < slot),
            );
            let notes = records.map(|record| (env.group, ToStore::Note(encode(&record))));
            outputs.records.extend(notes);
        }
    }

    fn continue_checkpoint(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        let mut budget = env.chunk_size.max(1);
        while budget > 0
            && let Some(checkpoint) = &mut self.snapshots.checkpoint
        {
            let size = budget.min(CHUNK_SIZE);
            let garbage = &mut self.garbage;
            budget -= size;
            let Some((chunk, is_last)) = env
                .scope
                .call("snapshot", || checkpoint.next_chunk(size, garbage))
            else {
                self.snapshots.checkpoint = None;
                outputs
                    .records
                    .extend([ToStore::Abandon, ToStore::Postpone].map(|what| (env.group, what)));
                return env.warn(SNAPSHOT_PANICKED, outputs);
            };
            outputs.records.push((env.group, ToStore::Chunk(chunk)));
            if is_last {
                let length = checkpoint.offset;
                self.size = length as u64;
                self.checkpointed = checkpoint.slot;
                self.snapshots.checkpoint = None;
                self.snapshots.last_size = length;
                self.snapshots.unmetered = length.saturating_sub(self.snapshots.metered);
                self.resume_comparisons(env.now, length);
                outputs.records.push((env.group, ToStore::End(length)));
            }
        }
    }
}
