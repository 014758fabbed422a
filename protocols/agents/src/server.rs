//! [`Agents`], the protocol that hosts a server's replicas and serves its clients. This file has
//! its state and its entry points, and each submodule implements one of its jobs.

mod chains;
#[doc(hidden)]
pub mod injected_bugs;
mod isolation;
mod links;
mod losses;
mod operator;
mod reads;
mod rehash;
mod report;
mod routes;
mod shutdown;
#[cfg(test)]
mod tests;
mod timeouts;
mod upgrade;
mod versions;

pub use operator::Order;

use crate::agent::BucketAddress;
use crate::backlog::Backlog;
use crate::codec::Read;
use crate::composition::Composition;
use crate::directory::Directory;
use crate::envelope::{Content, Envelope};
use crate::event::AgentsEvent;
use crate::format::Format;
use crate::frame::{Hello, Item};
use crate::gateway::{Gateway, Replies};
use crate::journal::{Journal, Owner, Recovery, ToStore};
use crate::keys::{GroupId, mix};
use crate::message::Endpoint;
use crate::replica::{DIVERGED, NO_QUORUM, Outputs, Replica, ReplicaEnv, STOPPED, ToReplica};
use crate::reply::Reply;
use crate::state::{Bounds, Scope};
use crate::table::Table;
use crate::trace;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_consensus::{Disk, PAUSE};
use chatroom_core::{
    CloseReason, Config, Context, ErrorCode, Limits, NamedGauge, Protocol, ProtocolGauge, Receipt,
    Refusal, ServiceList, Times,
};
use chatroom_machine::{Conn, Duration, Instant, Role, Volume, VolumeId, VolumeKind};
use isolation::Parked;
use shutdown::Shutdown;
use versions::{Versions, owner};

/// The server's only storage volume, which holds the journal.
const LOG: VolumeId = VolumeId(0);
/// The interval between ticks, which run only while work is pending.
const TICK: Duration = Duration::from_millis(100);
/// The command with which a client asks that each multi-line reply be preceded by `@lines COUNT`.
const COUNT_LINES: &str = "@grid lines";
const LINE_COUNT: &str = "@lines ";
/// The size in bytes at which a frame is sent without waiting for more items.
const FRAME: usize = 32 << 10;
/// The maximum number of envelopes and replica runs in one flush, so that network input is not
/// starved.
const MAX_STEPS: usize = 10_000;
/// The limit on unsynced bytes, on top of twice the size of all checkpoints. Above it, replicas
/// neither lead nor accept values until the backlog has fallen to half the limit.
const UNSAVED_MAX: usize = 32 << 20;
/// The pause between two chunks of a snapshot, which lets other work run.
const SNAPSHOT_PAUSE: Duration = Duration::from_micros(100);
/// If a sync takes at least this long, snapshots are stored in one go, because a sync per chunk
/// would take too long.
const SLOW_DISK: Duration = Duration::from_millis(100);
/// The journal owners of the server's own records: its disk id and its table of agents.
const DISK: Owner = 0;
const TABLE_RECORD: Owner = 1;
/// A leader announces its state's size again when that has changed by a quarter plus this many
/// bytes.
const SIZE_SLACK: u64 = 8 << 10;

type Cx<'a> = Context<'a, AgentsEvent>;

/// The protocol that hosts this server's replicas of the agents in a [`Composition`], and routes
/// its clients' requests to any agent of the grid.
///
/// Each line from a client is a request to the agent that it last selected with `agent NAME`, or
/// else to the first agent. Replies come in request order. Lines that begin with `@grid` are
/// [administrative commands](Order).
#[derive(Debug)]
pub struct Agents {
    id: u32,
    incarnation: u64,
    started: Instant,
    /// The format that all servers of the grid support.
    format: Format,
    is_ephemeral: bool,
    times: Times,
    /// [`Limits::lag`], from which the bounds of flow control derive.
    lag: usize,
    /// [`Limits::high_water`] in bytes, which scales the bounds on outboxes, timers and snapshot
    /// chunks.
    high_water: usize,
    /// The agents in this server's configuration file. A committed table overrides them.
    file: Composition,
    directory: Arc<Directory>,
    versions: Versions,
    /// The local replicas by group index; `None` for groups without one.
    replicas: Vec<Option<Replica>>,
    /// The group index of each local replica, by its id in the journal.
    owners: BTreeMap<Owner, usize>,
    /// The session with each peer, by server id.
    peers: Vec<Peer>,
    /// The last known leader's server id, by group index.
    routes: Vec<Option<u32>>,
    /// Where each bucket has moved during the current reconfiguration, as (move number, group).
    holders: BTreeMap<BucketAddress, (u64, GroupId)>,
    /// The size of each group's state, as its leader last announced it.
    sizes: BTreeMap<GroupId, u64>,
    gateway: Gateway,
    /// When each recent warning about an agent's answers was given.
    answer_warnings: BTreeMap<(u64, &'static str), Instant>,
    journal: Journal,
    recovery: Recovery,
    /// The id of this server's disk. `disk_storing` is its record's journal position until that is
    /// durable.
    disk: u64,
    disk_storing: Option<u64>,
    disk_is_full: bool,
    refusal: Refusal,
    outputs: Outputs,
    /// The envelopes that wait to be routed, as (hops so far, envelope).
    envelopes: VecDeque<(u8, Envelope)>,
    /// Groups with a new leader and buckets that have moved. Messages to them must be
    /// retransmitted.
    reachable: BTreeSet<Endpoint>,
    /// The groups whose replicas have had input and must run.
    dirty: BTreeSet<usize>,
    /// The groups whose replicas need the next tick, which is due at `ticks_at`.
    ticking: BTreeSet<usize>,
    ticks_at: Option<Instant>,
    /// When replicas must run without input, as (time, group index).
    alarms: BTreeSet<(Instant, usize)>,
    alarm_of: BTreeMap<usize, Instant>,
    /// The replicas with an unfinished snapshot, each with the journal position that must be
    /// durable before its next chunk. `works_at` is when the next chunks are due.
    working: BTreeMap<Owner, u64>,
    works_at: Option<Instant>,
    /// Set once the server is asked to stop.
    shutdown: Option<Shutdown>,
    parked: BTreeMap<Owner, Parked>,
}

/// This server's session with one peer.
#[derive(Debug, Default)]
struct Peer {
    is_up: bool,
    /// The peer's latest hello. Until one arrives, this server sends it only its own hello.
    hello: Option<Hello>,
    /// The latest table version exchanged with the peer. `table` collects the chunks of one that it
    /// sends.
    table_sent: u64,
    table: Vec<u8>,
    /// The groups whose replicas on the peer have completed the current table version's step.
    done: BTreeSet<GroupId>,
    /// The groups that the peer claims to lead, among those without a local replica.
    leading: BTreeSet<GroupId>,
    /// The groups whose replicas on the peer are electing a leader. This server's own entry lists
    /// its local ones.
    electing: BTreeSet<GroupId>,
    /// The encoded items of the next frame to the peer.
    frame: Vec<u8>,
    backlog: Backlog,
}

/// A parsed line from a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command<'a> {
    /// `agent NAME`: sends the connection's further requests to this agent.
    Choose(&'a str),
    /// A request to the selected agent, or the line `@grid lines`.
    Message(&'a str),
    /// An administrative command, which begins with `@grid`.
    Order(Order<'a>),
}

impl Agents {
    fn env<'a>(&self, cx: &Cx<'_>, directory: &'a Directory, group: usize) -> ReplicaEnv<'a> {
        ReplicaEnv {
            scope: Scope::new(directory, group),
            group,
            server: self.id,
            servers: self.peers.len() as u32,
            incarnation: self.incarnation,
            now: cx.now(),
            format: self.format,
            // A group without a disk or a table never moves, and needs all its replicas to begin.
            replicas_are_current: self.format >= Format::V1
                || (self.is_ephemeral
                    || !directory.agent_of(group).durable
                    || directory.register.is_none())
                    && directory
                        .group(group)
                        .hosts()
                        .all(|host| host == self.id || cx.version_of(host) >= Format::V1 as u32),
            observes: trace::observes(cx),
            generation: self.replicas[group]
                .as_ref()
                .map_or(0, |replica| replica.generation),
            window: self.window(),
            kept: self.high_water / 4,
            bounds: Bounds {
                high_water: self.high_water,
                // Enough to keep a stream's window full while acknowledgements pass through the
                // log.
                replies: 4 * self.window(),
                request_timeout: self.longest_request_timeout(),
            },
            chunk_size: if cx.storing_time() >= SLOW_DISK {
                usize::MAX
            } else if self.shutdown.is_some() {
                shutdown::CHUNK_SIZE.max(self.high_water / 2)
            } else {
                self.high_water / 2
            },
            chain: directory
                .group(group)
                .chain
                .as_ref()
                .filter(|_| !self.is_ephemeral),
        }
    }

    fn is_stored(&self, group: usize) -> bool {
        self.directory.agent_of(group).durable && !self.is_ephemeral
    }

    fn store(&mut self, cx: &mut Cx<'_>, group: usize, what: ToStore) {
        if let Some(owner) = owner(&self.directory, group, self.id) {
            self.journal
                .store(owner, what, |record| cx.store(LOG, record));
        }
    }

    /// Starts a group's local replica. A durable replica may start only once the disk id is
    /// durable.
    fn start_replica(&mut self, cx: &mut Cx<'_>, group: usize) {
        let directory = Arc::clone(&self.directory);
        let env = self.env(cx, &directory, group);
        if let Some(replica) = &mut self.replicas[group] {
            let disk = if replica.is_stored {
                self.disk
            } else {
                self.incarnation
            };
            let since = env.scope.group.since(self.id).unwrap_or_default();
            replica.start(env, mix(disk, since), &mut self.outputs);
            self.dirty.insert(group);
        }
    }

    /// Queues a request from a client or from the server itself for a bucket. Returns its request
    /// number.
    fn submit(
        &mut self,
        cx: &mut Cx<'_>,
        message: (Option<Conn>, &[u8]),
        address: BucketAddress,
    ) -> u64 {
        self.ticks_at.get_or_insert(cx.now() + TICK);
        let agent = self.directory.agent(address.agent);
        let has_short_reply =
            agent.is_some_and(|agent| self.directory.agents[agent].kind.has_short_reply(message.1));
        let request = self
            .gateway
            .submit(cx.now(), message, address, has_short_reply);
        self.throttle(cx);
        request
    }

    /// Stops reading from a client whose latest request has exceeded a flow-control limit.
    fn throttle(&mut self, cx: &mut Cx<'_>) {
        if let Some(client) = self.gateway.newly_throttled.take() {
            cx.throttle(client, true);
        }
    }

    /// Reads again from the clients that have room.
    fn unthrottle(&mut self, cx: &mut Cx<'_>) {
        for client in self.gateway.unthrottle() {
            cx.throttle(client, false);
            if let Some(message) = self.gateway.lift_barrier(client) {
                self.command(cx, client, Command::Message(&message));
            }
        }
    }

    /// Handles an envelope addressed to this server: a reply for a client, or an acknowledgement.
    fn receive(&mut self, cx: &mut Cx<'_>, content: Content) {
        let mut envelopes = Vec::new();
        match content {
            Content::Ack {
                by: Endpoint::Agent(address),
                at,
            } => {
                self.gateway.handle_ack(address, at, &mut envelopes);
            }
            Content::Answer {
                from,
                at,
                after,
                outgoing,
            } => {
                if self.gateway.receive(from, (at, after), &mut envelopes)
                    && let Some((incarnation, request, reply)) = outgoing.into_answer()
                {
                    // The replica here may be about to apply the first answer to the same request.
                    if let Some(group) = self.group_of(Endpoint::Agent(from))
                        && self.dirty.remove(&group)
                    {
                        self.run(cx, group);
                        self.dispatch(cx);
                    }
                    if matches!(reply, Reply::Text(Some(_)))
                        && self.gateway.was_answered(incarnation, request)
                    {
                        self.warn_of_answer(cx, from.agent, timeouts::EXTRA_ANSWER);
                    }
                    let answer = (incarnation, request, reply);
                    let replies = self.gateway.handle_answers([answer].into());
                    self.reply(cx, replies);
                }
            }
            Content::Ack { .. } | Content::Entry(_) | Content::ChunkAck { .. } => {}
        }
        self.envelopes
            .extend(envelopes.into_iter().map(|envelope| (0, envelope)));
    }

    fn reply(&mut self, cx: &mut Cx<'_>, replies: Replies) {
        self.throttle(cx);
        // Answers in a row to one client are queued together.
        let mut lines = (None, Vec::new());
        let send = |cx: &mut Cx<'_>, (client, text): &mut (Option<Conn>, Vec<u8>)| {
            if let Some(client) = client.take() {
                cx.reply(client, text);
                text.clear();
            }
        };
        for (client, request, reply) in replies {
            if trace::observes(cx) {
                let answered = AgentsEvent::Answered {
                    client,
                    sender: self.gateway.sender(request),
                    is_error: matches!(reply, Reply::Error(..)),
                    text: match &reply {
                        Reply::OneWay => Vec::new(),
                        Reply::Text(text) => text.as_deref().unwrap_or_default().into(),
                        Reply::Error(_, why) => why.clone().into(),
                    },
                };
                trace::emit(cx, answered);
            }
            match reply {
                Reply::Text(Some(text)) => {
                    if lines.0 != Some(client) {
                        send(cx, &mut lines);
                    }
                    lines.0 = Some(client);
                    let needs_count =
                        text.contains(&b'\n') || text.starts_with(LINE_COUNT.as_bytes());
                    if needs_count && self.gateway.counts_lines(client, request) {
                        let count = text.split(|byte| *byte == b'\n').count();
                        lines.1.extend(format!("{LINE_COUNT}{count}\n").bytes());
                    }
                    lines.1.extend_from_slice(&text);
                    lines.1.push(b'\n');
                }
                Reply::Text(None) | Reply::OneWay => {}
                Reply::Error(code, why) => {
                    send(cx, &mut lines);
                    cx.refuse_with(client, code, &why);
                }
            }
        }
        send(cx, &mut lines);
    }

    /// Carries out the replicas' pending outputs: stores records, sends messages and replies, and
    /// emits events.
    fn dispatch(&mut self, cx: &mut Cx<'_>) {
        if !self.outputs.has_none() {
            self.dispatch_outputs(cx);
        }
    }

    fn dispatch_outputs(&mut self, cx: &mut Cx<'_>) {
        let mut outputs = core::mem::take(&mut self.outputs);
        for event in outputs.events {
            trace::emit(cx, event);
        }
        for (group, what) in outputs.records.drain(..) {
            self.store(cx, group, what);
        }
        for (id, server, range) in outputs.messages.drain(..) {
            self.push(cx, server, &Item::Replica(id, &outputs.bytes[range]));
        }
        // Reuse these buffers, since nearly every step fills them again.
        outputs.bytes.clear();
        outputs.bytes.shrink_to(2 * FRAME);
        (self.outputs.records, self.outputs.messages) = (outputs.records, outputs.messages);
        self.outputs.bytes = outputs.bytes;
        if !outputs.answers.is_empty() {
            let replies = self.gateway.handle_answers(outputs.answers);
            self.reply(cx, replies);
        }
        let envelopes = outputs.envelopes.into_iter().map(|envelope| (0, envelope));
        self.envelopes.extend(envelopes);
        for (group, buckets) in outputs.acquired {
            self.announce_buckets(cx, group, buckets);
        }
        for group in outputs.skipped {
            for address in self.gateway.addresses() {
                if self.group_of(Endpoint::Agent(address)) == Some(group)
                    && let Some(Replica { state, .. }) = &self.replicas[group]
                    && state.assignment.steady.contains(&self.id)
                {
                    let at = state.last_applied(
                        address.bucket,
                        Endpoint::Server(self.id),
                        self.incarnation,
                    );
                    let replies = self.gateway.skip(address, at);
                    self.reply(cx, replies);
                }
            }
            // The skipped slots may have had another assignment, or buckets that have since moved
            // away.
            if self.directory.group(group).initial_voters == 0 {
                self.gateway.mark_replies_maybe_missed();
            }
        }
        for (group, server, message) in outputs.retries {
            if let Some(request) =
                self.request_in(group, &ToReplica::FetchSnapshot { slot: 0, offset: 0 })
            {
                self.peers[server as usize]
                    .backlog
                    .postpone(request, message);
            }
        }
        for group in outputs.lost {
            let generation = self.replicas[group]
                .as_ref()
                .map_or(0, |replica| replica.generation);
            self.reset_group(cx, group, generation + 1);
        }
    }

    /// Restarts a non-durable group that has lost its state, with an empty replica of the given
    /// [generation](ReplicaEnv::generation).
    fn reset_group(&mut self, cx: &mut Cx<'_>, group: usize, generation: u64) {
        let directory = Arc::clone(&self.directory);
        let env = ReplicaEnv {
            generation,
            ..self.env(cx, &directory, group)
        };
        let replica = Replica::new(env, false, self.times.patience(PAUSE));
        let before = self.replicas[group].replace(replica);
        for peer in directory.group(group).hosts() {
            self.pair(group, peer);
        }
        self.start_replica(cx, group);
        if before.is_some_and(|before| before.state.has_begun()) {
            let agent = Arc::clone(&directory.agent_of(group).name);
            cx.emit(AgentsEvent::Lost { agent });
        }
    }

    /// Runs a replica, schedules its next run, and announces any change of leadership.
    fn run(&mut self, cx: &mut Cx<'_>, group: usize) {
        let directory = Arc::clone(&self.directory);
        let env = self.env(cx, &directory, group);
        let Some(replica) = &mut self.replicas[group] else {
            return;
        };
        replica.run(env, &mut self.outputs);
        if let Some(reason) = replica.refusal(env) {
            self.refusal.refuse(reason);
            return cx.crash();
        }
        if replica.has_diverged(env.scope.group) {
            self.gateway.relay(env.now, env.scope.agent.id);
        }
        if replica.needs_ticks() {
            self.ticking.insert(group);
            self.ticks_at.get_or_insert(cx.now() + TICK);
        } else {
            self.ticking.remove(&group);
        }
        // What is due and can't be proposed yet waits for an event, such as a decision.
        let (size, due, elects) = (replica.size, replica.due(), replica.elects());
        self.announce_election(cx, group, elects);
        self.announce_stranded(cx, group);
        self.note_work(cx, group);
        let due = due.filter(|at| *at > env.now);
        let before = match due {
            Some(at) => self.alarm_of.insert(group, at),
            None => self.alarm_of.remove(&group),
        };
        if before != due {
            if let Some(before) = before {
                self.alarms.remove(&(before, group));
            }
            self.alarms.extend(due.map(|at| (at, group)));
        }
        let (leader, id) = (self.leader(group), env.scope.group.id);
        let before = core::mem::replace(&mut self.routes[group], leader);
        let has_grown = || {
            let told = self.sizes.get(&id).copied().unwrap_or_default();
            size.abs_diff(told) > told / 4 + SIZE_SLACK
        };
        let (led, leads) = (before == Some(self.id), leader == Some(self.id));
        if led != leads || leads && has_grown() {
            for peer in 0..self.peers.len() as u32 {
                self.announce(cx, peer, group);
            }
        }
        if before != leader && leader.is_some() {
            self.versions.has_news |= directory.register_group() == Some(group);
            self.reachable.insert(Endpoint::Group(id));
        }
    }

    /// Handles a message to a replica. Returns `None` if it is invalid.
    fn deliver(&mut self, cx: &mut Cx<'_>, peer: u32, id: GroupId, encoded: &[u8]) -> Option<()> {
        let mut message = encoded;
        let directory = Arc::clone(&self.directory);
        let generation = message.number()?;
        let message = ToReplica::read(&mut message, self.peers.len() as u32)?;
        let Some(group) = directory.find_group(id) else {
            return Some(());
        };
        let replica = self.replicas[group]
            .as_ref()
            .filter(|replica| replica.paired.contains_key(&peer));
        let Some((replica, replica_id)) = replica.zip(directory.group(group).replica_id(peer))
        else {
            return Some(());
        };
        if !replica.is_stored && replica.generation < generation {
            self.reset_group(cx, group, generation);
        }
        let request = self.request_in(id, &message);
        let backlog = &mut self.peers[peer as usize].backlog;
        if let Some(request) = request.filter(|request| !backlog.admits(*request, self.lag)) {
            backlog.postpone(request, encoded.into());
            return Some(());
        }
        let env = self.env(cx, &directory, group);
        if let Some(replica) = &mut self.replicas[group]
            && replica.generation == generation
        {
            replica.handle(env, replica_id, message, &mut self.outputs);
            self.dirty.insert(group);
        }
        if let Some(request) = request {
            // The size of this answer decides whether the next request must wait.
            self.run(cx, group);
            self.dispatch(cx);
            self.peers[peer as usize].backlog.note_answer(request);
        }
        Some(())
    }

    /// Handles a peer's frame. Returns `None` if it is invalid.
    fn handle_frame(&mut self, cx: &mut Cx<'_>, peer: u32, from: &mut &[u8]) -> Option<()> {
        while !from.is_empty() && self.refusal.reason().is_none() {
            let (session, table) = (&mut self.peers[peer as usize], &self.directory.table);
            // For a group with a local replica, consensus knows the leader better than
            // announcements do.
            let elsewhere = |id| {
                self.directory
                    .find_group(id)
                    .filter(|group| self.replicas[*group].is_none())
            };
            match Item::read(from)? {
                Item::Replica(id, message) => self.deliver(cx, peer, id, message)?,
                Item::Envelope { hops, envelope } => self.envelopes.push_back((hops, envelope)),
                Item::Format(format) => self.adopt_format(cx, format),
                Item::Hello(hello) => {
                    self.gateway.last_hello_at = cx.now();
                    self.handle_hello(cx, peer, hello);
                }
                Item::Leads { group: id, size } => {
                    if self.directory.find_group(id).is_some() {
                        self.sizes.insert(id, size);
                    }
                    if let Some(group) = elsewhere(id) {
                        session.leading.insert(id);
                        if self.routes[group].replace(peer) != Some(peer) {
                            self.reachable.insert(Endpoint::Group(id));
                        }
                    }
                }
                Item::Follows(id) => {
                    session.leading.remove(&id);
                    if let Some(group) = elsewhere(id) {
                        self.forget_leader(group, peer);
                    }
                }
                Item::Elects(id, elects) => {
                    if elects && elsewhere(id).is_some() {
                        session.electing.insert(id);
                    } else {
                        session.electing.remove(&id);
                    }
                }
                Item::Stranded {
                    version,
                    group,
                    is_stranded,
                } => self.note_stranded(peer, version, group, is_stranded),
                Item::Table { is_last, chunk } => {
                    session.table.extend_from_slice(chunk);
                    if is_last {
                        let table = core::mem::take(&mut session.table);
                        session.table_sent = session.table_sent.max((&*table).number()?);
                        self.install(cx, &table)?;
                    }
                }
                // A peer with an older table may be reporting the moves of an earlier
                // reconfiguration.
                Item::Holds(id, buckets) => {
                    if session.hello.as_ref()?.version > table.settled {
                        self.note_holder(id, &buckets);
                    }
                }
                Item::Done { version, groups } => {
                    if version == table.version {
                        session.done.extend(groups);
                        self.versions.has_news = true;
                    }
                }
            }
        }
        Some(())
    }

    /// Routes envelopes and runs replicas until no work is left or [`MAX_STEPS`] is reached. Then
    /// starts the checkpoints that are due, and sends the frames.
    fn process_pending(&mut self, cx: &mut Cx<'_>) {
        self.negotiate_format(cx);
        for _ in 0..MAX_STEPS {
            self.dispatch(cx);
            if !self.gateway.unsent.is_empty() {
                let mut envelopes = Vec::new();
                self.gateway.flush(cx.now(), &mut envelopes);
                self.envelopes
                    .extend(envelopes.into_iter().map(|envelope| (0, envelope)));
            }
            if let Some((hops, envelope)) = self.envelopes.pop_front() {
                self.route(cx, hops, envelope);
            } else if let Some(group) = self.dirty.pop_first() {
                self.run(cx, group);
            } else {
                self.answer_postponed(cx);
                self.maintain_table(cx);
                self.send_again_to_reachable(cx.now());
                self.dispatch(cx);
                self.unthrottle(cx);
                self.request_checkpoints(cx.now());
                if !self.is_busy() {
                    break;
                }
            }
        }
        self.dispatch(cx);
        if self.table_needs_ticks() || self.gateway.needs_ticks() {
            self.ticks_at.get_or_insert(cx.now() + TICK);
        }
        for id in self.journal.oldest() {
            self.store_again(cx, id);
        }
        for peer in 0..self.peers.len() as u32 {
            self.send(cx, peer);
        }
        self.continue_shutdown(cx);
    }

    /// Returns whether [`process_pending`](Self::process_pending) has work left.
    fn is_busy(&self) -> bool {
        !(self.envelopes.is_empty()
            && self.dirty.is_empty()
            && self.reachable.is_empty()
            && self.gateway.unsent.is_empty())
    }

    /// Lets each replica write its next snapshot chunk, if its previous chunk is durable.
    fn work(&mut self, cx: &mut Cx<'_>) {
        let (directory, durable) = (Arc::clone(&self.directory), self.journal.durable);
        let ready = self.working.iter().filter(|(_, end)| **end <= durable);
        for owner in Vec::from_iter(ready.map(|(owner, _)| *owner)) {
            self.working.remove(&owner);
            let Some(&group) = self.owners.get(&owner) else {
                continue;
            };
            let (env, end) = (self.env(cx, &directory, group), self.journal.end());
            if let Some(replica) = &mut self.replicas[group] {
                replica.work(env, &mut self.outputs);
                self.dirty.insert(group);
            }
            self.dispatch(cx);
            if self.journal.end() > end {
                self.working.insert(owner, self.journal.end());
            }
        }
    }

    /// Writes a checkpoint for `owner`, so that the journal can discard its older records.
    fn store_again(&mut self, cx: &mut Cx<'_>, owner: Owner) {
        if [DISK, TABLE_RECORD].contains(&owner) {
            self.store_own(cx, owner);
        } else if let Some(&group) = self.owners.get(&owner) {
            self.checkpoint(cx, group);
        } else {
            self.copy_parked(cx, owner);
        }
    }

    fn checkpoint(&mut self, cx: &mut Cx<'_>, group: usize) {
        let directory = Arc::clone(&self.directory);
        let env = self.env(cx, &directory, group);
        if let Some(replica) = &mut self.replicas[group] {
            replica.checkpoint(env, &mut self.outputs);
        }
        self.dispatch(cx);
        self.note_work(cx, group);
    }

    /// Schedules a replica's next snapshot chunk, if it has an unfinished snapshot.
    fn note_work(&mut self, cx: &Cx<'_>, group: usize) {
        if self.replicas[group].as_ref().is_some_and(Replica::has_work)
            && let Some(owner) = owner(&self.directory, group, self.id)
            && *self.working.entry(owner).or_default() <= self.journal.durable
        {
            self.works_at.get_or_insert(cx.now() + SNAPSHOT_PAUSE);
        }
    }

    /// Returns the identity of the disk, or 0 until that is durable.
    const fn durable_disk(&self) -> u64 {
        if self.disk_storing.is_none() {
            self.disk
        } else {
            0
        }
    }

    fn tick(&mut self, cx: &mut Cx<'_>) {
        self.ticks_at = None;
        let directory = Arc::clone(&self.directory);
        let max = UNSAVED_MAX + 2 * self.journal.needed_size;
        let max = if self.disk_is_full { max / 2 } else { max };
        self.disk_is_full = cx.unsaved() > max;
        let disk = Disk {
            time: cx.storing_time(),
            is_full: self.disk_is_full,
            hangs: cx.disk_hangs(),
        };
        for group in core::mem::take(&mut self.ticking) {
            let env = self.env(cx, &directory, group);
            if let Some(replica) = &mut self.replicas[group] {
                replica.tick(env, disk, &mut self.outputs);
                self.dirty.insert(group);
            }
        }
        if self.table_needs_ticks() {
            self.versions.has_news = true;
            self.look_for_done(cx);
        }
        self.tick_requests(cx);
    }

    /// Returns the agent name and the reason for each local replica that is not ready.
    fn lacking(&self) -> impl Iterator<Item = (&str, &'static str)> {
        let replicas = self.replicas.iter().enumerate();
        let running = replicas.filter_map(|(group, replica)| {
            let reason = replica
                .as_ref()?
                .unready_reason(Scope::new(&self.directory, group), self.id)?;
            Some((&*self.directory.agent_of(group).name, reason))
        });
        self.parked_by_fault()
            .map(|name| (name, STOPPED))
            .chain(running)
    }
}

impl Protocol for Agents {
    const WORD: &'static str = "agents";
    const VERSION: u32 = Format::LATEST as u32;
    const BYTES: bool = true;
    const FLUSHES: bool = true;
    const VOLUMES: &'static [Volume] = &[Volume {
        name: "agents",
        kind: VolumeKind::Log,
    }];
    type Event = AgentsEvent;
    type Options = Composition;
    type Command<'a> = Command<'a>;

    fn new(config: &Config<Composition>) -> Self {
        let mut refusal = Refusal::default();
        if let Some(mistake) = config.protocol.mistakes(config.servers).first() {
            refusal.refuse(mistake.to_string());
        }
        let table = match refusal.reason() {
            Some(_) => Table::default(),
            None => Table::of(&config.protocol, config.servers),
        };
        // This can't fail: validation has already rejected unknown types.
        let directory = Directory::new(table.into(), &config.protocol.types).unwrap_or_default();
        let groups = directory.groups.len();
        Self {
            id: config.id,
            incarnation: config.incarnation,
            started: Instant::ZERO,
            format: Format::V0,
            is_ephemeral: config.ephemeral,
            times: config.times.clone(),
            lag: config.limits.lag,
            high_water: config.limits.high_water,
            file: config.protocol.clone(),
            directory: Arc::new(directory),
            versions: Versions::default(),
            owners: BTreeMap::new(),
            holders: BTreeMap::new(),
            sizes: BTreeMap::new(),
            replicas: (0..groups).map(|_| None).collect(),
            peers: (0..config.servers).map(|_| Peer::default()).collect(),
            routes: (0..groups).map(|_| None).collect(),
            gateway: Gateway::new(config.id, config.incarnation, &config.limits),
            answer_warnings: BTreeMap::new(),
            journal: Journal::new(config.limits.high_water),
            recovery: Recovery::default(),
            disk: 0,
            disk_storing: None,
            disk_is_full: false,
            refusal,
            outputs: Outputs::default(),
            envelopes: VecDeque::new(),
            reachable: BTreeSet::new(),
            dirty: BTreeSet::new(),
            ticking: BTreeSet::new(),
            ticks_at: None,
            alarms: BTreeSet::new(),
            alarm_of: BTreeMap::new(),
            working: BTreeMap::new(),
            works_at: None,
            shutdown: None,
            parked: BTreeMap::new(),
        }
    }

    fn longest_command(limits: &Limits) -> usize {
        limits.text
    }

    fn parse<'a>(_: &Limits, line: &'a str) -> Result<Command<'a>, String> {
        // The node handles `codes` itself, but only if the protocol rejects the line.
        if line == "codes" {
            return Err("codes is no message for an agent".into());
        }
        if let Some(order) = line.strip_prefix("@grid ").filter(|_| line != COUNT_LINES) {
            return Order::parse(order).map(Command::Order);
        }
        Ok(match line.strip_prefix("agent ") {
            Some(name) => Command::Choose(name),
            None => Command::Message(line),
        })
    }

    fn needed_role(command: &Command<'_>) -> Role {
        match command {
            Command::Choose(_) | Command::Order(Order::Show | Order::Clock) => Role::Read,
            Command::Order(Order::Trace) => Role::Admin,
            Command::Order(Order::Want(_) | Order::Plan | Order::Apply(_)) => Role::Admin,
            Command::Message(COUNT_LINES) => Role::Read,
            Command::Message(_) => Role::Speak,
        }
    }

    fn recovered(&mut self, _: VolumeId, number: u64, record: &[u8]) {
        if !self.journal.recover(&mut self.recovery, number, record) {
            let servers = self.peers.len() as u32;
            self.refusal.refuse_record(record, servers, |_| false);
        }
    }

    fn refusal(&self) -> Option<&str> {
        self.refusal.reason()
    }

    fn start(&mut self, cx: &mut Cx<'_>) {
        self.started = cx.now();
        if self.refusal.reason().is_none() {
            self.recover(cx);
        }
        if self.refusal.reason().is_some() {
            cx.crash();
        }
    }

    fn stored(&mut self, cx: &mut Cx<'_>, _: VolumeId, next: u64) {
        let (counts, through) = self.journal.stored(next);
        for (owner, count) in counts {
            if let Some(&group) = self.owners.get(&owner)
                && let Some(replica) = &mut self.replicas[group]
            {
                replica.handle_stored(count);
                self.dirty.insert(group);
            }
        }
        if let Some(through) = through {
            cx.discard(LOG, through);
        }
        if self.disk_storing.take_if(|last| *last < next).is_some() {
            for group in 0..self.replicas.len() {
                if self.is_stored(group) {
                    self.start_replica(cx, group);
                }
            }
            for peer in 0..self.peers.len() as u32 {
                self.resend_hello(cx, peer);
            }
            self.versions.has_news = true;
        }
        if self.working.values().any(|end| *end <= next) {
            self.works_at.get_or_insert(cx.now() + SNAPSHOT_PAUSE);
        }
        self.report_stored(cx);
    }

    fn peer_up(&mut self, cx: &mut Cx<'_>, peer: u32) {
        self.peers[peer as usize] = Peer {
            is_up: true,
            ..Peer::default()
        };
        self.send_hello(cx, peer);
    }

    fn peer_down(&mut self, _: &mut Cx<'_>, peer: u32) {
        self.peers[peer as usize] = Peer::default();
        self.versions.has_news = true;
        self.pair_all(peer);
        for group in 0..self.routes.len() {
            self.forget_leader(group, peer);
        }
    }

    fn message(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        _: Conn,
        mut body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        if self.exclude_if_outdated(cx, peer) {
            return Ok(Receipt::Kept);
        }
        match self.handle_frame(cx, peer, &mut body) {
            Some(()) => Ok(Receipt::Kept),
            // A later release puts what it adds at the end of a frame.
            None if cx.version_of(peer) > Self::VERSION => Ok(Receipt::Kept),
            None => Err(CloseReason::Malformed),
        }
    }

    fn command(&mut self, cx: &mut Cx<'_>, client: Conn, command: Command<'_>) {
        if !self.gateway.knows(client) {
            self.gateway.keep(|conn| cx.is_open(conn));
        }
        let message = match command {
            Command::Message(COUNT_LINES) => {
                self.gateway.count_lines(client);
                let replies = self.gateway.reply(client, Reply::text("lines"));
                return self.reply(cx, replies);
            }
            Command::Message(message) => message,
            Command::Order(order) => return self.handle_order(cx, client, order),
            Command::Choose(name) => {
                // Select even an unknown name, so that the client's requests don't go to the
                // previous agent.
                self.gateway.choose(client, name);
                if self.directory.find(name).is_some() {
                    return;
                }
                let names: Vec<_> = self.directory.names().take(20).collect();
                let why = format!("there is no agent {name:?}: expected {}", names.join(", "));
                let replies = self.gateway.refuse(client, ErrorCode::Invalid, why);
                return self.reply(cx, replies);
            }
        };
        let first = self.directory.agents.first().map(|agent| &*agent.name);
        let Some(name) = self.gateway.agent_of(client).or(first) else {
            let why = "the grid's file has no agents".into();
            let replies = self.gateway.refuse(client, ErrorCode::Unavailable, why);
            return self.reply(cx, replies);
        };
        let Some(agent) = self.directory.find(name) else {
            let why = "the agent that was chosen last does not exist".into();
            let replies = self.gateway.refuse(client, ErrorCode::Invalid, why);
            return self.reply(cx, replies);
        };
        let address = match self.admit(agent, message.as_bytes()) {
            Ok(address) => address,
            Err((code, why)) => {
                let replies = self.gateway.refuse(client, code, why);
                return self.reply(cx, replies);
            }
        };
        let Some(address) = self.address_in_current_format(cx, client, (agent, address), message)
        else {
            return;
        };
        if let Some(loss) = self.loss_at(address) {
            let replies = self.gateway.refuse(client, ErrorCode::Unavailable, loss);
            return self.reply(cx, replies);
        }
        if self.directory.agents[agent].local_reads
            && !self.gateway.owes(client)
            && !self.gateway.relays.contains(address.agent)
            && self
                .read_locally(cx, client, (agent, address), message.as_bytes())
                .is_some()
        {
            return;
        }
        if let Some(why) = self.gateway.overload(address.agent) {
            let replies = self.gateway.refuse(client, ErrorCode::Unavailable, why);
            return self.reply(cx, replies);
        }
        let request = self.submit(cx, (Some(client), message.as_bytes()), address);
        if trace::observes(cx) {
            let asked = AgentsEvent::Asked {
                client,
                sender: self.gateway.sender(request),
                agent: Arc::clone(&self.directory.agents[agent].name),
                message: message.into(),
            };
            trace::emit(cx, asked);
        }
    }

    fn refused(&mut self, cx: &mut Cx<'_>, client: Conn, reason: &str) {
        let replies = self.gateway.refuse(client, cx.error_code(), reason.into());
        self.reply(cx, replies);
    }

    fn status(&mut self, cx: &mut Cx<'_>, client: Conn) {
        let line = format!(
            "status {} {}{}",
            cx.status(),
            self.describe(),
            cx.readiness(self)
        );
        let replies = self.gateway.reply(client, Reply::text(line));
        self.reply(cx, replies);
    }

    fn unready(&self, _: u32, _: u32) -> Option<String> {
        if let Some(loss) = self.own_loss() {
            return Some(loss);
        }
        if !self.runs_agents() {
            return Some("it waits for the table of agents".into());
        }
        let (name, reason) = self.lacking().find(|(_, reason)| *reason != DIVERGED)?;
        Some(format!("agent {name}: {reason}"))
    }

    fn gauges(&self) -> Vec<ProtocolGauge> {
        let local = self.replicas.iter().flatten();
        let leads = local.clone().filter(|replica| replica.leads()).count() as u64;
        let count = local.count() as u64;
        let quorum = self.lacking().all(|(_, reason)| reason != NO_QUORUM);
        let lacking = self.lacking().count() as u64;
        [
            ("replicas", "Replicas of agents on this server", count),
            ("leads", "Replicas on this server that lead", leads),
            (
                "lacking",
                "Replicas that could not replace another one",
                lacking,
            ),
            (
                "quorum",
                "Whether the replicas on this server all reach enough voters",
                quorum.into(),
            ),
        ]
        .map(|(name, help, value)| ProtocolGauge::new(name, help, value))
        .into()
    }

    fn named_gauges(&self) -> Vec<NamedGauge> {
        self.measure()
    }

    fn flush(&mut self, cx: &mut Cx<'_>) {
        self.process_pending(cx);
    }

    fn hand_over(&mut self) -> bool {
        self.begin_shutdown()
    }

    fn prolongs_hand_over(&self) -> bool {
        self.shutdown
            .as_ref()
            .is_some_and(|shutdown| shutdown.is_prolonged)
    }

    fn owes(&self, client: Conn) -> bool {
        self.gateway.owes(client)
    }

    fn timeout(&mut self, cx: &mut Cx<'_>) {
        let now = cx.now();
        if self.ticks_at.is_some_and(|at| at <= now) {
            self.tick(cx);
        }
        if self.works_at.take_if(|at| *at <= now).is_some() {
            self.work(cx);
        }
        while let Some((at, group)) = self.alarms.first().copied().filter(|(at, _)| *at <= now) {
            self.alarms.remove(&(at, group));
            self.alarm_of.remove(&group);
            self.dirty.insert(group);
        }
    }

    fn next_timeout(&self) -> Option<Instant> {
        if self.is_busy() {
            return Some(Instant::ZERO);
        }
        let alarm = self.alarms.first().map(|(at, _)| *at);
        alarm
            .into_iter()
            .chain(self.ticks_at)
            .chain(self.works_at)
            .min()
    }
}

impl Composition {
    /// Returns the services that `server` must run: one for all ordinary agents, then one for each
    /// [group agent](crate::AgentType::group) placed on it. Returns `None` if the composition has
    /// no group agents, so that [`Agents`] can run alone.
    #[must_use]
    pub fn services(&self, server: u32) -> Option<ServiceList> {
        self.agents.iter().find(|agent| self.is_group(agent))?;
        let mut list = ServiceList::new()
            .with::<Agents>(".agents", self.without_groups())
            .essential();
        for agent in self.agents.iter().filter(|agent| agent.may_use(server)) {
            if let Some(add) = self.kind(&agent.kind).and_then(|kind| kind.service) {
                list = add(list, &agent.name);
            }
        }
        Some(list)
    }
}
