//! Hosts several services on one node. Each service is a complete [`Node`] with its own protocol,
//! and this module acts as its driver. It multiplexes the services' links over the host's links,
//! writes their records to one shared log, and routes client connections to them.
//!
//! With this design, a protocol runs unchanged whether or not it is hosted, limits are implemented
//! once, and a server with a single protocol has no overhead. The cost is a second header on each
//! message, and an in-memory copy of all live records.

mod channels;
mod clients;
mod journal;
mod options;

pub use options::ServiceList;

use crate::config::{Config, ConfigError, Limits};
use crate::context::Context;
use crate::counters::ProtocolMetrics;
use crate::event::CloseReason;
use crate::features::{ClientCall, FailStop, Hosts};
use crate::node::{Hosted, LINKS, MASTERS, Node};
use crate::protocol::{Protocol, Receipt};
use crate::service_event::ServiceEvent;
use crate::warning::Warning;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use channels::Peer;
use chatroom_machine::{
    Action, ApiMisuse, Conn, Duration, Halt, Instant, ListenerId, Timeout, Volume, VolumeId,
    VolumeKind,
};
use clients::Client;
use core::convert::Infallible;
use core::fmt;
use journal::Journal;

/// The only storage volume.
const LOG: VolumeId = VolumeId(0);
/// How long after a crash a service starts again.
const RESTART_DELAY: Duration = Duration::from_millis(500);

type Cx<'a> = Context<'a, ServiceEvent>;

/// A protocol that hosts several services on one node. Each service runs its own protocol as if it
/// had the node to itself.
///
/// ```
/// # use chatroom_core::{CloseReason, Context, Limits, NoEvent, Protocol, Receipt};
/// # use chatroom_machine::Conn;
/// # #[derive(Clone, Debug, Hash)]
/// # struct Counter;
/// # impl Protocol for Counter {
/// #     const WORD: &'static str = "count";
/// #     type Event = NoEvent;
/// #     type Options = ();
/// #     type Command<'a> = ();
/// #     fn new(_: &Config) -> Self { Self }
/// #     fn parse(_: &Limits, _: &str) -> Result<(), String> { Ok(()) }
/// #     fn message(&mut self, _: &mut Context<'_, NoEvent>, _: u32, _: Conn, _: &[u8])
/// #         -> Result<Receipt, CloseReason> { Ok(Receipt::Kept) }
/// #     fn command(&mut self, _: &mut Context<'_, NoEvent>, _: Conn, (): ()) {}
/// # }
/// use chatroom_core::{Config, Node, ServiceList, Services};
///
/// let mut config = Config::new(0, 3);
/// config.protocol = ServiceList::new()
///     .with::<Counter>("visits", ())
///     .with::<Counter>("orders", ());
/// let server = Node::<Services>::new(config)?;
/// assert!(server.protocol().get::<Counter>("orders").is_some());
/// # Ok::<(), chatroom_core::ConfigError>(())
/// ```
///
/// A client selects a service by sending `service NAME` as its first line, and otherwise talks to
/// the first service. `agent NAME` also selects the service `NAME` if there is one; if not, the
/// line is passed to the first service.
///
/// The services share links, heartbeats, failure detection and a stored log, and nothing else. If a
/// peer sends an invalid message to a service, only that service is disconnected from the peer. A
/// service whose queue is full stops reading from its own clients. A service that crashes restarts
/// from its stored state after half a second, and a service that refuses its stored state stays
/// down. If the service is [essential](ServiceList::essential), a crash or refusal halts the whole
/// node instead.
pub struct Services {
    config: Config<ServiceList>,
    services: Vec<Service>,
    /// Indexed by id.
    peers: Vec<Peer>,
    /// Indexed by `Conn::slot`.
    clients: Vec<Option<Client>>,
    /// Clients whose service accepts none for now, at most [`Limits::unidentified`].
    waiting: Vec<Conn>,
    journal: Journal,
    /// The service of each of the journal's volumes, and its id there.
    owners: BTreeMap<usize, (usize, VolumeId)>,
    /// Why the node can't start.
    refusal: Option<String>,
    is_ending: bool,
}

/// One of the services.
struct Service {
    name: Arc<str>,
    node: Box<dyn Hosted>,
    /// What each of the service's connections leads to, indexed by the handle's slot.
    endpoints: Vec<Option<(Conn, Endpoint)>>,
    /// Whether the service is accepting connections, indexed by listener.
    accepts: [bool; 2],
    volumes: Vec<ServiceVolume>,
    timeout: Option<Timeout>,
    /// Why the service is down, or `None` while it runs.
    ended: Option<String>,
    /// The number of restarts. The next one waits until the journal is durable before position
    /// `restarts_after`.
    restarts: u64,
    restarts_after: u64,
}

/// The endpoint to which a service's connection leads.
#[derive(Clone, Copy)]
enum Endpoint {
    /// A client, with its handle on the host node.
    Client(Conn),
    /// A link that waits until this peer has the service.
    Dialling(u32),
    /// An open channel to a peer.
    Channel { peer: u32, number: u64 },
}

/// A volume of a service.
struct ServiceVolume {
    kind: VolumeKind,
    /// Its index in the journal.
    index: usize,
    /// How many of its records are durable.
    durable: u64,
    /// How many of its records are in the journal, but not durable yet.
    taken: usize,
}

impl Service {
    /// Returns whether the service has stopped and will not restart.
    const fn is_over(&self) -> bool {
        self.ended.is_some() && self.timeout.is_none()
    }

    fn set_endpoint(&mut self, conn: Conn, end: Option<Endpoint>) {
        if self.endpoints.len() <= conn.slot() {
            self.endpoints.resize(conn.slot() + 1, None);
        }
        self.endpoints[conn.slot()] = end.map(|end| (conn, end));
    }

    fn endpoint(&self, conn: Conn) -> Option<Endpoint> {
        let end = (*self.endpoints.get(conn.slot())?)?;
        (end.0 == conn).then_some(end.1)
    }
}

impl Services {
    /// Returns the node of a service, if there is one of this name with the protocol `P`.
    #[must_use]
    pub fn get<P: Protocol + 'static>(&self, name: &str) -> Option<&Node<P>> {
        let mut services = self.services.iter();
        let service = services.find(|service| *service.name == *name)?;
        service.node.node().downcast_ref()
    }

    fn report_free_space(&mut self, cx: &Cx<'_>) {
        if let Some(bytes) = cx.free_space() {
            for service in &mut self.services {
                service.node.handle_free_space(cx.now(), bytes);
            }
        }
    }

    /// Drains a service's outputs after a call: performs its actions, journals its new records and
    /// updates its timeout.
    fn drain_outputs(&mut self, cx: &mut Cx<'_>, index: usize) {
        while let Some(action) = self.services[index].node.poll() {
            self.perform(cx, index, action);
        }
        let service = &mut self.services[index];
        if service.ended.is_some() {
            return;
        }
        for (id, volume) in (0..).map(VolumeId).zip(&mut service.volumes) {
            while let Some(record) = service.node.unsaved(id, volume.taken) {
                volume.taken += 1;
                self.journal.store(volume.index, record, |record| {
                    cx.store(LOG, record);
                });
            }
        }
        service.timeout = service.node.poll_timeout();
    }

    fn perform(&mut self, cx: &mut Cx<'_>, index: usize, action: Action<ServiceEvent>) {
        let service = &mut self.services[index];
        match action {
            Action::Event(event) => self.emit(cx, index, event),
            Action::Send(conn) => match service.endpoint(conn) {
                Some(Endpoint::Client(client)) => self.announce(cx, client),
                Some(Endpoint::Channel { peer, number }) => {
                    self.peers[peer as usize].ready.push_back(number);
                }
                // A node sends nothing before a link is made.
                Some(Endpoint::Dialling(_)) | None => {}
            },
            Action::Dial { conn, to } => {
                service.set_endpoint(conn, Some(Endpoint::Dialling(to.0)));
                self.open(cx, index, conn, to.0);
            }
            Action::Close(conn) => {
                let end = service.endpoint(conn);
                service.set_endpoint(conn, None);
                self.close(cx, end);
            }
            // Only clients are paused. A node pauses only duplicate links, and a service has one
            // channel per peer.
            Action::Pause(conn) => {
                if let Some(Endpoint::Client(client)) = service.endpoint(conn) {
                    cx.out.push(Action::Pause(client));
                }
            }
            Action::Resume(conn) => {
                if let Some(Endpoint::Client(client)) = service.endpoint(conn) {
                    cx.out.push(Action::Resume(client));
                }
            }
            Action::PauseAccept(listener) => service.accepts[listener.0 as usize] = false,
            Action::ResumeAccept(listener) => service.accepts[listener.0 as usize] = true,
            // New records are collected after every call anyway.
            Action::Store(_) => {}
            Action::Discard { volume, through } => {
                let volume = &service.volumes[volume.index()];
                self.journal.discard(volume.index, Some(through));
            }
            Action::Halt(how) => {
                let (reason, restarts) = match (service.node.refusal(), how) {
                    (Some(reason), _) => (reason.to_string(), false),
                    (None, Halt::Crash) => ("it crashed".into(), !self.is_ending),
                    (None, Halt::Done | Halt::Unfinished) => ("it was shut down".into(), false),
                };
                let refusal = service.node.refusal().map(ToString::to_string);
                self.stop_service(cx, index, reason, restarts);
                if (restarts || refusal.is_some()) && self.config.protocol.is_essential(index) {
                    self.refusal = refusal.or(self.refusal.take());
                    cx.crash();
                }
            }
        }
    }

    fn emit(&self, cx: &mut Cx<'_>, index: usize, mut event: ServiceEvent) {
        event.service = Arc::clone(&self.services[index].name);
        cx.emit(event);
    }

    fn close(&mut self, cx: &mut Cx<'_>, end: Option<Endpoint>) {
        match end {
            Some(Endpoint::Client(client)) => self.close_client(cx, client),
            Some(Endpoint::Channel { peer, number }) => self.close_channel(cx, peer, number),
            Some(Endpoint::Dialling(_)) | None => {}
        }
    }

    fn stop_service(&mut self, cx: &mut Cx<'_>, index: usize, reason: String, restarts: bool) {
        if !self.is_ending {
            self.emit(cx, index, ServiceEvent::down(&reason));
        }
        let service = &mut self.services[index];
        service.ended = Some(reason);
        service.timeout = restarts.then(|| Timeout {
            at: cx.now() + RESTART_DELAY,
            reason: "restart",
            suspects_at: None,
        });
        service.restarts_after = self.journal.end();
        service.accepts = [false; 2];
        for (_, end) in core::mem::take(&mut service.endpoints)
            .into_iter()
            .flatten()
        {
            self.close(cx, Some(end));
        }
        if !self.is_ending {
            self.broadcast_service_list(cx);
        }
        self.halt_if_all_stopped(cx);
    }

    /// Halts the node if no service is left.
    fn halt_if_all_stopped(&mut self, cx: &mut Cx<'_>) {
        if !self.services.iter().all(Service::is_over) {
            return;
        }
        if self.is_ending {
            return cx.shut_down();
        }
        self.refusal = self.unready(0, 0);
        cx.crash();
    }

    /// Restarts a crashed service. Waits until all its records are durable, because the service
    /// assumes that of every record it recovers.
    fn restart_service(&mut self, cx: &mut Cx<'_>, index: usize) {
        let service = &mut self.services[index];
        if self.journal.durable() < service.restarts_after {
            service.timeout = service.timeout.map(|timeout| Timeout {
                at: cx.now() + RESTART_DELAY,
                ..timeout
            });
            return;
        }
        service.restarts += 1;
        let mut config = self.config.clone();
        if config.incarnation > 0 {
            config.incarnation += service.restarts;
        }
        // This cannot fail, because the same configuration was valid at the first start.
        if let Ok(node) = config.protocol.node(index, &config, service.restarts) {
            service.node = node;
            service.ended = None;
            service.accepts = [true; 2];
            service.volumes.clear();
            self.start_service(cx, index);
            self.broadcast_service_list(cx);
            for peer in 0..cx.servers() {
                self.open_waiting(cx, peer);
            }
        }
    }

    /// Starts a service with what was recovered.
    fn start_service(&mut self, cx: &mut Cx<'_>, index: usize) {
        self.report_free_space(cx);
        let now = cx.now();
        let service = &mut self.services[index];
        for (id, volume) in (0..).map(VolumeId).zip(service.node.volumes()) {
            let stored = self.journal.volume(&service.name, id.0);
            self.owners.insert(stored, (index, id));
            let next = self.journal.next(stored);
            let records = self.journal.recovered(stored);
            let skipped = match volume.kind {
                VolumeKind::Log => 0,
                VolumeKind::Snapshot => records.len().saturating_sub(1),
            };
            let node = &mut service.node;
            for (number, record) in &records[skipped..] {
                node.handle_recovered(now, id, *number, record);
            }
            node.handle_recovery_done(now, id, next);
            service.volumes.push(ServiceVolume {
                kind: volume.kind,
                index: stored,
                durable: next,
                taken: 0,
            });
        }
        // A node that refuses its files halts here, and is then handled like any other that halts.
        service.node.handle_start(now);
        self.drain_outputs(cx, index);
    }

    fn running(&self) -> impl Iterator<Item = usize> + use<> {
        let running =
            |(index, service): (usize, &Service)| service.ended.is_none().then_some(index);
        let services = self.services.iter().enumerate().filter_map(running);
        services.collect::<Vec<_>>().into_iter()
    }

    fn failed(&mut self, cx: &mut Cx<'_>) {
        for peer in 0..cx.servers() {
            self.disconnect_peer(cx, peer);
        }
        for index in self.running() {
            self.services[index].node.handle_suspicion(cx.now());
            self.drain_outputs(cx, index);
        }
    }

    fn client(&mut self, cx: &mut Cx<'_>, call: ClientCall<'_>) -> Result<(), ApiMisuse> {
        match call {
            ClientCall::Accepted(client, remote) => {
                self.accept(cx, client, remote);
                Ok(())
            }
            ClientCall::Rights(client, rights) => self.restrict(cx, client, rights),
            ClientCall::Bytes(client, bytes) => self.read(cx, client, bytes),
            ClientCall::Sent(client, count) => self.sent(cx, client, count),
            ClientCall::Disconnected(client, how) => self.disconnected(cx, client, how),
            ClientCall::Shutdown => {
                self.is_ending = true;
                for index in 0..self.services.len() {
                    let service = &mut self.services[index];
                    if service.ended.is_some() {
                        service.timeout = None;
                    } else {
                        service.node.handle_shutdown(cx.now());
                        self.drain_outputs(cx, index);
                    }
                }
                self.halt_if_all_stopped(cx);
                Ok(())
            }
        }
    }

    fn suspects_at(&self) -> Option<Instant> {
        let timeouts = self.services.iter().filter_map(|service| service.timeout);
        timeouts.filter_map(|timeout| timeout.suspects_at).min()
    }
}

impl Protocol for Services {
    const WORD: &'static str = "services";
    const BYTES: bool = true;
    const FLUSHES: bool = true;
    // Set because some services may be fail-stop. The others lose only links that their peers are
    // about to drop anyway.
    const FAIL_STOP: Option<FailStop<Self>> = Some(FailStop {
        failed: Self::failed,
        revived: |_, _| {},
    });
    const HOSTS: Option<Hosts<Self>> = Some(Hosts {
        client: Self::client,
        pending: Self::pending_for,
        suspects_at: Self::suspects_at,
        advice: |config, catch| config.protocol.advice(config, catch),
    });
    const VOLUMES: &'static [Volume] = &[Volume {
        name: "services",
        kind: VolumeKind::Log,
    }];
    /// Each service decides that for itself.
    const GROWS: bool = true;
    type Event = ServiceEvent;
    type Options = ServiceList;
    type Command<'a> = Infallible;

    fn check(options: &ServiceList) -> Result<(), ConfigError> {
        options.check()
    }

    fn new(config: &Config<ServiceList>) -> Self {
        let mut services = Vec::new();
        let mut refusal = None;
        for (index, name) in config.protocol.names().enumerate() {
            match config.protocol.node(index, config, 0) {
                Ok(node) => services.push(Service {
                    name: Arc::clone(name),
                    node,
                    endpoints: Vec::new(),
                    accepts: [true; 2],
                    volumes: Vec::new(),
                    timeout: None,
                    ended: None,
                    restarts: 0,
                    restarts_after: 0,
                }),
                Err(error) => refusal = Some(format!("the service {name}: {error}")),
            }
        }
        Self {
            services,
            peers: (0..config.servers).map(|_| Peer::default()).collect(),
            clients: Vec::new(),
            waiting: Vec::new(),
            journal: Journal::new(config.limits.high_water),
            owners: BTreeMap::new(),
            config: config.clone(),
            refusal,
            is_ending: false,
        }
    }

    fn longest_command(_: &Limits) -> usize {
        0
    }

    fn parse(_: &Limits, _: &str) -> Result<Infallible, String> {
        Err("no service".into())
    }

    fn command(&mut self, _: &mut Cx<'_>, _: Conn, command: Infallible) {
        match command {}
    }

    fn recovered(&mut self, _: VolumeId, number: u64, record: &[u8]) {
        if !self.journal.recover(number, record) {
            self.refusal = Some("the log has a record that this release cannot read".into());
        }
    }

    fn refusal(&self) -> Option<&str> {
        self.refusal.as_deref()
    }

    fn start(&mut self, cx: &mut Cx<'_>) {
        for index in 0..self.services.len() {
            self.start_service(cx, index);
        }
    }

    fn stored(&mut self, cx: &mut Cx<'_>, _: VolumeId, next: u64) {
        self.report_free_space(cx);
        let (counts, through) = self.journal.stored(next);
        if let Some(through) = through {
            cx.discard(LOG, through);
        }
        for (volume, count) in counts {
            let owner = self.owners.get(&volume);
            let running = |(index, _): &&(usize, _)| self.services[*index].ended.is_none();
            let Some(&(index, id)) = owner.filter(running) else {
                continue;
            };
            let service = &mut self.services[index];
            let volume = &mut service.volumes[id.index()];
            volume.taken -= count;
            volume.durable += count as u64;
            if volume.kind == VolumeKind::Snapshot {
                let through = volume.durable.checked_sub(2);
                self.journal.discard(volume.index, through);
            }
            expect(service.node.handle_stored(cx.now(), id, count));
            self.drain_outputs(cx, index);
        }
        self.journal.compact(|record| {
            cx.store(LOG, record);
        });
    }

    fn peer_up(&mut self, cx: &mut Cx<'_>, peer: u32) {
        self.send_service_list(cx, peer);
    }

    fn peer_down(&mut self, cx: &mut Cx<'_>, peer: u32) {
        self.disconnect_peer(cx, peer);
    }

    fn message(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        _: Conn,
        body: &[u8],
    ) -> Result<Receipt, CloseReason> {
        self.handle_message(cx, peer, body)?;
        Ok(Receipt::Kept)
    }

    fn flush(&mut self, cx: &mut Cx<'_>) {
        self.admit_waiting(cx);
        self.send_round_robin(cx);
    }

    fn next_timeout(&self) -> Option<Instant> {
        let timeouts = self.services.iter().filter_map(|service| service.timeout);
        timeouts.map(|timeout| timeout.at).min()
    }

    fn timeout(&mut self, cx: &mut Cx<'_>) {
        self.report_free_space(cx);
        for index in 0..self.services.len() {
            let service = &mut self.services[index];
            if service.timeout.is_none_or(|timeout| timeout.at > cx.now()) {
                continue;
            }
            if service.ended.is_some() {
                self.restart_service(cx, index);
            } else {
                service.node.handle_timeout(cx.now());
                self.drain_outputs(cx, index);
            }
        }
    }

    fn unready(&self, _: u32, _: u32) -> Option<String> {
        self.services.iter().find_map(|service| {
            let reason = match &service.ended {
                Some(reason) => format!("is down: {reason}"),
                None => service.node.unready()?,
            };
            Some(format!("{}: {reason}", service.name))
        })
    }

    // Returns only the first service's gauges, because the names of different services could
    // collide.
    fn metrics(&self) -> ProtocolMetrics {
        ProtocolMetrics {
            log_size: (0, 0),
            ..self.services[0].node.metrics()
        }
    }

    fn warnings(&self) -> Vec<Warning> {
        let nodes = self.running().map(|index| &self.services[index].node);
        let outdated = nodes.flat_map(|node| node.version_warnings());
        self.differences().chain(outdated).collect()
    }

    fn check_invariants(&self) {
        for service in &self.services {
            service.node.check_invariants();
        }
    }
}

/// Panics if a service rejected a call, which would be a bug in this module.
fn expect<E: fmt::Display>(result: Result<(), E>) {
    if let Err(error) = result {
        panic!("a valid call to a service failed: {error}");
    }
}

const _: () = assert!(matches!((LINKS, MASTERS), (ListenerId(0), ListenerId(1))));

impl fmt::Debug for Services {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.services.iter().map(|service| &service.name);
        f.debug_set().entries(names).finish()
    }
}
