//! One server with the test as its driver, which controls every connection and records every
//! action. Each call checks the server's side of the contract; the tests may violate the driver's.

use chatroom_chat::*;
use chatroom_machine::*;
use std::collections::{BTreeMap, BTreeSet};

pub struct Solo {
    pub server: Checked<ChatServer>,
    pub now: Instant,
    pub open: BTreeSet<Conn>,
    /// The pending dials by remote id.
    pub dials: BTreeMap<u32, Conn>,
    pub paused: BTreeSet<Conn>,
    pub paused_listeners: BTreeSet<ListenerId>,
    pub closed: Vec<Conn>,
    pub events: Vec<NodeEvent>,
    pub halt: Option<Halt>,
}

impl Solo {
    pub fn new(config: Config) -> Self {
        let server = ChatServer::new(config).expect("a valid configuration");
        let checks = Checks::thorough().panicking().only(Side::Machine);
        Self {
            server: Checked::new(server, checks),
            now: Instant::ZERO,
            open: BTreeSet::new(),
            dials: BTreeMap::new(),
            paused: BTreeSet::new(),
            paused_listeners: BTreeSet::new(),
            closed: vec![],
            events: vec![],
            halt: None,
        }
    }

    /// Starts a server with the default configuration.
    pub fn start(id: u32, servers: u32) -> Self {
        Self::with(Config::new(id, servers))
    }

    pub fn with(config: Config) -> Self {
        let mut solo = Self::new(config);
        solo.server.handle_start(solo.now);
        solo.drain();
        solo
    }

    /// Drains and applies the server's actions.
    pub fn drain(&mut self) {
        while let Some(action) = self.server.poll() {
            match action {
                Action::Dial { conn, to } => {
                    self.open.insert(conn);
                    assert!(
                        self.dials.insert(to.0, conn).is_none(),
                        "two dials of {to:?}"
                    );
                }
                Action::Send(_) => {}
                Action::Pause(conn) => {
                    self.paused.insert(conn);
                }
                Action::Resume(conn) => {
                    self.paused.remove(&conn);
                }
                Action::Close(conn) => {
                    self.forget(conn);
                    self.closed.push(conn);
                }
                Action::Store(_) | Action::Discard { .. } => panic!("a chat has no volumes"),
                Action::PauseAccept(listener) => {
                    self.paused_listeners.insert(listener);
                }
                Action::ResumeAccept(listener) => {
                    self.paused_listeners.remove(&listener);
                }
                Action::Event(event) => self.events.push(event),
                Action::Halt(halt) => self.halt = Some(halt),
            }
        }
    }

    fn forget(&mut self, conn: Conn) {
        self.open.remove(&conn);
        self.paused.remove(&conn);
        self.dials.retain(|_, c| *c != conn);
    }

    /// Calls `handle_timeout` and drains.
    pub fn tick(&mut self) {
        self.server.handle_timeout(self.now);
        self.drain();
    }

    /// Advances the clock to `to`, handling each timeout at its exact time.
    pub fn advance_to(&mut self, to: Instant) {
        while let Some(next) = self.server.poll_timeout().filter(|t| t.at <= to) {
            self.now = self.now.max(next.at);
            self.tick();
        }
        self.now = to;
    }

    pub fn advance(&mut self, duration: Duration) {
        self.advance_to(self.now + duration);
    }

    /// Handles the timeouts that are due now.
    pub fn handle_due_timeouts(&mut self) {
        self.advance_to(self.now);
    }

    pub fn try_accept(&mut self, listener: ListenerId) -> Result<Conn, Refused> {
        self.try_accept_from(listener, Incoming::default())
    }

    pub fn try_accept_from(
        &mut self,
        listener: ListenerId,
        remote: Incoming,
    ) -> Result<Conn, Refused> {
        let conn = self.server.handle_accepted(self.now, listener, remote);
        if let Ok(conn) = conn {
            self.open.insert(conn);
        }
        self.drain();
        conn
    }

    /// Accepts a connection from `source`.
    pub fn accept_from(&mut self, listener: ListenerId, source: u128) -> Conn {
        let remote = Incoming {
            source,
            gone: false,
        };
        self.try_accept_from(listener, remote).expect("accepted")
    }

    pub fn accept(&mut self, listener: ListenerId) -> Conn {
        self.try_accept(listener).expect("accepted")
    }

    pub fn client(&mut self) -> Conn {
        self.accept(MASTERS)
    }

    /// Starts a session with a peer of a higher id.
    pub fn peer(&mut self, id: u32) -> Conn {
        let conn = self.accept(LINKS);
        self.bytes(conn, format!("ping {id}\n").as_bytes());
        self.read(conn);
        conn
    }

    /// Completes the pending dial of `peer`.
    pub fn connected(&mut self, peer: u32) -> Conn {
        let conn = self.dials.remove(&peer).expect("a dial is under way");
        self.server
            .handle_dialled(self.now, conn, Dialled::Connected)
            .expect("being dialled");
        self.drain();
        conn
    }

    pub fn dial_fails(&mut self, peer: u32) {
        let conn = self.dials.remove(&peer).expect("a dial is under way");
        self.open.remove(&conn);
        self.server
            .handle_dialled(self.now, conn, Dialled::Failed)
            .expect("being dialled");
        self.drain();
    }

    pub fn bytes(&mut self, conn: Conn, bytes: &[u8]) {
        self.server
            .handle_bytes(self.now, conn, bytes)
            .expect("open");
        self.drain();
    }

    /// Takes at most `most` of the bytes pending on `conn`.
    pub fn take(&mut self, conn: Conn, most: usize) -> Vec<u8> {
        let mut out = vec![];
        while out.len() < most {
            let taken = gather(&self.server, conn, most - out.len()).into_owned();
            if taken.is_empty() {
                break;
            }
            self.server
                .handle_sent(self.now, conn, taken.len())
                .expect("pending");
            out.extend(taken);
            assert!(out.len() <= 1 << 24, "replies without end");
            self.drain();
        }
        out
    }

    /// Takes all bytes pending on `conn`.
    pub fn read(&mut self, conn: Conn) -> String {
        String::from_utf8(self.take(conn, usize::MAX)).expect("UTF-8")
    }

    /// Sends a client's line and returns the reply.
    pub fn ask(&mut self, conn: Conn, line: &str) -> String {
        self.bytes(conn, format!("{line}\n").as_bytes());
        self.read(conn)
    }

    pub fn disconnect(&mut self, conn: Conn, disconnect: Disconnect) {
        if disconnect == Disconnect::Broken {
            self.forget(conn);
        }
        self.server
            .handle_disconnected(self.now, conn, disconnect)
            .expect("open");
        self.drain();
    }

    /// Returns why `conn` ended; `None` while it is open.
    pub fn reason(&self, of: Conn) -> Option<CloseReason> {
        self.events.iter().find_map(|event| match *event {
            NodeEvent::Down { conn, reason, .. } | NodeEvent::Closed { conn, reason, .. }
                if conn == of =>
            {
                Some(reason)
            }
            NodeEvent::Down { .. }
            | NodeEvent::Closed { .. }
            | NodeEvent::Up { .. }
            | NodeEvent::Protocol(ChatEvent::Delivered { .. })
            | NodeEvent::Skipped { .. }
            | NodeEvent::Incompatible { .. }
            | NodeEvent::StreamStarted { .. }
            | NodeEvent::Resized { .. }
            | NodeEvent::AcceptFailed { .. }
            | NodeEvent::Protocol(ChatEvent::LogFull { .. })
            | NodeEvent::Protocol(ChatEvent::Gap { .. })
            | NodeEvent::Ending => None,
        })
    }

    pub fn log(&self) -> String {
        String::from_utf8(self.server.protocol().log()).expect("UTF-8")
    }
}
