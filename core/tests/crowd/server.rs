//! A server in memory, whose protocol has requests and replies of any size.

use chatroom_core::{
    CloseReason, Config, Context, Limits, MASTERS, NoEvent, Node, Protocol, Receipt,
};
use chatroom_machine::{Action, Conn, Duration, Incoming, Instant, Machine, gather};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

pub(super) const LONGEST: usize = 32 << 10;

/// Answers `get LENGTH PADDING` with a line of that length, all together every millisecond, as a
/// store answers a batch of reads. `wait` is never answered; `jam` and `clear` set `is_full`.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Sizes {
    due: BTreeMap<Conn, VecDeque<usize>>,
    batch_at: Option<Instant>,
    waiting: BTreeSet<Conn>,
    is_full: bool,
    /// The bytes of each open client's requests that have reached the protocol.
    pub(super) received: BTreeMap<Conn, usize>,
}

impl Protocol for Sizes {
    const WORD: &'static str = "sizes";
    const FLUSHES: bool = true;
    const FRAMES: bool = true;
    type Event = NoEvent;
    type Options = ();
    type Command<'a> = &'a str;

    fn new(_: &Config) -> Self {
        Self::default()
    }

    fn longest_command(_: &Limits) -> usize {
        LONGEST
    }

    fn parse<'a>(_: &Limits, line: &'a str) -> Result<&'a str, String> {
        Ok(line)
    }

    fn message(
        &mut self,
        _: &mut Context<'_, NoEvent>,
        _: u32,
        _: Conn,
        _: &[u8],
    ) -> Result<Receipt, CloseReason> {
        Ok(Receipt::Kept)
    }

    fn command(&mut self, cx: &mut Context<'_, NoEvent>, client: Conn, line: &str) {
        *self.received.entry(client).or_default() += line.len() + 1;
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["get", length, ..] => {
                self.due
                    .entry(client)
                    .or_default()
                    .push_back(length.parse().unwrap());
                self.batch_at
                    .get_or_insert(cx.now() + Duration::from_millis(1));
            }
            ["say", text] => cx.publish(&[text.as_bytes(), b"\n"]),
            ["watch"] => cx.subscribe(client),
            ["wait"] => self.waiting.extend([client]),
            ["jam"] => self.is_full = true,
            ["clear"] => self.is_full = false,
            _ => cx.reply(client, b"ok\n"),
        }
    }

    fn next_timeout(&self) -> Option<Instant> {
        self.batch_at
    }

    fn timeout(&mut self, _: &mut Context<'_, NoEvent>) {
        self.batch_at = None;
    }

    fn flush(&mut self, cx: &mut Context<'_, NoEvent>) {
        if self.batch_at.is_some() {
            return;
        }
        self.due.retain(|&client, lengths| {
            while !cx.is_backpressured(client)
                && let Some(length) = lengths.pop_front()
            {
                cx.reply(client, reply(length).as_bytes());
            }
            !lengths.is_empty()
        });
    }

    fn is_full(&self) -> bool {
        self.is_full
    }

    fn owes(&self, client: Conn) -> bool {
        self.due.contains_key(&client) || self.waiting.contains(&client)
    }

    fn client_closed(&mut self, client: Conn) {
        self.due.remove(&client);
        self.received.remove(&client);
    }
}

pub(super) fn reply(length: usize) -> String {
    "r".repeat(length) + "\n"
}

pub(super) struct Server {
    pub(super) node: Node<Sizes>,
    pub(super) now: Instant,
    pub(super) paused: BTreeSet<Conn>,
    pub(super) closed: BTreeSet<Conn>,
}

impl Server {
    pub(super) fn start(mut node: Node<Sizes>) -> Self {
        node.handle_start(Instant::ZERO);
        Self {
            node,
            now: Instant::ZERO,
            paused: BTreeSet::new(),
            closed: BTreeSet::new(),
        }
    }

    pub(super) fn with_budget(bytes: usize) -> Self {
        let node = Node::new(Config::new(0, 1)).unwrap();
        Self::start(node.with_client_memory(bytes).unwrap())
    }

    pub(super) fn drain(&mut self) {
        while let Some(action) = self.node.poll() {
            match action {
                Action::Pause(conn) => assert!(self.paused.insert(conn)),
                Action::Resume(conn) => assert!(self.paused.remove(&conn)),
                Action::Close(conn) => assert!(self.closed.insert(conn)),
                Action::Dial { .. }
                | Action::Send(_)
                | Action::PauseAccept(_)
                | Action::ResumeAccept(_)
                | Action::Store(_)
                | Action::Discard { .. }
                | Action::Event(_)
                | Action::Halt(_) => {}
            }
        }
    }

    pub(super) fn connect(&mut self) -> Conn {
        let conn = self
            .node
            .handle_accepted(self.now, MASTERS, Incoming::default());
        self.drain();
        conn.unwrap()
    }

    /// Connects `count` clients, each of which sends `text`.
    pub(super) fn crowd(&mut self, count: usize, text: &str) -> Vec<Conn> {
        let join = |_| {
            let conn = self.connect();
            self.send(conn, text);
            conn
        };
        (0..count).map(join).collect()
    }

    pub(super) fn send(&mut self, conn: Conn, text: &str) {
        self.node
            .handle_bytes(self.now, conn, text.as_bytes())
            .unwrap();
        self.drain();
    }

    pub(super) fn read(&mut self, conn: Conn, most: usize) -> String {
        let bytes = gather(&self.node, conn, most).into_owned();
        if !bytes.is_empty() {
            self.node.handle_sent(self.now, conn, bytes.len()).unwrap();
            self.drain();
        }
        String::from_utf8(bytes).unwrap()
    }

    pub(super) fn read_all(&mut self, conn: Conn) -> String {
        self.read(conn, usize::MAX)
    }

    pub(super) fn advance(&mut self, time: Duration) {
        let until = self.now + time;
        while let Some(timeout) = self
            .node
            .poll_timeout()
            .filter(|timeout| timeout.at <= until)
        {
            self.now = self.now.max(timeout.at);
            self.node.handle_timeout(self.now);
            self.drain();
        }
        self.now = until;
    }
}
