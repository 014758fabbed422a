//! A grid that takes random steps, for property tests. A failure is shrunk, and shown with the logs.
//!
//! An *incarnation* is one run of a server's process.

use chatroom_chat::{Chat, ChatEvent, Config, Options};
use chatroom_core::{CloseReason, Node, NodeEvent, Protocol};
use chatroom_test_drivers::{Net, Other};
use proptest::prelude::*;
use proptest::test_runner::{TestError, TestRunner};
use std::borrow::Borrow;
use std::fmt;

const MAX_SERVERS: usize = 5;
/// The limits on what a server retains for a peer. Bursts exceed the first, and at an eighth of
/// either, a peer acknowledges without waiting for its heartbeat.
const LAG_LIMITS: [usize; 2] = [128 << 10, 32 << 20];
/// How many of the last steps, and of the last rows of the logs, a report shows.
const SHOWN: usize = 15;

/// The chat, or a wrapper that injects a bug.
pub(crate) trait AnyChat:
    Protocol<Options = Options, Event = ChatEvent> + Borrow<Chat>
{
}

impl<P: Protocol<Options = Options, Event = ChatEvent> + Borrow<Chat>> AnyChat for P {}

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
    /// Its client sends `count` broadcasts at once, each with `padding` bytes after its number.
    Burst {
        count: u32,
        padding: usize,
    },
    Connect,
    Accept {
        listener: usize,
    },
    Write {
        to: Other,
        bytes: usize,
    },
    Read {
        from: Other,
        bytes: usize,
    },
    /// So many eighths of the bytes in flight on the link still arrive.
    Break {
        peer: usize,
        eighths: usize,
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
    /// All servers do all that they can do, for this long.
    Run {
        millis: u64,
    },
}

/// The sizes cross those at which the code changes its path: 128 bytes for a line in a batch, 64 KiB
/// for a block of a log, 2 MiB for its first large block, and the lower lag limit.
fn burst() -> impl Strategy<Value = Action> {
    let count = prop_oneof![8 => Just(1), 3 => 2..8u32, 2 => 2..64u32, 1 => 2..400u32];
    let sizes = prop_oneof![
        200 => (count.clone(), Just(0)),
        60 => (count, 95..125usize),
        20 => (1..5u32, 1_000..65_000usize),
        1 => (33..40u32, 64_000..65_000usize),
    ];
    sizes.prop_map(|(count, padding)| Action::Burst { count, padding })
}

fn step() -> impl Strategy<Value = Step> {
    let peer = 0..MAX_SERVERS;
    let other = prop_oneof![
        2 => Just(Other::Client),
        4 => peer.clone().prop_map(Other::Peer),
        1 => peer.clone().prop_map(Other::OldPeer),
    ];
    let transfer = (
        other,
        prop_oneof![3 => Just(1 << 22), 2 => 1..12usize, 1 => 1..70_000usize],
    );
    // Servers dial again after some milliseconds, and suspect a silent peer after 900.
    let micros = prop_oneof![4 => 1..2000u64, 2 => 1..100_000u64, 1 => 1..1_000_000u64];
    let millis = prop_oneof![2 => Just(0), 2 => 1..100u64, 1 => 1..500u64];
    let action = prop_oneof![
        6 => burst(),
        3 => Just(Action::Connect),
        3 => (0..2usize).prop_map(|listener| Action::Accept { listener }),
        10 => transfer.clone().prop_map(|(to, bytes)| Action::Write { to, bytes }),
        12 => transfer.prop_map(|(from, bytes)| Action::Read { from, bytes }),
        3 => (peer, 0..9usize).prop_map(|(peer, eighths)| Action::Break { peer, eighths }),
        1 => (0..9usize).prop_map(|eighths| Action::Kill { eighths }),
        2 => Just(Action::Start),
        3 => micros.prop_map(|micros| Action::Wait { micros }),
        2 => millis.prop_map(|millis| Action::Run { millis }),
    ];
    (0..MAX_SERVERS, action).prop_map(|(server, action)| Step { server, action })
}

impl Step {
    /// Replaces the servers that a grid of this size does not have.
    const fn fit(&mut self, size: usize) {
        self.server %= size;
        if let Action::Break { peer, .. }
        | Action::Write {
            to: Other::Peer(peer) | Other::OldPeer(peer),
            ..
        }
        | Action::Read {
            from: Other::Peer(peer) | Other::OldPeer(peer),
            ..
        } = &mut self.action
        {
            *peer %= size;
        }
    }
}

/// The text of a broadcast. Each incarnation numbers its own from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Text {
    pub(crate) sender: usize,
    pub(crate) incarnation: u32,
    pub(crate) number: u32,
}

impl Text {
    /// Returns the message: the text, then the length of the padding, and the padding. Every other
    /// one has characters of two bytes, which a read may split.
    fn padded(self, padding: usize) -> String {
        match (padding, self.number % 2) {
            (0, _) => self.to_string(),
            (_, 0) => format!("{self} {padding} {}", "x".repeat(padding)),
            _ => format!("{self} {padding} {}", "\u{e9}".repeat(padding / 2)),
        }
    }

    /// Returns the text of a message, if all its bytes are right.
    pub(crate) fn parse(entry: &str) -> Option<Self> {
        let mut fields = entry.splitn(5, ['.', ' ']);
        let text = Self {
            sender: fields.next()?.parse().ok()?,
            incarnation: fields.next()?.parse().ok()?,
            number: fields.next()?.parse().ok()?,
        };
        let padding = fields.next().map_or(Ok(0u16), str::parse).ok()?;
        (text.padded(padding.into()) == entry).then_some(text)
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
    lag_limit: usize,
    /// An upper bound on the bytes that each server has sent to a peer, in all its incarnations.
    bytes_sent: Vec<usize>,
}

impl<P: AnyChat> Grid<P> {
    /// Returns a grid whose servers are all connected.
    fn new(size: usize, lag_limit: usize) -> Self {
        let nothing = |sender| Text {
            sender,
            incarnation: 0,
            number: 0,
        };
        let mut grid = Self {
            net: Net::new(size, None),
            clients: vec![0; size],
            last_sent: (0..size).map(nothing).collect(),
            lag_limit,
            bytes_sent: vec![0; size],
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
            config.incarnation = last.incarnation.into();
            config.limits.lag = self.lag_limit;
            config.limits.high_water = config.limits.high_water.min(self.lag_limit / 2);
            self.net.events[server].clear();
            self.net.start(server, Node::new(config).expect("valid"));
            self.clients[server] = self.net.client(server);
        }
    }

    /// Returns how many of the messages of `sender` may be missing at `server`: as many as that has
    /// reported, but none if the sender could retain them all.
    pub(crate) fn may_lack(&self, server: usize, sender: usize) -> u64 {
        let mut reported = 0;
        for event in &self.net.events[server] {
            if let NodeEvent::StreamStarted { peer, lost, .. } = *event
                && peer as usize == sender
                && self.bytes_sent[sender] > self.lag_limit
            {
                reported += lost;
            }
        }
        reported
    }

    /// Checks that no server has ended a link because of what its peer sent. Resuming would hide that.
    pub(crate) fn check_links(&self) -> Verdict {
        use CloseReason::{Malformed, NotUtf8, OtherId, OutsideGrid, TooLong};
        for (server, events) in self.net.events.iter().enumerate() {
            for event in events {
                if let NodeEvent::Down { reason, .. } | NodeEvent::Closed { reason, .. } = event
                    && matches!(
                        reason,
                        Malformed | NotUtf8 | OtherId | OutsideGrid | TooLong
                    )
                {
                    return Err(format!("server {server} has ended a link: {reason:?}"));
                }
            }
        }
        Ok(())
    }

    /// Lets a server's client send a line, which the server reads in a later step.
    pub(crate) fn send(&mut self, server: usize, line: &str) {
        // A message to one peer is retained with an overhead.
        self.bytes_sent[server] += line.len() + 128;
        self.net.send(self.clients[server], line);
    }

    /// Sends a server's next text.
    pub(crate) fn broadcast(&mut self, server: usize, padding: usize) {
        let text = self.last_sent[server].next();
        self.last_sent[server] = text;
        self.send(server, &format!("broadcast {}", text.padded(padding)));
    }

    pub(crate) fn apply(&mut self, Step { server, action }: Step) {
        match action {
            Action::Burst { .. } if self.chat(server).is_none() => {}
            Action::Burst { count, padding } => {
                (0..count).for_each(|_| self.broadcast(server, padding));
                self.send(server, if count % 8 == 0 { "get" } else { "alive" });
            }
            Action::Connect => self.net.connect(server),
            Action::Accept { listener } => self.net.accept(server, listener),
            Action::Write { to, bytes } => self.net.write(server, to, bytes),
            Action::Read { from, bytes } => self.net.read(server, from, bytes),
            Action::Break { peer, eighths } => {
                self.net.break_link(server, Other::Peer(peer), eighths)
            }
            Action::Kill { eighths } => self.net.kill(server, eighths),
            Action::Start => self.start(server),
            Action::Wait { micros } => {
                let end = self.net.now + crate::harness::us(micros);
                while self.net.time_out(end) {}
                self.net.now = end;
            }
            Action::Run { millis } => self.net.run(millis),
        }
    }

    /// Ends the faults: starts the servers that are down, and lets all run for two seconds:
    /// one to notice dead links, and one to replace them.
    pub(crate) fn heal(&mut self) {
        (0..self.size()).for_each(|server| self.start(server));
        self.net.run(2000);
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
        let name = |entry: &str| {
            entry
                .chars()
                .take_while(|char| *char != ' ')
                .take(20)
                .collect::<String>()
        };
        let rows = entries.chunk_by(follows).map(|run| match run {
            [first, .., last] => format!("{} to {}", name(first), name(last)),
            _ => name(run[0]),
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
    let setup = (2..=MAX_SERVERS, prop::sample::select(&LAG_LIMITS[..]));
    let case = (setup, prop::collection::vec(step(), 0..220));
    let case = case.prop_map(|((size, lag_limit), mut steps)| {
        steps.iter_mut().for_each(|step| step.fit(size));
        (size, lag_limit, steps)
    });
    let mut runner = TestRunner::new(ProptestConfig {
        cases: 150,
        max_shrink_iters: 5_000,
        failure_persistence: None,
        ..ProptestConfig::default()
    });
    let result = runner.run(&case, |(size, lag_limit, steps)| {
        property(&mut Grid::new(size, lag_limit), &steps).map_err(TestCaseError::fail)
    });
    let TestError::Fail(_, (size, lag_limit, mut steps)) = result.err()? else {
        unreachable!("no case is rejected");
    };
    // Proptest tries to remove each step once, but removing one can make an earlier one needless.
    while let Some(fewer) = (0..steps.len())
        .map(|index| [&steps[..index], &steps[index + 1..]].concat())
        .find(|fewer| property(&mut Grid::new(size, lag_limit), fewer).is_err())
    {
        steps = fewer;
    }

    let mut grid = Grid::new(size, lag_limit);
    let reason = property(&mut grid, &steps).expect_err("runs are deterministic");
    let describe = |Step { server, action }: &Step| format!("server {server}: {action:?}");
    Some(format!(
        "{reason}\nthe steps, on {size} servers that retain {lag_limit} bytes:\n  {}\nthe logs, of SENDER.INCARNATION.NUMBER:\n  {}",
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
