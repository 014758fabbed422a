//! A grid that takes random steps, for property tests. A failure is shrunk, and shown with the logs.
//!
//! An *incarnation* is one run of a server's process.

use chatroom_chat::{Chat, Config, Options};
use chatroom_core::{Node, Protocol};
use chatroom_test_drivers::Net;
use proptest::prelude::*;
use proptest::test_runner::{TestError, TestRunner};
use std::borrow::Borrow;
use std::fmt;

const MAX_SERVERS: usize = 5;
/// How many of the last steps, and of the last rows of the logs, a report shows.
const SHOWN: usize = 15;

/// The chat, or a wrapper that injects a bug.
pub(crate) trait AnyChat: Protocol<Options = Options> + Borrow<Chat> {}

impl<P: Protocol<Options = Options> + Borrow<Chat>> AnyChat for P {}

/// What a property returns: the reason, if it is violated.
pub(crate) type Verdict = Result<(), String>;

pub(crate) fn ensure(holds: bool, why_not: impl FnOnce() -> String) -> Verdict {
    if holds { Ok(()) } else { Err(why_not()) }
}

/// Something that one server does. All that it does not do has to wait.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Step {
    server: usize,
    action: Action,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    /// Its client sends so many broadcasts at once.
    Burst(u32),
    Connect,
    Accept {
        listener: usize,
    },
    Write {
        connection: usize,
        bytes: usize,
    },
    Read {
        connection: usize,
        bytes: usize,
    },
    /// So many eighths of its bytes in flight still arrive.
    Kill {
        eighths: usize,
    },
    Start,
    /// For all servers, time passes.
    Wait {
        micros: u64,
    },
    /// All servers do all that they can do now.
    Settle,
}

fn step() -> impl Strategy<Value = Step> {
    let burst = prop_oneof![8 => Just(1), 3 => 2..8u32, 2 => 2..64u32, 1 => 2..400u32];
    let transfer = (0..8usize, prop_oneof![Just(1 << 20), 1..6usize]);
    let action = prop_oneof![
        6 => burst.prop_map(Action::Burst),
        3 => Just(Action::Connect),
        3 => (0..2usize).prop_map(|listener| Action::Accept { listener }),
        10 => transfer.clone().prop_map(|(connection, bytes)| Action::Write { connection, bytes }),
        10 => transfer.prop_map(|(connection, bytes)| Action::Read { connection, bytes }),
        1 => (0..9usize).prop_map(|eighths| Action::Kill { eighths }),
        2 => Just(Action::Start),
        2 => (1..2000u64).prop_map(|micros| Action::Wait { micros }),
        1 => Just(Action::Settle),
    ];
    (0..MAX_SERVERS, action).prop_map(|(server, action)| Step { server, action })
}

/// The text of a broadcast. Each incarnation numbers its own from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Text {
    pub(crate) sender: usize,
    pub(crate) incarnation: u32,
    pub(crate) number: u32,
}

impl Text {
    pub(crate) fn parse(entry: &str) -> Option<Self> {
        let mut fields = entry.splitn(3, '.');
        Some(Self {
            sender: fields.next()?.parse().ok()?,
            incarnation: fields.next()?.parse().ok()?,
            number: fields.next()?.parse().ok()?,
        })
    }

    pub(crate) const fn next(self) -> Self {
        let number = self.number + 1;
        Self { number, ..self }
    }
}

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.sender, self.incarnation, self.number)
    }
}

pub(crate) struct Grid<P: AnyChat = Chat> {
    net: Net<Node<P>>,
    clients: Vec<usize>,
    /// The last text that each server's client has sent, or number 0.
    pub(crate) last_sent: Vec<Text>,
}

impl<P: AnyChat> Grid<P> {
    /// Returns a grid whose servers are all connected.
    fn new(size: usize) -> Self {
        let nothing = |sender| Text {
            sender,
            incarnation: 0,
            number: 0,
        };
        let mut grid = Self {
            net: Net::new(size, None),
            clients: vec![0; size],
            last_sent: (0..size).map(nothing).collect(),
        };
        (0..size).for_each(|server| grid.start(server));
        grid.net.run(3);
        grid
    }

    pub(crate) const fn size(&self) -> usize {
        self.net.servers()
    }

    /// Returns a server's chat, unless it is down.
    pub(crate) fn chat(&self, server: usize) -> Option<&Chat> {
        Some(self.net.server(server)?.protocol().borrow())
    }

    fn start(&mut self, server: usize) {
        if self.chat(server).is_none() {
            let last = &mut self.last_sent[server];
            last.incarnation += 1;
            last.number = 0;
            let mut config = Config::new(server as u32, self.net.servers() as u32);
            config.seed = last.incarnation.into();
            self.net.start(server, Node::new(config).expect("valid"));
            self.clients[server] = self.net.client(server);
        }
    }

    /// Returns the command that broadcasts a server's next text.
    pub(crate) fn next_broadcast(&mut self, server: usize) -> String {
        self.last_sent[server] = self.last_sent[server].next();
        format!("broadcast {}", self.last_sent[server])
    }

    pub(crate) fn apply(&mut self, Step { server, action }: Step) {
        match action {
            Action::Burst(_) if self.chat(server).is_none() => {}
            Action::Burst(count) => {
                for _ in 0..count {
                    let line = self.next_broadcast(server);
                    self.net.send(self.clients[server], &line);
                }
                self.net.send(self.clients[server], "get");
            }
            Action::Connect => self.net.connect(server),
            Action::Accept { listener } => self.net.accept(server, listener),
            Action::Write { connection, bytes } => self.net.write(server, connection, bytes),
            Action::Read { connection, bytes } => self.net.read(server, connection, bytes),
            Action::Kill { eighths } => self.net.kill(server, eighths),
            Action::Start => self.start(server),
            Action::Wait { micros } => {
                let end = self.net.now + crate::harness::us(micros);
                while self.net.time_out(end) {}
                self.net.now = end;
            }
            Action::Settle => while self.net.step() {},
        }
    }

    /// Ends the faults: starts the servers that are down, and lets all run for a second.
    pub(crate) fn heal(&mut self) {
        (0..self.size()).for_each(|server| self.start(server));
        self.net.run(1000);
    }

    /// Sends lines to a server of a healed grid, and returns its replies.
    pub(crate) fn ask(&mut self, server: usize, lines: &str) -> String {
        self.net.take_replies(self.clients[server]);
        self.net.send(self.clients[server], lines);
        self.net.run(2);
        self.net.take_replies(self.clients[server])
    }

    /// Returns a server's name and the end of its log, in which consecutive texts share a row.
    fn column(&self, server: usize) -> Vec<String> {
        let log = self.chat(server).map_or(b"(down)".into(), Chat::log);
        let log = String::from_utf8_lossy(&log);
        let entries: Vec<_> = log.split_terminator(',').collect();
        let follows = |one: &&str, other: &&str| {
            Text::parse(one).is_some_and(|text| Text::parse(other) == Some(text.next()))
        };
        let rows = entries.chunk_by(follows).map(|run| match run {
            [first, .., last] => format!("{first} to {last}"),
            _ => run.concat(),
        });
        [vec![format!("server {server}")], last_of(rows.collect())].concat()
    }

    fn logs_side_by_side(&self) -> Vec<String> {
        let columns: Vec<_> = (0..self.size()).map(|id| self.column(id)).collect();
        let height = columns.iter().map(Vec::len).max().unwrap_or(0);
        let row = |index| {
            let cells = columns.iter().map(|column| column.get(index));
            let cells = cells.map(|cell| format!("{:22}", cell.map_or("", String::as_str)));
            cells.collect::<String>().trim_end().to_owned()
        };
        (0..height).map(row).collect()
    }
}

fn last_of(mut rows: Vec<String>) -> Vec<String> {
    if let Some(excess @ 1..) = rows.len().checked_sub(SHOWN) {
        rows.splice(..=excess, [format!("({} earlier)", excess + 1)]);
    }
    rows
}

/// Gives `property` new grids, each with random steps to apply. Returns the report of a violation.
pub(crate) fn search<P: AnyChat>(
    property: impl Fn(&mut Grid<P>, &[Step]) -> Verdict,
) -> Option<String> {
    let case = (2..=MAX_SERVERS, prop::collection::vec(step(), 0..220));
    let case = case.prop_map(|(size, mut steps)| {
        steps.iter_mut().for_each(|step| step.server %= size);
        (size, steps)
    });
    let mut runner = TestRunner::new(ProptestConfig {
        cases: 150,
        max_shrink_iters: 5_000,
        failure_persistence: None,
        ..ProptestConfig::default()
    });
    let check = |size, steps: &[Step]| property(&mut Grid::new(size), steps);
    let result = runner.run(&case, |(size, steps)| {
        check(size, &steps).map_err(TestCaseError::fail)
    });
    let TestError::Fail(_, (size, mut steps)) = result.err()? else {
        unreachable!("no case is rejected");
    };
    // Proptest tries to remove each step once, but removing one can make an earlier one needless.
    while let Some(fewer) = (0..steps.len())
        .map(|index| [&steps[..index], &steps[index + 1..]].concat())
        .find(|fewer| check(size, fewer).is_err())
    {
        steps = fewer;
    }

    let mut grid = Grid::new(size);
    let reason = property(&mut grid, &steps).expect_err("runs are deterministic");
    let describe = |Step { server, action }: &Step| format!("server {server}: {action:?}");
    Some(format!(
        "{reason}\nthe steps, on {size} servers:\n  {}\nthe logs, of SENDER.INCARNATION.NUMBER:\n  {}",
        last_of(steps.iter().map(describe).collect()).join("\n  "),
        grid.logs_side_by_side().join("\n  ")
    ))
}

/// Panics with a report if some steps make the chat violate `property`.
#[track_caller]
pub(crate) fn assert_holds(property: impl Fn(&mut Grid, &[Step]) -> Verdict) {
    if let Some(report) = search(property) {
        panic!("{report}");
    }
}
