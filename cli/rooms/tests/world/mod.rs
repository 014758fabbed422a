//! A gateway with a simulated grid. [`Checked`] verifies the contract of machines.
#![allow(dead_code, reason = "each test uses a part")]

use chatroom_machine::{
    Action, Checked, Checks, Conn, Dialled, Duration, Halt, Incoming, Instant, Machine, Rights,
    Role,
};
use chatroom_rooms::Time;
use chatroom_rooms::irc::{CLIENTS, Config, Gateway};

/// When the machine falls asleep.
pub(crate) const ASLEEP: Instant = Instant::from_micros(3_600_000_000);
/// When its clock is set back.
pub(crate) const SET_BACK: Instant = Instant::from_micros(7_200_000_000);

/// A gateway, its connection to the grid, and the state of its clients' connections.
pub(crate) struct World {
    pub(crate) gateway: Checked<Gateway>,
    pub(crate) now: Instant,
    pub(crate) grid: Option<Conn>,
    pub(crate) dials: usize,
    pub(crate) closed: Vec<Conn>,
    pub(crate) halt: Option<Halt>,
}

/// The time of day, which jumps by an hour after the machine was asleep, and back later.
fn clock(now: Instant) -> Time {
    let start = Time::parse("2026-12-18T15:32:30.000Z").expect("it is one");
    let is_ahead = (ASLEEP..SET_BACK).contains(&now);
    start.after(now.as_micros() / 1000 + u64::from(is_ahead) * 3_600_000)
}

impl World {
    pub(crate) fn new() -> Self {
        Self::with_history(0, &[])
    }

    /// Starts a gateway at this second, whose server replays these lines.
    pub(crate) fn with_history(second: u64, history: &[String]) -> Self {
        let config = Config { servers: 2, clock };
        let mut world = Self {
            gateway: Checked::new(Gateway::new(config), Checks::thorough().panicking()),
            now: Instant::ZERO + Duration::from_millis(second * 1000),
            grid: None,
            dials: 0,
            closed: Vec::new(),
            halt: None,
        };
        world.gateway.handle_start(world.now);
        world.drain();
        world.connect_to(history);
        world
    }

    pub(crate) fn drain(&mut self) {
        while let Some(action) = self.gateway.poll() {
            match action {
                Action::Dial { conn, .. } => {
                    self.grid = Some(conn);
                    self.dials += 1;
                }
                Action::Close(conn) => self.closed.push(conn),
                Action::Halt(halt) => self.halt = Some(halt),
                Action::Send(_) | Action::Pause(_) | Action::Resume(_) | Action::Event(_) => {}
                Action::PauseAccept(_) | Action::ResumeAccept(_) => {}
                Action::Store(_) | Action::Discard { .. } => panic!("nothing is stored"),
            }
        }
    }

    pub(crate) fn pass(&mut self, millis: u64) {
        let end = self.now + Duration::from_millis(millis);
        while let Some(due) = self.gateway.poll_timeout().filter(|due| due.at <= end) {
            self.now = self.now.max(due.at);
            self.gateway.handle_timeout(self.now);
            self.drain();
        }
        self.now = end;
    }

    pub(crate) fn bytes(&mut self, conn: Conn, text: &str) {
        self.gateway
            .handle_bytes(self.now, conn, text.as_bytes())
            .expect("it is open");
        self.drain();
    }

    /// Takes the output for a connection, as lines.
    pub(crate) fn read(&mut self, conn: Conn) -> Vec<String> {
        let bytes = chatroom_machine::gather(&self.gateway, conn, usize::MAX).into_owned();
        self.gateway
            .handle_sent(self.now, conn, bytes.len())
            .expect("it was pending");
        self.drain();
        let text = String::from_utf8(bytes).expect("it is text");
        text.lines().map(str::to_owned).collect()
    }

    /// Answers the dial as a server of the grid with an empty history.
    pub(crate) fn connect(&mut self) {
        self.connect_to(&[]);
    }

    fn connect_to(&mut self, history: &[String]) {
        let grid = self.grid.expect("it is dialled");
        let connected = self
            .gateway
            .handle_dialled(self.now, grid, Dialled::Connected);
        connected.expect("it is dialled");
        self.drain();
        assert_eq!(self.read(grid), ["watch 10000", "watch", "alive", "codes"]);
        history.iter().for_each(|line| self.receive(line));
        self.bytes(grid, "alive 0,1\n");
    }

    /// Delivers the gateway's broadcasts as `server`. Returns the texts without their times.
    pub(crate) fn deliver(&mut self, server: u32) -> Vec<String> {
        let grid = self.grid.expect("there is a connection");
        let lines = self.read(grid);
        let texts = lines
            .iter()
            .filter_map(|line| line.strip_prefix("broadcast "));
        let texts: Vec<_> = texts.map(str::to_owned).collect();
        for text in &texts {
            self.bytes(grid, &format!("delivered {server} {text}\n"));
        }
        texts.iter().map(|text| text[25..].to_owned()).collect()
    }

    pub(crate) fn receive(&mut self, line: &str) {
        let grid = self.grid.expect("there is a connection");
        self.bytes(grid, &format!("{line}\n"));
    }

    pub(crate) fn accept(&mut self) -> Conn {
        let conn = self
            .gateway
            .handle_accepted(self.now, CLIENTS, Incoming::default());
        self.drain();
        conn.expect("there is room")
    }

    /// Reports the role of a client, as TLS does.
    pub(crate) fn limit(&mut self, conn: Conn, role: Role) {
        let known = self.gateway.handle_rights(self.now, conn, Rights::of(role));
        known.expect("it is open");
    }

    pub(crate) fn sign_in(&mut self, nick: &str, capabilities: &str) -> Conn {
        let conn = self.accept();
        if !capabilities.is_empty() {
            self.bytes(conn, &format!("CAP LS 302\r\nCAP REQ :{capabilities}\r\n"));
        }
        self.bytes(
            conn,
            &format!("NICK {nick}\r\nUSER {nick} 0 * :{nick}\r\nCAP END\r\n"),
        );
        let lines = self.read(conn);
        assert!(
            lines
                .iter()
                .any(|line| line.starts_with(":irc.chatroom 001 ")),
            "{lines:?}"
        );
        conn
    }

    /// Signs in and enters the lobby.
    pub(crate) fn enter(&mut self, nick: &str, capabilities: &str) -> Conn {
        let conn = self.sign_in(nick, capabilities);
        self.request(conn, "JOIN #lobby");
        conn
    }

    pub(crate) fn request(&mut self, conn: Conn, line: &str) -> Vec<String> {
        self.bytes(conn, &format!("{line}\r\n"));
        self.read(conn)
    }

    /// Returns the numeric or the command of each reply to a line.
    pub(crate) fn reply_codes(&mut self, conn: Conn, line: &str) -> Vec<String> {
        let lines = self.request(conn, line);
        let word = |line: String| line.split(' ').nth(1).unwrap_or_default().to_owned();
        lines.into_iter().map(word).collect()
    }
}
