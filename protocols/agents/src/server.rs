//! [`Agents`], the protocol that hosts a server's replicas and serves its clients. It consists
//! of parts that own their state, and borrow only the parts above them in this table:
//!
//! | part | job |
//! | --- | --- |
//! | [`Setup`] | the configuration |
//! | [`Peers`] | sessions with other servers, and flow control towards them |
//! | [`Groups`] | the local replicas, and the routes to all leaders |
//! | [`Storage`], [`Preload`] | write the journal, and read it at startup |
//! | [`Losses`] | detects the groups that have lost their state |
//! | [`Membership`], [`Versions`] | follow the set of servers and the table, and propose changes |
//! | [`Clients`] | takes a request to its group, and the reply back |
//! | [`EntityHost`] | serves entities' clients and supervisors |
//! | [`Denials`], [`Backups`], [`Balancer`], [`Scrubber`], [`Shutdown`] | one feature each |
//! | [`Report`] | status, readiness and metrics |
//!
//! [`Agents`] itself ties them together: [`commands`] and [`inbound`] pass input to a part,
//! [`scheduler`] runs the parts in turn, [`replicas`] carries out what a replica has asked for, and
//! [`sessions`] and [`tables`] tell all parts of a new peer or a new table.

mod backup;
mod balance;
mod chains;
mod clients;
mod commands;
mod denials;
mod entities;
mod groups;
mod inbound;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod injected_bugs;
mod losses;
mod membership;
mod operator;
mod peers;
mod preload;
mod progress;
mod replicas;
mod report;
mod scheduler;
mod scrub;
mod sessions;
mod setup;
mod shutdown;
mod storage;
mod tables;
#[cfg(test)]
mod tests;
mod usage;
mod versions;

pub use groups::SpaceBug;
pub use operator::Order;

use crate::composition::Composition;
use crate::directory::Directory;
use crate::entity_host::EntityHost;
use crate::event::{AgentsEvent, Cx};
use crate::frame;
use crate::reply::Reply;
use crate::request::{is_backup_command, is_session_command, is_store_backup};
use crate::request_tracker::RequestTracker;
use crate::table::Table;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use backup::Backups;
use balance::Balancer;
use chatroom_core::{
    CloseReason, Config, Frames, Limits, Protocol, ProtocolMetrics, Receipt, Refusal, ServiceList,
};
use chatroom_machine::{Conn, Instant, Role, Volume, VolumeId, VolumeKind};
use chatroom_store::replica::budget::Shortage;
use clients::{AnswerWarnings, Clients};
use denials::Denials;
use groups::Groups;
use losses::Losses;
use membership::Membership;
use peers::Peers;
use preload::Preload;
use report::Report;
use scrub::Scrubber;
use setup::Setup;
use shutdown::Shutdown;
use storage::Storage;
use usage::{Peak, usage_warnings};
use versions::Versions;

/// The command with which a client asks that each multi-line reply be preceded by `@lines COUNT`,
/// where `COUNT` is its number of lines.
const COUNT_LINES: &str = "@grid lines";
/// The maximum size of a client's frame in bytes: enough for a compare-and-set (`cas`) with two of
/// the largest values.
const MAX_CLIENT_FRAME: usize = (2 << 20) + (64 << 10);
/// The first frame with which a client shows that it sends length-prefixed frames. It is needed
/// unless the first agent is a key-value store, because a line for another agent may begin with a
/// digit, as a frame does.
const FRAMED_GREETING: &[u8] = b"5-codes";

/// The protocol that hosts this server's replicas of the agents in a [`Composition`], and routes
/// its clients' requests to any agent of the grid.
///
/// Each line from a client is a request to the agent that it last selected with `agent NAME`, or
/// else to the first agent. The agents' replies come in request order. Lines that begin with
/// `@grid` are for the server: [administrative commands](Order), and those for client sessions,
/// backups and the format of replies.
#[derive(Debug)]
pub struct Agents {
    setup: Arc<Setup>,
    started: Instant,
    refusal: Refusal,
    peers: Peers,
    groups: Groups,
    losses: Losses,
    tracker: RequestTracker,
    answer_warnings: AnswerWarnings,
    entities: EntityHost,
    denials: Denials,
    backups: Backups,
    balancer: Balancer,
    versions: Versions,
    membership: Membership,
    storage: Storage,
    scrubber: Scrubber,
    peak: Peak,
    preload: Preload,
    /// Set once the server is asked to stop.
    shutdown: Option<Shutdown>,
}

impl Agents {
    /// Lets the server rewrite its files only when an operator asks. A simulation that skips years
    /// would otherwise spend its time on that.
    #[doc(hidden)]
    pub const fn scrub_only_on_request(&mut self) {
        self.scrubber.is_manual = true;
    }

    #[doc(hidden)]
    pub const fn inject_space_bug(&mut self, bug: SpaceBug) {
        self.groups.space.bug = Some(bug);
    }

    /// Injects a bug: a leader sends its whole outbox at once, and then pauses ever longer between
    /// retransmissions.
    #[doc(hidden)]
    pub const fn send_unpaced(&mut self) {
        self.groups.is_unpaced = true;
    }

    /// Injects a bug: leaders propose however busy the disk is, and then step down.
    #[doc(hidden)]
    pub const fn overrun_disk(&mut self) {
        self.groups.write_queue.is_unbounded = true;
    }

    /// Injects a bug: workers are not slowed down when their results wait for the log.
    #[doc(hidden)]
    pub const fn confirm_reports_early(&mut self) {
        self.entities.confirms_early = true;
    }

    fn shortage(&self) -> Shortage {
        let for_replicas = self.groups.missing_space(self.storage.room);
        let for_maintenance = for_replicas.max(self.scrubber.missing_space);
        self.groups.shortage(&self.peers, for_maintenance)
    }

    const fn clients(&mut self) -> Clients<'_> {
        self.split().0
    }

    /// Borrows [`Clients`] together with the parts that submit their requests through it.
    const fn split(&mut self) -> (Clients<'_>, &mut EntityHost, &mut Denials) {
        let clients = Clients {
            tracker: &mut self.tracker,
            groups: &mut self.groups,
            peers: &self.peers,
            losses: &self.losses,
        };
        (clients, &mut self.entities, &mut self.denials)
    }

    const fn report(&self) -> Report<'_> {
        Report {
            groups: &self.groups,
            peers: &self.peers,
            losses: &self.losses,
            membership: &self.membership,
            entities: &self.entities,
        }
    }

    const fn backups(&mut self) -> (&mut Backups, backup::Server<'_>) {
        let server = backup::Server {
            tracker: &mut self.tracker,
            groups: &mut self.groups,
            peers: &mut self.peers,
            losses: &self.losses,
        };
        (&mut self.backups, server)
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
    const VERSION: u32 = frame::VERSION;
    const OLDEST_VERSION: u32 = frame::OLDEST_VERSION;
    const BYTES: bool = true;
    const RESIZES: bool = true;
    const MIXES_SIZES: bool = true;
    const FRAMES: Option<Frames<Self>> = Some(Frames {
        parse: Self::parse_frame,
        begins: Self::begins_frames,
        longest: Self::longest_frame,
        command: Self::framed_command,
    });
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
        let setup = Arc::new(Setup::new(config));
        let table = match refusal.reason() {
            Some(_) => Table::default(),
            None => Table::of(&setup.file, config.servers),
        };
        // This can't fail: validation has already rejected unknown types.
        let directory = Directory::new(table.into(), &config.protocol.types).unwrap_or_default();
        let directory = Arc::new(directory);
        Self {
            started: Instant::ZERO,
            refusal,
            peers: Peers::new(Arc::clone(&setup), Arc::clone(&directory), config.servers),
            groups: Groups::new(Arc::clone(&setup), directory),
            setup,
            losses: Losses::default(),
            tracker: RequestTracker::new(config.id, config.incarnation, &config.limits),
            answer_warnings: AnswerWarnings::default(),
            entities: EntityHost::default(),
            denials: Denials::default(),
            backups: Backups::new(&config.times),
            balancer: Balancer::new(&config.times),
            versions: Versions::default(),
            membership: Membership::default(),
            storage: Storage::new(config.limits.high_water),
            scrubber: Scrubber::default(),
            peak: Peak::default(),
            preload: Preload::default(),
            shutdown: None,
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
                && line != EntityHost::GREETING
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

    fn client_closed(&mut self, client: Conn) {
        self.clients().cancel_batch(client);
        self.tracker.close(client);
        self.entities.disconnect(client);
    }

    fn client_finished(&mut self, client: Conn) -> bool {
        self.entities.dismiss(client);
        let Some(reads) = self.tracker.reads(client) else {
            return false;
        };
        reads.is_finished = true;
        self.tracker.readers.ready.insert(client);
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
        let journal = &mut self.storage.journal;
        if let Some((owner, progress)) = journal.recover(&mut self.preload.recovery, number, record)
        {
            self.preload
                .handle(&mut self.groups, &mut self.peers, journal, owner, progress);
        } else {
            let servers = self.peers.count();
            self.refusal.refuse_record(record, servers, |_| false);
        }
    }

    fn refusal(&self) -> Option<&str> {
        self.refusal.reason()
    }

    fn start(&mut self, cx: &mut Cx<'_>) {
        self.started = cx.now();
        self.scrubber.has_restarted = self.storage.journal.end() > 0;
        self.follow_file(cx);
        if self.refusal.reason().is_none() {
            self.recover(cx);
        }
        if self.refusal.reason().is_some() {
            cx.crash();
        }
    }

    fn stored(&mut self, cx: &mut Cx<'_>, _: VolumeId, next: u64) {
        self.storage.handle_stored(cx, &mut self.groups, next);
        if self
            .groups
            .disk
            .storing
            .take_if(|last| *last < next)
            .is_some()
        {
            for group in 0..self.groups.replicas.len() {
                if self.groups.is_stored(group) {
                    self.groups.start_replica(cx, &self.peers, group);
                }
            }
            for peer in self.peers.ids() {
                self.versions
                    .resend_hello(cx, &mut self.groups, &mut self.peers, peer);
            }
            self.versions.has_news = true;
        }
        self.versions
            .report_stored(cx, &self.groups, &mut self.peers, &self.storage.journal);
    }

    fn peer_up(&mut self, cx: &mut Cx<'_>, peer: u32) {
        self.follow_file(cx);
        if self.peers.link_up(cx, peer) {
            self.begin_session(cx, peer);
        }
    }

    fn peer_down(&mut self, cx: &mut Cx<'_>, peer: u32) {
        if self.peers.link_down(peer) {
            self.end_session(cx, peer);
        }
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
        let replies = self.tracker.refuse(client, cx.error_code(), reason.into());
        self.clients().reply(cx, replies);
    }

    fn status(&mut self, cx: &mut Cx<'_>, client: Conn) {
        let line = format!(
            "status {} {}{}",
            cx.status(),
            self.describe_for(cx, client),
            cx.readiness(self)
        );
        let replies = self.tracker.reply(client, Reply::text(line));
        self.clients().reply(cx, replies);
    }

    fn unready(&self, _: u32, _: u32) -> Option<String> {
        self.report().unready()
    }

    fn metrics(&self) -> ProtocolMetrics {
        let mut gauges = self.report().gauges();
        gauges.extend(self.backups.gauges());
        gauges.push(self.scrubber.gauge());
        gauges.extend(self.shortage().gauges());
        ProtocolMetrics {
            gauges,
            named_gauges: self.report().measure(),
            ..ProtocolMetrics::default()
        }
    }

    fn warnings(&self) -> Vec<chatroom_core::Warning> {
        let mut warnings = usage_warnings(&self.groups);
        warnings.extend(self.shortage().warnings());
        warnings
    }

    fn flush(&mut self, cx: &mut Cx<'_>) {
        self.process_pending(cx);
    }

    fn hand_over(&mut self) -> bool {
        self.shutdown = Shutdown::begin(&mut self.groups);
        self.shutdown.is_some()
    }

    fn prolongs_hand_over(&self) -> bool {
        self.shutdown
            .as_ref()
            .is_some_and(|shutdown| shutdown.is_prolonged)
    }

    fn owes(&self, client: Conn) -> bool {
        self.tracker.owes(client) || self.entities.owes(client)
    }

    fn timeout(&mut self, cx: &mut Cx<'_>) {
        let now = cx.now();
        if self.groups.timers.take_tick(now) {
            self.tick(cx);
        }
        self.peers.reviews_space_at.take_if(|at| *at <= now);
        if self.balancer.due.take_if(|at| *at <= now).is_some() {
            self.balancer.make_offers(cx, &self.groups, &mut self.peers);
        }
        let (mut clients, entities, _) = self.split();
        clients.expire_batches(cx);
        entities.handle_timeout(cx, &mut clients);
        if self.storage.works_at.take_if(|at| *at <= now).is_some() {
            self.work(cx);
        }
        while let Some(group) = self.groups.timers.take_alarm(now) {
            self.groups.dirty.insert(group);
        }
    }

    fn check_invariants(&self) {
        for replica in self.groups.replicas.iter().flatten() {
            replica.check_invariants();
        }
    }

    fn next_timeout(&self) -> Option<Instant> {
        if self.is_busy() {
            return Some(Instant::ZERO);
        }
        self.groups
            .timers
            .next_timeout()
            .into_iter()
            .chain(self.balancer.due)
            .chain(self.peers.next_timeout())
            .chain(self.peers.reviews_space_at)
            .chain(self.denials.asks_at)
            .chain(self.scrubber.next_timeout())
            .chain(self.entities.next_timeout())
            .chain(self.storage.works_at)
            .chain(self.tracker.readers.by_deadline.first().map(|(at, _)| *at))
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
