//! One replica of a group: its log, its state, and what its leader does for the others.

mod apply;
mod changes;
mod comparison;
mod message;
mod quorum;
mod readiness;
mod rehash;
mod repair;
mod send_window;
mod snapshots;
#[cfg(test)]
mod type_tests;

pub(crate) use message::ToReplica;

use crate::agent::{Address, Origin};
use crate::codec::Write;
use crate::consensus_codec::{read_record, write_record};
use crate::envelope::{Content, Envelope};
use crate::event::AgentsEvent;
use crate::format::Format;
use crate::journal::ToStore;
use crate::keys::GroupId;
use crate::message::{AgentMessage, Endpoint, Entry, OutboxEntry, Position, RESEND_TIMEOUT};
use crate::proposals::Proposals;
use crate::reply::Reply;
use crate::state::{
    ALL_RECEIVED, Backpressure, Bounds, Scope, State, Stop, bucket_address, new_epoch,
};
use crate::table::Chain;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use changes::Reconfiguration;
use chatroom_consensus::{
    Bytes, Change, Config, Consensus, Disk, Members, Message, Output, Record, Value,
};
use chatroom_machine::{Duration, Instant};
use core::ops::Range;
use quorum::QuorumRule;
use repair::{Repair, Stops};
use send_window::SendWindow;
use snapshots::Snapshots;

/// The usual size in bytes of a record, without its value.
const RECORD_HEADER: usize = 24;
/// What a replica [lacks](Replica::lacks) if its group can decide nothing.
pub(crate) const NO_QUORUM: &str = "too few of its replicas are up";
/// The same if it has [stopped](Stop).
pub(crate) const STOPPED: &str = "it has stopped on this server, whose log says why";
/// The same if it lacks nothing but the leader's behaviour. Its server is ready, or no deploy would get further.
pub(crate) const DIVERGED: &str = "it computes other results than its leader";

/// How messages become effective.
#[derive(Debug)]
enum Log {
    /// At once: there is one replica, and it stores nothing.
    Direct,
    Decided(Box<Consensus<Bytes, QuorumRule>>),
}

#[derive(Debug)]
pub(crate) struct Replica {
    log: Log,
    /// See [`Here::generation`].
    pub(crate) generation: u64,
    pub(crate) state: State,
    /// The peers whose replicas it has a session with, each with the version of the table since which it
    /// has that one.
    pub(crate) paired: BTreeMap<u32, u64>,
    reconfiguration: Reconfiguration,
    /// The size of its last snapshot in bytes, and of all values that it has applied since.
    pub(crate) size: u64,
    /// The first slot that was not applied.
    pub(crate) next: u64,
    proposals: Proposals,
    /// What this leader has sent from each bucket to each party.
    sent: BTreeMap<(u16, Endpoint), SendWindow>,
    touched: BTreeSet<(u16, Endpoint)>,
    /// Whether its log is stored.
    pub(crate) is_stored: bool,
    /// Whether too much waits for the disk.
    disk_is_full: bool,
    /// Slots below this one are stored as decided.
    recorded: u64,
    snapshots: Snapshots,
    /// The version of its chain's members, if it is in one.
    chain: Option<u64>,
    /// Set while it has stopped.
    repair: Option<Repair>,
    stops: Stops,
    /// The first slot that was not on the disk when the server started.
    recovered_end: u64,
    /// The first slot after its last complete checkpoint, and after the last value that ran a user's code.
    checkpointed: u64,
    user_code_end: u64,
    /// Slots below this one should not be replayed again, so a checkpoint must cover them soon.
    checkpoint_due: u64,
    /// The earliest time for the next comparison of states. `None` while the state is too large for one.
    may_compare_at: Option<Instant>,
    pub(crate) pressure: Backpressure,
}

/// What replicas want from their server.
#[derive(Debug, Default)]
pub(crate) struct Outputs {
    /// Messages to other replicas of a group, by server, each as a range of `bytes`.
    pub(crate) messages: Vec<(GroupId, u32, Range<usize>)>,
    pub(crate) bytes: Vec<u8>,
    pub(crate) envelopes: Vec<Envelope>,
    /// What to store, in order.
    pub(crate) records: Vec<(usize, ToStore)>,
    /// Answers to clients of this server.
    pub(crate) answers: Vec<(u64, u64, Reply)>,
    pub(crate) events: Vec<AgentsEvent>,
    /// Groups whose replica has skipped messages, because it has installed a snapshot.
    pub(crate) skipped: Vec<usize>,
    /// Requests of peers to handle again once their links have room, by group and server.
    pub(crate) retries: Vec<(GroupId, u32, Vec<u8>)>,
    /// Groups that store nothing and have lost their state with most of their replicas.
    pub(crate) lost: Vec<usize>,
    /// The buckets that groups with a leader here have taken, each after so many moves.
    pub(crate) acquired: BTreeMap<usize, Vec<(u16, u64)>>,
}

impl Outputs {
    /// Returns whether none concerns a group.
    pub(crate) fn is_empty(&self) -> bool {
        let lists = [
            self.messages.len(),
            self.records.len(),
            self.skipped.len(),
            self.lost.len(),
        ];
        lists == [0; 4] && self.acquired.is_empty()
    }

    pub(crate) fn has_none(&self) -> bool {
        self.is_empty()
            && self.retries.is_empty()
            && self.envelopes.len() + self.answers.len() + self.events.len() == 0
    }
}

/// The server of a replica, and the moment.
#[derive(Clone, Copy)]
pub(crate) struct ReplicaEnv<'a> {
    pub(crate) scope: Scope<'a>,
    /// The index of the group.
    pub(crate) group: usize,
    pub(crate) server: u32,
    /// How many servers the grid has, and a group can have seats.
    pub(crate) servers: u32,
    pub(crate) incarnation: u64,
    pub(crate) now: Instant,
    /// The format that all servers of the grid support.
    pub(crate) format: Format,
    /// Whether no replica of the group runs a release without formats, which ignores a history's first id.
    pub(crate) replicas_are_current: bool,
    pub(crate) observes: bool,
    /// How often the group is known to have begun again: replicas of different generations know nothing
    /// of each other. Always 0 if its state is stored.
    pub(crate) generation: u64,
    /// The size in bytes of the decided slots that are kept in memory for replicas that are slightly
    /// behind. There may be twice as many.
    pub(crate) kept: usize,
    /// The bounds of the group's backlog, by this server's options.
    pub(crate) bounds: Bounds,
    /// How many bytes of a snapshot are written or stored at a time.
    pub(crate) chunk_size: usize,
    /// How many bytes of one stream may be unacknowledged. Further messages wait in the outbox.
    pub(crate) window: usize,
    /// The group's chain. Without stored states there is none, since its last member could not come back.
    pub(crate) chain: Option<&'a Chain>,
}

impl ReplicaEnv<'_> {
    fn warn(&self, text: impl Into<String>, outputs: &mut Outputs) {
        let (agent, text) = (Arc::clone(&self.scope.agent.name), text.into());
        outputs.events.push(AgentsEvent::Warning { agent, text });
    }

    /// Returns the seat of this server.
    fn own_id(&self) -> u32 {
        self.scope.group.replica_id(self.server).unwrap_or_default()
    }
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
            sent: BTreeMap::new(),
            touched: BTreeSet::new(),
            is_stored,
            disk_is_full: false,
            recorded: 0,
            snapshots: Snapshots::default(),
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

    fn consensus(&mut self) -> Option<&mut Consensus<Bytes, QuorumRule>> {
        match &mut self.log {
            Log::Direct => None,
            Log::Decided(consensus) => Some(consensus),
        }
    }

    /// Returns whether this replica decides what the agent receives.
    pub(crate) fn leads(&self) -> bool {
        self.repair.is_none()
            && match &self.log {
                Log::Direct => true,
                Log::Decided(consensus) => consensus.leads().is_some(),
            }
    }

    /// Returns the seat of the leader, if it is another one.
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

    /// Begins with what was recovered: the parts of the last checkpoint, then other records. Returns
    /// whether all of it was valid.
    pub(crate) fn recover(
        &mut self,
        env: ReplicaEnv<'_>,
        checkpoint: &[u8],
        records: &[&[u8]],
        outputs: &mut Outputs,
    ) -> Result<bool, Stop> {
        if !checkpoint.is_empty() && !self.restore(env, checkpoint, outputs)? {
            return Ok(false);
        }
        Ok(records.iter().copied().all(|mut record| {
            let record = read_record(&mut record, env.servers);
            record
                .zip(self.consensus())
                .is_some_and(|(record, log)| log.recover(record))
        }))
    }

    /// Starts with the identity of what it stores its log on.
    pub(crate) fn start(&mut self, env: ReplicaEnv<'_>, disk: u64, outputs: &mut Outputs) {
        if let Some(consensus) = self.consensus() {
            consensus.set_disk_id(disk);
            let accepted = consensus.accepted().map(|(slot, _)| slot + 1);
            self.recovered_end = accepted.fold(consensus.frontier(), u64::max);
        }
        self.run(env, outputs);
    }

    /// Called when the table has changed, before sessions with peers begin or end.
    pub(crate) fn follow_chain(&mut self, env: ReplicaEnv<'_>) {
        let version = env.chain.map(|chain| chain.version);
        if core::mem::replace(&mut self.chain, version) != version
            && let Some(consensus) = self.consensus()
        {
            *consensus.quorums_mut() = QuorumRule::of(env);
            consensus.set_members(env.now, env.initial_voters());
        }
    }

    /// Stops leading for good, if the others can go on without this replica. Returns whether it has led.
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

    /// Called when the server is about to exit. A leader logs the time, and hands its agent no more work.
    pub(crate) const fn wind_down(&mut self) {
        (self.proposals.is_draining, self.proposals.wants_time) = (true, true);
    }

    pub(crate) fn has_values_in_flight(&self) -> bool {
        self.proposals.are_in_flight(&self.state)
    }

    /// Makes a checkpoint due if a restart would run a user's code on stored values. Returns whether that is new.
    pub(crate) fn request_checkpoint(&mut self) -> bool {
        let before = self.checkpoint_due;
        self.checkpoint_due = before.max(self.user_code_end);
        self.checkpoint_due > before
    }

    pub(crate) fn handle_peer(&mut self, peer: u32, is_up: bool) {
        if is_up {
            self.retry_repair(peer);
            // The peer's clock has stood still while it was away.
            self.proposals.wants_time |= !self.state.buckets.is_empty();
        }
        self.snapshots.forget(peer);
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
                if let Message::Tip(_) = message {
                    self.handle_tip(env, from, outputs);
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
            }
            ToReplica::Repair { from_slot } => self.handle_repair(from, from_slot),
            ToReplica::Stopped => self.handle_stopped(env, from),
            ToReplica::Resumed => self.retry_repair(from),
            ToReplica::FetchSnapshot { slot, offset } => {
                self.send_snapshot(env, from, (slot, offset), outputs)
            }
            ToReplica::SnapshotChunk {
                slot,
                length,
                offset,
                bytes,
            } => {
                self.handle_chunk(env, from, (slot, length, offset), &bytes, outputs);
            }
        }
    }

    /// Sends a proposal to the next replica of a chain that is up, unless this one is its tail.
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

    /// Handles a letter or part of a bucket, if this replica leads.
    pub(crate) fn receive(&mut self, env: ReplicaEnv<'_>, entry: Vec<u8>, outputs: &mut Outputs) {
        let message = match Entry::read(&mut &*entry) {
            Some(Entry::Probe(probe)) => return self.handle_probe(env, probe, outputs),
            Some(Entry::Message(message)) if self.defers(env, &message) => return,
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
        let (bucket, from, at, after) =
            (message.bucket, message.from, message.last(), message.after);
        let applied = self.state.last_applied(bucket, from, at.epoch);
        let is_held_off = if from.is_agent() {
            self.pressure >= Backpressure::Agents
        } else {
            // A log with bounds refuses the request, which also tells a server without a replica.
            self.pressure >= Backpressure::Clients && self.state.bounds.is_none()
        } || self.state.mailboxes.is_full(from);
        if at > applied {
            // The shards of a store that migrates would otherwise wait for each other.
            if !is_held_off || env.scope.is_sibling(from) {
                self.proposals
                    .admit((bucket, from), (at, after), applied, entry);
            }
        } else if at.epoch < applied.epoch || from.is_agent() {
            // A server learns from the answer that its client's message took effect.
            self.send_ack(env, (bucket, from, at.epoch), outputs);
        }
    }

    /// Notes that what a bucket sent took effect.
    pub(crate) fn handle_ack(&mut self, now: Instant, bucket: u16, by: Endpoint, at: Position) {
        if let Some(send_window) = self.sent.get_mut(&(bucket, by)) {
            send_window.acknowledge(now, at);
            self.touched.insert((bucket, by));
        }
        if self.state.waits_for(bucket, by, at) {
            self.proposals.note_ack(now, bucket, by, at);
        }
    }

    /// Sends everything again that waits for some parties.
    pub(crate) fn send_again(&mut self, concerns: impl Fn(Endpoint) -> bool) {
        let concerned = self
            .state
            .receivers()
            .filter(|(_, endpoint)| concerns(*endpoint));
        for stream in concerned {
            self.sent.remove(&stream);
            self.touched.insert(stream);
        }
        let mut leaving = self.state.moves.leaving.values();
        if leaving.any(|leaving| concerns(Endpoint::Group(leaving.to))) {
            self.reconfiguration.send_again();
        }
    }

    /// Returns the parties for which anything waits.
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

    /// Returns whether anything that the group sent waits for others.
    pub(crate) fn is_sending(&self) -> bool {
        self.state.waiting > 0 || !self.state.moves.leaving.is_empty()
    }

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
        if self.state.rehash.is_migrating() {
            return true;
        }
        match &self.log {
            Log::Direct => self.state.waiting > 0,
            Log::Decided(consensus) => {
                consensus.needs_ticks()
                    || self.repair.is_some()
                    || self.proposals.is_draining
                    || self.disk_is_full
                    || self.is_stored && self.recorded < self.next
                    || consensus.leads().is_some()
                        && (self.is_sending()
                            || self.chain.is_none()
                                && (!self.has_its_voters() || misses_voter(consensus)))
            }
        }
    }

    /// Returns when to [run](Self::run) it, if nothing else happens.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.leads().then(|| self.proposals.due(&self.state))?
    }

    /// Called every 100 ms while it is needed.
    pub(crate) fn tick(&mut self, env: ReplicaEnv<'_>, disk: Disk, outputs: &mut Outputs) {
        self.send_probe(env, outputs);
        if let Log::Decided(consensus) = &mut self.log {
            if self.is_stored {
                consensus.set_disk(disk);
                self.disk_is_full = disk.is_full;
            }
            consensus.handle_tick(env.now);
            self.record(env, outputs);
            self.request_repair(env, outputs);
            if self.chain.is_none() {
                self.repair_members(env, outputs);
                self.change_voters(env, outputs);
            }
        }
        for (stream, send_window) in &mut self.sent {
            if send_window.time_out(env.now) {
                self.touched.insert(*stream);
            }
        }
        if self.proposals.is_draining && self.leads() && !self.has_values_in_flight() {
            self.offer_repairs(env, outputs);
        }
        self.run(env, outputs);
    }

    /// Stores how far the log is decided.
    pub(crate) fn record(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        // A repair goes back in the log, and its checkpoint gets the later values only at its end.
        let goes_back = self.repair.is_some() && self.snapshots.is_arriving();
        if self.is_stored && self.recorded < self.next && !goes_back {
            self.recorded = self.next;
            let note = ToStore::Note(encode(&Record::Decided(self.next)));
            outputs.records.push((env.group, note));
        }
    }

    /// Gives a replica its vote back that has lost what it knew: a majority of the others has everything.
    fn repair_members(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        let is_stored = self.is_stored;
        let Some(consensus) = self.consensus() else {
            return;
        };
        let group = consensus.group();
        let memberships = group.memberships();
        if consensus.leads().is_some() {
            // One at a time, so that a majority always has all decisions.
            if let Some((peer, disk)) = replaced(consensus, memberships.latest()).first().copied() {
                let mut members = Members::clone(memberships.latest());
                members.insert(peer, disk);
                let after = memberships.since();
                consensus.propose_change(Change { after, members });
            }
        } else if !is_stored
            // A change of the members is in force later than it is decided.
            && replaced(consensus, memberships.at(consensus.frontier())).len()
                > (env.scope.group.voters.len() - 1) / 2
            // Otherwise a replica that seems new may have all decisions since long ago.
            && !consensus.is_behind()
        {
            outputs.lost.push(env.group);
        }
    }

    /// Does everything that follows from what was handled.
    pub(crate) fn run(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        let (now, scope) = (env.now, env.scope);
        let epoch = if self.state.has_begun() {
            self.state.epoch
        } else {
            new_epoch(&env)
        };
        (self.proposals.format, self.proposals.bounds) = (env.format, Some(env.bounds));
        // A new leader must know that it is one, and have applied all decisions, before it makes a value.
        self.drain(env, outputs);
        loop {
            self.throttle(env, outputs);
            let (proposals, state) = (&mut self.proposals, &self.state);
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
                    let waits = proposals.has_pending(now, state, scope);
                    consensus.propose(now, waits, || proposals.next(now, state, scope, epoch));
                    if !self.drain(env, outputs) {
                        break;
                    }
                }
            }
        }
        if let Some(consensus) = self.consensus() {
            consensus.shrink();
        }
        // Stopped peers keep little of the log and give no snapshot, so after a crash they could not teach
        // this replica the decisions of a whole tick.
        if self.has_stopped_peer(scope.group) {
            self.record(env, outputs);
        }
        if self.checkpoint_due > self.snapshots.last_begun.max(self.checkpointed) {
            self.checkpoint(env, outputs);
        }
        self.send_outboxes(env, outputs);
    }

    /// Updates the backpressure, and pauses the log's clock while the agent can't or must not do anything.
    fn throttle(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        let pressure = self.state.backlog.pressure(env.bounds.high_water);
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

    /// Does what the log asks for, and returns whether there was anything.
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
            // The end of an answer comes after the snapshot.
            Output::Send(to, Message::Tip(_)) if self.snapshots.are_awaited_by(to) => {}
            Output::Send(to, message) => send(env, to, &ToReplica::Consensus(message), outputs),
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
            Output::SendSnapshot(to) => self.await_snapshot(to),
            Output::Decided(slot, value) => {
                self.next = slot + 1;
                if let Bytes::Data(value) = value {
                    self.apply(env, slot, &value, outputs);
                }
                if self.repair.is_none() {
                    self.shorten(env.kept);
                }
            }
            Output::Leading(_) => {
                self.proposals.reset();
                self.reconfiguration = Reconfiguration::default();
                self.sent.clear();
                self.touched = self.state.receivers().collect();
                outputs.events.push(AgentsEvent::Leading {
                    agent: Arc::clone(&env.scope.agent.name),
                    shard: env.scope.shard,
                });
            }
            Output::Deposed(_) => self.proposals.reset(),
            Output::Disagreement(slot, _) => outputs.events.push(AgentsEvent::Disagreement {
                agent: Arc::clone(&env.scope.agent.name),
                slot,
            }),
        }
    }

    /// Sends what the agent sent and is decided.
    fn send_outboxes(&mut self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        if !self.leads() {
            self.sent.clear();
            return self.touched.clear();
        }
        self.send_buckets(env, outputs);
        for (bucket, to) in core::mem::take(&mut self.touched) {
            let send_window = self.sent.entry((bucket, to)).or_default();
            let from = bucket_address(env.scope, bucket);
            for (at, after, outgoing) in self.state.outgoing(bucket, to, send_window.last) {
                if self.state.would_overtake(env.scope, bucket, to, outgoing) {
                    self.touched.insert((bucket, to));
                    break;
                }
                if !send_window.admit(env.now, at, outgoing, env.window) {
                    break;
                }
                let content = match (outgoing, to) {
                    (
                        OutboxEntry::Message {
                            port,
                            reply_port,
                            body,
                        },
                        Endpoint::Agent(address),
                    ) => {
                        let sender = Address::new(Origin::Agent(from, reply_port.clone()));
                        let mut entry = Vec::with_capacity(body.len() + 64);
                        Entry::Message(AgentMessage {
                            bucket: address.bucket,
                            from: Endpoint::Agent(from),
                            at,
                            after,
                            port,
                            sender,
                            body,
                            more: (0, &[]),
                            wants_relay: false,
                        })
                        .write(&mut entry);
                        Content::Entry(entry)
                    }
                    (outgoing, _) => Content::Answer {
                        from,
                        at,
                        after,
                        outgoing: send_window::sendable(outgoing),
                    },
                };
                outputs.envelopes.push(Envelope { to, content });
            }
            if send_window.last == Position::default() {
                self.sent.remove(&(bucket, to));
            }
        }
    }
}

/// Returns the members that are up with another disk, each with that disk.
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

/// Returns whether a voter is up that has lost its vote with its disk.
fn misses_voter(consensus: &Consensus<Bytes, QuorumRule>) -> bool {
    !replaced(consensus, consensus.group().memberships().latest()).is_empty()
}

fn send(env: ReplicaEnv<'_>, to: u32, message: &ToReplica, outputs: &mut Outputs) {
    let host = env.scope.group.replicas.get(to as usize);
    if let Some(host) = host.filter(|host| host.since.is_some()) {
        let (group, begin) = (env.scope.group.id, outputs.bytes.len());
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
