//! Snapshots of a replica: for peers that are behind, and for the disk. A large one is written, sent and
//! stored a piece at a time, while the server goes on.

use super::{Log, Outputs, Replica, ReplicaEnv, ToReplica, ToStore, encode, send};
use crate::codec::{CHUNK_SIZE, Read, Write};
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
    fn begin(env: ReplicaEnv<'_>, mut snapshot: &[u8]) -> Option<Self> {
        let (next, memberships) = read_position(env, &mut snapshot)?;
        Some(Self {
            next,
            memberships,
            state: State::reader(env.scope, snapshot)?,
        })
    }
}

/// Reads the start of a snapshot: the slot below which it covers everything, and the voters there.
fn read_position(env: ReplicaEnv<'_>, from: &mut &[u8]) -> Option<(u64, Memberships)> {
    Some((
        from.number()?,
        Memberships::read(&mut from.text()?.as_bytes(), &env.initial_voters())?,
    ))
}

impl Snapshots {
    /// Called when the session with a peer begins or ends.
    pub(super) fn forget(&mut self, peer: u32) {
        self.receives.take_if(|receiving| receiving.from == peer);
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
        self.stores
            .as_ref()
            .is_some_and(|storing| storing.received.is_some())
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
    pub(crate) fn work(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        self.store_chunk(env, outputs);
        if self.snapshots.awaited_by.is_empty() {
            return;
        }
        let is_new = self.snapshots.sends.is_none();
        let is_whole = self.write_for_peers(env, outputs);
        if is_new && is_whole.is_some() && self.is_stored && self.has_stopped_peer(env.scope.group)
        {
            // The peer will drop the log below the snapshot, and may stop again. So no crash may take this
            // replica back below it: the next call waits until this record is durable.
            let note = ToStore::Note(encode(&Record::Decided(self.next)));
            outputs.records.push((env.group, note));
        } else if is_whole == Some(true) {
            for to in core::mem::take(&mut self.snapshots.awaited_by) {
                // Many groups may finish their snapshots at once.
                let mut fetch = Vec::new();
                fetch.number(env.generation);
                ToReplica::FetchSnapshot { slot: 0, offset: 0 }.write(&mut fetch);
                let (id, host) = (
                    env.scope.group.id,
                    env.scope.group.replicas.get(to as usize),
                );
                outputs
                    .retries
                    .extend(host.map(|host| (id, host.server, fetch)));
            }
        }
    }

    /// Drops decided slots from memory.
    pub(super) fn shorten(&mut self, kept: usize) {
        // A peer that receives a snapshot needs what is decided meanwhile, or else another one.
        let sends = self.snapshots.sends.as_ref();
        let sends = sends.map_or(0, |(_, writer)| {
            writer.whole().map_or(self.size as usize, <[u8]>::len)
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
        let memberships = self
            .consensus()
            .map(|consensus| members(consensus.group().memberships()));
        head.bytes(memberships.unwrap_or_default().as_bytes());
        self.state.writer(head)
    }

    /// Goes on with a stored checkpoint. Returns whether that is valid.
    pub(super) fn restore(
        &mut self,
        env: ReplicaEnv<'_>,
        snapshot: &[u8],
        outputs: &mut Outputs,
    ) -> Result<bool, Stop> {
        let from = &mut &*snapshot;
        let Some(((next, memberships), header)) =
            read_position(env, from).zip(State::read_header(from))
        else {
            return Ok(false);
        };
        let name = Arc::clone(&header.settings.kind);
        if header.has_begun() && env.scope.directory.kind(&name).is_none() {
            // An upgrade is done once a majority has stored it, and any of those can repair this replica.
            self.skip_to(env, next, memberships);
            self.recovered_end = next;
            self.stop(env, 0, Stop::MissingType { name }, outputs);
            return Ok(true);
        }
        let Some(restoring) = env
            .scope
            .require("default", || Restoring::begin(env, snapshot))?
        else {
            return Ok(false);
        };
        env.scope.require("restore", || {
            self.finish(env, restoring, snapshot).is_some()
        })
    }

    fn finish(&mut self, env: ReplicaEnv<'_>, restoring: Restoring, snapshot: &[u8]) -> Option<()> {
        self.state = restoring.state.finish(snapshot)?;
        self.size = snapshot.len() as u64;
        self.proposals.clock.set(env.now, self.state.now);
        self.skip_to(env, restoring.next, restoring.memberships);
        Some(())
    }

    /// Continues the log at the slot of a snapshot.
    fn skip_to(&mut self, env: ReplicaEnv<'_>, next: u64, memberships: Memberships) {
        (self.next, self.checkpointed) = (next, next);
        // The members of a chain may have changed since the snapshot began to be read.
        let memberships = match env.chain {
            Some(_) => Memberships::new(env.initial_voters()),
            None => memberships,
        };
        if let Some(consensus) = self.consensus() {
            consensus.restore(env.now, next, memberships);
        }
    }

    /// Begins to store everything that is needed so that all earlier records may be discarded.
    pub(crate) fn checkpoint(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        if self.snapshots.is_installing() {
            return;
        }
        // Until a replay is confirmed, the stored log may be all that the previous program could go back to.
        let is_unverified =
            self.next < self.recovered_end && !self.state.audit.unconfirmed.is_empty();
        if is_unverified || self.stopped().is_some() {
            return outputs.records.push((env.group, ToStore::Postpone));
        }
        self.snapshots.last_begun = self.next;
        // Until its last piece is durable, only this says how far the log is decided.
        self.record(env, outputs);
        let snapshot = self.snapshot();
        outputs.records.push((env.group, ToStore::Begin));
        self.store_records(env, outputs);
        self.store(env, snapshot, None, outputs);
    }

    /// Stores the records that a snapshot of this moment does not replace.
    fn store_records(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        self.recorded = self.next;
        if let Log::Decided(consensus) = &self.log {
            let records = consensus.records_after(self.next);
            let notes = records.map(|record| (env.group, ToStore::Note(encode(&record))));
            outputs.records.extend(notes);
        }
    }

    fn store(
        &mut self,
        env: ReplicaEnv<'_>,
        snapshot: Writer,
        received: Option<Restoring>,
        outputs: &mut Outputs,
    ) {
        self.snapshots.stores = Some(Storing {
            slot: self.next,
            snapshot,
            stored: 0,
            received,
        });
        self.store_chunk(env, outputs);
    }

    fn store_chunk(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        let Some(storing) = &mut self.snapshots.stores else {
            return;
        };
        if env
            .scope
            .call("snapshot", || {
                storing.snapshot.write(env.chunk_size).is_some()
            })
            .is_none()
        {
            self.snapshots.stores = None;
            outputs
                .records
                .extend([ToStore::Abandon, ToStore::Postpone].map(|what| (env.group, what)));
            return env.warn(SNAPSHOT_PANICKED, outputs);
        }
        let Some(bytes) = storing.snapshot.whole() else {
            return;
        };
        if let Some(received) = &mut storing.received
            && env
                .scope
                .call("restore", || received.state.read(bytes, env.chunk_size))
                .flatten()
                .is_none()
        {
            env.warn(UNREADABLE, outputs);
            self.snapshots.stores = None;
            outputs.records.push((env.group, ToStore::Abandon));
            return self.end_answer(env);
        }
        let rest = &bytes[storing.stored..];
        let chunk = &rest[..rest.len().min(env.chunk_size)];
        outputs
            .records
            .push((env.group, ToStore::Chunk(chunk.into())));
        storing.stored += chunk.len();
        let length = bytes.len();
        let Some(whole) = self
            .snapshots
            .stores
            .take_if(|storing| storing.stored == length)
        else {
            return;
        };
        let bytes = whole.snapshot.whole().unwrap_or_default();
        let end = match whole.received {
            None => {
                (self.size, self.checkpointed) = (length as u64, whole.slot);
                self.resume_comparisons(env.now, length);
                ToStore::End(length)
            }
            Some(received) => {
                if self.install(env, received, bytes, outputs) {
                    self.store_records(env, outputs);
                    ToStore::End(length)
                } else {
                    ToStore::Abandon
                }
            }
        };
        outputs.records.push((env.group, end));
    }

    /// Goes on with a peer's snapshot, if that is valid and still of use. Returns whether it is.
    fn install(
        &mut self,
        env: ReplicaEnv<'_>,
        received: Restoring,
        bytes: &[u8],
        outputs: &mut Outputs,
    ) -> bool {
        // Decisions that were handed out belong to the state that is replaced.
        self.drain(env, outputs);
        let is_useful = received.next >= self.first_useful_snapshot();
        let is_restored = is_useful
            && env
                .scope
                .call("restore", || self.finish(env, received, bytes))
                .flatten()
                .is_some();
        if is_useful && !is_restored {
            env.warn(UNREADABLE, outputs);
        }
        if is_restored {
            self.resume(env, outputs);
            outputs.events.push(AgentsEvent::Restored {
                agent: Arc::clone(&env.scope.agent.name),
                shard: env.scope.shard,
            });
            outputs.skipped.push(env.group);
        }
        self.end_answer(env);
        is_restored
    }

    /// Lets the log stop waiting for a peer that was not asked.
    fn end_answer(&mut self, env: ReplicaEnv<'_>) {
        if let Some(peer) = self.snapshots.unanswered.take()
            && let Some(consensus) = self.consensus()
        {
            let frontier = consensus.group().peers()[peer as usize].status.frontier;
            consensus.handle_message(env.now, peer, Message::Tip(frontier));
        }
    }

    /// Called before the end of a peer's answer is handled.
    pub(super) fn handle_tip(&mut self, env: ReplicaEnv<'_>, from: u32, outputs: &mut Outputs) {
        if self
            .snapshots
            .receives
            .as_ref()
            .is_some_and(|receiving| receiving.from == from)
        {
            self.end_answer(env);
            // The log lacks nothing, so it would not ask for the rest.
            if self.stopped().is_some() && self.consensus().is_some_and(|log| !log.is_behind()) {
                self.fetch_more(env, outputs);
            }
        } else if !self.snapshots.is_arriving() {
            self.end_answer(env);
        }
    }

    /// Stops waiting for a snapshot from a peer that has stopped, and so sends none.
    pub(super) fn give_up_on(&mut self, env: ReplicaEnv<'_>, peer: u32) {
        self.snapshots
            .receives
            .take_if(|receiving| receiving.from == peer);
        if !self.snapshots.is_arriving() {
            self.snapshots.unanswered.get_or_insert(peer);
            self.end_answer(env);
        }
    }

    /// Requests the next chunks of the snapshot that is being received.
    pub(super) fn fetch_more(&self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        if let Some(receiving) = &self.snapshots.receives {
            let fetch = ToReplica::FetchSnapshot {
                slot: receiving.slot,
                offset: receiving.bytes.len() as u64,
            };
            send(env, receiving.from, &fetch, outputs);
        }
    }

    /// Asks a peer for the slots from `first` on, unless a snapshot is on its way.
    pub(super) fn learn(
        &mut self,
        env: ReplicaEnv<'_>,
        to: u32,
        first: u64,
        outputs: &mut Outputs,
    ) {
        let (useful, snapshots) = (self.first_useful_snapshot(), &mut self.snapshots);
        snapshots
            .receives
            .take_if(|receiving| receiving.slot < useful);
        if snapshots.is_installing() {
            snapshots.unanswered = Some(to);
        } else if let Some(receiving) = &snapshots.receives {
            snapshots.unanswered = Some(to).filter(|to| *to != receiving.from);
            self.fetch_more(env, outputs);
        } else {
            let substitute = self.substitute_for(to, first);
            self.snapshots.unanswered = substitute.map(|_| to);
            send(
                env,
                substitute.unwrap_or(to),
                &ToReplica::Consensus(Message::Learn(first)),
                outputs,
            );
        }
    }

    /// Writes a piece of the snapshot for peers, and returns whether it is whole. All get the same one, or
    /// each would make the others begin again. Returns `None` if this replica can write none.
    fn write_for_peers(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) -> Option<bool> {
        if self.stopped().is_some() {
            self.snapshots.stop_sending();
            return None;
        }
        let first = self
            .consensus()
            .map_or(0, |consensus| consensus.log().first());
        let known = self.snapshots.sends.take();
        let known = known.filter(|(slot, _)| *slot >= first);
        let sends = known.unwrap_or_else(|| (self.next, self.snapshot()));
        let (_, snapshot) = self.snapshots.sends.insert(sends);
        let is_whole = env
            .scope
            .call("snapshot", || snapshot.write(env.chunk_size).is_some());
        if is_whole.is_none() {
            self.snapshots.stop_sending();
            env.warn(SNAPSHOT_PANICKED, outputs);
        }
        is_whole
    }

    /// Answers a peer that lacks slots which only a snapshot has, or wants one of a slot from an offset.
    pub(super) fn send_snapshot(
        &mut self,
        env: ReplicaEnv<'_>,
        to: u32,
        wanted: (u64, u64),
        outputs: &mut Outputs,
    ) {
        match self.write_for_peers(env, outputs) {
            Some(true) => self.send_chunks(env, to, wanted, outputs),
            Some(false) => self.await_snapshot(to),
            None => {}
        }
    }

    /// Lets the next [work](Self::work) answer a peer with a snapshot.
    pub(super) fn await_snapshot(&mut self, to: u32) {
        self.snapshots.awaited_by.insert(to);
    }

    fn send_chunks(
        &mut self,
        env: ReplicaEnv<'_>,
        to: u32,
        (wanted, offset): (u64, u64),
        outputs: &mut Outputs,
    ) {
        let frontier = self.consensus().map_or(0, |consensus| consensus.frontier());
        if let Some((slot, snapshot)) = &self.snapshots.sends
            && let Some(bytes) = snapshot.whole()
        {
            let offset = if *slot == wanted {
                usize::try_from(offset).unwrap_or(usize::MAX)
            } else {
                0
            };
            let end = bytes.len().min(offset.saturating_add(MAX_ANSWER));
            for from in (offset..end).step_by(CHUNK_SIZE) {
                let chunk = bytes[from..end.min(from + CHUNK_SIZE)].to_vec();
                let chunk = ToReplica::SnapshotChunk {
                    slot: *slot,
                    length: bytes.len() as u64,
                    offset: from as u64,
                    bytes: chunk,
                };
                send(env, to, &chunk, outputs);
            }
        }
        send(
            env,
            to,
            &ToReplica::Consensus(Message::Tip(frontier)),
            outputs,
        );
    }

    pub(super) fn handle_chunk(
        &mut self,
        env: ReplicaEnv<'_>,
        from: u32,
        (slot, length, offset): (u64, u64, u64),
        bytes: &[u8],
        outputs: &mut Outputs,
    ) {
        let useful = self.first_useful_snapshot();
        let (snapshots, Log::Decided(consensus)) = (&mut self.snapshots, &mut self.log) else {
            return;
        };
        consensus.handle_snapshot_part(env.now, snapshots.unanswered.unwrap_or(from));
        if slot < useful || snapshots.is_installing() {
            return;
        }
        if consensus.is_candidate() {
            // No peer promises anything to a replica that lacks a snapshot: let another one lead.
            consensus.step_down(env.now);
        }
        let receives = &mut snapshots.receives;
        if offset == 0
            && receives
                .as_ref()
                .is_none_or(|receiving| (receiving.from, receiving.slot) != (from, slot))
        {
            *receives = Some(Receiving {
                from,
                slot,
                length,
                bytes: Vec::new(),
            });
        }
        let is_next = |receiving: &&mut Receiving| {
            (receiving.from, receiving.slot, receiving.bytes.len() as u64) == (from, slot, offset)
        };
        let Some(receiving) = receives.as_mut().filter(is_next) else {
            return;
        };
        receiving.bytes.extend_from_slice(bytes);
        let Some(whole) =
            receives.take_if(|receiving| receiving.bytes.len() as u64 >= receiving.length)
        else {
            return;
        };
        let Some(received) = env
            .scope
            .call("restore", || Restoring::begin(env, &whole.bytes))
            .flatten()
        else {
            env.warn(UNREADABLE, outputs);
            return self.end_answer(env);
        };
        if self.is_stored {
            outputs.records.push((env.group, ToStore::Begin));
            self.store(env, Writer::from(whole.bytes), Some(received), outputs);
        } else {
            self.install(env, received, &whole.bytes, outputs);
        }
    }
}
