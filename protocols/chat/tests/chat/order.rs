//! Message ordering on a small network: under any interleaving, chunking and crash points,
//! properties 1 to 5, 8 and 9 of the contract hold; 6 and 11 hold once the faults stop.
//!
//! An *incarnation* is one run of a server's process.

use chatroom_chat::{ChatServer, Config};
use chatroom_test_drivers::Net;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, Debug)]
enum Step {
    Connect(usize),
    Accept(usize, usize),
    Write(usize, usize, usize),
    Read(usize, usize, usize),
    Advance(u64),
    Broadcast(usize),
    Kill(usize, usize),
    Start(usize),
    Round,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let host = 0..5usize;
    let which = 0..8usize;
    let most = prop_oneof![1..6usize, Just(1 << 20)];
    prop::collection::vec(
        prop_oneof![
            3 => host.clone().prop_map(Step::Connect),
            3 => (host.clone(), 0..2usize).prop_map(|(h, d)| Step::Accept(h, d)),
            10 => (host.clone(), which.clone(), most.clone()).prop_map(|(h, w, m)| Step::Write(h, w, m)),
            10 => (host.clone(), which, most).prop_map(|(h, w, m)| Step::Read(h, w, m)),
            2 => (1..2000u64).prop_map(Step::Advance),
            6 => host.clone().prop_map(Step::Broadcast),
            1 => (host.clone(), 0..9usize).prop_map(|(h, s)| Step::Kill(h, s)),
            2 => host.prop_map(Step::Start),
            1 => Just(Step::Round),
        ],
        20..220,
    )
}

/// The sender, incarnation and number of a broadcast.
type Text = (usize, u32, u32);

fn parse(log: &[u8]) -> Vec<Text> {
    let text = std::str::from_utf8(log).expect("UTF-8");
    let parts = text.split(',').filter(|t| !t.is_empty());
    parts
        .map(|entry| {
            let mut numbers = entry.split('.').map(|n| n.parse::<u32>().expect("whole"));
            let mut next = || numbers.next().expect("whole");
            (next() as usize, next(), next())
        })
        .collect()
}

struct RandomGrid {
    net: Net<ChatServer>,
    size: usize,
    incarnations: Vec<u32>,
    sent: Vec<u32>,
    clients: Vec<Option<usize>>,
    broadcasts: BTreeSet<Text>,
    /// The step in which each broadcast first appeared in its sender's log.
    accepted: BTreeMap<Text, usize>,
    started: Vec<usize>,
    /// The longest log seen of each incarnation.
    longest_log: BTreeMap<(usize, u32), Vec<u8>>,
    step: usize,
}

impl RandomGrid {
    fn new(size: usize) -> Self {
        Self {
            net: Net::new(size, None),
            size,
            incarnations: vec![0; size],
            sent: vec![0; size],
            clients: vec![None; size],
            broadcasts: BTreeSet::new(),
            accepted: BTreeMap::new(),
            started: vec![0; size],
            longest_log: BTreeMap::new(),
            step: 0,
        }
    }

    fn start(&mut self, at: usize) {
        if self.net.server(at).is_some() {
            return;
        }
        self.incarnations[at] += 1;
        self.sent[at] = 0;
        self.started[at] = self.step;
        let mut config = Config::new(at as u32, self.size as u32);
        config.seed = u64::from(self.incarnations[at]);
        self.net.start(at, ChatServer::new(config).expect("valid"));
        self.clients[at] = Some(self.net.client(at));
    }

    fn broadcast(&mut self, at: usize) {
        if let (Some(client), true) = (self.clients[at], self.net.server(at).is_some()) {
            self.sent[at] += 1;
            let text = (at, self.incarnations[at], self.sent[at]);
            self.broadcasts.insert(text);
            let line = format!("broadcast {}.{}.{}\nget", text.0, text.1, text.2);
            self.net.send(client, &line);
        }
    }

    fn apply(&mut self, step: Step) {
        self.step += 1;
        let host = |h: usize| h % self.size;
        match step {
            Step::Connect(h) => self.net.connect(host(h)),
            Step::Accept(h, listener) => self.net.accept(host(h), listener),
            Step::Write(h, which, most) => self.net.write(host(h), which, most),
            Step::Read(h, which, most) => self.net.read(host(h), which, most),
            Step::Advance(us) => {
                let to = self.net.now + crate::harness::us(us);
                while self.net.time_out(to) {}
                self.net.now = to;
            }
            Step::Broadcast(h) => self.broadcast(host(h)),
            Step::Kill(h, share) => self.net.kill(host(h), share),
            Step::Start(h) => self.start(host(h)),
            Step::Round => while self.net.step() {},
        }
        self.check();
    }

    fn check(&mut self) {
        for at in 0..self.size {
            let own = self.net.server(at).map(|m| parse(&m.protocol().log()));
            for text in own.unwrap_or_default().into_iter().filter(|t| t.0 == at) {
                self.accepted.entry(text).or_insert(self.step);
            }
        }
        for at in 0..self.size {
            let Some(machine) = self.net.server(at) else {
                continue;
            };
            let log = machine.protocol().log();
            let longest_log = self
                .longest_log
                .entry((at, self.incarnations[at]))
                .or_default();
            assert!(log.starts_with(longest_log), "9: a log only grows");
            if log.len() == longest_log.len() {
                continue;
            }
            *longest_log = log.clone();
            let entries = parse(&log);
            let distinct: BTreeSet<&Text> = entries.iter().collect();
            assert_eq!(distinct.len(), entries.len(), "2: no duplication");
            let mut last: BTreeMap<usize, (u32, u32)> = BTreeMap::new();
            for &(sender, incarnation, number) in &entries {
                let text = (sender, incarnation, number);
                assert!(self.broadcasts.contains(&text), "1: no creation");
                let when = *self
                    .accepted
                    .get(&text)
                    .expect("the sender's own log has it");
                assert!(when >= self.started[at], "8: nothing from before");
                if let Some(&(l, n)) = last.get(&sender) {
                    assert!(incarnation >= l, "4: incarnations in order");
                    if incarnation == l {
                        assert_eq!(number, n + 1, "3: FIFO without a gap");
                    }
                } else if sender == at {
                    assert_eq!(
                        (incarnation, number),
                        (self.incarnations[at], 1),
                        "5: own ones from the first"
                    );
                }
                last.insert(sender, (incarnation, number));
            }
        }
    }

    /// Ends the faults: every server runs, and the grid is complete again within a second.
    fn heal(&mut self) {
        for at in 0..self.size {
            self.start(at);
        }
        self.net.run(1000);
        let all: Vec<u32> = (0..self.size as u32).collect();
        for at in 0..self.size {
            assert_eq!(self.net.server(at).expect("it runs").alive(), all, "11");
            if let Some(client) = self.clients[at] {
                self.net.take_replies(client);
            }
            self.broadcast(at);
        }
        self.net.run(2);
        self.check();
        for at in 0..self.size {
            let log = self.net.server(at).expect("it runs").protocol().log();
            let entries = parse(&log);
            for sender in 0..self.size {
                let text = (sender, self.incarnations[sender], self.sent[sender]);
                assert!(entries.contains(&text), "6: {text:?} reached {at}");
            }
            let client = self.clients[at].expect("it has one");
            let received = self.net.take_replies(client);
            let own = format!("{at}.{}.{}", self.incarnations[at], self.sent[at]);
            let reply = received.strip_prefix("messages ").expect("a reply");
            let entries = reply.strip_suffix('\n').expect("one whole reply");
            assert!(
                entries.split(',').any(|e| e == own),
                "5: own before the reply"
            );
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, ..ProptestConfig::default() })]
    #[test]
    fn any_interleaving_keeps_the_ordering_properties(size in 2..6usize, steps in steps()) {
        let mut grid = RandomGrid::new(size);
        for at in 0..size {
            grid.start(at);
        }
        grid.net.run(3);
        for step in steps {
            grid.apply(step);
        }
        grid.heal();
    }
}
