//! The state of the checker: incarnations with their broadcasts and logs, and links with their
//! sessions.
//!
//! A *link* is a connection, and its *session* is the time during which a server considers the peer
//! on it to be up.

use super::client::{ClientState, WatchEvent};
use super::inbox::Inbox;
use chatroom_core::{HEARTBEAT, SUSPICION};
use chatroom_machine::{Conn, Duration, Instant};
use chatroom_sim::names::{Host, Incarnation, Peer};
use chatroom_sim::observer::Ending;
use std::collections::VecDeque;

/// A broadcast of an incarnation, stored at the index of its number.
#[derive(Clone, Debug)]
pub(super) struct Broadcast {
    pub(super) text: Box<str>,
    pub(super) at: Instant,
    pub(super) step: u64,
    /// The number of sessions on which it was sent, and on which it arrived.
    pub(super) sessions: u32,
    pub(super) arrived: u32,
    /// The size of the incarnation's broadcasts up to and including this one, in bytes.
    pub(super) end: u64,
}

/// How far one server process has got in receiving the broadcasts of another.
#[derive(Clone, Debug)]
pub(super) struct Position {
    /// The incarnation number of the sender.
    pub(super) incarnation: u32,
    /// The number of the next broadcast.
    pub(super) number: u64,
    /// A lower bound for the last position that the sender had seen acknowledged when the link
    /// broke.
    pub(super) known: u64,
    /// Earlier positions and when each was reached: the latest one older than
    /// [`Position::UNACKNOWLEDGED`], and all after it.
    history: VecDeque<(Instant, u64)>,
    /// When their last link broke, until another one resumes.
    broke_at: Option<Instant>,
}

impl Position {
    /// When a link breaks, the other incarnation may not know yet of positions reached within this
    /// time: one heartbeat until they are acknowledged, the suspicion timeout during which a broken
    /// link still seems intact, and one more heartbeat for clock drift and network delay.
    const UNACKNOWLEDGED: Duration =
        Duration::from_micros(2 * HEARTBEAT.as_micros() + SUSPICION.as_micros());

    pub(super) fn new(incarnation: u32, number: u64, now: Instant) -> Self {
        Self {
            incarnation,
            number,
            known: number,
            history: VecDeque::from([(now, number)]),
            broke_at: None,
        }
    }

    pub(super) fn set(&mut self, now: Instant, number: u64) {
        self.number = number;
        self.history.push_back((now, number));
        while self
            .history
            .get(1)
            .is_some_and(|next| next.0 + Self::UNACKNOWLEDGED < now)
        {
            self.history.pop_front();
        }
    }

    /// Accounts for a pause of this incarnation, during which it acknowledged nothing.
    pub(super) fn handle_pause(&mut self, span: Duration) {
        self.history
            .iter_mut()
            .for_each(|next| next.0 = next.0 + span);
    }

    /// Accounts for the time without a link, in which nothing was acknowledged either.
    pub(super) fn end_outage(&mut self, now: Instant) {
        if let Some(since) = self.broke_at.take() {
            self.handle_pause(now.since(since));
        }
    }

    pub(super) fn handle_disconnect(&mut self, now: Instant) {
        self.end_outage(now);
        self.broke_at = Some(now);
        let old = |next: &&(Instant, u64)| next.0 + Self::UNACKNOWLEDGED < now;
        let last = self.history.iter().take_while(old).last();
        let known = last
            .or(self.history.front())
            .map_or(self.number, |next| next.1);
        self.known = known.max(self.known);
    }
}

/// One incarnation of a server.
#[derive(Clone, Debug)]
pub(super) struct IncarnationState {
    pub(super) who: Incarnation,
    pub(super) started_at: Instant,
    pub(super) ended: Option<Ending>,
    pub(super) broadcasts: Vec<Broadcast>,
    /// The log as `get` returns it.
    pub(super) log: Vec<u8>,
    /// The end of each entry in `log`.
    pub(super) ends: Vec<usize>,
    /// By server: which of its broadcasts are in the log.
    pub(super) inboxes: Vec<Inbox>,
    /// By server: the link of the current session.
    pub(super) up: Vec<Option<usize>>,
    /// Every set of live servers so far, as bit masks, the latest last.
    pub(super) alive: Vec<u64>,
    /// All events that a watching client would have received, even if none was connected.
    pub(super) watch_events: Vec<WatchEvent>,
    /// The open links of its clients.
    pub(super) clients: Vec<usize>,
    /// Messages whose broadcast was attributed to the wrong one of several clients; one more
    /// broadcast of each is expected, from another client.
    pub(super) misattributed: Vec<Box<str>>,
    /// Whether the server has begun to shut down.
    pub(super) shutting_down: bool,
    pub(super) log_was_full: bool,
    /// For each peer: how many of its messages this server reported as dropped because the log was
    /// full.
    pub(super) missed: Vec<u64>,
    pub(super) deliveries: u64,
    /// For each peer: this server's position in the peer's broadcasts, once it has reported where
    /// the stream resumes.
    pub(super) positions: Vec<Option<Position>>,
    /// The number of peers' broadcasts that this server reported as lost.
    pub(super) lost: u64,
    /// The total size of this server's broadcasts as sent on each link, in bytes.
    pub(super) broadcast_bytes: u64,
    /// By server: the link of the latest session, even if that has ended.
    pub(super) latest_link: Vec<Option<usize>>,
    pub(super) paused_at: Instant,
    pub(super) resumed_at: Instant,
}

impl IncarnationState {
    pub(super) fn new(who: Incarnation, started_at: Instant, hosts: usize) -> Self {
        Self {
            who,
            started_at,
            ended: None,
            broadcasts: Vec::new(),
            log: Vec::new(),
            ends: Vec::new(),
            inboxes: vec![Inbox::new(); hosts],
            up: vec![None; hosts],
            alive: vec![1 << who.host.index()],
            watch_events: Vec::new(),
            clients: Vec::new(),
            misattributed: Vec::new(),
            shutting_down: false,
            log_was_full: false,
            missed: vec![0; hosts],
            deliveries: 0,
            positions: vec![None; hosts],
            lost: 0,
            broadcast_bytes: 0,
            latest_link: vec![None; hosts],
            paused_at: started_at,
            resumed_at: started_at,
        }
    }

    pub(super) fn append(&mut self, text: &str) {
        if !self.ends.is_empty() {
            self.log.push(b',');
        }
        self.log.extend_from_slice(text.as_bytes());
        self.ends.push(self.log.len());
    }

    pub(super) fn set_up(&mut self, peer: usize, link: Option<usize>) {
        self.up[peer] = link;
        let now = self.alive.last().copied().unwrap_or(0);
        // A change always inverts the peer's bit.
        self.alive.push(now ^ 1 << peer);
    }
}

/// One side's view of a link.
#[derive(Clone, Debug, Default)]
pub(super) struct Side {
    pub(super) who: Option<Incarnation>,
    /// The number of this side's first broadcast in the session, and the step in which the session
    /// began.
    pub(super) first: Option<(u64, u64)>,
    pub(super) up: bool,
    /// The number of messages from the other side that this side delivered.
    pub(super) delivered: u64,
    /// When this side last received bytes, or reported its peer as up.
    pub(super) last_received: Instant,
    /// When it last received more than heartbeats at once, or reported its peer as up.
    pub(super) last_busy: Instant,
    /// The number of bytes that this side has received and sent since the link was opened.
    pub(super) received: u64,
    pub(super) sent: u64,
    /// Whether the last bytes received ended within a line.
    pub(super) within_line: bool,
    /// The size of its incarnation's broadcasts before the first one due on this link, in bytes.
    pub(super) base: u64,
}

/// A link, stored at the index of its number in the run. Side 0 dialled.
#[derive(Clone, Debug, Default)]
pub(super) struct Link {
    pub(super) sides: [Side; 2],
    /// The host that was dialled.
    pub(super) target: Option<Host>,
    /// Whether its session began while its servers disagreed on who is in the grid, or soon after.
    pub(super) size_disputed: bool,
    /// The client at side 0, if the link is a client's.
    pub(super) client: Option<Box<ClientState>>,
    /// How many bytes the client has sent. The next two fields say when it last sent any, and how
    /// many the server was handed.
    pub(super) client_sent: u64,
    pub(super) client_sent_at: Instant,
    pub(super) server_received: u64,
    /// Whether an earlier session of the same incarnations carried messages.
    pub(super) had_messages_before: bool,
}

/// The link that each connection handle of a host's current machine stands for.
#[derive(Clone, Debug, Default)]
pub(super) struct Handles(Vec<Option<(Conn, usize, usize)>>);

impl Handles {
    pub(super) fn set(&mut self, conn: Conn, link: usize, side: usize) {
        if self.0.len() <= conn.slot() {
            self.0.resize(conn.slot() + 1, None);
        }
        self.0[conn.slot()] = Some((conn, link, side));
    }

    pub(super) fn get(&self, conn: Conn) -> Option<(usize, usize)> {
        let (held, link, side) = self.0.get(conn.slot()).copied().flatten()?;
        (held == conn).then_some((link, side))
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

/// Returns the incarnation at the other end, or `None` for a client.
pub(super) const fn host_of(peer: Peer) -> Option<Incarnation> {
    match peer {
        Peer::Host(who) => Some(who),
        Peer::Client(_) => None,
    }
}
