//! [`Agents`], the protocol that hosts a server's replicas and serves its clients. This file has
//! its state and its entry points, and each submodule implements one of its jobs.
//!
//! A *group* is the replicas of one shard of an agent, which share a log and hold some of its key
//! buckets. The *table of agents* is the versioned cluster metadata that places replicas and
//! buckets. The *journal* is the write-ahead log that all local replicas share. A *session* with a
//! peer lasts while the two servers are connected, by a link or through other servers, and begins
//! with a handshake, the *hello*.

mod backup;
mod balance;
mod chains;
mod clients;
mod denials;
mod entities;
mod inbound;
#[doc(hidden)]
pub mod injected_bugs;
mod isolation;
mod links;
mod losses;
mod membership;
mod operator;
mod preload;
mod progress;
mod queries;
mod reads;
mod rehash;
mod replicas;
mod report;
mod requests;
mod routes;
mod scheduler;
mod shutdown;
mod storage;
#[cfg(test)]
mod tests;
mod timeouts;
mod tunnels;
mod upgrade;
mod usage;
mod versions;

pub use operator::Order;

use crate::agent::BucketAddress;
use crate::backlog::Backlog;
use crate::composition::Composition;
use crate::directory::Directory;
use crate::envelope::Envelope;
use crate::event::AgentsEvent;
use crate::format::Format;
use crate::frame::Hello;
use crate::gateway::Gateway;
use crate::journal::{Journal, Owner, Recovery};
use crate::keys::GroupId;
use crate::message::Endpoint;
use crate::replica::{DIVERGED, NO_QUORUM, Outputs, Replica, TransferLimits};
use crate::reply::Reply;
use crate::request::is_session_command;
use crate::state::Garbage;
use crate::table::Table;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use backup::{Backups, is_backup_command, is_store_backup};
use balance::{Balancer, Offers};
use chatroom_core::{
    CloseReason, Config, Context, Limits, NamedGauge, Protocol, ProtocolGauge, Receipt, Refusal,
    ServiceList, Times,
};
use chatroom_machine::{Conn, Duration, Instant, Role, Volume, VolumeId, VolumeKind};
use denials::Denials;
use entities::EntityHost;
use isolation::Parked;
use membership::Membership;
use preload::Preload;
use shutdown::Shutdown;
use storage::Pacing;
use tunnels::Tunnels;
use versions::{Versions, owner};

/// The server's only storage volume, which holds the journal.
const LOG: VolumeId = VolumeId(0);
/// The interval between ticks, which run only while work is pending.
const TICK: Duration = Duration::from_millis(100);
/// The command with which a client asks that each multi-line reply be preceded by `@lines COUNT`,
/// where `COUNT` is its number of lines.
const COUNT_LINES: &str = "@grid lines";
/// The size in bytes at which a frame to a peer is sent without waiting for more items.
const FRAME: usize = 32 << 10;
/// The maximum size of a client's frame in bytes: enough for a compare-and-set (`cas`) with two of
/// the largest values.
const MAX_CLIENT_FRAME: usize = (2 << 20) + (64 << 10);
/// The first frame with which a client shows that it sends length-prefixed frames. It is needed
/// unless the first agent is a key-value store, because a line for another agent may begin with a
/// digit, as a frame does.
const FRAMED_GREETING: &[u8] = b"5-codes";
/// The pause between two chunks of a snapshot, which lets other work run.
const SNAPSHOT_PAUSE: Duration = Duration::from_micros(100);
/// Each journal record has an owner id, which usually names the replica that wrote it. `DISK` and
/// `TABLE_RECORD` are the ids for the server's own records: its disk id and its table of agents.
const DISK: Owner = 0;
const TABLE_RECORD: Owner = 1;

type Cx<'a> = Context<'a, AgentsEvent>;

/// The protocol that hosts this server's replicas of the agents in a [`Composition`], and routes
/// its clients' requests to any agent of the grid.
///
/// Each line from a client is a request to the agent that it last selected with `agent NAME`, or
/// else to the first agent. The agents' replies come in request order. Lines that begin with
/// `@grid` are for the server: [administrative commands](Order), and those for client sessions,
/// backups and the format of replies.
#[derive(Debug)]
pub struct Agents {
    id: u32,
    incarnation: u64,
    started: Instant,
    /// The version of the format of records and messages that all servers of the grid support.
    format: Format,
    is_ephemeral: bool,
    times: Times,
    /// [`Limits::lag`], the limit in bytes on a link's send queue, from which the bounds of flow
    /// control derive.
    lag: usize,
    /// The maximum size in bytes of a message in a client's frame. From format 2 on, it does not
    /// apply to key-value stores.
    max_message: usize,
    /// [`Limits::high_water`] in bytes, which scales the bounds on outboxes, timers and snapshot
    /// chunks.
    high_water: usize,
    /// The agents in this server's configuration file. A committed table overrides them.
    file: Composition,
    directory: Arc<Directory>,
    versions: Versions,
    membership: Membership,
    balancer: Balancer,
    backups: Backups,
    /// The local replicas by group index; `None` for groups without one.
    replicas: Vec<Option<Replica>>,
    /// The group index of each local replica, by its id in the journal.
    owners: BTreeMap<Owner, usize>,
    /// The session with each peer, by server id.
    peers: Vec<Peer>,
    tunnels: Tunnels,
    /// The last known leader's server id, by group index.
    routes: Vec<Option<u32>>,
    /// Where each key bucket has moved during the current reconfiguration, as (move number, group).
    holders: BTreeMap<BucketAddress, (u64, GroupId)>,
    /// The size of each group's state, as its leader last announced it.
    sizes: BTreeMap<GroupId, u64>,
    gateway: Gateway,
    entities: EntityHost,
    denials: Denials,
    /// When each recent warning about an agent's answers was given, by (agent id, warning).
    answer_warnings: BTreeMap<(u64, &'static str), Instant>,
    journal: Journal,
    recovery: Recovery,
    preload: Preload,
    pacing: Pacing,
    transfers: TransferLimits,
    garbage: Garbage,
    /// The id of this server's disk. `disk_storing` is its record's journal position until that is
    /// durable.
    disk: u64,
    disk_storing: Option<u64>,
    disk_is_full: bool,
    refusal: Refusal,
    outputs: Outputs,
    /// The messages that wait to be routed to a group's leader or a client's server, as (hops so
    /// far, envelope).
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
    /// When the peer last connected or disconnected.
    since: Instant,
    /// The number of servers in the peer's configuration file, once the peer has announced it.
    listed: Option<u32>,
    offers: Offers,
    /// The peer's latest hello. Until one arrives, this server sends the peer nothing but a hello.
    hello: Option<Hello>,
    /// The latest table version exchanged with the peer. `table` collects the chunks of one that it
    /// sends.
    table_sent: u64,
    table: Vec<u8>,
    /// The groups whose replicas on the peer have completed the reconfiguration step of the current
    /// table version.
    done: BTreeSet<GroupId>,
    /// The groups that the peer claims to lead, among those without a local replica.
    leading: BTreeSet<GroupId>,
    /// The groups whose replicas on the peer are electing a leader. This server's own entry lists
    /// its local ones.
    electing: BTreeSet<GroupId>,
    /// The groups of entities whose calls the peer can run. This server's own entry lists those
    /// that it has announced.
    runnable: Vec<GroupId>,
    /// The servers with which the peer has a session, each with the number of links that it crosses.
    reaches: BTreeMap<u32, u32>,
    /// The encoded items of the next frame to the peer.
    frame: Vec<u8>,
    backlog: Backlog,
}

/// A parsed line from a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command<'a> {
    /// `agent NAME`: sends the connection's further requests to this agent.
    Choose(&'a str),
    /// A request to the selected agent, which may open or use a client session. Also `@grid lines`,
    /// `@grid entities`, `@grid backup` and `@grid restore`.
    Message(&'a str),
    /// An administrative command, which begins with `@grid`.
    Order(Order<'a>),
}

impl Protocol for Agents {
    const WORD: &'static str = "agents";
    const VERSION: u32 = Format::LATEST as u32;
    const BYTES: bool = true;
    const RESIZES: bool = true;
    const MIXES_SIZES_SINCE: Option<u32> = Some(Format::V2 as u32);
    const FRAMES: bool = true;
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
        let file = config.protocol.clone().with_entity_routes();
        let table = match refusal.reason() {
            Some(_) => Table::default(),
            None => Table::of(&file, config.servers),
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
            max_message: config.limits.text.max(crate::MAX_MESSAGE),
            high_water: config.limits.high_water,
            file,
            directory: Arc::new(directory),
            versions: Versions::default(),
            membership: Membership::default(),
            balancer: Balancer::default(),
            backups: Backups::default(),
            owners: BTreeMap::new(),
            holders: BTreeMap::new(),
            sizes: BTreeMap::new(),
            replicas: (0..groups).map(|_| None).collect(),
            peers: (0..config.servers).map(|_| Peer::default()).collect(),
            tunnels: Tunnels::default(),
            routes: (0..groups).map(|_| None).collect(),
            gateway: Gateway::new(config.id, config.incarnation, &config.limits),
            entities: EntityHost::default(),
            denials: Denials::default(),
            answer_warnings: BTreeMap::new(),
            journal: Journal::new(config.limits.high_water),
            recovery: Recovery::default(),
            preload: Preload::default(),
            pacing: Pacing::default(),
            transfers: TransferLimits::default(),
            garbage: Garbage::default(),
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
        if let Some(order) = line.strip_prefix("@grid ").filter(|_| {
            line != COUNT_LINES
                && line != entities::GREETING
                && !is_session_command(line.as_bytes())
                && !is_backup_command(line.as_bytes())
        }) {
            return Order::parse(order).map(Command::Order);
        }
        Ok(match line.strip_prefix("agent ") {
            Some(name) => Command::Choose(name),
            None => Command::Message(line),
        })
    }

    fn begins_frames(&self, first_bytes: &[u8]) -> bool {
        // The messages of a user's agent may begin with a digit, but no command of a store does.
        self.defaults_to_store()
            || first_bytes
                .iter()
                .zip(FRAMED_GREETING)
                .all(|(byte, expected)| byte == expected)
    }

    fn longest_frame(limits: &Limits) -> usize {
        MAX_CLIENT_FRAME.min(limits.lag / 8)
    }

    fn parse_frame<'a>(limits: &Limits, frame: &'a [u8]) -> Result<Command<'a>, String> {
        // A `Command` holds only text, so `framed_command` takes a message from the frame itself.
        if is_backup_command(frame) {
            return Ok(Command::Message("@grid backup"));
        }
        let line =
            (frame.len() <= limits.text && !frame.contains(&b'\n')).then(|| str::from_utf8(frame));
        Self::parse(limits, line.and_then(Result::ok).unwrap_or_default())
    }

    fn framed_command(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        command: Command<'_>,
        frame: &[u8],
    ) {
        if command == Command::Message("") || is_backup_command(frame) {
            self.handle_request(cx, client, frame);
        } else {
            self.command(cx, client, command);
        }
    }

    fn client_closed(&mut self, client: Conn) {
        self.cancel_batch(client);
        self.gateway.close(client);
        self.entities.disconnect(client);
    }

    fn client_finished(&mut self, client: Conn) -> bool {
        self.entities.dismiss(client);
        let Some(reads) = self.gateway.reads(client) else {
            return false;
        };
        reads.is_finished = true;
        self.gateway.readers.ready.insert(client);
        true
    }

    fn is_for_operators(command: &Command<'_>) -> bool {
        // The client library chooses an agent and a format for replies in its greeting.
        matches!(
            command,
            Command::Order(_) | Command::Choose(_) | Command::Message(COUNT_LINES)
        ) || Self::needed_role(command) == Role::Admin
            || matches!(command, Command::Message(line) if is_store_backup(line.as_bytes()) || is_backup_command(line.as_bytes()))
    }

    fn needed_role(command: &Command<'_>) -> Role {
        match command {
            Command::Choose(_) | Command::Order(Order::Show | Order::Clock) => Role::Read,
            Command::Order(Order::Trace) => Role::Admin,
            Command::Order(Order::Want(_) | Order::Plan | Order::Apply(_)) => Role::Admin,
            // Only the selected agent can tell a write from a read, so `command` checks again.
            Command::Message(_) => Role::Read,
        }
    }

    fn recovered(&mut self, _: VolumeId, number: u64, record: &[u8]) {
        if let Some((owner, progress)) = self.journal.recover(&mut self.recovery, number, record) {
            self.preload(owner, progress);
        } else {
            let servers = self.peers.len() as u32;
            self.refusal.refuse_record(record, servers, |_| false);
        }
    }

    fn refusal(&self) -> Option<&str> {
        self.refusal.reason()
    }

    fn start(&mut self, cx: &mut Cx<'_>) {
        self.started = cx.now();
        self.follow_file(cx);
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
        self.follow_file(cx);
        self.link_up(cx, peer);
    }

    fn peer_down(&mut self, cx: &mut Cx<'_>, peer: u32) {
        self.link_down(cx, peer);
    }

    fn message(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        _: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        self.close_tunnel(cx, peer);
        self.receive_frame(cx, peer, body)
            .map(|()| Receipt::Kept)
            .ok_or(CloseReason::Malformed)
    }

    fn command(&mut self, cx: &mut Cx<'_>, client: Conn, command: Command<'_>) {
        self.handle_command(cx, client, command);
    }

    fn refused(&mut self, cx: &mut Cx<'_>, client: Conn, reason: &str) {
        let replies = self.gateway.refuse(client, cx.error_code(), reason.into());
        self.reply(cx, replies);
    }

    fn status(&mut self, cx: &mut Cx<'_>, client: Conn) {
        let line = format!(
            "status {} {}{}",
            cx.status(),
            self.describe_for(cx, client),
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
        if let Some(problem) = self.membership_problem() {
            return Some(problem);
        }
        let lacking = self.lacking().find(|(_, reason)| *reason != DIVERGED);
        let (name, reason) = lacking.or_else(|| {
            Some((
                self.unsupervised_type()?,
                "it has no worker: start `chatroom run`",
            ))
        })?;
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

    fn warnings(&self) -> Vec<chatroom_core::Warning> {
        self.usage_warnings()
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
        self.gateway.owes(client) || self.entities.owes(client)
    }

    fn timeout(&mut self, cx: &mut Cx<'_>) {
        let now = cx.now();
        if self.ticks_at.is_some_and(|at| at <= now) {
            self.tick(cx);
        }
        if self.balancer.due.take_if(|at| *at <= now).is_some() {
            self.balance_leaders(cx);
        }
        self.expire_batches(cx);
        if self.entities.sweeps_at.is_some_and(|at| at <= now) {
            self.sweep_entities(cx);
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
            .chain(self.balancer.due)
            .chain(self.tunnels.next_timeout())
            .chain(self.denials.asks_at)
            .chain(self.entities.sweeps_at)
            .chain(self.ticks_at)
            .chain(self.works_at)
            .chain(self.gateway.readers.by_deadline.first().map(|(at, _)| *at))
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
