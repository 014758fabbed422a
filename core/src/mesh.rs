//! The links of one server to all others: which peers are linked, suspected, or due to be dialled.
//! Carries messages without interpreting them, and knows nothing about clients.
//!
//! Each side of a link begins with a `ping` line, which carries its id, and normally a `hello`
//! line, which describes the server. If sessions resume after a broken link, a `from` line then
//! says where the sender's broadcasts continue.
//!
//! Failure detection uses heartbeats and a fixed timeout. In the terms of Chandra and Toueg
//! ("Unreliable failure detectors", 1996), the detector is complete because every silent link is
//! dropped, and accurate as long as a live peer's bytes arrive within the suspicion timeout.

mod dial;
mod duplicates;
mod lines;
mod peer_limits;
mod resize;
mod resume;
mod send;
mod suspension;

use self::lines::Batched;
use crate::batch::Prefix;
use crate::config::{Config, Limits, SETTLED, Times};
use crate::direct::DirectLog;
use crate::event::{CloseReason, NodeEvent};
use crate::frame::Framer;
use crate::link::{Link, Role, Stream};
use crate::outputs::Outputs;
use crate::rng::Rng;
use crate::rollback::RollbackDetector;
use crate::send_log::SendLog;
use crate::slots::Owner;
use crate::timers::Timer;
use crate::wire::{self, Position};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use chatroom_machine::{ApiMisuse, Conn, Disconnect, Incoming};
use chatroom_machine::{Duration, Instant};

/// A change that the mesh reports to the node, in the order in which it happened.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) enum Report {
    /// A session with this peer began.
    Up(u32),
    /// The version of a peer's messages is now known.
    Version { peer: u32, version: u32 },
    /// Broadcasts from a peer were lost.
    Lost { peer: u32, count: u64 },
    /// The session with this peer ended.
    Down(u32),
    /// A peer announced a new epoch (the number that identifies its latest start), so the rollback
    /// detector's state must be persisted.
    PeerEpochChanged,
    /// This peer has seen a newer state of this server's disk than the server recovered: the disk
    /// was rolled back.
    RolledBack(u32),
    /// This duplicate link succeeds the peer's previous link, so its buffered input must be handled
    /// now.
    Promoted(Conn),
}

/// The sender of a message, and its body.
pub(crate) type Message<'a> = (u32, &'a [u8]);

/// The state that is taken out of a link while it is being read.
#[derive(Debug)]
pub(crate) struct Reader {
    pub(crate) framer: Framer,
    /// Whether the link has not identified its peer yet.
    pub(crate) unidentified: bool,
    /// Whether the dialler had already closed the link when it was accepted.
    pub(crate) gone: bool,
}

/// The state kept for one peer.
#[derive(Clone, Debug, Hash)]
struct Peer {
    /// The link of the current session.
    link: Option<Conn>,
    /// The number of the newest link that identified the peer. Links with lower numbers are
    /// outdated.
    latest: u64,
    /// Newer links that claim the peer's id while `link` is up, in the order in which they were
    /// made.
    contenders: VecDeque<Conn>,
    /// Whether the peer sent a `hello` on its last link, and both sides resume sessions.
    sends_hello: bool,
    /// The incarnation (one run of a server) that sent a `hello` and then a `from`; 0 if none did.
    /// A `hello` alone may be from an earlier incarnation whose link is read late, and which no
    /// longer answers.
    incarnation: u64,
    /// How far that incarnation's broadcasts were received in earlier sessions.
    received: Option<Position>,
    /// Whether the peer's next broadcast exceeds this server's size limit, and must be skipped on
    /// reconnecting.
    skips_oversized: bool,
    /// The send-log offset from which broadcasts are retained for that incarnation.
    retained_from: Option<u64>,
    /// The send-log offset at which the latest session with a `hello` began. Until the peer answers
    /// with `from`, `retained_from` can be lower.
    began: u64,
    /// The messages for this peer alone, if sessions resume.
    direct: DirectLog,
    /// Whether the peer takes part in rollback detection by announcing its disk version.
    sends_disk_version: bool,
    /// Whether this server sent its `hello` before its new epoch was durable, and so still has to
    /// announce that epoch to the peer.
    lacks_epoch: bool,
    /// The largest message that the peer accepts, in bytes, if known.
    max_message: Option<usize>,
    suspicion: Option<Duration>,
    /// Whether the peer's last `hello` named another protocol, another grid or an outdated version.
    incompatible: bool,
    /// The version in that `hello`, if the peer was refused for it.
    outdated: Option<u32>,
    /// When to dial next; `None` while linked or dialling, and for ids above this server's.
    redial: Option<Instant>,
    /// The upper bound of the next pause before a dial.
    backoff: Duration,
}

impl Peer {
    /// Returns the state of a peer that has never been linked.
    const fn new(times: &Times) -> Self {
        Self {
            link: None,
            latest: 0,
            contenders: VecDeque::new(),
            sends_hello: false,
            incarnation: 0,
            received: None,
            skips_oversized: false,
            retained_from: None,
            began: 0,
            direct: DirectLog::EMPTY,
            sends_disk_version: false,
            lacks_epoch: false,
            max_message: None,
            suspicion: None,
            incompatible: false,
            outdated: None,
            redial: None,
            backoff: times.backoff_min,
        }
    }

    /// Returns whether a message for the peer is neither sent nor retained.
    const fn is_unreachable(&self) -> bool {
        self.link.is_none() && self.retained_from.is_none()
    }
}

#[derive(Clone, Debug, Hash)]
pub(crate) struct Mesh {
    id: u32,
    servers: u32,
    /// The grid's name; empty if it has none.
    grid: Box<str>,
    /// Where clients reach each server; empty if that is unknown.
    pub(crate) clients: Box<str>,
    /// This server's incarnation; 0 if it sends no `hello`.
    incarnation: u64,
    resumes: bool,
    /// Detects that the disk was restored from an old copy. `None` if rollback detection is off, as
    /// on a server that stores nothing.
    pub(crate) rollback: Option<RollbackDetector>,
    /// The first word of the protocol's messages.
    word: &'static str,
    /// Whether messages may contain arbitrary bytes instead of one line of UTF-8.
    bytes: bool,
    /// The version of the protocol's messages, and the oldest that a peer may have.
    version: u32,
    oldest_version: u32,
    /// Whether a peer may have a grid of another size.
    mixes_sizes: bool,
    times: Times,
    limits: Limits,
    /// The effective size limit for client messages, in bytes: the lowest of this server's limit
    /// and its peers' limits.
    pub(crate) max_client_message: usize,
    /// Indexed by `Conn::slot`; `None` where there is no link.
    links: Vec<Option<Link>>,
    /// The occupied indices of `links`, ascending. Links share their indices with clients, so
    /// `links` may have thousands of gaps.
    link_slots: Vec<usize>,
    /// The number of links made so far.
    links_created: u64,
    /// Indexed by id; this server's own entry is unused.
    peers: Vec<Peer>,
    /// The emptied direct logs of removed peers, by id. Such a peer may keep running and be added
    /// again, and its stream must then continue at the position that it remembers.
    removed: BTreeMap<u32, DirectLog>,
    log: SendLog,
    /// The number of broadcasts so far.
    count: u64,
    /// If any session lags: a lower bound on the sessions' offsets.
    slowest: u64,
    /// The number of peers for which broadcasts are retained.
    retaining: usize,
    /// The number of pending bytes that are for a single link.
    unicast: usize,
    /// The number of [direct](crate::direct) messages so far.
    pub(crate) direct_count: u64,
    /// Changes that the node has yet to handle. Drained before each call from the driver returns.
    reports: VecDeque<Report>,
    /// When the timer for peers that have stopped reading last fired.
    pub(crate) stalls_checked: Instant,
    /// The number of sessions. Of these, `lagging` have unsent broadcasts, and `dialled_up` are
    /// with peers that this server dials.
    up: usize,
    lagging: usize,
    dialled_up: u32,
    /// What this server's messages begin with, and the same for batches, unless it is too long.
    prefix: Vec<u8>,
    padded_prefix: Option<Prefix>,
    batched: Batched,
    ping: Vec<u8>,
    rng: Rng,
    /// Whether the server has left the grid and makes no more links.
    left: bool,
    /// Whether the server has cut itself off after a stall, and makes no links until it rejoins.
    isolated: bool,
    /// Whether a slow or silent peer, which may still be up, was dropped with unsent data during
    /// shutdown.
    unfinished: bool,
}

/// The constants of a [`Protocol`](crate::Protocol) that determine what is sent on links.
pub(crate) struct WireOptions {
    pub(crate) word: &'static str,
    pub(crate) version: u32,
    pub(crate) oldest_version: u32,
    pub(crate) bytes: bool,
    pub(crate) resumes: bool,
    pub(crate) mixes_sizes: bool,
}

impl Mesh {
    /// Creates a mesh without links. `has_files` says whether the protocol has persistent state
    /// that needs rollback detection.
    pub(crate) fn new<O>(config: &Config<O>, wire_options: &WireOptions, has_files: bool) -> Self {
        let stores = has_files && !config.ephemeral && config.incarnation != 0;
        Self {
            id: config.id,
            servers: config.servers,
            grid: config.grid.clone(),
            clients: config.clients.clone(),
            incarnation: config.incarnation,
            resumes: wire_options.resumes && config.incarnation != 0,
            word: wire_options.word,
            bytes: wire_options.bytes,
            version: wire_options.version,
            oldest_version: wire_options.oldest_version,
            mixes_sizes: wire_options.mixes_sizes,
            rollback: stores.then(RollbackDetector::default),
            times: config.times.clone(),
            limits: config.limits.clone(),
            max_client_message: config.limits.text,
            links: Vec::new(),
            link_slots: Vec::new(),
            links_created: 0,
            peers: (0..config.servers)
                .map(|_| Peer::new(&config.times))
                .collect(),
            removed: BTreeMap::new(),
            log: SendLog::default(),
            count: 0,
            slowest: 0,
            stalls_checked: Instant::ZERO,
            retaining: 0,
            unicast: 0,
            direct_count: 0,
            reports: VecDeque::new(),
            lagging: 0,
            up: 0,
            dialled_up: 0,
            prefix: wire::prefix(wire_options.word, config.id),
            padded_prefix: Prefix::new(&wire::prefix(wire_options.word, config.id)),
            batched: Batched::default(),
            ping: wire::ping(config.id),
            rng: Rng::new(config.seed ^ u64::from(config.id).rotate_left(32)),
            left: false,
            isolated: false,
            unfinished: false,
        }
    }

    /// Asserts that peers and links refer to each other, that the cached counts are right, and that
    /// the send log has every broadcast that is still needed.
    pub(crate) fn check_invariants(&self) {
        let link = |conn: Conn| {
            self.links[conn.slot()]
                .as_ref()
                .filter(|link| link.conn == conn)
        };
        let role = |conn| link(conn).map(|link| link.role);
        let kept = self.log.start()..=self.log.end();
        let mut retaining = 0;
        for (id, peer) in (0..).zip(&self.peers) {
            if let Some(conn) = peer.link {
                assert_eq!(
                    role(conn),
                    Some(Role::Peer(id)),
                    "the link of a peer that is up"
                );
            }
            for &conn in &peer.contenders {
                assert_eq!(role(conn), Some(Role::Contender(id)), "a duplicate link");
            }
            if let Some(from) = peer.retained_from {
                assert!(
                    kept.contains(&from),
                    "freed broadcasts retained for peer {id}"
                );
                retaining += 1;
            }
        }
        assert_eq!(self.retaining, retaining, "peers with retained broadcasts");

        let mut up = 0;
        let mut dialled_up = 0;
        let mut lagging = 0;
        let mut unicast = 0;
        for link in self.links() {
            unicast += link.unicast_left();
            let Some(id) = link.peer() else { continue };
            assert_ne!(id, self.id, "a session with this server itself");
            assert_eq!(
                self.peers[id as usize].link,
                Some(link.conn),
                "the session of peer {id}"
            );
            assert!(
                kept.contains(&link.offset),
                "freed broadcasts not yet sent to peer {id}"
            );
            up += 1;
            dialled_up += u32::from(id < self.id);
            if link.offset < self.log.end() {
                assert!(
                    self.slowest <= link.offset,
                    "underestimated the lag of peer {id}"
                );
                lagging += 1;
            }
        }
        assert_eq!(self.up, up, "sessions");
        assert_eq!(self.dialled_up, dialled_up, "dialled sessions");
        assert_eq!(self.lagging, lagging, "sessions with unsent broadcasts");
        assert_eq!(self.unicast, unicast, "bytes queued for single links");
    }

    /// Iterates over the ids of the peers that are up, in ascending order.
    pub(crate) fn up(&self) -> impl Iterator<Item = u32> {
        (0..)
            .zip(&self.peers)
            .filter_map(|(id, peer)| peer.link.map(|_| id))
    }

    /// Returns this server's id and those of the peers that are up, in ascending order.
    pub(crate) fn alive(&self) -> Vec<u32> {
        let mut ids: Vec<u32> = self.up().collect();
        let (Ok(at) | Err(at)) = ids.binary_search(&self.id);
        ids.insert(at, self.id);
        ids
    }

    /// Returns the version of a peer's messages; 0 while that is unknown.
    pub(crate) fn version_of(&self, peer: u32) -> u32 {
        let link = self.peers.get(peer as usize).and_then(|peer| peer.link);
        let link = link.and_then(|conn| self.links[conn.slot()].as_ref());
        link.and_then(|link| link.messages).unwrap_or(0)
    }

    pub(crate) const fn up_count(&self) -> usize {
        self.up
    }

    /// Returns the number of a link, in the order in which links were made.
    fn number(&self, conn: Conn) -> u64 {
        self.links[conn.slot()]
            .as_ref()
            .map_or(0, |link| link.number)
    }

    fn insert(&mut self, mut link: Link) {
        let slot = link.conn.slot();
        self.links_created += 1;
        link.number = self.links_created;
        if self.links.len() <= slot {
            self.links.resize_with(slot + 1, || None);
        }
        self.links[slot] = Some(link);
        if let Err(at) = self.link_slots.binary_search(&slot) {
            self.link_slots.insert(at, slot);
        }
    }

    pub(crate) fn links(&self) -> impl Iterator<Item = &Link> {
        self.link_slots
            .iter()
            .filter_map(|&slot| self.links[slot].as_ref())
    }

    /// Adds a link that was accepted. If the dialler has already closed it, its session begins only
    /// with a message, since the peer would be up for just a moment.
    pub(crate) fn handle_accepted(&mut self, out: &mut Outputs, remote: Incoming) -> Option<Conn> {
        if self.left {
            return None;
        }
        let conn = out.slots.take(Owner::Mesh);
        let now = out.now;
        out.gate(Owner::Mesh).admit(now, conn, remote.source);
        let longest = self.longest();
        let mut link = Link::new(conn, Role::Inbound, out.now, longest);
        link.gone = remote.gone;
        self.insert(link);
        out.timers
            .set_at_latest(Timer::Greeting, out.now + self.times.greeting);
        Some(conn)
    }

    /// Records that `bytes` arrived on a link. Returns whether they are to be read now; if not, the
    /// mesh has handled or buffered them.
    pub(crate) fn handle_bytes(
        &mut self,
        out: &mut Outputs,
        conn: Conn,
        bytes: &[u8],
    ) -> Result<bool, ApiMisuse> {
        let link = self.links[conn.slot()]
            .as_mut()
            .ok_or(ApiMisuse::WrongState)?;
        if let Role::Dialling(_) = link.role {
            return Err(ApiMisuse::WrongState);
        }
        link.heard = out.now;
        if link.is_heartbeat(bytes) {
            link.grace_until = None;
            return Ok(false);
        }
        match link.role {
            Role::Inbound | Role::Contender(_) => {
                let now = out.now;
                out.gate(Owner::Mesh).record_activity(now, conn);
            }
            Role::Dialling(_) | Role::Peer(_) | Role::Outbound(_) => {}
        }
        // The driver may deliver input before it sees the pause of a duplicate link. Buffer that
        // too.
        let waits = matches!(link.role, Role::Contender(_));
        if waits {
            link.unprocessed.extend_from_slice(bytes);
        }
        Ok(!waits)
    }

    pub(crate) fn reader(&mut self, conn: Conn) -> Option<Reader> {
        let link = self.links[conn.slot()].as_mut()?;
        Some(Reader {
            framer: core::mem::take(&mut link.framer),
            unidentified: link.role == Role::Inbound,
            gone: link.gone,
        })
    }

    pub(crate) fn put_back(&mut self, conn: Conn, reader: Reader) {
        if let Some(link) = self.links[conn.slot()].as_mut() {
            link.framer = reader.framer;
        }
    }

    pub(crate) fn report(&mut self) -> Option<Report> {
        self.reports.pop_front()
    }

    pub(crate) fn has_reports(&self) -> bool {
        !self.reports.is_empty()
    }

    /// Begins the session of a link that has identified its peer, unless the peer is up on another
    /// link or has used a newer one since.
    ///
    /// Links are ordered by when they were made, not by when they are read: otherwise messages that
    /// wait unread in an old incarnation's link would be delivered after those of the current one.
    fn identify(&mut self, out: &mut Outputs, conn: Conn, peer: u32) -> Result<(), CloseReason> {
        out.gate(Owner::Mesh).remove(conn, false);
        let number = self.number(conn);
        let known = &mut self.peers[peer as usize];
        // A duplicate link is normally parked at its first line. One that reaches this point
        // identified itself later, and is closed.
        if number < known.latest || known.link.is_some() {
            return Err(CloseReason::Replaced);
        }
        known.latest = number;
        let end = self.log.end();
        let start = self.stream_end(peer);
        let stream = self.initial_stream(out, peer);
        let greeting = self.greeting(peer);
        if stream != Stream::Running && self.peers[peer as usize].retained_from.is_none() {
            self.retain_from(peer, Some(end));
        }
        if let Some(link) = self.links[conn.slot()].as_mut() {
            // The dialler opened the handshake and waits for this answer.
            if link.role == Role::Inbound {
                self.unicast += link.send(out, &[&greeting], &self.log);
            }
            link.identify(peer, out.now, end, stream);
            link.start = start;
            let suspected_at = link.suspected_at(self.times.suspicion);
            out.timers.set_at_latest(Timer::Silence, suspected_at);
        }
        self.peers[peer as usize].link = Some(conn);
        if !self.peers[peer as usize].contenders.is_empty() {
            // The next duplicate link now waits for this one.
            self.set_duplicate_timer(out);
        }
        self.up += 1;
        self.dialled_up += u32::from(peer < self.id);
        out.counters.ups += 1;
        out.emit(NodeEvent::Up { peer, conn });
        self.reports.push_back(Report::Up(peer));
        if self.incarnation == 0 {
            // A server without an incarnation ignores `hello`, so there is nothing to wait for.
            self.continue_without_hello(out, conn, peer);
        }
        Ok(())
    }

    pub(crate) fn handle_disconnected(
        &mut self,
        out: &mut Outputs,
        conn: Conn,
        disconnect: Disconnect,
    ) -> Result<(), ApiMisuse> {
        let link = self.links[conn.slot()]
            .as_ref()
            .ok_or(ApiMisuse::WrongState)?;
        if let Role::Dialling(_) = link.role {
            return Err(ApiMisuse::WrongState);
        }
        match disconnect {
            Disconnect::Finished => self.end(out, conn, CloseReason::Finished, false),
            Disconnect::Broken => self.end(out, conn, CloseReason::Broken, true),
        }
        Ok(())
    }

    /// Ends a link. `gone` means that the driver has already reported its end.
    pub(crate) fn end(&mut self, out: &mut Outputs, conn: Conn, reason: CloseReason, gone: bool) {
        self.settle_batch();
        let Some(link) = self.links[conn.slot()].take() else {
            return;
        };
        self.link_slots.retain(|&slot| slot != conn.slot());
        out.end(conn, reason, gone);
        let has_queued =
            link.unicast_left() > 0 || link.offset < self.log.end() || self.holds_back(&link);
        self.unicast -= link.unicast_left();
        match link.role {
            Role::Peer(peer) => {
                self.up -= 1;
                self.dialled_up -= u32::from(peer < self.id);
                if link.offset < self.log.end() {
                    self.lagging -= 1;
                    self.trim();
                }
                let entry = &mut self.peers[peer as usize];
                entry.link = None;
                if link.has_from {
                    entry.received = Some(link.received);
                    entry.skips_oversized = reason == CloseReason::TooLong;
                }
                let stopped_reading =
                    matches!(reason, CloseReason::Silent | CloseReason::FellBehind);
                self.unfinished |= self.left && stopped_reading && has_queued;
                let contenders = if self.left {
                    core::mem::take(&mut entry.contenders)
                } else {
                    VecDeque::new()
                };
                let settled = out.now.since(link.since) >= SETTLED;
                if settled {
                    entry.backoff = self.times.backoff_min;
                }
                out.emit(NodeEvent::Down {
                    peer,
                    conn,
                    reason,
                    silence: out.now.since(link.heard),
                });
                self.reports.push_back(Report::Down(peer));
                self.redial_later(out, peer, link.since, !settled);
                self.promote_next(out, peer);
                for contender in contenders {
                    self.end(out, contender, reason, false);
                }
            }
            Role::Dialling(peer) | Role::Outbound(peer) => {
                out.emit(NodeEvent::Closed {
                    conn,
                    peer: Some(peer),
                    reason,
                });
                // A failed dial clears the flag: the peer is down, and may restart with compatible
                // options.
                self.peers[peer as usize].incompatible &= matches!(link.role, Role::Outbound(_));
                self.redial_later(out, peer, link.since, false);
            }
            Role::Contender(peer) => {
                let contenders = &mut self.peers[peer as usize].contenders;
                contenders.retain(|&other| other != conn);
                out.emit(NodeEvent::Closed {
                    conn,
                    peer: Some(peer),
                    reason,
                });
            }
            Role::Inbound => {
                out.emit(NodeEvent::Closed {
                    conn,
                    peer: link.unconfirmed,
                    reason,
                });
                // Duplicate links of the same peer may be queued behind this one.
                if let Some(peer) = link.unconfirmed {
                    self.promote_next(out, peer);
                }
            }
        }
    }

    /// Ends every link for which `which` returns a reason.
    fn end_where(
        &mut self,
        out: &mut Outputs,
        which: impl Fn(&Self, &Link) -> Option<CloseReason>,
    ) {
        for slot in self.link_slots.clone() {
            if let Some(link) = &self.links[slot]
                && let Some(reason) = which(self, link)
            {
                self.end(out, link.conn, reason, false);
            }
        }
    }

    pub(crate) fn handle_timeout(&mut self, out: &mut Outputs) {
        let now = out.now;
        if out.timers.fired(Timer::Silence, now) {
            let suspicion = self.times.suspicion;
            self.end_where(out, |_, link| {
                let silent = link.peer().is_some() && link.suspected_at(suspicion) <= now;
                silent.then_some(CloseReason::Silent)
            });
            self.set_silence_timer(out);
        }
        if out.timers.fired(Timer::Greeting, now) {
            let greeting = self.times.greeting;
            let waits = |link: &Link| matches!(link.role, Role::Inbound | Role::Outbound(_));
            self.end_where(out, |_, link| {
                let late = waits(link) && link.greeting_deadline(greeting) <= now;
                late.then_some(CloseReason::NoGreeting)
            });
            let next = self.links().filter(|link| waits(link));
            let next = next.map(|link| link.greeting_deadline(greeting)).min();
            out.timers.set(Timer::Greeting, next);
        }
        if out.timers.fired(Timer::DuplicateLink, now) {
            self.resolve_duplicates(out);
        }
        if out.timers.fired(Timer::Hello, now) {
            self.handle_hello_timeout(out);
        }
        if out.timers.fired(Timer::Dial, now) {
            let dial = self.times.dial;
            let dials = |link: &Link| matches!(link.role, Role::Dialling(_));
            self.end_where(out, |_, link| {
                let late = dials(link) && link.since + dial <= now;
                late.then_some(CloseReason::DialTimeout)
            });
            let next = self.links().filter(|link| dials(link));
            let next = next.map(|link| link.since + dial).min();
            out.timers.set(Timer::Dial, next);
        }
        if out.timers.fired(Timer::Redial, now) {
            for peer in 0..self.id {
                if self.peers[peer as usize].redial.is_some_and(|at| at <= now) {
                    self.dial(out, peer);
                }
            }
            let next = self.peers.iter().filter_map(|peer| peer.redial).min();
            out.timers.set(Timer::Redial, next);
        }
        if out.timers.fired(Timer::Heartbeat, now) {
            self.log.free_spares();
            for slot in self.link_slots.clone() {
                let Some(link) = self.links[slot]
                    .as_mut()
                    .filter(|link| link.peer().is_some())
                else {
                    continue;
                };
                // Queued bytes replace the heartbeat: they are a sign of life too, once they
                // arrive.
                if link.unacknowledged() > 0 {
                    let conn = link.conn;
                    self.acknowledge(out, conn);
                } else if link.queued(&self.log) == 0 {
                    self.unicast += link.send(out, &[&self.ping], &self.log);
                }
            }
            out.timers
                .set_at_latest(Timer::Heartbeat, now + self.times.heartbeat);
            self.set_silence_timer(out);
        }
    }

    /// Sets the timer to the earliest moment at which a peer may be suspected.
    fn set_silence_timer(&self, out: &mut Outputs) {
        let sessions = self.links().filter(|link| link.peer().is_some());
        let next = sessions
            .map(|link| link.suspected_at(self.times.suspicion))
            .min();
        out.timers.set(Timer::Silence, next);
    }

    /// Leaves the grid: ends every link and makes no new ones.
    pub(crate) fn leave(&mut self, out: &mut Outputs, reason: CloseReason) {
        self.left = true;
        self.peers.iter_mut().for_each(|peer| peer.redial = None);
        self.end_where(out, |_, _| Some(reason));
    }

    /// Makes no new links and ends those without a session. Sessions continue.
    pub(crate) fn retire(&mut self, out: &mut Outputs) {
        self.left = true;
        self.peers.iter_mut().for_each(|peer| peer.redial = None);
        self.end_where(out, |_, link| match link.peer() {
            Some(_) => None,
            None => Some(CloseReason::Ending),
        });
    }

    /// Returns whether the shutdown dropped unsent data for a peer that may still be up.
    pub(crate) const fn is_unfinished(&self) -> bool {
        self.unfinished
    }

    pub(crate) const fn id(&self) -> u32 {
        self.id
    }

    pub(crate) const fn incarnation(&self) -> u64 {
        self.incarnation
    }

    pub(crate) const fn servers(&self) -> u32 {
        self.servers
    }

    /// Returns the maximum length of a line from a peer that has not identified itself, in bytes.
    fn longest(&self) -> usize {
        let message = wire::longest(self.word, self.limits.text);
        match self.incarnation {
            0 => message,
            _ => message.max(wire::MAX_CONTROL_LINE),
        }
    }

    /// Returns whether bytes are queued for a peer, including messages that wait for its `hello`.
    pub(crate) fn has_queued(&self) -> bool {
        self.links()
            .any(|link| link.sending || self.holds_back(link))
    }

    /// Returns whether messages wait for the `hello` of a link's peer.
    fn holds_back(&self, link: &Link) -> bool {
        let has_grown = |peer| link.start != self.stream_end(peer);
        !link.is_streaming() && link.peer().is_some_and(has_grown)
    }
}
