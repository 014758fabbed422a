//! Replies and flow control, on a few servers with small limits whose links carry little at a time.

mod entities;
mod releases;
mod restores;
mod sessions;
mod subscriptions;
mod tunnels;

use crate::{Address, Agent, AgentSpec, AgentType, Agents, AgentsEvent, Composition, Turn, types};
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};
use chatroom_core::{CloseReason, Config, LINKS, MASTERS, Node, NodeEvent};
use chatroom_machine::{
    Action, Conn, Dialled, Disconnect, Duration, Incoming, Instant, Machine, gather,
};

const LAG: usize = 128 << 10;
/// The duration of a step in milliseconds, and how many bytes a connection carries in it.
const STEP: u64 = 10;
const RATE: usize = 16 << 10;

/// Answers in whichever way a message says.
#[derive(Clone, Debug, Default, Hash)]
struct Puppet;

impl Agent for Puppet {
    const MESSAGES: &'static [&'static str] = &["echo NAME"];
    const ROUTES: &'static [&'static str] = &["*"];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        let message = String::from_utf8_lossy(message);
        match *message.split(' ').collect::<Vec<_>>() {
            ["echo", text] => turn.reply(text.replace('|', "\n").replace('_', " ")),
            ["after", delays, text] => {
                for delay in delays.split(',') {
                    let delay = Duration::from_millis(delay.parse().unwrap());
                    turn.wake(delay, format!("answer {} {text}", turn.sender()));
                }
            }
            ["answer", to, text] => turn.answer(&to.parse::<Address>().unwrap(), text),
            ["bytes", count] => turn.reply(vec![b'x'; count.parse().unwrap()]),
            ["huge"] => (0..17).for_each(|_| turn.reply(vec![b'x'; crate::MAX_MESSAGE])),
            ["flood"] => {
                (0..300).for_each(|_| turn.send("out", [b'x'; 4_000]));
                turn.send("out", format!("answer {} arrived", turn.sender()));
            }
            ["silence"] => drop(turn.sender().clone()),
            _ => {}
        }
    }

    fn snapshot(&self, _: &mut Vec<u8>) {}

    fn restore(_: &[u8]) -> Option<Self> {
        Some(Self)
    }
}

/// A server, and one of its connections.
type End = (u32, Conn);

#[derive(Default)]
struct Client {
    unsent: Vec<u8>,
    read: String,
    /// Takes the place of `read` if replies are binary.
    bytes: Option<Vec<u8>>,
    is_paused: bool,
}

#[derive(Default)]
struct Grid {
    size: u32,
    composition: Composition,
    now: Instant,
    nodes: BTreeMap<u32, Node<Agents>>,
    links: BTreeMap<End, End>,
    clients: BTreeMap<End, Client>,
    /// All that was sent to the client whose connection was closed last.
    read_before_close: String,
    /// A server that reads at a sixteenth of the rate.
    slow: Option<u32>,
    /// A server on whose links the hellos announce an earlier version, and that version.
    outdated: Option<(u32, u32)>,
    /// The directions in which links carry nothing, as (sender, receiver).
    cuts: Vec<(u32, u32)>,
    warnings: Vec<String>,
    /// How many snapshots of the agent `store` were installed.
    restored: usize,
}

fn spec(name: &str, kind: &str, servers: &[u32]) -> AgentSpec {
    AgentSpec {
        servers: servers.iter().copied().collect(),
        voters: servers.len() as u32,
        ..AgentSpec::new(name, kind)
    }
}

impl Grid {
    fn new(size: u32, agents: &[AgentSpec]) -> Self {
        let mut grid = Self::stopped(size, agents);
        (0..size).for_each(|id| grid.start(id));
        grid.run(2_000);
        grid
    }

    fn stopped(size: u32, agents: &[AgentSpec]) -> Self {
        let mut grid = Self {
            size,
            ..Self::default()
        };
        grid.composition.types = [
            types(),
            vec![AgentType::of::<Puppet>("puppet"), crate::entity_type()],
        ]
        .concat();
        grid.composition.agents = agents.into();
        grid
    }

    /// Returns a grid in which server 0 has no replica.
    fn with_puppet() -> Self {
        Self::new(2, &[spec("puppet", "puppet", &[1])])
    }

    fn start(&mut self, id: u32) {
        let mut config = Config::new(id, self.size);
        config.ephemeral = true;
        config.incarnation = self.now.as_micros() + u64::from(id) + 1;
        config.limits.lag = LAG;
        config.limits.high_water = LAG / 32;
        config.protocol = self.composition.clone();
        let mut node = Node::new(config).unwrap();
        node.handle_start(self.now);
        self.nodes.insert(id, node);
    }

    fn kill(&mut self, id: u32) {
        self.nodes.remove(&id);
        for end in self.links.clone().into_keys().filter(|end| end.0 == id) {
            self.close(end);
        }
    }

    fn close(&mut self, end: End) {
        if let Some(client) = self.clients.remove(&end) {
            self.read_before_close = client.read;
        }
        if let Some((peer, conn)) = self.links.remove(&end) {
            self.links.remove(&(peer, conn));
            self.call(peer, |node, now| {
                node.handle_disconnected(now, conn, Disconnect::Broken)
                    .unwrap()
            });
        }
    }

    /// Calls a server, and performs its actions.
    fn call<T>(&mut self, id: u32, call: impl FnOnce(&mut Node<Agents>, Instant) -> T) -> T {
        let result = call(self.nodes.get_mut(&id).unwrap(), self.now);
        self.perform(id);
        result
    }

    fn perform(&mut self, id: u32) {
        while let Some(action) = self.nodes.get_mut(&id).unwrap().poll() {
            if let Action::Dial { conn, to } = action
                && self.nodes.contains_key(&to.0)
            {
                let other = self.call(to.0, |node, now| {
                    node.handle_accepted(now, LINKS, Incoming::default())
                });
                let near = (id, conn);
                let far = (to.0, other.unwrap());
                self.links.extend([(near, far), (far, near)]);
                self.call(id, |node, now| {
                    node.handle_dialled(now, conn, Dialled::Connected).unwrap()
                });
            } else if let Action::Close(conn) = action {
                self.close((id, conn));
            } else if let Action::Pause(conn) | Action::Resume(conn) = action {
                self.clients.get_mut(&(id, conn)).unwrap().is_paused =
                    matches!(action, Action::Pause(_));
            } else if let Action::Event(NodeEvent::Closed { reason, .. }) = action {
                assert_ne!(reason, CloseReason::FellBehind);
            } else if let Action::Event(NodeEvent::Protocol(AgentsEvent::Warning {
                text, ..
            })) = action
            {
                self.warnings.push(text);
            } else if let Action::Event(NodeEvent::Protocol(AgentsEvent::Restored {
                agent, ..
            })) = action
            {
                self.restored += usize::from(&*agent == "store");
            }
        }
    }

    fn take(&mut self, (id, conn): End, most: usize) -> Vec<u8> {
        let bytes = gather(&self.nodes[&id], conn, most).into_owned();
        if !bytes.is_empty() {
            self.call(id, |node, now| {
                node.handle_sent(now, conn, bytes.len()).unwrap()
            });
        }
        bytes
    }

    fn start_moves(&mut self, (id, conn): End, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.call(id, |node, now| node.handle_bytes(now, conn, bytes).unwrap());
        }
    }

    fn run(&mut self, millis: u64) {
        for _ in 0..millis / STEP {
            self.now = self.now + Duration::from_millis(STEP);
            for (from, to) in self.links.clone() {
                if self.cuts.contains(&(from.0, to.0)) || !self.links.contains_key(&from) {
                    continue;
                }
                let mut bytes = self.take(
                    from,
                    if self.slow == Some(to.0) {
                        RATE / 16
                    } else {
                        RATE
                    },
                );
                if let Some((_, version)) =
                    self.outdated.filter(|(id, _)| [from.0, to.0].contains(id))
                {
                    releases::lower_version(&mut bytes, version);
                }
                // A server that refuses its peer closes the link as soon as its hello is sent.
                if self.links.contains_key(&to) {
                    self.start_moves(to, &bytes);
                }
            }
            for end in self.clients.keys().copied().collect::<Vec<_>>() {
                let read = self.take(end, usize::MAX);
                let Some(client) = self.clients.get_mut(&end) else {
                    self.read_before_close += &String::from_utf8_lossy(&read);
                    continue;
                };
                match &mut client.bytes {
                    Some(bytes) => bytes.extend(read),
                    None => client.read += str::from_utf8(&read).unwrap(),
                }
                let count = if client.is_paused {
                    0
                } else {
                    client.unsent.len().min(RATE)
                };
                let bytes: Vec<_> = client.unsent.drain(..count).collect();
                self.start_moves(end, &bytes);
            }
            for id in self.nodes.keys().copied().collect::<Vec<_>>() {
                self.call(id, Node::handle_timeout);
            }
        }
    }

    fn connect(&mut self, id: u32, lines: &str) -> End {
        let conn = self.call(id, |node, now| {
            node.handle_accepted(now, MASTERS, Incoming::default())
        });
        let end = (id, conn.unwrap());
        self.say(end, lines);
        end
    }

    fn say(&mut self, client: End, lines: &str) {
        self.clients
            .entry(client)
            .or_default()
            .unsent
            .extend(lines.bytes());
    }

    /// Runs the grid for `millis` milliseconds, and returns all lines that the client has read.
    fn read(&mut self, client: End, millis: u64) -> Vec<String> {
        self.run(millis);
        self.clients[&client]
            .read
            .lines()
            .map(String::from)
            .collect()
    }

    fn ask(&mut self, id: u32, lines: &str, millis: u64) -> Vec<String> {
        let client = self.connect(id, lines);
        self.read(client, millis)
    }
}

#[test]
fn each_shard_needs_one_snapshot_under_constant_writes_and_two_arrive_at_a_time() {
    let store = AgentSpec {
        shards: Some(4),
        without: ["scan".into()].into(),
        ..spec("store", "kv", &[0, 1, 2])
    };
    let mut grid = Grid::new(3, &[store]);
    let put = |key: usize| format!("put {key} {key:01000}\n");
    grid.kill(2);
    grid.run(2_000);
    let writer = grid.connect(0, &(0..800).map(put).collect::<String>());
    assert_eq!(grid.read(writer, 10_000), ["ok"; 800]);
    grid.slow = Some(2);
    grid.start(2);
    let observer = grid.connect(2, "");
    let mut most = 0;
    for key in 0..800 {
        grid.say(writer, &put(key));
        grid.say(observer, "status\n");
        grid.run(5 * STEP);
        let status = core::mem::take(&mut grid.clients.get_mut(&observer).unwrap().read);
        most = status
            .split_whitespace()
            .filter(|field| field.starts_with("receiving="))
            .map(|field| field.matches("store").count())
            .fold(most, usize::max);
        if grid.restored >= 4 && status.contains("lacking=[]") {
            return assert_eq!((grid.restored, most), (4, 2));
        }
    }
    panic!(
        "the server is still behind after {} snapshots",
        grid.restored
    );
}

#[test]
fn deferred_replies_keep_their_order_however_many_there_are() {
    let request = |number| format!("after {} {number}\n", 3_000 - number % 3 * 100);
    let requests: String = (0..5_000).map(request).collect();
    for server in 0..2 {
        let replies = Grid::with_puppet().ask(server, &requests, 20_000);
        assert!(
            replies
                .into_iter()
                .eq((0..5_000).map(|number| number.to_string()))
        );
    }
}

#[test]
fn a_malformed_frame_behind_large_replies_ends_the_connection() {
    let mut grid = Grid::new(1, &[spec("store", "kv", &[0])]);
    let put = format!("put big {}\n", "x".repeat(2_000));
    assert_eq!(grid.ask(0, &put, 3_000), ["ok"]);
    for reads in 1..300 {
        let client = grid.connect(0, &format!("5-codes{}\n", "7-get big".repeat(reads)));
        grid.run(1_000);
        assert!(!grid.clients.contains_key(&client), "after {reads} reads");
        let (replies, error) = grid
            .read_before_close
            .split_once("error ")
            .expect("an error");
        assert_eq!(replies.matches("value ").count(), reads);
        assert!(error.starts_with("invalid"), "{error}");
    }
}

#[test]
fn a_long_poll_has_no_time_limit() {
    let mut grid = Grid::with_puppet();
    let client = grid.connect(0, "after 100000 news\n");
    grid.run(98_000);
    grid.say(client, "echo next\n");
    assert_eq!(grid.read(client, 3_000), ["news", "next"]);
}

#[test]
fn unanswered_requests_that_hold_back_replies_fail_together() {
    let mut grid = Grid::with_puppet();
    let client = grid.connect(0, "silence\necho 1\nafter 8000 late\necho 2\n");
    let replies = grid.read(client, 6_500);
    assert!(replies[0].starts_with("error the agent handled the message"));
    assert_eq!(replies[1..], ["1", &replies[0], "2"]);
    assert_eq!(grid.read(client, 3_000), replies);
    assert_eq!(grid.warnings.len(), 1);
}

#[test]
fn one_way_messages_get_nothing_and_delay_nothing() {
    for server in 0..2 {
        let lines = "one way\necho first\nafter 50 second\none way\necho third\n";
        assert_eq!(
            Grid::with_puppet().ask(server, lines, 300),
            ["first", "second", "third"]
        );
    }
}

#[test]
fn unanswered_requests_get_errors_only_if_a_reply_follows() {
    let mut grid = Grid::with_puppet();
    let client = grid.connect(1, &"silence\n".repeat(20_000));
    assert_eq!(grid.read(client, 7_000), [""; 0]);
    assert!(grid.clients[&client].unsent.is_empty());
    grid.say(client, "echo last\n");
    assert_eq!(grid.read(client, 7_000)[20_000..], ["last"]);
}

#[test]
fn clients_that_left_unanswered_make_room_for_others() {
    let mut grid = Grid::with_puppet();
    for _ in 0..32 {
        let (_, conn) = grid.connect(0, "silence\n");
        grid.run(STEP);
        grid.call(0, |node, now| {
            node.handle_disconnected(now, conn, Disconnect::Finished)
                .unwrap()
        });
    }
    grid.run(11_000);
    assert_eq!(grid.ask(0, "echo in\n", 100), ["in"]);
}

#[test]
fn further_answers_cause_one_warning() {
    let mut grid = Grid::with_puppet();
    assert_eq!(grid.ask(0, "after 10,20,30 news\n", 500), ["news"]);
    assert!(matches!(&*grid.warnings, [text] if text.starts_with("a further answer")));
}

#[test]
fn lines_are_counted_for_clients_that_ask() {
    let requests = "echo a|b\n@grid lines\necho a|\necho c\necho @lines_5\n";
    let replies = Grid::with_puppet().ask(0, requests, 500);
    assert_eq!(
        replies,
        [
            "a", "b", "lines", "@lines 2", "a", "", "c", "@lines 1", "@lines 5"
        ]
    );
}

#[test]
fn a_reply_that_fits_no_frame_is_an_error() {
    let replies = Grid::with_puppet().ask(0, "huge\necho next\n", 500);
    assert!(replies[0].starts_with("error the message took effect, but its reply has"));
    assert_eq!(replies[1..], ["next"]);
}

#[test]
fn large_answers_break_no_link_and_delay_no_other_agent() {
    let mut grid = Grid::new(
        3,
        &[
            spec("busy", "puppet", &[1]),
            spec("calm", "puppet", &[1, 2]),
        ],
    );
    let greedy = grid.connect(0, &"bytes 200000\n".repeat(20));
    for _ in 0..8 {
        assert_eq!(grid.ask(0, "agent calm\necho here\n", 400), ["here"]);
    }
    let sizes: Vec<_> = grid.read(greedy, 1_000).iter().map(String::len).collect();
    assert_eq!(sizes, [200_000; 20]);
}

#[test]
fn large_replies_after_small_ones_are_computed_as_the_link_carries_them() {
    let mut grid = Grid::with_puppet();
    let client = grid.connect(0, &"echo small\n".repeat(500));
    assert_eq!(grid.read(client, 2_000).len(), 500);
    grid.say(client, &"bytes 10000\n".repeat(300));
    for _ in 0..100 {
        let read = grid.read(client, 100).len() as u64;
        let replicas = grid.nodes[&1].protocol().groups.replicas.iter().flatten();
        let handled: u64 = replicas.map(|replica| replica.state.handled()).sum();
        assert!(
            (handled - read) * 10_000 < LAG as u64,
            "{handled} handled, {read} read"
        );
    }
    assert_eq!(grid.read(client, 0)[500..], vec!["x".repeat(10_000); 300]);
}

#[test]
fn messages_between_agents_break_no_link() {
    let mut source = spec("source", "puppet", &[0]);
    source.routes.insert("out".into(), vec!["sink".into()]);
    let mut grid = Grid::new(2, &[source, spec("sink", "puppet", &[1])]);
    assert_eq!(grid.ask(0, "flood\n", 8_000), ["arrived"]);
}

#[test]
fn slow_and_empty_replicas_of_many_shards_catch_up() {
    let mut store = spec("store", "kv", &[0, 1, 2]);
    store.shards = Some(16);
    store.without = ["scan".into()].into();
    let mut grid = Grid::new(3, &[store]);
    let value = "x".repeat(4_000);
    let puts: String = (0..200).map(|key| format!("put {key} {value}\n")).collect();
    grid.slow = Some(2);
    assert_eq!(grid.ask(0, &puts, 20_000), ["ok"; 200]);
    assert_eq!(grid.nodes[&2].unready(), None);
    grid.kill(2);
    grid.start(2);
    grid.run(20_000);
    assert_eq!(grid.nodes[&2].unready(), None);
    assert_eq!(grid.ask(2, "get 199\n", 500), [format!("value {value}")]);
}

#[test]
fn the_backlog_of_a_dead_agent_stalls_only_its_own_clients() {
    let mut grid = Grid::new(
        2,
        &[spec("dead", "puppet", &[1]), spec("well", "puppet", &[0])],
    );
    grid.kill(1);
    let writer = grid.connect(0, &format!("{}\n", "x".repeat(4_000)).repeat(30));
    grid.run(200);
    assert!(grid.clients[&writer].is_paused);
    let reader = grid.connect(0, "agent well\n");
    for count in 1..5 {
        grid.say(reader, "echo here\n");
        assert_eq!(grid.read(reader, 2 * STEP).len(), count);
    }
    let error = "error too few replicas of the agent are up to decide anything";
    assert_eq!(grid.read(writer, 20_000), [error; 30]);
}
