//! One replica of a group. It drives consensus, applies committed values and, as leader, sends the
//! agent's outgoing messages.
//!
//! The group holds buckets, each with an outbox.

mod apply;
mod backup;
mod changes;
mod chat;
mod comparison;
mod download;
mod env;
mod message;
mod new_epoch;
mod outputs;
mod pacing;
mod queries;
mod quorum;
mod read_index;
mod readiness;
mod rehash;
mod repair;
mod restoring;
mod send_window;
mod sending;
mod snapshots;
mod transfer;
#[cfg(test)]
mod type_tests;
mod upload;

pub(crate) use env::ReplicaEnv;
pub(crate) use message::ToReplica;
pub(crate) use outputs::Outputs;
pub(crate) use pacing::Undelivered;
pub(crate) use readiness::Unready;
pub(crate) use restoring::slot_of_snapshot;
pub(crate) use transfer::TransferLimits;

use crate::bounds::Backpressure;
use crate::codec::Write;
use crate::consensus_codec::{read_record, write_record};
use crate::envelope::{Content, Envelope};
use crate::event::AgentsEvent;
use crate::journal::ToStore;
use crate::message::{Endpoint, Entry, Position, RESEND_TIMEOUT};
use crate::proposals::Proposals;
use crate::state::{ALL_RECEIVED, Garbage, Scope, State, bucket_address};
use crate::types::CHAT;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use changes::Reconfiguration;
use chatroom_consensus::{
    Bytes, Change, Config, Consensus, Disk, Members, Message, Output, Record, Value,
};
use chatroom_machine::{Duration, Instant};
use chatroom_store::replica::transfer::Cursor;
use download::Downloads;
use new_epoch::new_epoch;
use pacing::SendWindows;
use queries::Queries;
use quorum::QuorumRule;
use read_index::ReadIndex;
use repair::{Repair, Stops};
use snapshots::Snapshots;
use upload::Uploads;

/// The usual size in bytes of a record, without its value.
const RECORD_HEADER: usize = 24;

/// How a group orders its messages.
#[derive(Debug)]
enum Log {
    /// Messages are applied at once, without consensus: the group has one replica and no disk.
    Direct,
    Decided(Box<Consensus<Bytes, QuorumRule>>),
}

/// One server's replica of a group.
#[derive(Debug)]
pub(crate) struct Replica {
    log: Log,
    /// How many times this non-durable group has restarted empty. See [`ReplicaEnv::generation`].
    pub(crate) generation: u64,
    pub(crate) state: State,
    /// The servers whose replicas have a session with this one: both are connected, and know of
    /// each other from the table. Each server maps to the table version that created its replica or
    /// last changed the chain; the session restarts if that changes.
    pub(crate) paired: BTreeMap<u32, u64>,
    reconfiguration: Reconfiguration,
    /// An estimate of the state's size in bytes: the last snapshot plus all values applied since.
    size: u64,
    /// The first slot that was not applied.
    pub(crate) next: u64,
    proposals: Proposals,
    pub(crate) queries: Queries,
    read_index: ReadIndex,
    /// The leader's send window for each stream.
    sent: SendWindows,
    /// The streams that may have something new to send, as (sending bucket, receiver).
    touched: BTreeSet<(u16, Endpoint)>,
    /// Whether the log is written to disk.
    pub(crate) is_stored: bool,
    /// Whether the server's backlog of unsynced writes exceeds its limit.
    disk_is_full: bool,
    /// Whether the last run has left a value unproposed for lack of [`ReplicaEnv::write_room`].
    pub(crate) wants_turn: bool,
    /// The commit index last written to the journal: all slots below it are recorded as committed.
    recorded: u64,
    snapshots: Snapshots,
    uploads: Uploads,
    downloads: Downloads,
    garbage: Garbage,
    /// How many handled messages the journal has not been told of.
    uncounted_messages: usize,
    /// With chain replication, the table version in which the chain's members last changed.
    chain: Option<u64>,
    /// Set while the replica has stopped applying its log and waits for a repair.
    repair: Option<Repair>,
    stops: Stops,
    /// The first log slot that was not on the disk when the server started, or 0 once a peer's
    /// snapshot is installed.
    recovered_end: u64,
    /// The first slot that the last complete checkpoint does not cover. `user_code_end` is the slot
    /// after the last value that ran user-defined code.
    checkpointed: u64,
    user_code_end: u64,
    /// Slots below this one should not be replayed again, so a checkpoint must cover them soon.
    checkpoint_due: u64,
    /// The earliest time for the next comparison of states. `None` while the state is too large for
    /// one.
    may_compare_at: Option<Instant>,
    pub(crate) pressure: Backpressure,
}

impl Replica {
    pub(crate) fn new(env: ReplicaEnv<'_>, is_stored: bool, pause: Duration) -> Self {
        let log = if is_stored || env.scope.group.replicas.len() > 1 {
            Log::Decided(Box::new(Consensus::new(Config {
                id: env.own_id(),
                servers: env.servers,
                members: env.initial_voters(),
                quorums: QuorumRule::of(env),
                pause,
            })))
        } else {
            Log::Direct
        };
        Self {
            log,
            generation: env.generation,
            state: State::default(),
            paired: BTreeMap::new(),
            reconfiguration: Reconfiguration::default(),
            size: 0,
            next: 0,
            proposals: Proposals::default(),
            queries: Queries::default(),
            read_index: ReadIndex::new(env),
            sent: SendWindows::default(),
            touched: BTreeSet::new(),
            is_stored,
            disk_is_full: false,
            wants_turn: false,
            recorded: 0,
            snapshots: Snapshots::default(),
            uploads: Uploads::default(),
            downloads: Downloads::default(),
            garbage: Garbage::default(),
            uncounted_messages: 0,
            chain: env.chain.map(|chain| chain.version),
            repair: None,
            stops: Stops::default(),
            recovered_end: 0,
            checkpointed: 0,
            user_code_end: 0,
            checkpoint_due: 0,
            may_compare_at: Some(Instant::ZERO),
            pressure: Backpressure::None,
        }
    }

    pub(crate) fn check_invariants(&self) {
        if let Log::Decided(consensus) = &self.log {
            consensus.check_invariants();
            let decided = consensus.frontier();
            assert!(self.next <= decided, "applied an undecided slot");
            assert!(
                self.recorded <= decided,
                "recorded an undecided slot as decided"
            );
            assert!(
                consensus.log().first() <= self.next,
                "compacted a slot before applying it"
            );
        }
        self.sent.check_invariants();
        // A replica that has stopped may have applied only part of a value.
        if self.repair.is_none() {
            self.state.check_invariants();
        }
    }

    fn consensus(&mut self) -> Option<&mut Consensus<Bytes, QuorumRule>> {
        match &mut self.log {
            Log::Direct => None,
            Log::Decided(consensus) => Some(consensus),
        }
    }

    /// Returns whether this replica is the group's leader and has not stopped.
    pub(crate) fn leads(&self) -> bool {
        self.repair.is_none()
            && match &self.log {
                Log::Direct => true,
                Log::Decided(consensus) => consensus.leads().is_some(),
            }
    }

    /// Returns its estimate of log time in microseconds, which is not before any value that it has applied.
    pub(crate) fn log_time(&self, now: Instant) -> u64 {
        self.proposals.clock.time(now)
    }

    /// Returns whether entities' calls are worth running from this replica's state: it has caught
    /// up with the log, and the log would not refuse their results.
    pub(crate) fn takes_results(&self) -> bool {
        let has_caught_up = match &self.log {
            Log::Direct => true,
            Log::Decided(consensus) if self.leads() => consensus.has_settled(),
            Log::Decided(consensus) => !consensus.is_behind(),
        };
        has_caught_up
            && self.follows_log()
            && self.state.takes_queries()
            && self.pressure < Backpressure::Clients
    }

    /// Returns the leader's replica id, if another replica is known to lead.
    pub(crate) fn leader(&self) -> Option<u32> {
        match &self.log {
            Log::Direct => None,
            Log::Decided(consensus) => consensus.group().leader(),
        }
    }

    /// Returns whether enough replicas are up to elect a leader, and there is none yet.
    pub(crate) fn elects(&self) -> bool {
        self.repair.is_none()
            && matches!(&self.log, Log::Decided(consensus) if !consensus.knows_leader() && consensus.has_quorum())
    }

    /// Recovers a consensus record that follows the checkpoint. Returns whether it is valid.
    pub(crate) fn recover(&mut self, env: ReplicaEnv<'_>, mut record: &[u8]) -> bool {
        read_record(&mut record, env.servers)
            .zip(self.consensus())
            .is_some_and(|(record, log)| log.recover(record))
    }

    /// Applies the committed values that were recovered so far, before the replica starts.
    pub(crate) fn replay(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        self.recovered_end = self.consensus().map_or(0, |consensus| consensus.frontier());
        self.drain(env, outputs);
    }

    /// Returns how many more messages a restart would replay than at the last call.
    pub(crate) fn take_message_count(&mut self) -> usize {
        let count = core::mem::take(&mut self.uncounted_messages);
        if self.is_stored { count } else { 0 }
    }

    /// Starts the replica. `disk` identifies its storage, so that peers notice if that is replaced.
    pub(crate) fn start(&mut self, env: ReplicaEnv<'_>, disk: u64, outputs: &mut Outputs) {
        if let Some(consensus) = self.consensus() {
            consensus.set_disk_id(disk);
            let accepted = consensus.accepted().map(|(slot, _)| slot + 1);
            self.recovered_end = accepted.fold(consensus.frontier(), u64::max);
        }
        self.run(env, outputs);
    }

    /// Adopts the chain's members from a new table. Must be called before sessions with peers are
    /// updated.
    pub(crate) fn follow_chain(&mut self, env: ReplicaEnv<'_>) {
        let version = env.chain.map(|chain| chain.version);
        if core::mem::replace(&mut self.chain, version) != version
            && let Some(consensus) = self.consensus()
        {
            *consensus.quorums_mut() = QuorumRule::of(env);
            consensus.set_members(env.now, env.initial_voters());
        }
    }

    /// Gives up leading for a shutdown, if the other replicas form a quorum without this one.
    /// Returns whether a leadership handover results.
    pub(crate) fn retire(&mut self) -> bool {
        let Some(consensus) = self.consensus() else {
            return false;
        };
        let group = consensus.group();
        let members = group.memberships().at(consensus.frontier());
        let is_spare = group.voters_up(members) > group.quorum(members);
        consensus.quorums_mut().is_retiring = is_spare;
        is_spare && consensus.leads().is_some()
    }

    /// Prepares for shutdown: a leader logs the current time, and proposes no more messages.
    pub(crate) const fn wind_down(&mut self) {
        self.proposals.is_draining = true;
        self.proposals.wants_time = true;
    }

    pub(crate) fn has_values_in_flight(&self) -> bool {
        self.proposals.are_in_flight(&self.state)
    }

    /// Requests a checkpoint if a restart would otherwise replay values through user-defined code.
    /// Returns whether this goes beyond earlier requests.
    pub(crate) fn request_checkpoint(&mut self) -> bool {
        let before = self.checkpoint_due;
        self.checkpoint_due = before.max(self.user_code_end);
        self.checkpoint_due > before
    }

    pub(crate) fn handle_peer(&mut self, peer: u32, is_up: bool) {
        if is_up {
            self.retry_repair(peer);
            // The peer's log clock paused while it was away, so log a fresh timestamp.
            self.proposals.wants_time |= !self.state.buckets.is_empty();
        }
        self.cancel_transfers(peer);
        match self.consensus() {
            Some(consensus) if is_up => consensus.handle_peer_up(peer),
            Some(consensus) => consensus.handle_peer_down(peer),
            None => {}
        }
    }

    pub(crate) fn handle_stored(&mut self, count: usize) {
        if let Some(consensus) = self.consensus() {
            consensus.handle_stored(count);
        }
    }

    pub(crate) fn handle(
        &mut self,
        env: ReplicaEnv<'_>,
        from: u32,
        message: ToReplica,
        outputs: &mut Outputs,
    ) {
        match message {
            ToReplica::Consensus(message) => {
                let mut from = from;
                let is_tip = matches!(message, Message::Tip(_));
                if let Message::Learn(first) = message {
                    self.note_request(env.now, from, first);
                } else if let Message::P2a(ballot, ..) = message
                    && self.chain.is_some()
                    && ballot.server != env.own_id()
                {
                    from = ballot.server;
                    self.pass_on(env, from, message.clone(), outputs);
                }
                if let Some(consensus) = self.consensus() {
                    consensus.handle_message(env.now, from, message);
                }
                if is_tip {
                    self.handle_tip(env, from, outputs);
                }
            }
            ToReplica::Repair { from_slot } => self.handle_repair(from, from_slot),
            ToReplica::ReadIndex(message) => self.handle_index_message(env, from, message, outputs),
            ToReplica::Stopped => self.handle_stopped(env, from),
            ToReplica::Resumed => self.retry_repair(from),
            ToReplica::FetchSnapshot { slot, offset } => {
                self.handle_fetch(env, from, Cursor { slot, offset }, outputs);
            }
            ToReplica::DeclineSnapshot { slot } => {
                self.uploads.handle_decline(from, slot, &mut self.garbage)
            }
            ToReplica::SnapshotChunk {
                slot,
                length,
                offset,
                bytes,
            } => {
                self.handle_chunk(env, from, Cursor { slot, offset }, length, &bytes, outputs);
            }
        }
    }

    /// With chain replication, passes a proposal on to the next replica that is up, unless this
    /// replica is the chain's tail.
    fn pass_on(
        &mut self,
        env: ReplicaEnv<'_>,
        head: u32,
        proposal: Message<Bytes>,
        outputs: &mut Outputs,
    ) {
        let Some(peers) = self.consensus().map(|consensus| consensus.group().peers()) else {
            return;
        };
        let replicas = (1..env.servers).map(|step| (env.own_id() + step) % env.servers);
        let mut behind = replicas.take_while(|replica_id| *replica_id != head);
        if let Some(next) = behind.find(|replica_id| peers[*replica_id as usize].up) {
            send(env, next, &ToReplica::Consensus(proposal), outputs);
        }
    }

    /// Handles an encoded entry that was routed to this leader. Queues it as a proposal,
    /// acknowledges a duplicate, or drops it for its sender to retransmit.
    pub(crate) fn receive(&mut self, env: ReplicaEnv<'_>, entry: Vec<u8>, outputs: &mut Outputs) {
        let message = match Entry::read(&mut &*entry) {
            Some(Entry::Probe(probe)) => return self.handle_probe(env, probe, outputs),
            Some(Entry::Message(message)) if self.defers(env, &message) => return,
            Some(Entry::Message(message)) if self.state.restore_delays(env.scope, message.from) => {
                return;
            }
            Some(Entry::Message(message)) if self.state.holds(env.scope, message.bucket) => message,
            Some(Entry::BucketChunk(chunk))
                if self.state.moves.count(chunk.bucket) >= chunk.count =>
            {
                let content = Content::ChunkAck {
                    moved: (chunk.bucket, chunk.count),
                    arrived: ALL_RECEIVED,
                };
                let to = Endpoint::Group(chunk.from);
                return outputs.envelopes.push(Envelope { to, content });
            }
            Some(Entry::BucketChunk(_)) if self.proposals.has_room(&entry) => {
                return self.proposals.push(entry);
            }
            _ => return,
        };
        let bucket = message.bucket;
        let from = message.from;
        let at = message.last();
        let after = message.after;
        let applied = self.state.last_applied(bucket, from, at.epoch);
        let is_held_off = if from.is_agent() {
            self.pressure >= Backpressure::Agents || self.state.is_overdrawn(env.scope, &message)
        } else {
            // Once limits are in the log, the request is logged and refused when it is applied.
            // That way the refusal also reaches a server without a replica.
            self.pressure >= Backpressure::Clients && self.state.bounds.is_none()
        } || self.state.mailboxes.is_full(from);
        if at > applied {
            // Messages between a store's own shards bypass backpressure, which could deadlock a key
            // migration.
            if !is_held_off || env.scope.is_sibling(from) {
                let entry = if env.scope.agent.kind.name == CHAT {
                    self.chat_entry(env, message)
                } else {
                    entry
                };
                self.proposals.admit(
                    (bucket, from),
                    (at, after),
                    applied,
                    entry,
                    env.now,
                    &self.state,
                );
            }
        } else if at.epoch < applied.epoch || from.is_agent() {
            // A server needs no acknowledgement in its current epoch: the reply serves as one.
            self.send_ack(env, (bucket, from, at.epoch), outputs);
        }
    }

    /// Handles the acknowledgement that `by` has applied the messages of `bucket` up to `at`.
    pub(crate) fn handle_ack(&mut self, now: Instant, bucket: u16, by: Endpoint, at: Position) {
        let stream = (bucket, by);
        let acknowledged = self.sent.change(stream, |sent| sent.acknowledge(now, at));
        if acknowledged.is_some() {
            self.touched.insert(stream);
        }
        if self.state.waits_for(bucket, by, at) {
            self.proposals.note_ack(now, bucket, by, at);
        }
    }

    /// Retransmits all unacknowledged messages and bucket chunks to the endpoints that `concerns`
    /// selects.
    pub(crate) fn send_again(&mut self, concerns: impl Fn(Endpoint) -> bool) {
        let concerned = self
            .state
            .receivers()
            .filter(|(_, endpoint)| concerns(*endpoint));
        for stream in concerned {
            self.sent.restart(stream);
            self.touched.insert(stream);
        }
        let mut leaving = self.state.moves.leaving.values();
        if leaving.any(|leaving| concerns(Endpoint::Group(leaving.to))) {
            self.reconfiguration.send_again();
        }
    }

    /// Returns the endpoints that have yet to acknowledge a message or a moving bucket.
    pub(crate) fn receivers(&self) -> impl Iterator<Item = Endpoint> {
        let leaving = self
            .state
            .moves
            .leaving
            .values()
            .map(|leaving| Endpoint::Group(leaving.to));
        self.state
            .receivers()
            .map(|(_, endpoint)| endpoint)
            .chain(leaving)
    }

    /// Returns whether any outgoing message or moving bucket is unacknowledged.
    pub(crate) fn is_sending(&self) -> bool {
        self.state.waiting > 0 || !self.state.moves.leaving.is_empty()
    }

    /// Tells a sender how far `bucket` has applied its messages.
    fn send_ack(
        &self,
        env: ReplicaEnv<'_>,
        (bucket, from, epoch): (u16, Endpoint, u64),
        outputs: &mut Outputs,
    ) {
        if self.is_forwarding(env, bucket, from) {
            return;
        }
        let at = self.state.last_applied(bucket, from, epoch);
        outputs.envelopes.push(Envelope {
            to: from,
            content: Content::Ack {
                by: Endpoint::Agent(bucket_address(env.scope, bucket)),
                at,
            },
        });
    }

    /// Returns whether [`tick`](Self::tick) is needed.
    pub(crate) fn needs_ticks(&self) -> bool {
        if self.state.rehash.is_migrating()
            || self.checkpoint_waits_for_room()
            || self.queries.are_queued()
            || self.read_index.rounds.in_progress().is_some()
        {
            return true;
        }
        match &self.log {
            Log::Direct => self.state.waiting > 0,
            Log::Decided(consensus) => {
                consensus.needs_ticks()
                    || self.repair.is_some()
                    || self.proposals.is_draining
                    || self.uploads.are_unfinished()
                    || self.downloads.are_unfinished()
                    || self.disk_is_full
                    || self.is_stored && self.recorded < self.next
                    || consensus.leads().is_some()
                        && (self.is_sending()
                            || self.chain.is_none()
                                && (!self.has_its_voters() || misses_voter(consensus)))
            }
        }
    }

    /// Returns when [`run`](Self::run) must next be called, even without input.
    pub(crate) fn due(&self, now: Instant) -> Option<Instant> {
        let proposal = self
            .leads()
            .then(|| self.proposals.due(&self.state))
            .flatten();
        // What is due and can't be proposed yet waits for an event, such as a decision.
        proposal
            .filter(|at| *at > now)
            .into_iter()
            .chain(self.queries.due())
            .min()
    }

    /// Drives elections, retransmissions, repairs and voter changes. Called every 100 ms while
    /// [`needs_ticks`](Self::needs_ticks) is true.
    pub(crate) fn tick(&mut self, env: ReplicaEnv<'_>, disk: Disk, outputs: &mut Outputs) {
        self.send_probe(env, outputs);
        self.request_confirmations(env, outputs);
        if let Log::Decided(consensus) = &mut self.log {
            if self.is_stored {
                self.disk_is_full = disk.is_full || self.downloads.must_spare_disk(env.room);
                consensus.set_disk(Disk {
                    is_full: self.disk_is_full,
                    ..disk
                });
            }
            consensus.handle_tick(env.now);
            self.record(env, outputs);
            self.request_repair(env, outputs);
            if self.chain.is_none() {
                self.repair_members(env, outputs);
                self.change_voters(env, outputs);
            }
        }
        self.sent.time_out(env.now, &mut self.touched);
        if self.proposals.is_draining && self.leads() && !self.has_values_in_flight() {
            self.offer_repairs(env, outputs);
        }
        self.run(env, outputs);
    }

    /// Writes the commit index to the journal, if it has advanced and the replica is durable.
    pub(crate) fn record(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        if self.is_stored && self.recorded < self.next {
            self.recorded = self.next;
            let note = ToStore::Note(encode(&Record::Decided(self.next)));
            outputs.records.push((env.group, note));
        }
    }

    /// Handles voters that have come back with an empty disk. A leader proposes to restore their
    /// votes, which is safe because the remaining majority has every committed value. A non-durable
    /// group that has no such majority is reported as lost.
    fn repair_members(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        let is_stored = self.is_stored;
        let Some(consensus) = self.consensus() else {
            return;
        };
        let group = consensus.group();
        let memberships = group.memberships();
        if consensus.leads().is_some() {
            // Replace one voter at a time, so that a majority always has every committed value.
            if let Some((peer, disk)) = replaced(consensus, memberships.latest()).first().copied() {
                let mut members = Members::clone(memberships.latest());
                members.insert(peer, disk);
                let after = memberships.since();
                consensus.propose_change(Change { after, members });
            }
        } else if !is_stored
            // A membership change takes effect some slots after it is committed.
            && replaced(consensus, memberships.at(consensus.frontier())).len()
                > (env.scope.group.voters.len() - 1) / 2
            // A lagging replica may not know that a seemingly new peer became a voter long ago.
            && !consensus.is_behind()
        {
            outputs.lost.push(env.group);
        }
    }

    /// Makes all progress that is possible: applies committed values, proposes new ones, and sends
    /// the outboxes. Called after each batch of inputs.
    pub(crate) fn run(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        let now = env.now;
        let scope = env.scope;
        let epoch = if self.state.has_begun() {
            self.state.epoch
        } else {
            new_epoch(&env)
        };
        self.proposals.bounds = Some(env.bounds);
        self.proposals.expire_pause(now);
        if self.is_stored
            && let Some(consensus) = self.consensus()
        {
            consensus.set_credit(env.credit);
        }
        self.schedule_download(env, outputs);
        // A new leader must know that it is one, and have applied all decisions, before it makes a
        // value.
        self.drain(env, outputs);
        let mut room = if self.is_stored {
            env.write_room
        } else {
            usize::MAX
        };
        self.wants_turn = false;
        loop {
            self.throttle(env, outputs);
            let proposals = &mut self.proposals;
            let state = &self.state;
            match &mut self.log {
                Log::Direct if self.repair.is_some() => break,
                Log::Direct => {
                    proposals.open(state);
                    let Some(Bytes::Data(value)) = proposals.next(now, state, scope, epoch) else {
                        break;
                    };
                    self.apply(env, 0, &value, outputs);
                }
                Log::Decided(consensus) => {
                    consensus.quorums_mut().is_stopped = self.repair.is_some();
                    consensus.update_candidacy(now);
                    if consensus.has_settled() {
                        proposals.open(state);
                    }
                    let waits =
                        proposals.has_pending(now, state, scope) || self.read_index.rounds.waits();
                    consensus.propose(now, waits, || {
                        if room == 0 {
                            self.wants_turn = proposals.has_pending(now, state, scope);
                            return None;
                        }
                        let value = proposals.next(now, state, scope, epoch)?;
                        room = room.saturating_sub(value.size());
                        Some(value)
                    });
                    if !self.drain(env, outputs) {
                        break;
                    }
                }
            }
        }
        let mut members_since = 0;
        if let Some(consensus) = self.consensus() {
            consensus.shrink();
            members_since = consensus.group().memberships().since();
        }
        // A restart must not take it back to the earlier members. A new group would need all of them.
        let has_new_members = self.recorded < members_since && members_since <= self.next;
        // Stopped peers keep little of the log and serve no snapshots. After a crash this replica
        // could not relearn a whole tick's commits from them, so it records the commit index now.
        if self.has_stopped_peer(scope.group) || has_new_members {
            self.record(env, outputs);
        }
        self.schedule_uploads(env);
        self.review_room(env);
        if self.checkpoint_due > self.snapshots.last_begun.max(self.checkpointed) {
            self.checkpoint(env, outputs);
        }
        self.send_outboxes(env, outputs);
        self.serve_queries(env, outputs);
    }

    /// Updates the backpressure level. Pauses log time, the clock with which the leader timestamps
    /// values, while the group has no quorum, is too full to fire timers, or is shutting down.
    fn throttle(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        let pressure = self.state.pressure_at(env.bounds.high_water);
        if core::mem::replace(&mut self.pressure, pressure) < pressure {
            let backlog = self.state.backlog.describe();
            env.warn(format!("it is full, and holds off new work: {backlog}. --max-high-water scales the bounds"), outputs);
        }
        let can_decide = self
            .consensus()
            .is_none_or(|log| log.knows_leader() || log.has_quorum());
        let is_running =
            can_decide && pressure < Backpressure::Timers && !self.proposals.is_draining;
        self.proposals.clock.set_running(env.now, is_running);
    }

    /// Handles all pending outputs of consensus, and returns whether there were any.
    fn drain(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) -> bool {
        let mut was_busy = false;
        while let Some(output) = self.consensus().and_then(Consensus::poll) {
            was_busy = true;
            self.carry_out(env, output, outputs);
        }
        was_busy
    }

    fn carry_out(&mut self, env: ReplicaEnv<'_>, output: Output<Bytes>, outputs: &mut Outputs) {
        let own = env.own_id();
        match output {
            Output::Send(to, message) if to == own => {
                if let Some(consensus) = self.consensus() {
                    consensus.handle_message(env.now, own, message);
                }
            }
            Output::Send(to, Message::Learn(first)) => self.learn(env, to, first, outputs),
            // `Tip` ends a catch-up response, so it is sent after the snapshot instead.
            Output::Send(to, Message::Tip(_)) if self.uploads.are_awaited_by(to) => {}
            Output::Send(to, message) => {
                if let Message::Chosen(slot, _) = message {
                    self.note_slot_sent(to, slot);
                }
                send(env, to, &ToReplica::Consensus(message), outputs);
            }
            Output::Broadcast(proposal @ Message::P2a(..)) if self.chain.is_some() => {
                self.pass_on(env, own, proposal, outputs);
            }
            Output::Broadcast(message) => {
                let message = ToReplica::Consensus(message);
                for to in (0..env.scope.group.replicas.len() as u32).filter(|to| *to != own) {
                    send(env, to, &message, outputs);
                }
            }
            Output::Store(record) if self.is_stored => {
                let record = ToStore::Record(encode(&record));
                outputs.records.push((env.group, record));
            }
            Output::Store(_) => self.handle_stored(1),
            Output::SendSnapshot(to) => self.uploads.queue(to, &mut self.garbage),
            Output::Decided(slot, value) => {
                self.next = slot + 1;
                if let Bytes::Data(value) = value {
                    self.apply(env, slot, &value, outputs);
                }
                if self.repair.is_none() {
                    self.shorten(env);
                }
            }
            Output::Leading(_) => {
                self.read_index.reset_rounds();
                self.proposals.reset();
                self.reconfiguration = Reconfiguration::default();
                self.sent = SendWindows::default();
                self.touched = self.state.receivers().collect();
                outputs.events.push(AgentsEvent::Leading {
                    agent: Arc::clone(&env.scope.agent.name),
                    shard: env.scope.shard,
                });
            }
            Output::Deposed(_) => {
                self.read_index.reset_rounds();
                self.proposals.reset();
            }
            Output::Disagreement(slot, _) => outputs.events.push(AgentsEvent::Disagreement {
                agent: Arc::clone(&env.scope.agent.name),
                slot,
            }),
        }
    }

    /// Returns the state's size in bytes for operators, as its quota counts it if there is one.
    pub(crate) fn reported_size(&self, scope: Scope<'_>) -> u64 {
        self.state
            .usage(scope)
            .map_or(self.size, |usage| usage.used as u64)
    }
}

/// Returns the voters that are up with a different disk than `members` records, as (replica id, new
/// disk id).
fn replaced(consensus: &Consensus<Bytes, QuorumRule>, members: &Members) -> Vec<(u32, u64)> {
    let disks = consensus
        .group()
        .up()
        .map(|(peer, state)| (peer, state.disk));
    let is_new = |(peer, disk): &(u32, u64)| {
        let known = members.disk(*peer);
        *disk != 0 && known.is_some_and(|known| known != 0 && known != *disk)
    };
    disks.filter(is_new).collect()
}

/// Returns whether a connected voter has lost its vote because its disk was replaced.
fn misses_voter(consensus: &Consensus<Bytes, QuorumRule>) -> bool {
    !replaced(consensus, consensus.group().memberships().latest()).is_empty()
}

fn send(env: ReplicaEnv<'_>, to: u32, message: &ToReplica, outputs: &mut Outputs) {
    let host = env.scope.group.replicas.get(to as usize);
    if let Some(host) = host.filter(|host| host.since.is_some()) {
        let group = env.scope.group.id;
        let begin = outputs.bytes.len();
        outputs.bytes.number(env.generation);
        message.write(&mut outputs.bytes);
        let range = begin..outputs.bytes.len();
        outputs.messages.push((group, host.server, range));
    }
}

fn encode(record: &Record<Bytes>) -> Vec<u8> {
    let value = match record {
        Record::Accepted(.., value) | Record::Learned(_, value) => value.size(),
        Record::Promised(_) | Record::Decided(_) => 0,
    };
    let mut bytes = Vec::with_capacity(RECORD_HEADER + value);
    write_record(&mut bytes, record);
    bytes
}
