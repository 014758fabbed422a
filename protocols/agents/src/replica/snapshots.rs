//! Snapshots of a replica: for peers that are behind, and for the disk. A large one is written, sent and
//! stored a piece at a time, while the server goes on.

use super::{Here, Log, Replica, ToReplica, ToStore, Wishes, encode, send};
use crate::codec::{PIECE, Read, Write};
use crate::consensus_codec::members;
use crate::event::AgentsEvent;
use crate::state::{Reader, SNAPSHOT_PANICKED, State, Stop, Writer};
use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_consensus::{MAX_ANSWER, Memberships, Message, Record};

const UNREADABLE: &str = "its `restore` can't read a peer's snapshot, so this replica can't catch up: run the same \
     program on all servers, with a `restore` that reads whatever its `snapshot` writes";

#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// The one that peers receive, after its slot.
    sends: Option<(u64, Writer)>,
    /// The seats that wait until that is written.
    awaited_by: BTreeSet<u32>,
    receives: Option<Receiving>,
    stores: Option<Storing>,
    /// The slot of the last checkpoint that was attempted.
    pub(super) last_begun: u64,
    /// The peer whose answer the log waits for, although another one answers or nobody was asked.
    unanswered: Option<u32>,
}

/// Each peer has a snapshot of another slot, so a replica stays with the first.
#[derive(Debug)]
struct Receiving {
    from: u32,
    slot: u64,
    length: u64,
    bytes: Vec<u8>,
}

#[derive(Debug)]
struct Storing {
    slot: u64,
    snapshot: Writer,
    /// How many of its bytes the journal has.
    stored: usize,
    /// What a peer's snapshot says. The replica goes on with that only once the journal has all of it, since
    /// later records rely on it.
    received: Option<Restoring>,
}

#[derive(Debug)]
struct Restoring {
    /// The slot below which it covers everything.
    next: u64,
    memberships: Memberships,
    state: Reader,
}

impl Restoring {
    fn begin(here: Here<'_>, mut snapshot: &[u8]) -> Option<Self> {
        let (next, memberships) = read_position(here, &mut snapshot)?;
        Some(Self {
            next,
            memberships,
            state: State::reader(here.scope, snapshot)?,
        })
    }
}

/// Reads the start of a snapshot: the slot below which it covers everything, and the voters there.
fn read_position(here: Here<'_>, from: &mut &[u8]) -> Option<(u64, Memberships)> {
    Some((
        from.number()?,
        Memberships::read(&mut from.text()?.as_bytes(), &here.founders())?,
    ))
}

impl Snapshots {
    /// Called when the session with a peer begins or ends.
    pub(super) fn forget(&mut self, peer: u32) {
        self.receives.take_if(|it| it.from == peer);
        self.awaited_by.remove(&peer);
    }

    /// Returns whether the answer to a peer has not begun yet.
    pub(super) fn are_awaited_by(&self, peer: u32) -> bool {
        self.awaited_by.contains(&peer)
    }

    /// Returns whether a peer's snapshot is being received or stored.
    pub(super) fn is_arriving(&self) -> bool {
        self.receives.is_some() || self.is_installing()
    }

    /// Drops the snapshot for peers if it is older than `slot`.
    pub(super) fn discard_below(&mut self, slot: u64) {
        self.sends.take_if(|(own, _)| *own < slot);
    }

    /// Leaves the peers that wait for a snapshot to ask another replica.
    pub(super) fn stop_sending(&mut self) {
        self.sends = None;
        self.awaited_by.clear();
    }

    fn is_installing(&self) -> bool {
        self.stores.as_ref().is_some_and(|it| it.received.is_some())
    }
}

impl Replica {
    /// Returns whether [`work`](Self::work) is needed.
    pub(crate) fn has_work(&self) -> bool {
        self.snapshots.stores.is_some() || !self.snapshots.awaited_by.is_empty()
    }

    /// Returns whether the checkpoint that is due is still being written.
    pub(crate) const fn owes_checkpoint(&self) -> bool {
        self.checkpoint_due > self.checkpointed && self.snapshots.stores.is_some()
    }

    /// Goes on with snapshots by a piece.
    pub(crate) fn work(&mut self, here: Here<'_>, wishes: &mut Wishes) {
        self.store_piece(here, wishes);
        if self.snapshots.awaited_by.is_empty() {
            return;
        }
        let is_new = self.snapshots.sends.is_none();
        let is_whole = self.write_for_peers(here, wishes);
        if is_new && is_whole.is_some() && self.is_stored && self.has_stopped_peer(here.scope.group)
        {
            // The peer will drop the log below the snapshot, and may stop again. So no crash may take this
            // replica back below it: the next call waits until this record is durable.
            let note = ToStore::Note(encode(&Record::Decided(self.next)));
            wishes.records.push((here.group, note));
        } else if is_whole == Some(true) {
            for to in core::mem::take(&mut self.snapshots.awaited_by) {
                // Many groups may finish their snapshots at once.
                let mut fetch = Vec::new();
                fetch.number(here.generation);
                ToReplica::Fetch(0, 0).write(&mut fetch);
                let (id, seat) = (here.scope.group.id, here.scope.group.seats.get(to as usize));
                wishes
                    .retries
                    .extend(seat.map(|seat| (id, seat.server, fetch)));
            }
        }
    }

    /// Drops decided slots from memory.
    pub(super) fn shorten(&mut self, kept: usize) {
        // A peer that receives a snapshot needs what is decided meanwhile, or else another one.
        let sends = self.snapshots.sends.as_ref();
        let sends = sends.map_or(0, |(_, it)| {
            it.whole().map_or(self.size as usize, <[u8]>::len)
        });
        let Log::Decided(consensus) = &mut self.log else {
            return;
        };
        let log = consensus.log();
        if log.bytes() < 2 * kept + sends {
            return;
        }
        self.snapshots.sends = None;
        let mut left = log.bytes() - kept;
        let below = log.range(log.first()).find_map(|(slot, value)| {
            let size = chatroom_consensus::Value::size(value);
            left = left.saturating_sub(size);
            (left == 0).then_some(slot)
        });
        consensus.forget_below(below.unwrap_or(self.next).min(self.next));
    }

    /// Begins to write the whole state, with the slot below which it covers everything.
    fn snapshot(&mut self) -> Writer {
        let mut head = Vec::new();
        head.number(self.next);
        let memberships = self.consensus().map(|it| members(it.group().memberships()));
        head.bytes(memberships.unwrap_or_default().as_bytes());
        self.state.writer(head)
    }

    /// Goes on with a stored checkpoint. Returns whether that is valid.
    pub(super) fn restore(
        &mut self,
        here: Here<'_>,
        snapshot: &[u8],
        wishes: &mut Wishes,
    ) -> Result<bool, Stop> {
        let from = &mut &*snapshot;
        let Some(((next, memberships), header)) =
            read_position(here, from).zip(State::read_header(from))
        else {
            return Ok(false);
        };
        let name = Arc::clone(&header.settings.kind);
        if header.has_begun() && here.scope.directory.kind(&name).is_none() {
            // An upgrade is done once a majority has stored it, and any of those can repair this replica.
            self.skip_to(here, next, memberships);
            self.recovered_end = next;
            self.stop(here, 0, Stop::MissingType { name }, wishes);
            return Ok(true);
        }
        let Some(restoring) = here
            .scope
            .require("default", || Restoring::begin(here, snapshot))?
        else {
            return Ok(false);
        };
        here.scope.require("restore", || {
            self.finish(here, restoring, snapshot).is_some()
        })
    }

    fn finish(&mut self, here: Here<'_>, restoring: Restoring, snapshot: &[u8]) -> Option<()> {
        self.state = restoring.state.finish(snapshot)?;
        self.size = snapshot.len() as u64;
        self.proposals.clock.set(here.now, self.state.now);
        self.skip_to(here, restoring.next, restoring.memberships);
        Some(())
    }

    /// Continues the log at the slot of a snapshot.
    fn skip_to(&mut self, here: Here<'_>, next: u64, memberships: Memberships) {
        (self.next, self.checkpointed) = (next, next);
        // The members of a chain may have changed since the snapshot began to be read.
        let memberships = match here.chain {
            Some(_) => Memberships::new(here.founders()),
            None => memberships,
        };
        if let Some(consensus) = self.consensus() {
            consensus.restore(here.now, next, memberships);
        }
    }

    /// Begins to store everything that is needed so that all earlier records may be discarded.
    pub(crate) fn checkpoint(&mut self, here: Here<'_>, wishes: &mut Wishes) {
        if self.snapshots.is_installing() {
            return;
        }
        // Until a replay is confirmed, the stored log may be all that the previous program could go back to.
        let is_unverified =
            self.next < self.recovered_end && !self.state.audit.unconfirmed.is_empty();
        if is_unverified || self.stopped().is_some() {
            return wishes.records.push((here.group, ToStore::Postpone));
        }
        self.snapshots.last_begun = self.next;
        // Until its last piece is durable, only this says how far the log is decided.
        self.record(here, wishes);
        let snapshot = self.snapshot();
        wishes.records.push((here.group, ToStore::Begin));
        self.store_records(here, wishes);
        self.store(here, snapshot, None, wishes);
    }

    /// Stores the records that a snapshot of this moment does not replace.
    fn store_records(&mut self, here: Here<'_>, wishes: &mut Wishes) {
        self.recorded = self.next;
        if let Log::Decided(consensus) = &self.log {
            let records = consensus.records_after(self.next);
            let notes = records.map(|it| (here.group, ToStore::Note(encode(&it))));
            wishes.records.extend(notes);
        }
    }

    fn store(
        &mut self,
        here: Here<'_>,
        snapshot: Writer,
        received: Option<Restoring>,
        wishes: &mut Wishes,
    ) {
        self.snapshots.stores = Some(Storing {
            slot: self.next,
            snapshot,
            stored: 0,
            received,
        });
        self.store_piece(here, wishes);
    }

    fn store_piece(&mut self, here: Here<'_>, wishes: &mut Wishes) {
        let Some(storing) = &mut self.snapshots.stores else {
            return;
        };
        if here
            .scope
            .call("snapshot", || storing.snapshot.write(here.piece).is_some())
            .is_none()
        {
            self.snapshots.stores = None;
            wishes
                .records
                .extend([ToStore::Abandon, ToStore::Postpone].map(|what| (here.group, what)));
            return here.warn(SNAPSHOT_PANICKED, wishes);
        }
        let Some(bytes) = storing.snapshot.whole() else {
            return;
        };
        if let Some(received) = &mut storing.received
            && here
                .scope
                .call("restore", || received.state.read(bytes, here.piece))
                .flatten()
                .is_none()
        {
            here.warn(UNREADABLE, wishes);
            self.snapshots.stores = None;
            wishes.records.push((here.group, ToStore::Abandon));
            return self.end_answer(here);
        }
        let rest = &bytes[storing.stored..];
        let piece = &rest[..rest.len().min(here.piece)];
        wishes
            .records
            .push((here.group, ToStore::Piece(piece.into())));
        storing.stored += piece.len();
        let length = bytes.len();
        let Some(whole) = self.snapshots.stores.take_if(|it| it.stored == length) else {
            return;
        };
        let bytes = whole.snapshot.whole().unwrap_or_default();
        let end = match whole.received {
            None => {
                (self.size, self.checkpointed) = (length as u64, whole.slot);
                self.resume_comparisons(here.now, length);
                ToStore::End(length)
            }
            Some(received) => match self.install(here, received, bytes, wishes) {
                true => {
                    self.store_records(here, wishes);
                    ToStore::End(length)
                }
                false => ToStore::Abandon,
            },
        };
        wishes.records.push((here.group, end));
    }

    /// Goes on with a peer's snapshot, if that is valid and still of use. Returns whether it is.
    fn install(
        &mut self,
        here: Here<'_>,
        received: Restoring,
        bytes: &[u8],
        wishes: &mut Wishes,
    ) -> bool {
        // Decisions that were handed out belong to the state that is replaced.
        self.drain(here, wishes);
        let is_useful = received.next >= self.first_useful_snapshot();
        let is_restored = is_useful
            && here
                .scope
                .call("restore", || self.finish(here, received, bytes))
                .flatten()
                .is_some();
        if is_useful && !is_restored {
            here.warn(UNREADABLE, wishes);
        }
        if is_restored {
            self.resume(here, wishes);
            wishes.events.push(AgentsEvent::Restored {
                agent: Arc::clone(&here.scope.agent.name),
                shard: here.scope.shard,
            });
            wishes.skipped.push(here.group);
        }
        self.end_answer(here);
        is_restored
    }

    /// Lets the log stop waiting for a peer that was not asked.
    fn end_answer(&mut self, here: Here<'_>) {
        if let Some(peer) = self.snapshots.unanswered.take()
            && let Some(consensus) = self.consensus()
        {
            let frontier = consensus.group().peers()[peer as usize].status.frontier;
            consensus.handle_message(here.now, peer, Message::Tip(frontier));
        }
    }

    /// Called before the end of a peer's answer is handled.
    pub(super) fn handle_tip(&mut self, here: Here<'_>, from: u32, wishes: &mut Wishes) {
        if { &self.snapshots.receives }
            .as_ref()
            .is_some_and(|it| it.from == from)
        {
            self.end_answer(here);
            // The log lacks nothing, so it would not ask for the rest.
            if self.stopped().is_some() && self.consensus().is_some_and(|log| !log.is_behind()) {
                self.fetch_more(here, wishes);
            }
        } else if !self.snapshots.is_arriving() {
            self.end_answer(here);
        }
    }

    /// Stops waiting for a snapshot from a peer that has stopped, and so sends none.
    pub(super) fn give_up_on(&mut self, here: Here<'_>, peer: u32) {
        self.snapshots
            .receives
            .take_if(|receiving| receiving.from == peer);
        if !self.snapshots.is_arriving() {
            self.snapshots.unanswered.get_or_insert(peer);
            self.end_answer(here);
        }
    }

    /// Requests the next chunks of the snapshot that is being received.
    pub(super) fn fetch_more(&self, here: Here<'_>, wishes: &mut Wishes) {
        if let Some(receiving) = &self.snapshots.receives {
            let fetch = ToReplica::Fetch(receiving.slot, receiving.bytes.len() as u64);
            send(here, receiving.from, &fetch, wishes);
        }
    }

    /// Asks a peer for the slots from `first` on, unless a snapshot is on its way.
    pub(super) fn learn(&mut self, here: Here<'_>, to: u32, first: u64, wishes: &mut Wishes) {
        let (useful, snapshots) = (self.first_useful_snapshot(), &mut self.snapshots);
        snapshots.receives.take_if(|it| it.slot < useful);
        if snapshots.is_installing() {
            snapshots.unanswered = Some(to);
        } else if let Some(it) = &snapshots.receives {
            snapshots.unanswered = Some(to).filter(|to| *to != it.from);
            self.fetch_more(here, wishes);
        } else {
            let substitute = self.substitute_for(to, first);
            self.snapshots.unanswered = substitute.map(|_| to);
            send(
                here,
                substitute.unwrap_or(to),
                &ToReplica::Consensus(Message::Learn(first)),
                wishes,
            );
        }
    }

    /// Writes a piece of the snapshot for peers, and returns whether it is whole. All get the same one, or
    /// each would make the others begin again. Returns `None` if this replica can write none.
    fn write_for_peers(&mut self, here: Here<'_>, wishes: &mut Wishes) -> Option<bool> {
        if self.stopped().is_some() {
            self.snapshots.stop_sending();
            return None;
        }
        let first = self.consensus().map_or(0, |it| it.log().first());
        let known = self.snapshots.sends.take();
        let known = known.filter(|(slot, _)| *slot >= first);
        let sends = known.unwrap_or_else(|| (self.next, self.snapshot()));
        let (_, snapshot) = self.snapshots.sends.insert(sends);
        let is_whole = here
            .scope
            .call("snapshot", || snapshot.write(here.piece).is_some());
        if is_whole.is_none() {
            self.snapshots.stop_sending();
            here.warn(SNAPSHOT_PANICKED, wishes);
        }
        is_whole
    }

    /// Answers a peer that lacks slots which only a snapshot has, or wants one of a slot from an offset.
    pub(super) fn send_snapshot(
        &mut self,
        here: Here<'_>,
        to: u32,
        wanted: (u64, u64),
        wishes: &mut Wishes,
    ) {
        match self.write_for_peers(here, wishes) {
            Some(true) => self.send_pieces(here, to, wanted, wishes),
            Some(false) => self.await_snapshot(to),
            None => {}
        }
    }

    /// Lets the next [work](Self::work) answer a peer with a snapshot.
    pub(super) fn await_snapshot(&mut self, to: u32) {
        self.snapshots.awaited_by.insert(to);
    }

    fn send_pieces(
        &mut self,
        here: Here<'_>,
        to: u32,
        (wanted, at): (u64, u64),
        wishes: &mut Wishes,
    ) {
        let frontier = self.consensus().map_or(0, |it| it.frontier());
        if let Some((slot, snapshot)) = &self.snapshots.sends
            && let Some(bytes) = snapshot.whole()
        {
            let at = match *slot == wanted {
                true => usize::try_from(at).unwrap_or(usize::MAX),
                false => 0,
            };
            let end = bytes.len().min(at.saturating_add(MAX_ANSWER));
            for from in (at..end).step_by(PIECE) {
                let piece = bytes[from..end.min(from + PIECE)].to_vec();
                let piece = ToReplica::Piece(*slot, bytes.len() as u64, from as u64, piece);
                send(here, to, &piece, wishes);
            }
        }
        send(
            here,
            to,
            &ToReplica::Consensus(Message::Tip(frontier)),
            wishes,
        );
    }

    pub(super) fn handle_piece(
        &mut self,
        here: Here<'_>,
        from: u32,
        (slot, length, at): (u64, u64, u64),
        bytes: &[u8],
        wishes: &mut Wishes,
    ) {
        let useful = self.first_useful_snapshot();
        let (snapshots, Log::Decided(consensus)) = (&mut self.snapshots, &mut self.log) else {
            return;
        };
        consensus.handle_snapshot_part(here.now, snapshots.unanswered.unwrap_or(from));
        if slot < useful || snapshots.is_installing() {
            return;
        }
        if consensus.is_candidate() {
            // No peer promises anything to a replica that lacks a snapshot: let another one lead.
            consensus.step_down(here.now);
        }
        let receives = &mut snapshots.receives;
        if at == 0
            && receives
                .as_ref()
                .is_none_or(|it| (it.from, it.slot) != (from, slot))
        {
            *receives = Some(Receiving {
                from,
                slot,
                length,
                bytes: Vec::new(),
            });
        }
        let is_next =
            |it: &&mut Receiving| (it.from, it.slot, it.bytes.len() as u64) == (from, slot, at);
        let Some(receiving) = receives.as_mut().filter(is_next) else {
            return;
        };
        receiving.bytes.extend_from_slice(bytes);
        let Some(whole) = receives.take_if(|it| it.bytes.len() as u64 >= it.length) else {
            return;
        };
        let Some(received) = here
            .scope
            .call("restore", || Restoring::begin(here, &whole.bytes))
            .flatten()
        else {
            here.warn(UNREADABLE, wishes);
            return self.end_answer(here);
        };
        if self.is_stored {
            wishes.records.push((here.group, ToStore::Begin));
            self.store(here, Writer::from(whole.bytes), Some(received), wishes);
        } else {
            self.install(here, received, &whole.bytes, wishes);
        }
    }
}
