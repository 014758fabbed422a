//! The gateway's state machine, with the connections of its IRC clients and the one to a chat
//! server.
//!
//! The *session* is the gateway's client of the chat, through which all its IRC users speak.

use crate::irc::client::Client;
use crate::irc::conns::Conns;
use crate::irc::relay::RemoteUser;
use crate::irc::times::Times;
use crate::{Person, Session, Text, Time, Verb};
use alloc::borrow::ToOwned;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use chatroom_machine::{
    Action, ApiMisuse, Conn, Dialled, Disconnect, Duration, Event, Halt, Incoming, Instant, Level,
    ListenerId, Machine, Refused, RemoteId, Rights, Timeout,
};
use core::fmt;

/// The listener for IRC clients.
pub const CLIENTS: ListenerId = ListenerId(0);
/// The maximum number of clients. At the limit, a new client replaces the oldest one that has not
/// completed its IRC registration. If there is none, the new client is refused.
pub(crate) const MAX_CLIENTS: usize = 256;

/// The maximum number of unsent bytes per client. A client that exceeds it is disconnected.
const MAX_UNSENT: usize = 1 << 20;
/// The maximum length of a server's line, in bytes. The rest is dropped, which affects no person's
/// message.
const MAX_SERVER_LINE: usize = 64 << 10;
/// The time limit for IRC registration (`NICK` and `USER`), counted from the accept.
const SIGN_IN_TIMEOUT: Duration = Duration::from_millis(30_000);
/// A client is sent a `PING` after this much silence, and is disconnected after `PING_TIMEOUT` of
/// silence in all.
const PING_AFTER: Duration = Duration::from_millis(60_000);
const PING_TIMEOUT: Duration = Duration::from_millis(120_000);
/// The maximum time until the session's timeouts are handled, in milliseconds. While connected, the
/// session asks for an earlier call, unless the wall clock was set back.
const SESSION_TIMEOUT: u64 = 2000;
/// The initial connect timeout. It doubles up to `MAX_DIAL` while no server answers, because all
/// servers may be far away.
const DIAL: Duration = Duration::from_millis(1000);
const MAX_DIAL: Duration = Duration::from_millis(10_000);
/// The pause after a failed dial.
const PAUSE: Duration = Duration::from_millis(100);
/// How long the listener is paused after a failed accept.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// The time limit for a shutdown.
const SHUTDOWN: Duration = Duration::from_millis(1000);

/// The configuration of a gateway.
#[derive(Clone, Debug)]
pub struct Config {
    /// The number of chat servers that the gateway may connect to. Their [`RemoteId`]s are below
    /// this number.
    pub servers: u32,
    /// Returns the time of day at an instant. It may jump, because a driver's clock can stand still
    /// while the machine is asleep, and because the time of day can be corrected.
    pub clock: fn(Instant) -> Time,
}

/// An event of a gateway, for its operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GatewayEvent {
    /// The gateway is connected to this server.
    Connected(RemoteId),
    /// The connection to this server was lost, or the server does not answer.
    Disconnected(RemoteId),
    /// A client completed its IRC registration, with this nick.
    SignedIn(String),
    /// A registered client left: its nick, and the reason.
    Left(String, String),
}

impl fmt::Display for GatewayEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Connected(to) => write!(f, "connected to server {} of the list", to.0 + 1),
            Self::Disconnected(to) => {
                write!(f, "lost the connection to server {} of the list", to.0 + 1)
            }
            Self::SignedIn(who) => write!(f, "{who} signed in"),
            Self::Left(who, why) => write!(f, "{who} left: {}", why.escape_debug()),
        }
    }
}

impl Event for GatewayEvent {
    fn level(&self) -> Level {
        match self {
            Self::Disconnected(_) => Level::Warn,
            Self::Connected(_) | Self::SignedIn(_) | Self::Left(..) => Level::Info,
        }
    }
}

/// The connection to the grid.
#[derive(Debug)]
struct Upstream {
    conn: Conn,
    to: RemoteId,
    is_connected: bool,
    input: Vec<u8>,
    /// The deadline for the dial.
    dial_deadline: Instant,
}

/// An IRC server whose channels are the rooms of a grid.
#[derive(Debug)]
pub struct Gateway {
    config: Config,
    pub(crate) now: Instant,
    /// The time of day at `now`.
    time: Time,
    pub(crate) session: Session,
    pub(crate) conns: Conns,
    pub(crate) clients: BTreeMap<usize, Client>,
    /// The users who are in the chat but not connected through this gateway.
    pub(crate) remote_users: BTreeMap<Person, RemoteUser>,
    /// The times of the lines in the session's history.
    pub(crate) times: Times,
    /// The number of batches opened so far.
    pub(crate) batches: u64,
    grid: Option<Upstream>,
    next_server: RemoteId,
    dial_timeout: Duration,
    dial_at: Option<Instant>,
    accept_at: Option<Instant>,
    started: bool,
    shutdown_deadline: Option<Instant>,
    halted: bool,
}

impl Gateway {
    /// Creates a gateway.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self {
            time: (config.clock)(Instant::ZERO),
            config,
            now: Instant::ZERO,
            session: Session::default(),
            conns: Conns::default(),
            clients: BTreeMap::new(),
            remote_users: BTreeMap::new(),
            times: Times::default(),
            batches: 0,
            grid: None,
            next_server: RemoteId(0),
            dial_timeout: DIAL,
            dial_at: None,
            accept_at: None,
            started: false,
            shutdown_deadline: None,
            halted: false,
        }
    }

    /// Returns the time of day.
    pub(crate) const fn time(&self) -> Time {
        self.time
    }

    fn instant(&self, time: Time) -> Instant {
        let wait = time.millis().saturating_sub(self.time.millis());
        self.now + Duration::from_millis(wait.min(SESSION_TIMEOUT))
    }

    fn set_now(&mut self, now: Instant) {
        self.now = self.now.max(now);
        self.time = (self.config.clock)(self.now);
    }

    pub(crate) fn emit(&mut self, event: GatewayEvent) {
        self.conns.actions.push_back(Action::Event(event));
    }

    fn dial(&mut self) {
        let conn = self.conns.open();
        let to = self.next_server;
        self.next_server = RemoteId((to.0 + 1) % self.config.servers.max(1));
        self.dial_at = None;
        self.conns.actions.push_back(Action::Dial { conn, to });
        self.grid = Some(Upstream {
            conn,
            to,
            is_connected: false,
            input: Vec::new(),
            dial_deadline: self.now + self.dial_timeout,
        });
    }

    /// Closes the connection to the grid and schedules a dial to the next server.
    pub(crate) fn disconnect_grid(&mut self) {
        if let Some(grid) = self.grid.take() {
            self.conns.close(grid.conn);
            self.session.handle_disconnected();
            if grid.is_connected {
                self.emit(GatewayEvent::Disconnected(grid.to));
            }
            // Replace an established connection at once. After a failed dial, all servers may be
            // down.
            let pause = if grid.is_connected {
                Duration::ZERO
            } else {
                PAUSE
            };
            self.dial_at = Some(self.now + pause);
        }
    }

    fn handle_grid_bytes(&mut self, bytes: &[u8]) {
        for chunk in bytes.split_inclusive(|byte| *byte == b'\n') {
            let Some(grid) = &mut self.grid else {
                return;
            };
            let room = MAX_SERVER_LINE.saturating_sub(grid.input.len());
            let (line, ends) = match chunk.strip_suffix(b"\n") {
                Some(line) => (line, true),
                None => (chunk, false),
            };
            grid.input.extend_from_slice(&line[..line.len().min(room)]);
            if ends {
                let line = core::mem::take(&mut grid.input);
                let line = String::from_utf8_lossy(&line);
                self.session.handle_line(self.time(), &line);
                self.relay();
            }
        }
    }

    /// Handles the lines that a client has sent, up to its rate limit.
    fn handle_input(&mut self, slot: usize) {
        while let Some(client) = self.clients.get_mut(&slot) {
            let conn = client.conn;
            let next = client.next_line(self.now);
            if next.is_some() {
                // Reading pauses while a client is rate-limited, so a buffered line counts as a
                // sign of life.
                client.last_heard = self.now;
                client.pinged = false;
            }
            match next {
                Some(Ok(line)) => self.command(slot, &line),
                Some(Err(())) => {
                    self.reply(slot, "417", ":The line is too long and was ignored");
                }
                None => {
                    let waits = client.resumes_at.is_some();
                    let leaves = client.finished && !waits;
                    self.conns.pause(conn, waits);
                    if leaves {
                        self.quit(slot, "Connection closed");
                    }
                    return;
                }
            }
        }
    }

    /// Disconnects a client.
    pub(crate) fn quit(&mut self, slot: usize, why: &str) {
        let Some(client) = self.clients.remove(&slot) else {
            return;
        };
        if let (Some(nick), true) = (&client.nick, client.registered) {
            let line = format!(":{} QUIT :{why}", self.prefix(&client));
            self.send_to_rooms(client.rooms.iter(), &line);
            if !client.rooms.is_empty() {
                let why = Text::typed(why).into_iter().next();
                // The client is gone even if the message cannot be queued.
                let _ = self.session.perform(self.time(), nick, Verb::Quits(why));
            }
            self.session.forget(nick);
            self.update_nicks(nick);
            self.emit(GatewayEvent::Left(nick.to_string(), why.to_owned()));
        }
        let line = format!("ERROR :Closing link: {why}");
        self.conns.write_line(client.conn, "", &line);
        self.conns.finish(client.conn);
    }

    /// Runs after the gateway has handled an input: disconnects clients that read too slowly, sends
    /// the session's output to the grid, and finishes a shutdown.
    fn finish_call(&mut self) {
        let slow = self.clients.iter();
        let slow = slow.filter(|(_, client)| self.conns.unsent(client.conn) > MAX_UNSENT);
        for (slot, conn) in slow
            .map(|(slot, client)| (*slot, client.conn))
            .collect::<Vec<_>>()
        {
            self.quit(slot, "Send queue exceeded");
            self.conns.close(conn);
        }
        if let Some(grid) = self.grid.as_ref().filter(|grid| grid.is_connected) {
            let output = core::mem::take(self.session.output());
            self.conns.write(grid.conn, &output);
        }
        if let Some(deadline) = self.shutdown_deadline {
            let done = self.conns.count() == 0;
            if (done || deadline <= self.now) && !self.halted {
                self.halted = true;
                let halt = if done { Halt::Done } else { Halt::Unfinished };
                self.conns.actions.push_back(Action::Halt(halt));
            }
        }
    }

    fn client_timeout(client: &Client) -> Instant {
        let silent = match (client.registered, client.pinged) {
            (false, _) => client.since + SIGN_IN_TIMEOUT,
            (true, false) => client.last_heard + PING_AFTER,
            (true, true) => client.last_heard + PING_TIMEOUT,
        };
        client.resumes_at.map_or(silent, |at| at.min(silent))
    }

    fn handle_client_timeout(&mut self, slot: usize) {
        let Some(client) = self.clients.get_mut(&slot) else {
            return;
        };
        if client.resumes_at.is_some_and(|at| at <= self.now) {
            client.resumes_at = None;
            return self.handle_input(slot);
        }
        let why = if !client.registered && client.since + SIGN_IN_TIMEOUT <= self.now {
            "Registration timeout"
        } else if client.registered && client.last_heard + PING_TIMEOUT <= self.now {
            "Ping timeout"
        } else {
            client.pinged = true;
            let conn = client.conn;
            return self.conns.write_line(conn, "", "PING irc.chatroom");
        };
        self.quit(slot, why);
    }

    fn is_grid(&self, conn: Conn) -> bool {
        self.grid.as_ref().is_some_and(|grid| grid.conn == conn)
    }
}

impl Machine for Gateway {
    type Event = GatewayEvent;

    fn handle_start(&mut self, now: Instant) {
        self.set_now(now);
        if !core::mem::replace(&mut self.started, true) && !self.halted {
            self.dial();
        }
    }

    fn handle_accepted(
        &mut self,
        now: Instant,
        _: ListenerId,
        _: Incoming,
    ) -> Result<Conn, Refused> {
        self.set_now(now);
        if self.halted || self.shutdown_deadline.is_some() {
            return Err(Refused);
        }
        if self.clients.len() >= MAX_CLIENTS {
            let new = self.clients.iter().filter(|(_, client)| !client.registered);
            let oldest = new.min_by_key(|(_, client)| client.since);
            let oldest = *oldest.ok_or(Refused)?.0;
            self.quit(oldest, "Too many unregistered clients");
        }
        let conn = self.conns.open();
        self.clients
            .insert(conn.slot(), Client::new(conn, self.now));
        self.finish_call();
        Ok(conn)
    }

    fn handle_rights(&mut self, now: Instant, conn: Conn, rights: Rights) -> Result<(), Refused> {
        self.set_now(now);
        let client = self.clients.get_mut(&conn.slot());
        let client = client.filter(|client| client.conn == conn);
        client.ok_or(Refused)?.rights = Some(rights);
        Ok(())
    }

    fn handle_accept_failed(&mut self, now: Instant, listener: ListenerId) {
        self.set_now(now);
        if !self.halted && self.accept_at.is_none() {
            self.accept_at = Some(self.now + ACCEPT_RETRY);
            self.conns.actions.push_back(Action::PauseAccept(listener));
        }
    }

    fn handle_dialled(
        &mut self,
        now: Instant,
        conn: Conn,
        outcome: Dialled,
    ) -> Result<(), ApiMisuse> {
        self.set_now(now);
        self.conns.check(conn)?;
        let time = self.time();
        match &mut self.grid {
            Some(grid) if grid.conn == conn && !grid.is_connected => match outcome {
                Dialled::Connected => {
                    grid.is_connected = true;
                    self.dial_timeout = DIAL;
                    let to = grid.to;
                    self.session.handle_connected(time);
                    self.emit(GatewayEvent::Connected(to));
                }
                Dialled::Failed => {
                    self.conns.lost(conn);
                    self.disconnect_grid();
                }
            },
            Some(_) | None => return Err(ApiMisuse::WrongState),
        }
        self.finish_call();
        Ok(())
    }

    fn handle_bytes(&mut self, now: Instant, conn: Conn, bytes: &[u8]) -> Result<(), ApiMisuse> {
        self.set_now(now);
        self.conns.check(conn)?;
        if let Some(grid) = self.grid.as_ref().filter(|grid| grid.conn == conn) {
            if !grid.is_connected {
                return Err(ApiMisuse::WrongState);
            }
            self.handle_grid_bytes(bytes);
        } else if let Some(client) = self.clients.get_mut(&conn.slot()) {
            if client.finished {
                return Err(ApiMisuse::WrongState);
            }
            client.last_heard = self.now;
            client.pinged = false;
            client.input.extend_from_slice(bytes);
            self.handle_input(conn.slot());
        }
        self.finish_call();
        Ok(())
    }

    fn handle_sent(&mut self, now: Instant, conn: Conn, count: usize) -> Result<(), ApiMisuse> {
        self.set_now(now);
        self.conns.sent(conn, count)?;
        self.finish_call();
        Ok(())
    }

    fn handle_disconnected(
        &mut self,
        now: Instant,
        conn: Conn,
        loss: Disconnect,
    ) -> Result<(), ApiMisuse> {
        self.set_now(now);
        self.conns.check(conn)?;
        if loss == Disconnect::Broken {
            self.conns.lost(conn);
        }
        if self.is_grid(conn) {
            self.disconnect_grid();
        } else if let Some(client) = self.clients.get_mut(&conn.slot()) {
            if core::mem::replace(&mut client.finished, true) {
                return Err(ApiMisuse::WrongState);
            }
            match loss {
                Disconnect::Finished => self.handle_input(conn.slot()),
                Disconnect::Broken => self.quit(conn.slot(), "Connection lost"),
            }
        }
        self.finish_call();
        Ok(())
    }

    fn handle_timeout(&mut self, now: Instant) {
        self.set_now(now);
        if self.halted || !self.started {
            return;
        }
        self.session.handle_timeout(self.time());
        self.relay();
        if self.dial_at.is_some_and(|at| at <= self.now) {
            self.dial();
        }
        let late = |grid: &Upstream| !grid.is_connected && grid.dial_deadline <= now;
        if self.grid.as_ref().is_some_and(late) {
            self.dial_timeout = self.dial_timeout.times(2).min(MAX_DIAL);
            self.disconnect_grid();
        }
        if self.accept_at.is_some_and(|at| at <= self.now) {
            self.accept_at = None;
            self.conns.actions.push_back(Action::ResumeAccept(CLIENTS));
        }
        let due = self.clients.iter();
        let due = due.filter(|(_, client)| Self::client_timeout(client) <= self.now);
        for slot in due.map(|(slot, _)| *slot).collect::<Vec<_>>() {
            self.handle_client_timeout(slot);
        }
        self.finish_call();
    }

    fn handle_shutdown(&mut self, now: Instant) {
        self.set_now(now);
        if self.shutdown_deadline.is_some() || self.halted {
            return;
        }
        for slot in self.clients.keys().copied().collect::<Vec<_>>() {
            self.quit(slot, "Gateway shutting down");
        }
        self.shutdown_deadline = Some(self.now + SHUTDOWN);
        self.dial_at = None;
        self.finish_call();
        if let Some(grid) = self.grid.take() {
            if grid.is_connected {
                self.conns.finish(grid.conn)
            } else {
                self.conns.close(grid.conn)
            }
        }
        self.finish_call();
    }

    fn poll(&mut self) -> Option<Action<GatewayEvent>> {
        self.conns.poll()
    }

    fn pending(&self, conn: Conn, skip: usize) -> &[u8] {
        if self.halted {
            &[]
        } else {
            self.conns.pending(conn, skip)
        }
    }

    fn poll_timeout(&self) -> Option<Timeout> {
        let timeout = |at, reason| Timeout {
            at,
            reason,
            // Each of these timeouts may find a silent peer.
            suspects_at: Some(at),
        };
        if !self.conns.actions.is_empty() {
            return Some(timeout(self.now, "output"));
        }
        if self.halted || !self.started {
            return None;
        }
        let session = self.session.next_timeout().map(|time| self.instant(time));
        let dialled = self.grid.as_ref().filter(|grid| !grid.is_connected);
        let clients = self.clients.values().map(Self::client_timeout).min();
        [
            session.map(|at| timeout(at, "session")),
            self.dial_at.map(|at| timeout(at, "dial")),
            dialled.map(|grid| timeout(grid.dial_deadline, "dial timeout")),
            self.accept_at.map(|at| timeout(at, "accept again")),
            clients.map(|at| timeout(at, "client")),
            self.shutdown_deadline.map(|at| timeout(at, "shutdown")),
        ]
        .into_iter()
        .flatten()
        .min_by_key(|timeout| timeout.at)
    }
}
