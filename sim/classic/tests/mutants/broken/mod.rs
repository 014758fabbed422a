//! A small and slow chat server for the tests, written independently of the one that ships. With
//! [`Fault::None`] it keeps the contract; every other fault breaks one part of it.

mod clients;
mod links;
mod machine;

use chatroom_chat::{
    CloseReason, Config, Counters, Gauges, LINKS, MASTERS, NodeEvent, SETTLED, WAKEUP_SLACK,
};
use chatroom_classic_worlds::chat::Chat;
use chatroom_machine::{Action, Conn, Duration, Halt, Instant, ListenerId, RemoteId};
use std::collections::VecDeque;

/// The fault of a server. The table of mutants describes each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    None,
    Interleave,
    OldCloseEndsNew,
    ProcessesReplacedLink,
    ResendLog,
    ResendLast,
    DropSameText,
    TextAsCommand,
    TextAsLine,
    BlanksCollapse,
    Relay,
    RestAtEnd,
    SilenceSinceConnect,
    SilenceSinceSend,
    PausePostponesSuspicion,
    OwnLate,
    OwnTwice,
    StopAtFirstDead,
    SlowPeerBlocksAll,
    DelaysLast,
    NumbersWithoutIncarnation,
    KeepOldLink,
    AliveByArrival,
    GetCutShort,
    StaleDeadline,
    SpinOnBlockedWrite,
    ShortWriteIsMisuse,
    PanicOnCommas,
    ForgetResume,
    LateLastMessage,
    SilentGap,
    GapTooSmall,
    GapTooLarge,
    KeepsAfterGap,
    ExecutesAfterHttp,
    NoGracePeriod,
    EndlessGracePeriod,
    ClosesOldest,
    RefusesMasters,
    DialsTwice,
    NeverReplaces,
    KeepsRemoved,
    RemovesAll,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Dialling(u32),
    Outbound(u32),
    Inbound,
    Peer(u32),
    /// A link that was replaced, but that a fault keeps open.
    Replaced(u32),
    Master,
}

#[derive(Debug)]
struct Link {
    conn: Conn,
    role: Role,
    number: u64,
    since: Instant,
    last_received: Instant,
    /// Until when the peer is not suspected, because this server was itself paused.
    grace_until: Option<Instant>,
    /// The unfinished line.
    input: Vec<u8>,
    skipping: bool,
    /// Input of a client that has to wait.
    unprocessed: Vec<u8>,
    out: Vec<u8>,
    messages: u64,
    valid: bool,
    watching: bool,
    paused: bool,
    finished: bool,
}

#[derive(Debug)]
struct Peer {
    link: Option<Conn>,
    redial: Option<Instant>,
    backoff: Duration,
    /// For a fault: the highest number of a message in any session.
    highest: u64,
}

#[derive(Debug)]
pub(crate) struct Broken {
    config: Config,
    fault: Fault,
    now: Instant,
    actions: VecDeque<Action<NodeEvent>>,
    links: Vec<Option<Link>>,
    generations: Vec<u32>,
    free: Vec<usize>,
    created: u64,
    peers: Vec<Peer>,
    /// Peers that are up, in the order in which they came up.
    order: Vec<u32>,
    log: Vec<u8>,
    texts: Vec<(u32, String)>,
    log_was_full: bool,
    next_heartbeat: Option<Instant>,
    /// By listener: until when accepting is paused for lack of descriptors, and whether the driver
    /// was told to pause.
    accept_paused_until: [Option<Instant>; 2],
    accept_paused: [bool; 2],
    /// By peer: whether one of its messages was not kept.
    missed: Vec<bool>,
    /// For a fault, by peer: whether a link that named it while it was up is still waiting.
    contenders: Vec<bool>,
    started: bool,
    ending: Option<Instant>,
    links_closed: bool,
    halted: bool,
    counters: Counters,
    /// For faults: delayed messages, and deadlines that outlive their links.
    late: Vec<String>,
    backlog: VecDeque<(Vec<Conn>, Vec<u8>)>,
    tails: Vec<Option<(Conn, String)>>,
    deadlines: Vec<(Instant, Conn)>,
}

impl Chat for Broken {
    fn gauges(&self) -> Gauges {
        let masters = || self.all().filter(|link| link.role == Role::Master);
        let count = |role: fn(&Role) -> bool| self.all().filter(|link| role(&link.role)).count();
        Gauges {
            peers: self.order.len(),
            unidentified: count(|role| *role == Role::Inbound),
            masters: masters().count(),
            lag_bytes: self
                .sessions()
                .map(|link| link.out.len() as u64)
                .max()
                .unwrap_or(0),
            queued_bytes: masters().map(|link| link.out.len() as u64).sum(),
        }
    }

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn log_bytes(&self) -> u64 {
        self.log.len() as u64
    }
}

impl Broken {
    pub(crate) fn new(config: Config, fault: Fault) -> Self {
        let peer = |_| Peer {
            link: None,
            redial: None,
            backoff: config.times.backoff_min,
            highest: 0,
        };
        Self {
            fault,
            now: Instant::ZERO,
            actions: VecDeque::new(),
            links: Vec::new(),
            generations: Vec::new(),
            free: Vec::new(),
            created: 0,
            peers: (0..config.servers).map(peer).collect(),
            order: Vec::new(),
            log: Vec::new(),
            texts: Vec::new(),
            log_was_full: false,
            next_heartbeat: None,
            accept_paused_until: [None; 2],
            accept_paused: [false; 2],
            missed: vec![false; config.servers as usize],
            contenders: vec![false; config.servers as usize],
            started: false,
            ending: None,
            links_closed: false,
            halted: false,
            counters: Counters::default(),
            late: Vec::new(),
            backlog: VecDeque::new(),
            tails: vec![None; config.servers as usize],
            deadlines: Vec::new(),
            config,
        }
    }

    fn is(&self, fault: Fault) -> bool {
        self.fault == fault
    }

    fn set_now(&mut self, now: Instant) {
        let was_paused = now.since(self.now) > self.config.times.heartbeat + WAKEUP_SLACK;
        self.now = self.now.max(now);
        if was_paused && self.started && !self.is(Fault::NoGracePeriod) {
            let grace = if self.is(Fault::EndlessGracePeriod) {
                Duration::from_millis(3_600_000)
            } else {
                self.config.times.heartbeat
            };
            let until = self.now + grace;
            for link in self.links.iter_mut().flatten() {
                link.grace_until.get_or_insert(until);
            }
        }
    }

    fn emit(&mut self, event: NodeEvent) {
        self.actions.push_back(Action::Event(event));
    }

    fn all(&self) -> impl Iterator<Item = &Link> {
        self.links.iter().flatten()
    }

    fn sessions(&self) -> impl Iterator<Item = &Link> {
        self.all().filter(|link| matches!(link.role, Role::Peer(_)))
    }

    fn conns(&self, which: impl Fn(&Link) -> bool) -> Vec<Conn> {
        self.all()
            .filter(|link| which(link))
            .map(|link| link.conn)
            .collect()
    }

    fn at(&self, conn: Conn) -> Option<&Link> {
        self.links
            .get(conn.slot())?
            .as_ref()
            .filter(|link| link.conn == conn)
    }

    fn at_mut(&mut self, conn: Conn) -> Option<&mut Link> {
        self.links
            .get_mut(conn.slot())?
            .as_mut()
            .filter(|link| link.conn == conn)
    }

    fn insert(&mut self, role: Role) -> Conn {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.generations.push(0);
            self.links.push(None);
            self.links.len() - 1
        });
        let conn = Conn::new(
            u32::try_from(slot).unwrap_or(u32::MAX),
            self.generations[slot],
        );
        self.created += 1;
        self.links[slot] = Some(Link {
            conn,
            role,
            number: self.created,
            since: self.now,
            last_received: self.now,
            grace_until: None,
            input: Vec::new(),
            skipping: false,
            unprocessed: Vec::new(),
            out: Vec::new(),
            messages: 0,
            valid: false,
            watching: false,
            paused: false,
            finished: false,
        });
        conn
    }

    fn push(&mut self, conn: Conn, bytes: &[u8]) {
        let interleave = self.is(Fault::Interleave);
        let Some(link) = self.at_mut(conn) else {
            return;
        };
        let first = link.out.is_empty();
        if interleave && link.role != Role::Master {
            link.out.splice(0..0, bytes.iter().copied());
        } else {
            link.out.extend_from_slice(bytes);
        }
        if first {
            self.actions.push_back(Action::Send(conn));
        }
    }

    fn dial(&mut self, peer: u32) {
        self.peers[peer as usize].redial = None;
        let conn = self.insert(Role::Dialling(peer));
        self.counters.dials += 1;
        self.actions.push_back(Action::Dial {
            conn,
            to: RemoteId(peer),
        });
    }

    fn redial_later(&mut self, peer: u32) {
        if peer < self.config.id && !self.links_closed {
            let entry = &mut self.peers[peer as usize];
            entry.redial = Some(self.now + entry.backoff);
            entry.backoff = entry.backoff.times(2).min(self.config.times.backoff_max);
        }
    }

    /// Ends a connection; `gone` is whether the driver already knows.
    fn end(&mut self, conn: Conn, reason: CloseReason, gone: bool) {
        if self.at(conn).is_none() {
            return;
        }
        let slot = conn.slot();
        let Some(link) = self.links[slot].take() else {
            return;
        };
        self.generations[slot] += 1;
        self.counters.closes[reason as usize] += 1;
        if gone {
            self.free.push(slot);
        } else {
            self.actions.push_back(Action::Close(conn));
        }
        match link.role {
            Role::Peer(peer) => self.down(peer, &link, reason),
            Role::Replaced(peer) => {
                if self.is(Fault::OldCloseEndsNew)
                    && let Some(present) = self.peers[peer as usize].link
                {
                    self.end(present, reason, false);
                }
            }
            Role::Dialling(peer) | Role::Outbound(peer) => {
                self.emit(NodeEvent::Closed {
                    conn,
                    peer: None,
                    reason,
                });
                self.redial_later(peer);
            }
            Role::Inbound | Role::Master => self.emit(NodeEvent::Closed {
                conn,
                peer: None,
                reason,
            }),
        }
        self.unblock();
    }

    fn down(&mut self, peer: u32, link: &Link, reason: CloseReason) {
        self.peers[peer as usize].link = None;
        self.order.retain(|id| *id != peer);
        if self.now.since(link.since) >= SETTLED {
            self.peers[peer as usize].backoff = self.config.times.backoff_min;
        }
        let silence = self.now.since(link.last_received);
        self.emit(NodeEvent::Down {
            peer,
            conn: link.conn,
            reason,
            silence,
        });
        self.send_to_watchers(&format!("down {peer}\n"));
        self.redial_later(peer);
    }

    /// For faults: ends a link's session, but keeps the link open.
    fn replace(&mut self, peer: u32, conn: Conn, reason: CloseReason) {
        if let Some(old) = self.links[conn.slot()].take() {
            self.down(peer, &old, reason);
            let role = Role::Replaced(peer);
            self.links[conn.slot()] = Some(Link { role, ..old });
        }
    }

    fn end_where(&mut self, reason: CloseReason, which: impl Fn(&Link) -> bool) {
        for conn in self.conns(which) {
            self.end(conn, reason, false);
        }
    }

    fn leave(&mut self, reason: CloseReason, which: impl Fn(&Link) -> bool) {
        self.links_closed = true;
        self.peers.iter_mut().for_each(|peer| peer.redial = None);
        self.end_where(reason, |link| link.role != Role::Master && which(link));
    }

    fn suspicion_deadline(&self, link: &Link) -> Instant {
        let from = if self.is(Fault::SilenceSinceConnect) {
            link.since
        } else {
            link.last_received
        };
        let at = from + self.config.times.suspicion;
        link.grace_until.map_or(at, |until| until.max(at))
    }

    fn greeting_deadline(&self, link: &Link) -> Instant {
        let at = link.since + self.config.times.greeting;
        link.grace_until.map_or(at, |until| until.max(at))
    }

    /// Returns the deadline of a link, and the reason to close it then.
    fn due(&self, link: &Link) -> Option<(Instant, CloseReason)> {
        let times = &self.config.times;
        match link.role {
            Role::Peer(_) | Role::Replaced(_) => {
                Some((self.suspicion_deadline(link), CloseReason::Silent))
            }
            Role::Outbound(_) | Role::Inbound => {
                Some((self.greeting_deadline(link), CloseReason::NoGreeting))
            }
            Role::Dialling(_) => Some((link.since + times.dial, CloseReason::DialTimeout)),
            Role::Master => None,
        }
    }

    fn heartbeat(&mut self) {
        self.next_heartbeat = Some(self.now + self.config.times.heartbeat);
        let last = self.texts.iter().rfind(|(id, _)| *id == self.config.id);
        let line = match last {
            Some((_, text)) if self.is(Fault::ResendLast) => self.msg(text),
            Some(_) | None => self.ping(),
        };
        if self.is(Fault::SlowPeerBlocksAll) {
            let conns = self.listeners();
            self.backlog.push_back((conns, line));
            return self.unblock();
        }
        let eager = self.is(Fault::Interleave);
        let free =
            |link: &Link| matches!(link.role, Role::Peer(_)) && (eager || link.out.is_empty());
        self.conns(free)
            .into_iter()
            .for_each(|conn| self.push(conn, &line));
        if self.is(Fault::DialsTwice) {
            let up = (0..self.config.id).filter(|id| self.peers[*id as usize].link.is_some());
            up.collect::<Vec<_>>()
                .into_iter()
                .for_each(|id| self.dial(id));
        }
    }

    fn finish(&mut self) {
        self.leave(CloseReason::Ending, |_| true);
        self.end_where(CloseReason::Ending, |_| true);
        self.actions.push_back(Action::Halt(Halt::Done));
        self.halted = true;
    }

    fn settle(&mut self) {
        if self.ending.is_some() && !self.halted && self.all().all(|link| link.out.is_empty()) {
            self.finish();
        }
        if !self.halted {
            self.update_listeners();
        }
    }

    fn is_full(&self, listener: ListenerId) -> bool {
        let limits = &self.config.limits;
        let count = |role: Role| self.all().filter(|link| link.role == role).count();
        match listener {
            LINKS => count(Role::Inbound) >= limits.unidentified,
            _ => count(Role::Master) >= limits.masters + limits.unidentified,
        }
    }

    /// Tells the driver at which listeners to accept.
    fn update_listeners(&mut self) {
        for listener in [LINKS, MASTERS] {
            let index = usize::from(listener.0);
            let full = self.is_full(listener) && !self.is(Fault::RefusesMasters);
            let accept_paused =
                self.ending.is_some() || self.accept_paused_until[index].is_some() || full;
            if std::mem::replace(&mut self.accept_paused[index], accept_paused) != accept_paused {
                self.actions.push_back(if accept_paused {
                    Action::PauseAccept(listener)
                } else {
                    Action::ResumeAccept(listener)
                });
            }
        }
    }
}
