//! Log compaction by snapshots, and snapshot transfer to servers that need compacted slots. A large
//! snapshot is serialised in chunks from a clone of the state, so that commands are not delayed.
//!
//! A snapshot is due once the log bytes applied since the last one reach that snapshot's size, and
//! at least 4 MiB by default. The promise, the epoch and the accepted values of undecided slots are
//! then appended to the log again. Once they and the snapshot are durable, older records are
//! discarded. A peer promises nothing to a candidate that lacks slots which the peer has compacted.
//!
//! The *history index* describes recent messages, so that they can be replayed to watchers. It is
//! stored beside the snapshot, in a *volume* (a log or snapshot on disk) of its own, with the log's
//! checksum.

use crate::event::PaxosEvent;
use crate::journal;
use crate::message::{Message, PaxosMessage};
use crate::past_index::{self, ChecksumRecord};
use crate::record::Record;
use crate::rules::{Defect, Rules};
use crate::space::metered_size;
use crate::state::State;
use crate::{Cx, LOG, MAX_VALUE_LEN, Paxos, SNAPSHOT, SUM};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_machine::{Duration, Instant, RECORD_MAX, VolumeId};
use chatroom_store::replica::compaction::Compaction;
use chatroom_store::replica::room::Room;
use chatroom_store::replica::state_machine::StateMachine;
use chatroom_store::replica::transfer::Cursor;
use core::ops::Range;

/// The delay between serialising two chunks of a snapshot.
const CHUNK_DELAY: Duration = Duration::from_millis(1);
/// The size of a chunk is the snapshot interval, in bytes, divided by this number.
const CHUNKS_PER_INTERVAL: usize = 16;
/// A snapshot that did not fit on the disk is requested again after this time, since the peer's
/// state may have shrunk.
const ROOM_RETRY: Duration = Duration::from_millis(60_000);

/// The newest snapshot, and those that are being written, stored or received.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Snapshots<S> {
    newest: Option<Snapshot>,
    /// The state machine's history index at the newest snapshot.
    past_index: String,
    /// The last record of the volume [`SUM`].
    checksums: ChecksumRecord,
    /// The first slot that the previous snapshot does not cover. The log is kept from there, for
    /// servers that are slightly behind.
    previous: u64,
    /// The number of bytes of the log applied since the newest snapshot.
    pub(crate) since: usize,
    /// How many bytes the newest snapshot has beyond the size that its state machine reported.
    pub(crate) unmetered: u64,
    /// Whether a snapshot is due, but does not fit on the disk.
    lacks_room: bool,
    /// Whether the newest snapshot was read at startup, and its log has not been looked at yet.
    is_recovered: bool,
    declined: Option<Declined>,
    writing: Option<Writing<S>>,
    saving: Option<Saving>,
    incoming: Option<Incoming>,
    /// The peers that wait for a snapshot that is still being serialised.
    waiting: BTreeSet<u32>,
}

#[derive(Clone, Debug, Hash)]
struct Snapshot {
    /// The first slot that the snapshot does not cover.
    slot: u64,
    /// The snapshot's size in bytes; an estimate if it was not serialised.
    size: usize,
    /// The serialised snapshot. A server without a disk leaves it `None` until a peer needs it, to
    /// avoid copying the whole state.
    bytes: Option<Arc<Vec<u8>>>,
}

/// A snapshot that is being serialised, one chunk at a time.
#[derive(Clone, Debug, Hash)]
struct Writing<S> {
    draft: Draft,
    /// A clone of the state machine at the snapshot's slot.
    machine: S,
    /// When to serialise the next chunk.
    at: Instant,
}

#[derive(Clone, Debug, Hash)]
struct Draft {
    /// The first slot that the snapshot does not cover.
    slot: u64,
    checksum: String,
    past_index: String,
    /// The size that the state machine reported.
    metered: u64,
    bytes: Vec<u8>,
    /// The state machine's cursor for the next chunk.
    from: Vec<u8>,
}

/// A snapshot that is not known to be durable yet.
#[derive(Clone, Debug, Hash)]
struct Saving {
    /// The snapshot's record number, once its write has started, and its checksum record. `None`
    /// once the snapshot is durable.
    snapshot: Option<(Option<u64>, ChecksumRecord)>,
    /// The record number of the history index, and the snapshot to write once that record is
    /// durable.
    held: Option<(u64, Arc<Vec<u8>>)>,
    /// The number of the last log record rewritten to survive compaction, until it is durable.
    last: Option<u64>,
    /// The number of the first rewritten log record. Compaction discards all records before it.
    first: u64,
    /// Whether the log lacks the decided values that the snapshot covers.
    is_from_peer: bool,
}

/// A snapshot that is being received from a peer.
#[derive(Clone, Debug, Hash)]
struct Incoming {
    /// The position of the next chunk.
    cursor: Cursor,
    length: u64,
    bytes: Vec<u8>,
}

/// A peer's snapshot that does not fit on the disk.
#[derive(Clone, Copy, Debug, Hash)]
struct Declined {
    size: u64,
    /// When to request it anyway.
    retry_at: Instant,
    /// The peer from which consensus expects an answer to a request that was not sent.
    unanswered: Option<u32>,
}

impl<S> Default for Snapshots<S> {
    fn default() -> Self {
        Self {
            newest: None,
            past_index: String::new(),
            checksums: ChecksumRecord::default(),
            previous: 0,
            since: 0,
            unmetered: 0,
            lacks_room: false,
            is_recovered: false,
            declined: None,
            writing: None,
            saving: None,
            incoming: None,
            waiting: BTreeSet::new(),
        }
    }
}

impl<S> Snapshots<S> {
    /// `first_kept` is the first slot of the log, and `applied` the first that is not applied.
    pub(crate) fn check_invariants(&self, first_kept: u64, applied: u64) {
        let covered = self.newest.as_ref().map_or(0, |newest| newest.slot);
        assert!(
            first_kept <= covered,
            "compacted slots that no snapshot covers"
        );
        assert!(covered <= applied, "the snapshot is ahead of the state");
    }

    /// Returns whether there is a snapshot.
    pub(crate) const fn exist(&self) -> bool {
        self.newest.is_some()
    }

    /// Returns whether no compaction is in progress on disk: the last snapshot that was begun and
    /// the log records rewritten for it are all durable.
    pub(crate) const fn are_durable(&self) -> bool {
        self.saving.is_none()
    }

    /// Returns the size of the newest snapshot, in bytes.
    pub(crate) fn size(&self) -> usize {
        self.newest.as_ref().map_or(0, |newest| newest.size)
    }

    /// Returns whether a peer's snapshot was declined for lack of disk space.
    pub(crate) const fn wants_room(&self) -> bool {
        self.declined.is_some()
    }

    /// Returns how many more bytes must be free for a snapshot that waits: this server's, which has
    /// `size` bytes, or a peer's.
    pub(crate) fn missing_space(&self, room: Room, size: u64) -> u64 {
        let own = self.lacks_room.then(|| room.missing_to_compact(size));
        let declined = self
            .declined
            .map(|offer| room.missing_to_compact(offer.size));
        own.max(declined).unwrap_or_default()
    }

    /// Returns whether `peer` waits for a snapshot that is still being serialised.
    pub(crate) fn are_awaited_by(&self, peer: u32) -> bool {
        self.waiting.contains(&peer)
    }

    /// Returns when to serialise the next chunk, if a snapshot is in progress.
    pub(crate) fn next_chunk(&self) -> Option<Instant> {
        self.writing.as_ref().map(|writing| writing.at)
    }
}

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    /// Returns whether a request to `peer` for slots must wait, because the answer would be a
    /// snapshot that does not fit on the disk.
    pub(crate) const fn withhold_request(&mut self, peer: u32) -> bool {
        if let Some(declined) = &mut self.snapshots.declined {
            declined.unanswered = Some(peer);
        }
        self.snapshots.declined.is_some()
    }

    /// Lets consensus ask again once the declined snapshot fits. Its own backoff may take minutes.
    pub(crate) fn review_declined(&mut self, cx: &Cx<'_>) {
        let room = self.room(cx);
        let declined = &mut self.snapshots.declined;
        let ended = declined.take_if(|offer| {
            room.missing_to_compact(offer.size) == 0 || offer.retry_at <= cx.now()
        });
        if let Some(peer) = ended.and_then(|ended| ended.unanswered) {
            let status = self.consensus.group().peers()[peer as usize].status;
            let tip = PaxosMessage::Tip(status.frontier);
            self.consensus.handle_message(cx.now(), peer, tip);
        }
    }

    /// Returns whether the server must stop accepting values. It can't compact them away before it
    /// has a peer's snapshot, so they would fill the disk.
    pub(crate) fn must_spare_disk(&self, cx: &Cx<'_>) -> bool {
        let declined = self.snapshots.declined;
        declined.is_some_and(|offer| !self.room(cx).can_finish(offer.size, offer.size / 4))
    }

    /// Returns the request for the next chunks of the incoming snapshot.
    pub(crate) fn next_fetch(&self) -> Option<Message<'static>> {
        let incoming = self.snapshots.incoming.as_ref()?;
        let Cursor { slot, offset } = incoming.cursor;
        Some(Message::FetchSnapshot { slot, offset })
    }

    pub(crate) fn is_snapshot_due(&self) -> bool {
        // The log since the previous snapshot stays in memory, so a higher ratio would cost that.
        let compaction = Compaction {
            min_log: self.interval,
            ratio: 1,
        };
        compaction.is_due(self.snapshots.size(), self.snapshots.since)
    }

    /// Serialises the next chunk of the snapshot in progress, or starts a snapshot if one is due.
    /// The log must first grow by at least the last snapshot's size, which keeps the cost of
    /// snapshots proportional to that of the log, unless the disk is too small for that.
    pub(crate) fn take_snapshot(&mut self, cx: &mut Cx<'_>) {
        let end = self.interval / CHUNKS_PER_INTERVAL;
        if let Some(Writing { draft, machine, at }) = &mut self.snapshots.writing {
            if cx.now() < *at {
                return;
            }
            *at = cx.now() + CHUNK_DELAY;
            let Draft { from, bytes, .. } = draft;
            if machine.write_snapshot(from, bytes.len() + end, bytes)
                && let Some(Writing { draft, .. }) = self.snapshots.writing.take()
            {
                self.finish(cx, draft);
            }
            return;
        }
        self.snapshots.lacks_room = false;
        if cx.free_space().is_some() && core::mem::take(&mut self.snapshots.is_recovered) {
            self.finish_compaction(cx);
        }
        if self.snapshots.saving.is_some() {
            return;
        }
        let is_due = self.is_snapshot_due();
        let is_crowded = core::mem::take(&mut self.space.compacts);
        if !is_due && (!is_crowded || self.rules.breaks(Defect::CompactedLate)) {
            return;
        }
        if self.room(cx).missing_to_compact(self.compacted_size()) > 0 {
            self.snapshots.lacks_room = true;
            return;
        }
        self.snapshots.since = 0;
        if cx.is_ephemeral() {
            let size = usize::try_from(self.state.machine.size().1).unwrap_or(0);
            self.replace_snapshot(cx, self.state.next, size, None);
            self.consensus.forget_below(self.snapshots.previous);
        } else {
            self.record_decisions_early(cx);
            self.keep_records(cx, self.state.next);
            self.begin(cx);
        }
    }

    /// Starts a snapshot of the current state, and serialises its first chunk.
    #[cold]
    fn begin(&mut self, cx: &mut Cx<'_>) {
        self.snapshots.since = 0;
        let mut draft = self.draft(self.state.write_head());
        // Reserving is cheap: untouched pages take no memory.
        let size = usize::try_from(self.state.machine.size().1).unwrap_or(0);
        draft.bytes.reserve(size.min(RECORD_MAX));
        let Draft { from, bytes, .. } = &mut draft;
        if self
            .state
            .machine
            .write_snapshot(from, self.interval / CHUNKS_PER_INTERVAL, bytes)
        {
            return self.finish(cx, draft);
        }
        self.snapshots.writing = Some(Writing {
            draft,
            machine: self.state.machine.clone(),
            at: cx.now() + CHUNK_DELAY,
        });
    }

    /// Returns a snapshot of the current slot that begins with `bytes`.
    fn draft(&self, bytes: Vec<u8>) -> Draft {
        Draft {
            slot: self.state.next,
            checksum: self.state.write_checksum(),
            past_index: self.state.machine.past_index(),
            metered: metered_size(&self.state.machine),
            bytes,
            from: Vec::new(),
        }
    }

    /// Stores a fully serialised snapshot, and sends it to the peers that wait for it.
    #[cold]
    fn finish(&mut self, cx: &mut Cx<'_>, draft: Draft) {
        let Draft {
            slot,
            checksum,
            past_index,
            metered,
            bytes,
            ..
        } = draft;
        self.snapshots.unmetered = (bytes.len() as u64).saturating_sub(metered);
        let bytes = Arc::new(bytes);
        if let Some(saving) = &mut self.snapshots.saving {
            let checksum = ChecksumRecord::new(checksum, &past_index);
            let number = if past_index.is_empty() {
                Some(cx.store_aside(SNAPSHOT, Arc::clone(&bytes)))
            } else {
                self.snapshots.checksums.append(&checksum);
                let record = Arc::new(self.snapshots.checksums.as_bytes().to_vec());
                saving.held = Some((cx.store_aside(SUM, record), Arc::clone(&bytes)));
                None
            };
            saving.snapshot = Some((number, checksum));
            let first = saving.first;
            self.inject_early_truncation(cx, first);
        }
        self.snapshots.past_index = past_index;
        let previous = self.snapshots.previous;
        self.replace_snapshot(cx, slot, bytes.len(), Some(bytes));
        if cx.is_ephemeral() {
            // This snapshot was taken for one peer. Keep the log before it for the others.
            self.snapshots.previous = previous;
        }
        for peer in core::mem::take(&mut self.snapshots.waiting) {
            self.send_snapshot(cx, peer, 0, 0);
            self.send_paxos(cx, peer, PaxosMessage::Tip(self.frontier()));
        }
    }

    /// Makes the snapshot at `slot` the newest one, and emits an event.
    #[cold]
    fn replace_snapshot(
        &mut self,
        cx: &mut Cx<'_>,
        slot: u64,
        size: usize,
        bytes: Option<Arc<Vec<u8>>>,
    ) {
        cx.emit(PaxosEvent::Snapshot {
            slot,
            bytes: size as u64,
        });
        let newest = Snapshot { slot, size, bytes };
        let before = self.snapshots.newest.replace(newest);
        self.snapshots.previous = before.map_or(0, |before| before.slot);
    }

    /// Appends to the log again all records that a snapshot at `slot` does not cover.
    /// Once they and the snapshot are durable, all earlier records may be discarded.
    #[cold]
    fn keep_records(&mut self, cx: &mut Cx<'_>, slot: u64) {
        let first = journal::store(cx, &Record::Epoch(self.requests.epoch));
        let mut last = journal::store(cx, &Record::Disk(self.disk));
        for record in self
            .consensus
            .records_after(slot)
            .filter(|record| !self.injected_bug_drops_record(record))
        {
            last = journal::store(cx, &Record::Paxos(record));
        }
        self.journal.recorded = self.consensus.frontier();
        self.snapshots.saving = Some(Saving {
            snapshot: Some((None, ChecksumRecord::default())),
            held: None,
            last: Some(last),
            first,
            is_from_peer: false,
        });
    }

    /// Gives up a snapshot whose room other files have taken. It would hold up the deletes that let
    /// a smaller one fit. The log still has all that it covers, unless it came from a peer.
    pub(crate) fn abandon_oversized_snapshot(&mut self, cx: &mut Cx<'_>) {
        let is_oversized = |saving: &mut Saving| {
            let is_queued = matches!(saving.snapshot, Some((Some(_), _)));
            is_queued && !saving.is_from_peer && cx.free_space() == Some(0)
        };
        if self.snapshots.saving.take_if(is_oversized).is_some() {
            cx.abandon_snapshot(SNAPSHOT);
        }
    }

    /// Adds the decisions to a write that is made anyway, if the disk is tight. After a crash it may
    /// have no room to accept their values again.
    pub(crate) fn record_decisions_early(&mut self, cx: &mut Cx<'_>) {
        let saving = self.snapshots.saving.as_ref();
        if self.space.is_tight && !saving.is_some_and(|saving| saving.is_from_peer) {
            self.journal.store_decisions(cx, self.consensus.frontier());
        }
    }

    /// Discards the records that the recovered snapshot covers, if the disk needs their space. A crash
    /// may have prevented that, and a new snapshot may not fit beside them.
    #[cold]
    fn finish_compaction(&mut self, cx: &mut Cx<'_>) {
        let room = self.room(cx);
        let kept = self.snapshots.since as u64 + self.consensus.undecided_size();
        if let Some(Snapshot { slot, .. }) = self.snapshots.newest
            && self.snapshots.are_durable()
            && room.missing_to_compact(self.compacted_size()) > 0
            && room.missing_to_compact(kept) == 0
        {
            self.keep_records(cx, slot);
            if let Some(saving) = &mut self.snapshots.saving {
                saving.snapshot = None;
            }
        }
    }

    /// Called when all records of `volume` below `next` are durable.
    pub(crate) fn snapshot_stored(&mut self, cx: &mut Cx<'_>, volume: VolumeId, next: u64) {
        let Some(saving) = &mut self.snapshots.saving else {
            return;
        };
        let is_over = |number: u64| number < next;
        if volume == LOG {
            saving.last.take_if(|number| is_over(*number));
        } else if volume == SNAPSHOT
            && let Some((_, checksum)) = saving
                .snapshot
                .take_if(|(number, _)| number.is_some_and(is_over))
        {
            cx.store(SUM, checksum.as_bytes());
            self.snapshots.checksums = checksum;
        } else if volume == SUM
            && let Some((number, _)) = &mut saving.snapshot
            && let Some((_, bytes)) = saving.held.take_if(|(awaited, _)| is_over(*awaited))
        {
            *number = Some(cx.store_aside(SNAPSHOT, bytes));
        }
        if saving.snapshot.is_none() && saving.last.is_none() {
            let first = saving.first;
            self.snapshots.saving = None;
            self.truncate(cx, first);
        }
    }

    /// Drops the slots in memory that the previous snapshot covers, and the records below `first`
    /// on disk.
    pub(crate) fn truncate(&mut self, cx: &mut Cx<'_>, first: u64) {
        if let Some(through) = first.checked_sub(1) {
            cx.discard(LOG, through);
            self.space
                .budget
                .note_discard(cx.now(), self.room(cx), 0, 1);
        }
        self.consensus.forget_below(self.snapshots.previous);
    }

    /// Restores the stored snapshot at startup.
    pub(crate) fn recover_snapshot(&mut self, bytes: &[u8]) {
        let servers = self.consensus.group().peers().len();
        let Some(state) = State::<S>::restore(bytes, servers, &self.first) else {
            let reads = |servers: u32| {
                let mut rest = bytes;
                State::<S>::restore_head(&mut rest, servers as usize, &self.first).is_some()
            };
            return self.refusal.refuse_record(bytes, servers as u32, reads);
        };
        let members = state.memberships.clone();
        self.consensus.restore(Instant::ZERO, state.next, members);
        self.snapshots.previous = state.next;
        self.snapshots.is_recovered = true;
        self.snapshots.unmetered =
            (bytes.len() as u64).saturating_sub(metered_size(&state.machine));
        self.snapshots.newest = Some(Snapshot {
            slot: state.next,
            size: bytes.len(),
            bytes: Some(Arc::new(bytes.to_vec())),
        });
        self.state = self.inject_lost_dedup_state(state);
    }

    /// Restores the log checksum and history index that were stored beside the snapshot.
    pub(crate) fn recover_checksum(&mut self, record: &[u8]) {
        self.snapshots.checksums =
            ChecksumRecord::recover(record, &mut self.state).unwrap_or_default();
        self.snapshots.past_index = self.state.machine.past_index();
    }

    /// Sends a peer the next chunks of the newest snapshot, serialising it first if needed. Resumes
    /// at `offset` if the snapshot's slot is `wanted_slot`, and starts from 0 otherwise.
    #[cold]
    pub(crate) fn send_snapshot(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        wanted_slot: u64,
        offset: u64,
    ) {
        let Some(newest) = &self.snapshots.newest else {
            return;
        };
        let Some(bytes) = newest.bytes.clone() else {
            self.snapshots.waiting.insert(peer);
            if self.snapshots.writing.is_none() {
                self.begin(cx);
            }
            return;
        };
        let slot = newest.slot;
        let prefix = past_index::prefix(&self.snapshots.past_index);
        let length = prefix.len() + bytes.len();
        let wanted = Cursor {
            slot: wanted_slot,
            offset,
        };
        let Range {
            start: mut offset,
            end,
        } = wanted.answer(slot, length);
        while offset < end {
            let rest = match offset.checked_sub(prefix.len()) {
                Some(offset) => &bytes[offset..],
                None => &prefix[offset..],
            };
            let to = rest.len().min(MAX_VALUE_LEN);
            let chunk = Message::SnapshotChunk {
                slot,
                length: length as u64,
                offset: offset as u64,
                bytes: &rest[..to],
            };
            self.send(cx, peer, &chunk);
            offset += to;
        }
    }

    #[cold]
    pub(crate) fn handle_snapshot_chunk(
        &mut self,
        cx: &mut Cx<'_>,
        slot: u64,
        length: u64,
        offset: u64,
        bytes: &[u8],
    ) {
        if slot <= self.state.next || length > RECORD_MAX as u64 {
            self.snapshots.incoming = None;
            return;
        }
        if self.consensus.is_candidate() {
            // No peer promises anything to a server that lacks a snapshot: let another one lead.
            self.consensus.step_down(cx.now());
        }
        // Each chunk is checked, because nothing is written until the last one has arrived.
        if self.room(cx).missing_to_compact(length) > 0 {
            self.snapshots.incoming = None;
            self.snapshots.declined.get_or_insert(Declined {
                size: length,
                retry_at: cx.now() + ROOM_RETRY,
                unanswered: None,
            });
            return;
        }
        // Peers may have different history indexes for one slot, and their chunks must not be
        // mixed.
        let differs = |known: &mut Incoming| known.cursor.slot == slot && known.length != length;
        self.snapshots.incoming.take_if(differs);
        let cursor = Cursor { slot, offset };
        if cursor.begins_other(self.snapshots.incoming.as_ref().map(|known| known.cursor)) {
            let bytes = Vec::new();
            self.snapshots.incoming = Some(Incoming {
                cursor,
                length,
                bytes,
            });
        }
        let Some(incoming) = &mut self.snapshots.incoming else {
            return;
        };
        if !incoming.cursor.accept(cursor, bytes.len()) {
            return;
        }
        incoming.bytes.extend_from_slice(bytes);
        if incoming.bytes.len() as u64 > incoming.length {
            self.snapshots.incoming = None;
        } else if incoming.bytes.len() as u64 == incoming.length
            && let Some(Incoming { bytes, .. }) = self.snapshots.incoming.take()
        {
            self.install(cx, bytes);
        }
    }

    /// Installs a snapshot received from a peer, if it is valid and newer than the local state.
    fn install(&mut self, cx: &mut Cx<'_>, mut bytes: Vec<u8>) {
        let Some((index, snapshot)) = past_index::split(&bytes) else {
            return;
        };
        let state =
            State::<S>::restore(snapshot, self.consensus.group().peers().len(), &self.first);
        let Some(mut state) = state.filter(|state| state.next > self.state.next) else {
            return;
        };
        state.machine.restore_past_index(index);
        bytes.drain(..bytes.len() - snapshot.len());
        let slot = state.next;
        if cx.has_subscribers() {
            for (server, count) in state.machine.missed(&self.state.machine) {
                self.framing.publish(cx, &format!("gap {server} {count}"));
            }
        }
        let members = state.memberships.clone();
        self.consensus.restore(cx.now(), slot, members);
        self.state = self.inject_lost_dedup_state(state);
        cx.discard_shared(self.state.machine.first_shared());
        cx.emit(PaxosEvent::Restored { slot });
        self.snapshots.since = 0;
        self.snapshots.writing = None;
        if !cx.is_ephemeral() {
            self.keep_records(cx, self.state.next);
        }
        if let Some(saving) = &mut self.snapshots.saving {
            saving.is_from_peer = true;
        }
        let snapshot = self.draft(bytes);
        self.finish(cx, snapshot);
        self.complete_skipped(cx);
        self.report_members(cx);
    }
}
