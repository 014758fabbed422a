//! A replica's snapshots, both for lagging peers and for checkpoints on disk. A large snapshot is
//! serialized, sent and stored in chunks, so that the server stays responsive.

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
    /// The snapshot that is served to peers, as (first slot not covered, snapshot).
    sends: Option<(u64, Writer)>,
    /// The ids of the replicas that wait for `sends` to be fully serialized.
    awaited_by: BTreeSet<u32>,
    receives: Option<Receiving>,
    stores: Option<Storing>,
    /// The slot of the last checkpoint that was attempted.
    pub(super) last_begun: u64,
    /// The peer from which consensus expects a catch-up response, when the request went to another
    /// peer or was suppressed.
    unanswered: Option<u32>,
}

/// A snapshot that is being downloaded. Peers' snapshots cover different slots, so all chunks must
/// come from one peer.
#[derive(Debug)]
struct Receiving {
    from: u32,
    slot: u64,
    length: u64,
    bytes: Vec<u8>,
}

/// A checkpoint that is being written to the journal.
#[derive(Debug)]
struct Storing {
    slot: u64,
    snapshot: Writer,
    /// How many bytes of the snapshot have been passed to the journal.
    stored: usize,
    /// The state being restored, if the snapshot came from a peer. It is installed only after the
    /// journal has the whole snapshot, because later records depend on it.
    received: Option<Restoring>,
}

#[derive(Debug)]
struct Restoring {
    /// The first slot that the snapshot does not cover.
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

/// Reads a snapshot's header: the first slot that it does not cover, and the voters at that slot.
fn read_position(env: ReplicaEnv<'_>, from: &mut &[u8]) -> Option<(u64, Memberships)> {
    Some((
        from.number()?,
        Memberships::read(&mut from.text()?.as_bytes(), &env.initial_voters())?,
    ))
}

impl Snapshots {
    /// Cancels the transfers from and to a peer. Called when a session with it starts or ends.
    pub(super) fn forget(&mut self, peer: u32) {
        self.receives.take_if(|receiving| receiving.from == peer);
        self.awaited_by.remove(&peer);
    }

    /// Returns whether `peer` is waiting for a snapshot to be serialized.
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

    /// Drops the snapshot for peers. Those that wait for it must ask another replica.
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

    /// Advances the open checkpoint and the snapshot for peers by one chunk each.
    pub(crate) fn work(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        self.store_chunk(env, outputs);
        if self.snapshots.awaited_by.is_empty() {
            return;
        }
        let is_new = self.snapshots.sends.is_none();
        let is_whole = self.write_for_peers(env, outputs);
        if is_new && is_whole.is_some() && self.is_stored && self.has_stopped_peer(env.scope.group)
        {
            // The peer will drop the log below the snapshot, and may stop again. So no crash may
            // take this replica back below it: the next call waits until this record is durable.
            let note = ToStore::Note(encode(&Record::Decided(self.next)));
            outputs.records.push((env.group, note));
        } else if is_whole == Some(true) {
            for to in core::mem::take(&mut self.snapshots.awaited_by) {
                // Queue the request behind the link's flow control, since many groups may finish
                // snapshots at once.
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

    /// Trims the committed values in memory to `kept` bytes, once there are at least twice as many
    /// plus the size of the snapshot for peers, which is then dropped.
    pub(super) fn shorten(&mut self, kept: usize) {
        // Keep more during a transfer: the peer needs the values committed meanwhile, or it would
        // need a second snapshot.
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

    /// Starts a snapshot of the current state, headed by the next slot to apply and the voters.
    fn snapshot(&mut self) -> Writer {
        let mut head = Vec::new();
        head.number(self.next);
        let memberships = self
            .consensus()
            .map(|consensus| members(consensus.group().memberships()));
        head.bytes(memberships.unwrap_or_default().as_bytes());
        self.state.writer(head)
    }

    /// Restores the state from a checkpoint on disk. Returns whether the checkpoint is valid.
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
            // An upgrade is done once a majority has stored it, and any of those can repair this
            // replica.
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

    /// Starts a checkpoint: a snapshot and the consensus records after it, which let the journal
    /// discard this replica's earlier records. Starts none while the replica is stopped, installs a
    /// peer's snapshot, or has yet to verify its replay.
    pub(crate) fn checkpoint(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        if self.snapshots.is_installing() {
            return;
        }
        // Until a replay has matched the logged checksums, keep the log: a rollback to the previous
        // program may need it.
        let is_unverified =
            self.next < self.recovered_end && !self.state.audit.unconfirmed.is_empty();
        if is_unverified || self.stopped().is_some() {
            return outputs.records.push((env.group, ToStore::Postpone));
        }
        self.snapshots.last_begun = self.next;
        // Until the checkpoint's last chunk is durable, only this record has the commit index.
        self.record(env, outputs);
        let snapshot = self.snapshot();
        outputs.records.push((env.group, ToStore::Begin));
        self.store_records(env, outputs);
        self.store(env, snapshot, None, outputs);
    }

    /// Stores again the consensus records that a snapshot of the current state does not cover.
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

    /// Replaces the state with a peer's snapshot, if that is valid and not outdated. Returns
    /// whether it did.
    fn install(
        &mut self,
        env: ReplicaEnv<'_>,
        received: Restoring,
        bytes: &[u8],
        outputs: &mut Outputs,
    ) -> bool {
        // Values that consensus has already delivered must be applied to the old state.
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

    /// Ends the catch-up response that consensus expects from a peer which will not send one.
    fn end_answer(&mut self, env: ReplicaEnv<'_>) {
        if let Some(peer) = self.snapshots.unanswered.take()
            && let Some(consensus) = self.consensus()
        {
            let frontier = consensus.group().peers()[peer as usize].status.frontier;
            consensus.handle_message(env.now, peer, Message::Tip(frontier));
        }
    }

    /// Updates the snapshot download when a peer's `Tip` ends a catch-up response. Called before
    /// consensus sees the `Tip`.
    pub(super) fn handle_tip(&mut self, env: ReplicaEnv<'_>, from: u32, outputs: &mut Outputs) {
        if self
            .snapshots
            .receives
            .as_ref()
            .is_some_and(|receiving| receiving.from == from)
        {
            self.end_answer(env);
            // Consensus is not behind, so it would not request the remaining chunks.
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

    /// Serializes one more chunk of the snapshot for peers. Returns whether it is complete, or
    /// `None` if this replica can't write one. All peers share one snapshot; otherwise each request
    /// would restart the others' downloads.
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

    /// Sends a peer the next chunks of the snapshot, or lets it wait until that is serialized.
    /// `wanted` is the (slot, offset) at which the peer wants to continue.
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

    /// Queues a peer to be sent a snapshot, which [`work`](Self::work) then serializes.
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
