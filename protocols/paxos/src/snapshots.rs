//! Snapshots of the state, which keep the log short in memory and on disk, and their transfer to
//! servers that need slots which no peer keeps any more. A large one is written in parts, while the log is
//! applied further, so that it delays nobody.
//!
//! A snapshot is due once as many bytes were applied as the last one has, and at least 4 MiB. With
//! it, the promise, the epoch and the values accepted in open slots are stored again; once all that
//! is durable, older records are discarded. A server can't lead while it lacks slots that a peer
//! has only in a snapshot.

use crate::escape::to_text;
use crate::event::PaxosEvent;
use crate::journal;
use crate::message::{Message, PaxosMessage};
use crate::past_index::{self, SumRecord};
use crate::record::Record;
use crate::rules::Rules;
use crate::state::State;
use crate::state_machine::StateMachine;
use crate::{Cx, LOG, Paxos, SNAPSHOT, SUM};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_consensus::MAX_ANSWER;
use chatroom_machine::{Duration, Instant, RECORD_MAX, VolumeId};

/// The time between two parts of a snapshot.
const PAUSE: Duration = Duration::from_millis(1);
/// How many parts are written while as many bytes are applied as make the next snapshot due.
const PARTS: usize = 16;

/// The newest snapshot, and those that are being written, stored or received.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Snapshots<S> {
    newest: Option<Snapshot>,
    /// The index of the service's past that belongs to the newest snapshot.
    past_index: String,
    /// The last record of the volume [`SUM`].
    sums: SumRecord,
    /// The first slot that the previous snapshot does not cover. The log is kept from there, for
    /// servers that are slightly behind.
    previous: u64,
    /// The number of bytes of the log applied since the newest snapshot.
    pub(crate) since: usize,
    writing: Option<Writing<S>>,
    saving: Option<Saving>,
    incoming: Option<Incoming>,
    /// The peers that asked for one before it was written.
    waiting: BTreeSet<u32>,
}

#[derive(Clone, Debug, Hash)]
struct Snapshot {
    /// The first slot that it does not cover.
    slot: u64,
    /// Its size in bytes; approximate if it was not written.
    size: usize,
    /// `None` if records are not stored anywhere and no peer has needed it yet. Writing it would
    /// copy the whole state for nothing.
    bytes: Option<Arc<Vec<u8>>>,
}

/// A snapshot of which only a part is written.
#[derive(Clone, Debug, Hash)]
struct Writing<S> {
    draft: Draft,
    /// The service's state at that slot.
    machine: S,
    /// When the next part is written.
    at: Instant,
}

#[derive(Clone, Debug, Hash)]
struct Draft {
    /// The first slot that it does not cover, and the record of the sum up to there.
    slot: u64,
    sum: String,
    past_index: String,
    bytes: Vec<u8>,
    /// Where to continue.
    from: Vec<u8>,
}

/// A snapshot that is not known to be durable yet.
#[derive(Clone, Debug, Hash)]
struct Saving {
    /// The number of its record, once there is one, and the record of its sum, until it is durable.
    snapshot: Option<(Option<u64>, SumRecord)>,
    /// The number of the record with its index, and its bytes, which are stored once that is durable.
    held: Option<(u64, Arc<Vec<u8>>)>,
    /// The number of the last log record that replaces earlier ones, until it is durable.
    last: Option<u64>,
    /// The number of the first such record.
    first: u64,
}

/// A snapshot that is being received from a peer.
#[derive(Clone, Debug, Hash)]
struct Incoming {
    slot: u64,
    length: u64,
    bytes: Vec<u8>,
}

impl<S> Default for Snapshots<S> {
    fn default() -> Self {
        Self {
            newest: None,
            past_index: String::new(),
            sums: SumRecord::default(),
            previous: 0,
            since: 0,
            writing: None,
            saving: None,
            incoming: None,
            waiting: BTreeSet::new(),
        }
    }
}

impl<S> Snapshots<S> {
    /// Returns whether there is a snapshot.
    pub(crate) const fn exist(&self) -> bool {
        self.newest.is_some()
    }

    /// Returns whether the newest snapshot is durable, and none is about to replace it.
    pub(crate) const fn are_durable(&self) -> bool {
        self.saving.is_none()
    }

    /// Returns the size of the newest snapshot, in bytes.
    pub(crate) fn size(&self) -> usize {
        self.newest.as_ref().map_or(0, |newest| newest.size)
    }

    /// Returns whether a peer asked for one that is still being written.
    pub(crate) fn are_awaited_by(&self, peer: u32) -> bool {
        self.waiting.contains(&peer)
    }

    /// Returns when the next part is to be written.
    pub(crate) fn next_part(&self) -> Option<Instant> {
        self.writing.as_ref().map(|writing| writing.at)
    }
}

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    /// Returns the request for the next part of the incoming snapshot.
    pub(crate) fn next_fetch(&self) -> Option<Message<'static>> {
        let incoming = self.snapshots.incoming.as_ref()?;
        let (slot, at) = (incoming.slot, incoming.bytes.len() as u64);
        Some(Message::Fetch(slot, at))
    }

    /// Writes the next part of a snapshot, if there is one to write. Begins one once as many bytes were
    /// applied as the last one has, so that the cost of snapshots is proportional to what is written
    /// anyway.
    pub(crate) fn take_snapshot(&mut self, cx: &mut Cx<'_>) {
        let end = self.interval / PARTS;
        if let Some(Writing { draft, machine, at }) = &mut self.snapshots.writing {
            if cx.now() < *at {
                return;
            }
            *at = cx.now() + PAUSE;
            let Draft { from, bytes, .. } = draft;
            if machine.write_snapshot(from, bytes.len() + end, bytes)
                && let Some(Writing { draft, .. }) = self.snapshots.writing.take()
            {
                self.finish(cx, draft);
            }
            return;
        }
        let due = self.snapshots.since >= self.snapshots.size().max(self.interval);
        if !due || self.snapshots.saving.is_some() {
            return;
        }
        self.snapshots.since = 0;
        if cx.is_ephemeral() {
            let size = usize::try_from(self.state.machine.size().1).unwrap_or(0);
            self.replace_snapshot(cx, self.state.next, size, None);
            self.consensus.forget_below(self.snapshots.previous);
        } else {
            self.keep_records(cx);
            self.begin(cx);
        }
    }

    /// Writes the first part of a snapshot of the current state.
    #[cold]
    fn begin(&mut self, cx: &mut Cx<'_>) {
        self.snapshots.since = 0;
        let mut draft = self.draft(self.state.write_head());
        // Only pages that are written to take memory.
        let size = usize::try_from(self.state.machine.size().1).unwrap_or(0);
        draft.bytes.reserve(size.min(RECORD_MAX));
        let Draft { from, bytes, .. } = &mut draft;
        if { &self.state.machine }.write_snapshot(from, self.interval / PARTS, bytes) {
            return self.finish(cx, draft);
        }
        self.snapshots.writing = Some(Writing {
            draft,
            machine: self.state.machine.clone(),
            at: cx.now() + PAUSE,
        });
    }

    /// Returns a snapshot of the current slot that begins with `bytes`.
    fn draft(&self, bytes: Vec<u8>) -> Draft {
        Draft {
            slot: self.state.next,
            sum: self.state.write_sum(),
            past_index: self.state.machine.past_index(),
            bytes,
            from: Vec::new(),
        }
    }

    /// Stores a snapshot that was written whole, and sends it to the peers that wait for it.
    #[cold]
    fn finish(&mut self, cx: &mut Cx<'_>, draft: Draft) {
        let Draft {
            slot,
            sum,
            past_index,
            mut bytes,
            ..
        } = draft;
        if !self.all_know_bytes() && bytes.contains(&b'\n') {
            bytes = to_text(&bytes).into_owned().into_bytes();
        }
        let bytes = Arc::new(bytes);
        if let Some(saving) = &mut self.snapshots.saving {
            let sum = SumRecord::new(sum, &past_index);
            let number = if past_index.is_empty() {
                Some(cx.store_aside(SNAPSHOT, Arc::clone(&bytes)))
            } else {
                self.snapshots.sums.append(&sum);
                let record = Arc::new(self.snapshots.sums.as_bytes().to_vec());
                saving.held = Some((cx.store_aside(SUM, record), Arc::clone(&bytes)));
                None
            };
            saving.snapshot = Some((number, sum));
            let first = saving.first;
            self.truncate_early(cx, first);
        }
        self.snapshots.past_index = past_index;
        let previous = self.snapshots.previous;
        self.replace_snapshot(cx, slot, bytes.len(), Some(bytes));
        if cx.is_ephemeral() {
            // It was written for one peer, and the others may need the slots before it.
            self.snapshots.previous = previous;
        }
        for peer in core::mem::take(&mut self.snapshots.waiting) {
            self.send_snapshot(cx, peer, 0, 0);
            self.send_paxos(cx, peer, PaxosMessage::Tip(self.frontier()));
        }
    }

    /// Records that there is a snapshot.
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

    /// Stores copies of all records that must be kept beside a snapshot of the current state. Once that is
    /// durable too, all earlier records may be discarded.
    #[cold]
    fn keep_records(&mut self, cx: &mut Cx<'_>) {
        let slot = self.state.next;
        let first = journal::store(cx, &Record::Epoch(self.requests.epoch));
        let mut last = journal::store(cx, &Record::Disk(self.disk));
        for record in self
            .consensus
            .records_after(slot)
            .filter(|it| self.keeps(it))
        {
            last = journal::store(cx, &Record::Paxos(record));
        }
        self.journal.recorded = self.consensus.frontier();
        self.snapshots.saving = Some(Saving {
            snapshot: Some((None, SumRecord::default())),
            held: None,
            last: Some(last),
            first,
        });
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
            && let Some((_, sum)) = saving
                .snapshot
                .take_if(|(number, _)| number.is_some_and(is_over))
        {
            cx.store(SUM, sum.as_bytes());
            self.snapshots.sums = sum;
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

    /// Drops what snapshots cover: slots in memory, and records below `first` on disk.
    pub(crate) fn truncate(&mut self, cx: &mut Cx<'_>, first: u64) {
        if let Some(through) = first.checked_sub(1) {
            cx.discard(LOG, through);
        }
        self.consensus.forget_below(self.snapshots.previous);
    }

    /// Restores the snapshot of an earlier incarnation.
    pub(crate) fn recover_snapshot(&mut self, bytes: &[u8]) {
        let servers = self.consensus.group().peers().len();
        let Some(state) = State::restore(bytes, servers, &self.first) else {
            let reads = |servers: u32| {
                let mut rest = bytes;
                State::<S>::restore_head(&mut rest, servers as usize, &self.first).is_some()
            };
            return self.refusal.refuse_record(bytes, servers as u32, reads);
        };
        let members = state.memberships.clone();
        self.consensus.restore(Instant::ZERO, state.next, members);
        self.snapshots.previous = state.next;
        self.snapshots.newest = Some(Snapshot {
            slot: state.next,
            size: bytes.len(),
            bytes: Some(Arc::new(bytes.to_vec())),
        });
        self.state = self.restored(state);
    }

    /// Restores what an earlier incarnation stored beside that snapshot.
    pub(crate) fn recover_sum(&mut self, record: &[u8]) {
        self.snapshots.sums = SumRecord::recover(record, &mut self.state).unwrap_or_default();
        self.snapshots.past_index = self.state.machine.past_index();
    }

    /// Sends a peer part of the newest snapshot, once that is written. Starts at offset `at` if this is the
    /// snapshot that the peer is receiving, and at 0 otherwise.
    #[cold]
    pub(crate) fn send_snapshot(&mut self, cx: &mut Cx<'_>, peer: u32, wanted: u64, at: u64) {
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
        let at = usize::try_from(at).unwrap_or(usize::MAX);
        let prefix = past_index::prefix(&self.snapshots.past_index, cx.version_of(peer));
        let length = prefix.len() + bytes.len();
        let known = wanted == slot && at < length;
        let mut at = if known { at } else { 0 };
        let end = length.min(at + MAX_ANSWER);
        while at < end {
            let rest = match at.checked_sub(prefix.len()) {
                Some(offset) => &bytes[offset..],
                None => &prefix[at..],
            };
            // Earlier releases take only whole characters.
            let cuts = |to: &usize| rest.get(*to).is_some_and(|byte| byte & 0xc0 == 0x80);
            let most = rest.len().min(self.max_value_len);
            let to = (most.saturating_sub(3).max(1)..=most).rfind(|to| !cuts(to));
            let to = to.unwrap_or(most);
            let piece = Message::Piece(slot, length as u64, at as u64, &rest[..to]);
            self.send(cx, peer, &piece);
            at += to;
        }
    }

    #[cold]
    pub(crate) fn handle_piece(
        &mut self,
        cx: &mut Cx<'_>,
        (slot, length): (u64, u64),
        at: u64,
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
        // Another peer may have another index for the same slot. The pieces of the two don't fit together.
        let differs = |known: &mut Incoming| known.slot == slot && known.length != length;
        self.snapshots.incoming.take_if(differs);
        // A repeated answer must not discard what has arrived of the same snapshot.
        let is_new = (self.snapshots.incoming.as_ref()).is_none_or(|known| known.slot != slot);
        if at == 0 && is_new {
            let bytes = Vec::new();
            self.snapshots.incoming = Some(Incoming {
                slot,
                length,
                bytes,
            });
        }
        let Some(incoming) = &mut self.snapshots.incoming else {
            return;
        };
        if (incoming.slot, incoming.bytes.len() as u64) != (slot, at) {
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

    /// Replaces the state with that of a peer, if that is ahead.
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
        self.state = self.restored(state);
        cx.emit(PaxosEvent::Restored { slot });
        (self.snapshots.since, self.snapshots.writing) = (0, None);
        if !cx.is_ephemeral() {
            self.keep_records(cx);
        }
        let snapshot = self.draft(bytes);
        self.finish(cx, snapshot);
        self.end_skipped(cx);
        self.report_members(cx);
    }
}
