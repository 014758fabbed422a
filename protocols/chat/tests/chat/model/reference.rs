//! The expected behaviour of one server, derived from the contract alone and kept as simple as
//! possible: no slabs, offsets or timers, and full copies of everything.

mod clients;

use chatroom_core::{CloseReason, Limits};
use chatroom_machine::{Conn, Duration, Instant};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Role {
    Dialling(u32),
    Dialled(u32),
    Unidentified,
    /// It named this peer, which is up on another link.
    Contender(u32),
    Peer(u32),
}

#[derive(Debug)]
struct Link {
    role: Role,
    order: usize,
    since: Instant,
    heard: Instant,
    grace_until: Option<Instant>,
    rest: Vec<u8>,
    /// Bytes received while it contends.
    buffered: Vec<u8>,
}

#[derive(Debug)]
struct Client {
    order: usize,
    since: Instant,
    heard: Instant,
    busy: Instant,
    rest: Vec<u8>,
    watches: bool,
    has_slot: bool,
    /// While it waits for a connection slot: its position in the queue, and when it is refused.
    waits: Option<(usize, Instant)>,
    unprocessed: Vec<u8>,
    finished: bool,
    dismissed: bool,
}

/// The kinds of deadlines, in the order in which those due at the same time are handled.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Due {
    Silent(Conn),
    NoGreeting(Conn),
    Contest(u32, Conn),
    DialTimeout(Conn),
    Dial,
    Heartbeat,
    Evict,
    Slot,
    Gap,
}

/// An expected line on a connection. The wording of errors is not compared.
#[derive(Debug, PartialEq, Eq, Clone)]
pub(crate) enum Output {
    Line(String),
    Error,
}

enum Parsed {
    Ping(u32),
    Msg(u32, String),
    Unknown,
}

pub(crate) struct Reference {
    id: u32,
    servers: u32,
    pub(crate) log: Vec<String>,
    links: BTreeMap<Conn, Link>,
    /// The order of the latest link that named each peer.
    latest: BTreeMap<u32, usize>,
    clients: BTreeMap<Conn, Client>,
    made: usize,
    now: Instant,
    next_heartbeat: Instant,
    /// For each lower id, the longest next pause, and the earliest and latest time of the next
    /// dial.
    pauses: BTreeMap<u32, (u64, Option<(Instant, Instant)>)>,
    pub(crate) output: BTreeMap<Conn, Vec<Output>>,
    /// Every line that a watcher was or would have been sent.
    history: Vec<String>,
    pub(crate) ended: BTreeMap<Conn, CloseReason>,
    /// Connections that close once everything queued for them was read.
    closing: BTreeMap<Conn, CloseReason>,
    limits: Limits,
    log_limit: u64,
    /// When connection slots are next assigned.
    slot_at: Option<Instant>,
    /// Dropped messages not announced yet, by peer, in the order of each peer's first.
    gaps: Vec<(u32, u64)>,
    gap_at: Option<Instant>,
    pub(crate) missed: u64,
    pub(crate) crashed: bool,
}

const HEARTBEAT: Duration = Duration::from_millis(450);
const SUSPICION: Duration = Duration::from_millis(900);
const GREETING: Duration = Duration::from_millis(650);
const DIAL: Duration = Duration::from_millis(400);
const SETTLED: Duration = Duration::from_millis(250);
const OVERDUE: Duration = Duration::from_millis(600);
const GRACE: Duration = Duration::from_millis(10);
const IDLE: Duration = Duration::from_millis(10_000);
const PLACE_TIMEOUT: Duration = Duration::from_millis(500);
const GAP_INTERVAL: Duration = Duration::from_millis(500);
const AWAY: Duration = Duration::from_millis(500);

impl Reference {
    pub(crate) fn new(id: u32, servers: u32, limits: Limits, log_limit: u64) -> Self {
        let at_once = Some((Instant::ZERO, Instant::ZERO));
        Self {
            id,
            servers,
            log: vec![],
            links: BTreeMap::new(),
            latest: BTreeMap::new(),
            clients: BTreeMap::new(),
            made: 0,
            now: Instant::ZERO,
            next_heartbeat: Instant::ZERO + HEARTBEAT,
            pauses: (0..id).map(|p| (p, (10_000, at_once))).collect(),
            output: BTreeMap::new(),
            history: vec![],
            ended: BTreeMap::new(),
            closing: BTreeMap::new(),
            limits,
            log_limit,
            slot_at: None,
            gaps: vec![],
            gap_at: None,
            missed: 0,
            crashed: false,
        }
    }

    pub(crate) fn alive(&self) -> Vec<u32> {
        let peers = self.links.values().filter_map(|link| match link.role {
            Role::Peer(peer) => Some(peer),
            Role::Dialling(_) | Role::Dialled(_) | Role::Unidentified | Role::Contender(_) => None,
        });
        let ids: BTreeSet<u32> = peers.chain([self.id]).collect();
        ids.into_iter().collect()
    }

    fn send_line(&mut self, conn: Conn, line: String) {
        self.output
            .entry(conn)
            .or_default()
            .push(Output::Line(line));
    }

    fn notify_watchers(&mut self, line: &str) {
        self.history.push(line.to_string());
        let watchers: Vec<Conn> = self
            .clients
            .iter()
            .filter(|m| m.1.watches)
            .map(|m| *m.0)
            .collect();
        for conn in watchers {
            self.send_line(conn, line.to_string());
        }
    }

    fn insert(&mut self, conn: Conn, role: Role, at: Instant) {
        self.made += 1;
        let link = Link {
            role,
            order: self.made,
            since: at,
            heard: at,
            grace_until: None,
            rest: vec![],
            buffered: vec![],
        };
        assert!(self.links.insert(conn, link).is_none());
    }

    pub(crate) fn accepted(&mut self, conn: Conn) {
        self.insert(conn, Role::Unidentified, self.now);
    }

    /// Handles a dial by the server, which must be due.
    fn dials(&mut self, peer: u32, conn: Conn, at: Instant, away: bool) {
        let pause = self
            .pauses
            .get_mut(&peer)
            .expect("only ids below are dialled");
        let (from, to) = pause.1.take().expect("no second dial of a peer");
        assert!(
            from <= at && (at <= to || away),
            "dialled at {at}, due {from} to {to}"
        );
        self.insert(conn, Role::Dialling(peer), at);
    }

    pub(crate) fn dialled(&mut self, conn: Conn, connected: bool) {
        let Role::Dialling(peer) = self.links[&conn].role else {
            panic!("not dialling");
        };
        if connected {
            let now = self.now;
            let link = self.links.get_mut(&conn).expect("open");
            link.role = Role::Dialled(peer);
            link.since = now;
            self.send_line(conn, format!("ping {}", self.id));
        } else {
            self.end(conn, CloseReason::Refused);
        }
    }

    pub(crate) fn end(&mut self, conn: Conn, reason: CloseReason) {
        self.output.remove(&conn);
        self.closing.remove(&conn);
        self.ended.insert(conn, reason);
        if self.clients.remove(&conn).is_some() {
            return;
        }
        let link = self.links.remove(&conn).expect("open");
        let peer = match link.role {
            Role::Unidentified | Role::Contender(_) => return,
            Role::Dialling(peer) | Role::Dialled(peer) | Role::Peer(peer) => peer,
        };
        let was_up = link.role == Role::Peer(peer);
        if was_up {
            self.notify_watchers(&format!("down {peer}"));
        }
        if let Some((bound, due)) = self.pauses.get_mut(&peer) {
            let settled = self.now.since(link.since) >= SETTLED;
            if was_up && settled {
                *bound = 10_000;
            }
            let most = if was_up && !settled { 400_000 } else { 80_000 };
            let us = Duration::from_micros;
            let pause = (*bound).min(most);
            *due = Some((self.now + us(pause.div_ceil(2)), self.now + us(pause)));
            *bound = (*bound * 2).min(most);
        }
        if was_up && let Some(contender) = self.first_contender(peer) {
            let link = self.links.get_mut(&contender).expect("open");
            link.role = Role::Unidentified;
            link.rest = std::mem::take(&mut link.buffered);
            self.link_lines(contender);
        }
    }

    fn link_of(&self, role: Role) -> Option<Conn> {
        self.links.iter().find(|l| l.1.role == role).map(|l| *l.0)
    }

    /// Returns the oldest of the links that contend for a peer.
    fn first_contender(&self, peer: u32) -> Option<Conn> {
        let all = self.links.iter();
        let all = all.filter(|l| l.1.role == Role::Contender(peer));
        all.min_by_key(|l| l.1.order).map(|l| *l.0)
    }

    /// Returns whether the listener for clients, or that for links, is paused.
    pub(crate) fn is_paused(&self, clients: bool) -> bool {
        self.newcomers(clients).len() >= self.limits.unidentified
    }

    /// Returns the order, handle and earliest eviction time of each newcomer, oldest first.
    fn newcomers(&self, clients: bool) -> Vec<(usize, Conn, Option<Instant>)> {
        let by = |since: Instant, heard: Instant| (heard + GRACE).min(since + GREETING);
        let mut all: Vec<_> = if clients {
            let without_slot = self
                .clients
                .iter()
                .filter(|m| !m.1.has_slot && !self.idle(*m.0));
            let at = |m: &Client| match m.waits {
                Some(_) => None,
                // It has a moment to read its last lines, however old it is.
                None if m.dismissed || m.finished => Some(m.heard + GRACE),
                None => Some(by(m.since, m.heard)),
            };
            without_slot.map(|(c, m)| (m.order, *c, at(m))).collect()
        } else {
            let strangers = self
                .links
                .iter()
                .filter(|l| matches!(l.1.role, Role::Unidentified | Role::Contender(_)));
            let at = |l: &Link| Some(by(l.since, l.heard));
            strangers.map(|(c, l)| (l.order, *c, at(l))).collect()
        };
        all.sort_unstable();
        all
    }

    /// Returns whether it lost its connection slot to another client.
    fn idle(&self, conn: Conn) -> bool {
        self.closing.get(&conn) == Some(&CloseReason::Idle)
    }

    /// Returns whether there are lines or closed connections that were not compared yet.
    pub(crate) fn has_output(&self) -> bool {
        !self.output.is_empty() || !self.ended.is_empty()
    }

    /// Called once every queued line was read.
    pub(crate) fn all_read(&mut self) {
        for (conn, reason) in std::mem::take(&mut self.closing) {
            self.end(conn, reason);
        }
        self.settle();
    }

    /// Returns the lines that `bytes` complete.
    fn lines(rest: &mut Vec<u8>, bytes: &[u8]) -> Vec<Vec<u8>> {
        rest.extend_from_slice(bytes);
        let mut lines: Vec<Vec<u8>> = rest.split(|b| *b == b'\n').map(<[u8]>::to_vec).collect();
        *rest = lines.pop().expect("split gives one piece at least");
        lines
    }

    pub(crate) fn link_bytes(&mut self, conn: Conn, bytes: &[u8]) {
        let now = self.now;
        let link = self.links.get_mut(&conn).expect("open");
        link.heard = now;
        if let Role::Contender(_) = link.role {
            link.buffered.extend(bytes);
        } else {
            link.rest.extend(bytes);
            self.link_lines(conn);
        }
        if let Some(link) = self.links.get_mut(&conn)
            && let Role::Peer(_) = link.role
        {
            link.grace_until = None;
        }
        self.settle();
    }

    fn link_lines(&mut self, conn: Conn) {
        while let Some(link) = self.links.get_mut(&conn)
            && let Some(end) = link.rest.iter().position(|b| *b == b'\n')
        {
            let line: Vec<u8> = link.rest[..end].to_vec();
            if let Some(peer) = self.contends(conn, &line) {
                return self.contend(conn, peer);
            }
            self.links.get_mut(&conn).expect("open").rest.drain(..=end);
            if let Err(reason) = self.link_line(conn, &line) {
                return self.end(conn, reason);
            }
        }
    }

    /// Returns the peer that an unidentified link names, if it is up on an earlier link.
    fn contends(&self, conn: Conn, line: &[u8]) -> Option<u32> {
        let link = &self.links[&conn];
        let (Ok(Parsed::Ping(peer) | Parsed::Msg(peer, _)), Role::Unidentified) =
            (self.parse(line), link.role)
        else {
            return None;
        };
        self.link_of(Role::Peer(peer))?;
        (peer > self.id && link.order > self.latest[&peer]).then_some(peer)
    }

    fn contend(&mut self, conn: Conn, peer: u32) {
        let now = self.now;
        let link = self.links.get_mut(&conn).expect("open");
        link.role = Role::Contender(peer);
        link.since = now;
        link.buffered = std::mem::take(&mut link.rest);
    }

    fn number(&self, word: Option<&str>) -> Result<u32, CloseReason> {
        let word = word.ok_or(CloseReason::Malformed)?;
        let canonical = word == "0" || !word.starts_with('0');
        if word.is_empty() || !canonical || word.chars().any(|c| !c.is_ascii_digit()) {
            return Err(CloseReason::Malformed);
        }
        match word.parse::<u32>() {
            Ok(id) if id < self.servers => Ok(id),
            _ => Err(CloseReason::OutsideGrid),
        }
    }

    fn parse(&self, line: &[u8]) -> Result<Parsed, CloseReason> {
        let line = std::str::from_utf8(line).map_err(|_| CloseReason::NotUtf8)?;
        let words: Vec<&str> = line.splitn(3, ' ').collect();
        match words[0] {
            "ping" if words.len() == 3 => Err(CloseReason::Malformed),
            "ping" => Ok(Parsed::Ping(self.number(words.get(1).copied())?)),
            "msg" => match words.get(2) {
                None => Err(CloseReason::Malformed),
                Some(text) => {
                    let sender = self.number(words.get(1).copied())?;
                    if text.is_empty() {
                        return Err(CloseReason::Malformed);
                    }
                    Ok(Parsed::Msg(sender, text.to_string()))
                }
            },
            _ => Ok(Parsed::Unknown),
        }
    }

    fn link_line(&mut self, conn: Conn, line: &[u8]) -> Result<(), CloseReason> {
        let parsed = self.parse(line)?;
        let role = self.links[&conn].role;
        let sender = match (&parsed, role) {
            (Parsed::Unknown, Role::Peer(_)) => return Ok(()),
            (Parsed::Unknown, _) => return Err(CloseReason::NoIdentity),
            (Parsed::Ping(sender) | Parsed::Msg(sender, _), _) => *sender,
        };
        if sender == self.id {
            return Err(CloseReason::OwnId);
        }
        match role {
            Role::Peer(peer) | Role::Dialled(peer) if peer != sender => {
                return Err(CloseReason::OtherId);
            }
            Role::Unidentified if sender < self.id => return Err(CloseReason::ShouldNotDial),
            Role::Peer(_) => {}
            Role::Dialled(_) | Role::Unidentified => self.start_session(conn, role, sender)?,
            Role::Dialling(_) | Role::Contender(_) => panic!("not to be read"),
        }
        if let Parsed::Msg(sender, text) = parsed {
            let missed = self.gaps.iter().position(|g| g.0 == sender);
            if missed.is_none() && self.record(sender, &text) {
                return Ok(());
            }
            let (at, due) = match missed {
                Some(at) => (at, self.now + GAP_INTERVAL),
                None => (self.gaps.len(), self.now),
            };
            if missed.is_none() {
                self.gaps.push((sender, 0));
            }
            self.gaps[at].1 += 1;
            self.missed += 1;
            self.gap_at = Some(self.gap_at.map_or(due, |t| t.min(due)));
        }
        Ok(())
    }

    /// Returns false if the log has no room for `text`.
    fn record(&mut self, sender: u32, text: &str) -> bool {
        let length = self.log.join(",").len() + usize::from(!self.log.is_empty()) + text.len();
        if length as u64 > self.log_limit {
            return false;
        }
        self.log.push(text.to_string());
        self.notify_watchers(&format!("delivered {sender} {text}"));
        true
    }

    fn start_session(&mut self, conn: Conn, role: Role, peer: u32) -> Result<(), CloseReason> {
        let order = self.links[&conn].order;
        let latest = self.latest.entry(peer).or_insert(order);
        if *latest > order {
            return Err(CloseReason::Replaced);
        }
        *latest = order;
        assert_eq!(self.link_of(Role::Peer(peer)), None, "it contends");
        let now = self.now;
        let link = self.links.get_mut(&conn).expect("open");
        link.role = Role::Peer(peer);
        link.since = now;
        if role == Role::Unidentified {
            self.send_line(conn, format!("ping {}", self.id));
        }
        self.notify_watchers(&format!("up {peer}"));
        Ok(())
    }

    /// Returns the next deadline of a link.
    fn deadline(&self, conn: Conn, link: &Link) -> Option<(Instant, Due)> {
        let grace_until = link.grace_until.unwrap_or(Instant::ZERO);
        Some(match link.role {
            Role::Dialling(_) => (link.since + DIAL, Due::DialTimeout(conn)),
            Role::Dialled(_) | Role::Unidentified => (
                (link.since + GREETING).max(grace_until),
                Due::NoGreeting(conn),
            ),
            Role::Contender(peer) => {
                if self.first_contender(peer) != Some(conn) {
                    return None;
                }
                let present = self.link_of(Role::Peer(peer)).expect("else it takes over");
                let present = &self.links[&present];
                let timeout = link.since.max(present.since) + GREETING;
                let at = timeout.min(present.heard + OVERDUE);
                (at, Due::Contest(peer, conn))
            }
            Role::Peer(_) => {
                let began = link.since + Duration::from_micros(1);
                let at = (link.heard + SUSPICION).max(began).max(grace_until);
                (at, Due::Silent(conn))
            }
        })
    }

    /// Returns when a newcomer is closed to make room at a full listener.
    fn evicts_at(&self, clients: bool) -> Option<Instant> {
        let all = self.newcomers(clients);
        let first = all.iter().filter_map(|n| n.2).min();
        first.filter(|_| all.len() >= self.limits.unidentified)
    }

    /// Advances the clock to `to`; `dials` are the dials that the server began meanwhile. If it was
    /// `away`, it was not called until then.
    pub(crate) fn advance(&mut self, to: Instant, dials: &[(u32, Conn, Instant)], away: bool) {
        if away {
            if to.since(self.now) > AWAY {
                for link in self.links.values_mut() {
                    link.grace_until.get_or_insert(to + HEARTBEAT);
                }
            }
            self.now = to;
        }
        let mut dials = dials.iter().peekable();
        let mut sent_heartbeat = false;
        loop {
            let evicts = [false, true].map(|clients| self.evicts_at(clients));
            let links = self.links.iter().filter_map(|(c, l)| self.deadline(*c, l));
            let others = [
                (dials.peek().map(|d| d.2), Due::Dial),
                (Some(self.next_heartbeat), Due::Heartbeat),
                (evicts.into_iter().flatten().min(), Due::Evict),
                (self.slot_at, Due::Slot),
                (self.gap_at, Due::Gap),
            ];
            let others = others.into_iter().filter_map(|(at, due)| Some((at?, due)));
            let due = links.chain(others).filter(|d| d.0 <= to);
            let next = if away {
                // Everything is due at once, ordered by kind.
                due.min_by_key(|d| d.1)
            } else {
                due.min()
            };
            let at = next.map(|n| n.0.max(self.now));
            if at.is_none_or(|at| at > self.now) {
                self.settle();
            }
            let (Some((_, due)), Some(at)) = (next, at) else {
                break;
            };
            self.now = at;
            match due {
                Due::Silent(conn) => self.end(conn, CloseReason::Silent),
                Due::NoGreeting(conn) => self.end(conn, CloseReason::NoGreeting),
                Due::DialTimeout(conn) => self.end(conn, CloseReason::DialTimeout),
                Due::Contest(peer, conn) => {
                    let present = self.link_of(Role::Peer(peer)).expect("it is up");
                    if self.links[&present].heard + OVERDUE > at {
                        self.end(conn, CloseReason::Contested)
                    } else {
                        self.end(present, CloseReason::Replaced)
                    }
                }
                Due::Dial => {
                    let &(peer, conn, at) = dials.next().expect("peeked");
                    self.dials(peer, conn, at, away);
                }
                Due::Heartbeat => {
                    assert!(
                        !std::mem::replace(&mut sent_heartbeat, away),
                        "one is enough"
                    );
                    let peers = self
                        .links
                        .iter()
                        .filter(|l| matches!(l.1.role, Role::Peer(_)));
                    // A peer with queued lines, such as one that was just identified, needs no
                    // heartbeat.
                    let has_output =
                        |conn: &Conn| self.output.get(conn).is_some_and(|t| !t.is_empty());
                    let peers = peers.map(|l| *l.0).filter(|conn| !has_output(conn));
                    for conn in peers.collect::<Vec<_>>() {
                        self.send_line(conn, format!("ping {}", self.id));
                    }
                    self.next_heartbeat = at + HEARTBEAT;
                }
                Due::Evict => {
                    for clients in [false, true] {
                        if self.evicts_at(clients).is_none_or(|t| t > at) {
                            continue;
                        }
                        let all = self.newcomers(clients);
                        let excess = all.len() - self.limits.unidentified / 2;
                        let old = all.into_iter().filter(|n| n.2.is_some_and(|t| t <= at));
                        for (_, conn, _) in old.take(excess) {
                            self.end(conn, CloseReason::Crowded);
                        }
                    }
                }
                Due::Slot => self.assign_slots(),
                Due::Gap => {
                    self.gap_at = None;
                    for at in 0..self.gaps.len() {
                        let count = std::mem::take(&mut self.gaps[at].1);
                        if count > 0 {
                            self.notify_watchers(&format!("gap {} {count}", self.gaps[at].0));
                        }
                    }
                }
            }
        }
        assert_eq!(dials.next(), None);
        self.now = to;
        for (peer, (_, due)) in &self.pauses {
            assert!(
                due.is_none_or(|(_, latest)| latest > to),
                "{peer} was not dialled"
            );
        }
    }
}
