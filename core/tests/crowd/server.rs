//! A server in memory, whose protocol has requests and replies of any size.

use chatroom_core::{
    CloseReason, Config, Context, Frames, Limits, NoEvent, Node, Protocol, Receipt,
};
use chatroom_machine::{Checks, Conn, Duration, Instant};
use chatroom_test_drivers::{Disk, Solo};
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
    const FRAMES: Option<Frames<Self>> = Some(Frames::TEXT);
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

pub(super) type Server = Solo<Node<Sizes>>;

/// Thorough checks would visit every client after each call.
pub(super) fn start(node: Node<Sizes>) -> Server {
    Solo::idle(node, Checks::quick()).boot(Disk::default())
}

pub(super) fn with_budget(bytes: usize) -> Server {
    let node = Node::new(Config::new(0, 1)).unwrap();
    start(node.with_client_memory(bytes).unwrap())
}

/// Connects `count` clients, each of which sends `text`.
pub(super) fn crowd(server: &mut Server, count: usize, text: &str) -> Vec<Conn> {
    let join = |_| {
        let conn = server.client();
        server.send(conn, text);
        conn
    };
    (0..count).map(join).collect()
}
