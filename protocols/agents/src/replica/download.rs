//! Receives a peer's snapshot. As each chunk arrives, it is written to a checkpoint and restored.
//! The old state stays in use until the last chunk, since the transfer may fail.
//!
//! The peer sends an *answer* to each request: some chunks, then a `Tip`, the message that ends a
//! catch-up response. A large download needs a permit (see `transfer.rs`). A download has a
//! *backlog* while bytes have arrived that are not restored yet.

use super::restoring::Restoring;
use super::transfer::TRANSFER_TIMEOUT;
use super::{Log, Outputs, Replica, ReplicaEnv, ToReplica, ToStore, send};
use crate::event::AgentsEvent;
use crate::message::RESEND_TIMEOUT;
use crate::state::{Garbage, MAGIC};
use alloc::sync::Arc;
use chatroom_consensus::{Attempt, Message};
use chatroom_machine::{Duration, Instant};
use chatroom_store::replica::room::Room;
use chatroom_store::replica::transfer::{Cursor, Permit};

const UNREADABLE: &str = "its `restore` can't read a peer's snapshot, so this replica can't catch up: run the same \
     program on all servers, with a `restore` that reads whatever its `snapshot` writes";
/// After this many answers, the next request waits until their chunks are durable.
const MAX_UNSYNCED_ANSWERS: usize = 6;
/// The interval between two log lines about a download's progress.
const REPORT_INTERVAL: Duration = Duration::from_millis(5_000);
/// A snapshot that did not fit on the disk is requested again after this time, since the peer's
/// state may have shrunk.
const ROOM_RETRY: Duration = Duration::from_millis(60_000);

#[derive(Debug, Default)]
pub(super) struct Downloads {
    current: Option<Download>,
    /// Whether the journal has an open checkpoint of a download, which may have been cancelled.
    is_in_journal: bool,
    /// Whether a snapshot was declined for want of a permit, or of disk space.
    is_queued: bool,
    /// The size of the snapshot that waits for disk space, and when to request it anyway.
    waits_for_room: Option<(u64, Instant)>,
    /// The peer that got the last catch-up request.
    asked: Option<u32>,
    /// The sender of the last snapshot, while that peer is ahead of this replica. No other peer is
    /// sure to keep the log that follows the snapshot.
    source: Option<u32>,
    /// The peer from which consensus expects a catch-up response, when the request went to another
    /// peer or was suppressed.
    unanswered: Option<u32>,
}

/// Peers' snapshots cover different slots, so all chunks must come from one peer.
#[derive(Debug)]
struct Download {
    from: u32,
    /// The position of the next chunk.
    cursor: Cursor,
    /// The size in bytes that the sender expects.
    length: u64,
    restoring: Restoring,
    /// Whether more has arrived than was restored.
    has_backlog: bool,
    /// How many bytes were stored since the download last waited for the disk.
    unsynced: usize,
    /// Whether the next request waits for the disk or for the backlog.
    is_paused: bool,
    request: Attempt,
    expires: Instant,
    /// When to log the progress next. `None` for a small snapshot.
    report_at: Option<Instant>,
    _permit: Option<Permit>,
}

impl Downloads {
    pub(super) fn have_work(&self) -> bool {
        self.current
            .as_ref()
            .is_some_and(|download| download.is_paused || download.has_backlog)
    }

    pub(super) const fn are_unfinished(&self) -> bool {
        self.current.is_some() || self.is_queued
    }

    /// Returns the size of the snapshot that waits for disk space.
    pub(super) fn waiting_size(&self) -> Option<u64> {
        let (size, _) = self.waits_for_room.filter(|_| self.is_queued)?;
        Some(size)
    }

    /// Returns whether the replica must stop accepting values. It can't compact them away before it
    /// has the snapshot, so they would fill the disk.
    pub(super) fn must_spare_disk(&self, room: Room) -> bool {
        self.waiting_size()
            .is_some_and(|size| !room.can_finish(size, size / 4))
    }

    fn wait_for_room(&mut self, now: Instant, size: u64) {
        self.is_queued = true;
        self.waits_for_room = Some((size, now + ROOM_RETRY));
    }

    /// Returns the download that expects more chunks from `peer`.
    fn expecting(&mut self, peer: u32) -> Option<&mut Download> {
        self.current
            .as_mut()
            .filter(|download| download.from == peer && !download.restoring.is_complete)
    }

    /// Returns whether a peer's snapshot is being received or restored.
    pub(super) const fn is_arriving(&self) -> bool {
        self.current.is_some()
    }

    pub(super) fn cancel(&mut self, garbage: &mut Garbage) {
        if let Some(download) = self.current.take() {
            download.restoring.discard(garbage);
        }
    }

    /// Expects nothing more from a peer.
    pub(super) fn forget_source(&mut self, peer: u32, garbage: &mut Garbage) {
        self.source.take_if(|source| *source == peer);
        if self.expecting(peer).is_some() {
            self.cancel(garbage);
        }
    }
}

fn decline(env: ReplicaEnv<'_>, peer: u32, slot: u64, outputs: &mut Outputs) {
    send(env, peer, &ToReplica::DeclineSnapshot { slot }, outputs);
}

impl Replica {
    /// Returns how many bytes of a peer's snapshot have arrived, while one is arriving.
    pub(crate) fn snapshot_progress(&self) -> Option<u64> {
        Some(self.downloads.current.as_ref()?.cursor.offset)
    }

    /// Returns the expected size in bytes of the snapshot that is arriving.
    pub(crate) fn snapshot_length(&self) -> Option<u64> {
        Some(self.downloads.current.as_ref()?.length)
    }

    /// Asks a peer for the slots from `first` on, unless a snapshot is on its way.
    pub(super) fn learn(
        &mut self,
        env: ReplicaEnv<'_>,
        to: u32,
        first: u64,
        outputs: &mut Outputs,
    ) {
        let substitute = self.substitute_for(to, first);
        let (downloads, Log::Decided(consensus)) = (&mut self.downloads, &self.log) else {
            return;
        };
        if downloads.are_unfinished() {
            downloads.unanswered = Some(to);
            return;
        }
        let peers = consensus.group().peers();
        downloads
            .source
            .take_if(|source| peers[*source as usize].status.frontier <= first);
        let peer = downloads.source.or(substitute).unwrap_or(to);
        downloads.asked = Some(peer);
        downloads.unanswered = (peer != to).then_some(to);
        send(
            env,
            peer,
            &ToReplica::Consensus(Message::Learn(first)),
            outputs,
        );
    }

    /// Ends the catch-up response that consensus expects from a peer which will not send one.
    fn end_answer(&mut self, env: ReplicaEnv<'_>) {
        if let Some(peer) = self.downloads.unanswered.take()
            && let Some(consensus) = self.consensus()
        {
            let frontier = consensus.group().peers()[peer as usize].status.frontier;
            consensus.handle_message(env.now, peer, Message::Tip(frontier));
        }
    }

    /// Goes on after a peer's `Tip` has ended a catch-up response. Called after consensus has seen
    /// the `Tip`.
    pub(super) fn handle_tip(&mut self, env: ReplicaEnv<'_>, from: u32, outputs: &mut Outputs) {
        let downloads = &mut self.downloads;
        downloads.unanswered.take_if(|peer| *peer == from);
        if let Some(download) = downloads.expecting(from) {
            download.is_paused = download.has_backlog
                || download.unsynced >= MAX_UNSYNCED_ANSWERS * env.answer_size();
            download.fetch(env, outputs);
        } else if !downloads.are_unfinished() {
            self.end_answer(env);
        }
    }

    /// Stops waiting for a snapshot from a peer that has stopped applying its log, and so sends
    /// none.
    pub(super) fn give_up_on(&mut self, env: ReplicaEnv<'_>, peer: u32) {
        self.downloads.forget_source(peer, &mut self.garbage);
        if !self.downloads.is_arriving() {
            self.downloads.unanswered.get_or_insert(peer);
            self.end_answer(env);
        }
    }

    /// Repeats an overdue request, ends a download that is outdated or stalled, and lets consensus
    /// ask again once a permit and enough disk space are free.
    pub(super) fn schedule_download(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        let useful = self.first_useful_snapshot();
        let downloads = &mut self.downloads;
        downloads.waits_for_room.take_if(|(size, retry_at)| {
            env.room.missing_to_compact(*size) == 0 || *retry_at <= env.now
        });
        if let Some(download) = &mut downloads.current {
            let size = download.length;
            let left = size.saturating_sub(download.cursor.offset);
            if download.cursor.slot < useful || download.expires <= env.now {
                self.abandon_download(env, outputs);
            } else if self.is_stored && left > 0 && !env.room.can_finish(size, left) {
                downloads.wait_for_room(env.now, size);
                self.abandon_download(env, outputs);
            } else if download.request.is_late(env.now, RESEND_TIMEOUT) {
                download.request.repeat(env.now);
                download.fetch(env, outputs);
            }
        } else if downloads.is_in_journal
            || downloads.is_queued
                && downloads.waits_for_room.is_none()
                && self.snapshots.limits.downloads.available() > 0
        {
            downloads.is_queued = false;
            self.abandon_download(env, outputs);
        }
    }

    fn abandon_download(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        if let Some(download) = &self.downloads.current {
            decline(env, download.from, download.cursor.slot, outputs);
        }
        self.downloads.cancel(&mut self.garbage);
        self.close_cancelled_download(env, outputs);
        self.end_answer(env);
    }

    pub(super) fn close_cancelled_download(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        if core::mem::take(&mut self.downloads.is_in_journal) {
            outputs.records.push((env.group, ToStore::Abandon));
        }
    }

    /// Begins to download a snapshot of about `length` bytes. Returns whether it is wanted now.
    fn begin_download(
        &mut self,
        env: ReplicaEnv<'_>,
        from: u32,
        cursor: Cursor,
        length: u64,
        outputs: &mut Outputs,
    ) -> bool {
        if self.downloads.expecting(from).is_some() {
            // The sender has started over.
            self.downloads.cancel(&mut self.garbage);
        }
        if self.downloads.is_arriving() || cursor.slot < self.first_useful_snapshot() {
            return false;
        }
        if self.is_stored && env.room.missing_to_compact(length) > 0 {
            self.downloads.wait_for_room(env.now, length);
            return false;
        }
        let is_large = length > env.answer_size() as u64;
        let mut permit = None;
        // A replica that has stopped applying its log needs no permit: its repair has requests and
        // a backoff of its own.
        if is_large && self.stopped().is_none() {
            let downloads = &mut self.downloads;
            // A busy peer may answer long after another one has supplied a snapshot.
            if downloads.asked != Some(from) {
                return false;
            }
            permit = self.snapshots.limits.downloads.try_acquire();
            downloads.is_queued = permit.is_none();
            if downloads.is_queued {
                return false;
            }
        }
        if self.is_stored {
            self.open_checkpoint(env, cursor.slot, outputs);
        }
        let downloads = &mut self.downloads;
        downloads.is_in_journal = self.is_stored;
        downloads.is_queued = false;
        downloads.current = Some(Download {
            from,
            cursor,
            length,
            restoring: Restoring::default(),
            has_backlog: false,
            unsynced: 0,
            is_paused: false,
            request: Attempt::first(env.now),
            expires: env.now + TRANSFER_TIMEOUT,
            report_at: is_large.then_some(env.now),
            _permit: permit,
        });
        true
    }

    /// Handles the chunk at `cursor` of a snapshot of about `length` bytes.
    pub(super) fn handle_chunk(
        &mut self,
        env: ReplicaEnv<'_>,
        from: u32,
        cursor: Cursor,
        length: u64,
        bytes: &[u8],
        outputs: &mut Outputs,
    ) {
        let is_useful = cursor.slot >= self.first_useful_snapshot();
        let (downloads, Log::Decided(consensus)) = (&mut self.downloads, &mut self.log) else {
            return;
        };
        consensus.handle_snapshot_part(env.now, downloads.unanswered.unwrap_or(from));
        if is_useful && consensus.is_candidate() {
            // No peer promises anything to a replica that lacks a snapshot: let another one lead.
            consensus.step_down(env.now);
        }
        // A streamed snapshot starts with `MAGIC`, and none of its chunks is repeated. So a first
        // chunk begins a new snapshot, even one of the same slot.
        let current = downloads
            .expecting(from)
            .filter(|_| !bytes.starts_with(MAGIC));
        if cursor.begins_other(current.map(|download| download.cursor))
            && !self.begin_download(env, from, cursor, length, outputs)
        {
            return decline(env, from, cursor.slot, outputs);
        }
        let Some(download) = self.downloads.expecting(from) else {
            return;
        };
        if !download.cursor.accept(cursor, bytes.len()) {
            return;
        }
        download.length = length;
        download
            .restoring
            .push(bytes, download.cursor.offset >= length);
        download.report(env, outputs);
        if self.is_stored {
            download.unsynced += bytes.len();
            outputs
                .records
                .push((env.group, ToStore::Chunk(bytes.to_vec())));
        }
        self.restore_download(env, outputs);
    }

    /// Works off the backlog, and resumes a download that has waited for the backlog or for the
    /// disk.
    pub(super) fn continue_download(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        if !self.downloads.have_work() {
            return;
        }
        self.restore_download(env, outputs);
        match &mut self.downloads.current {
            Some(download) if download.is_paused && !download.has_backlog => {
                download.is_paused = false;
                download.unsynced = 0;
                download.fetch(env, outputs);
            }
            Some(_) => {}
            None => self.end_answer(env),
        }
    }

    /// Restores some of what has arrived, and installs the state if that completes it.
    fn restore_download(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        let Some(download) = &mut self.downloads.current else {
            return;
        };
        let advance = || download.restoring.advance(env, env.chunk_size.max(1));
        let Some(has_backlog) = env.scope.call("restore", advance).flatten() else {
            env.warn(UNREADABLE, outputs);
            return self.abandon_download(env, outputs);
        };
        download.has_backlog = has_backlog;
        download.request = Attempt::first(env.now);
        download.expires = env.now + TRANSFER_TIMEOUT;
        if download.restoring.is_complete && !has_backlog {
            self.install(env, outputs);
        }
    }

    /// Replaces the state with the downloaded one, if that is valid and not outdated.
    fn install(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        // Values that consensus has already delivered must be applied to the old state.
        self.drain(env, outputs);
        let useful = self.first_useful_snapshot();
        let Some(download) = self
            .downloads
            .current
            .take_if(|download| download.cursor.slot >= useful)
        else {
            return self.abandon_download(env, outputs);
        };
        let slot = download.cursor.slot;
        let size = download.cursor.offset as usize;
        let Some((header, state)) = download
            .restoring
            .finish()
            .filter(|(header, _)| header.next == slot)
        else {
            env.warn(UNREADABLE, outputs);
            return self.abandon_download(env, outputs);
        };
        self.replace_state(env, header, state, size);
        self.recorded = slot;
        if core::mem::take(&mut self.downloads.is_in_journal) {
            outputs.records.push((env.group, ToStore::End(size)));
        }
        let is_up = self
            .consensus()
            .is_some_and(|consensus| consensus.group().peers()[download.from as usize].up);
        self.downloads.source = is_up.then_some(download.from);
        self.resume(env, outputs);
        outputs.events.push(AgentsEvent::Restored {
            agent: Arc::clone(&env.scope.agent.name),
            shard: env.scope.shard,
        });
        outputs.skipped.push(env.group);
    }
}

impl Download {
    /// Requests the next chunks, unless the download is paused or has them all.
    fn fetch(&self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        if !self.is_paused && !self.restoring.is_complete {
            let Cursor { slot, offset } = self.cursor;
            send(
                env,
                self.from,
                &ToReplica::FetchSnapshot { slot, offset },
                outputs,
            );
        }
    }

    fn report(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        if self
            .report_at
            .is_some_and(|at| at <= env.now || self.restoring.is_complete)
        {
            self.report_at = Some(env.now + REPORT_INTERVAL);
            outputs.events.push(AgentsEvent::Receiving {
                agent: Arc::clone(&env.scope.agent.name),
                shard: env.scope.shard,
                received: self.cursor.offset,
                expected: self.length,
            });
        }
    }
}
