//! Seeded crowds under small memory budgets. The oracle counts the bytes that went into the node
//! and came out of it, and does not use the node's own accounts.

use super::server::{LONGEST, Server, reply, with_budget};
use chatroom_machine::{Conn, Disconnect, Duration, Machine, pieces};
use std::ops::Range;

struct Random(u64);

impl Random {
    fn pick(&mut self, range: Range<usize>) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        range.start + (self.0 >> 33) as usize % range.len()
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Habit {
    Prompt,
    HalfCloses,
    NeverReads,
    StopsMidRequest,
}

struct Client {
    conn: Conn,
    habit: Habit,
    requests: String,
    sent: usize,
    expected: String,
    read: String,
}

impl Client {
    fn new(conn: Conn, habit: Habit, random: &mut Random) -> Self {
        let mut requests = String::new();
        let mut expected = String::new();
        for _ in 0..random.pick(1..4) {
            let is_large = habit == Habit::StopsMidRequest || random.pick(0..2) == 0;
            let padding = if is_large {
                random.pick(1..LONGEST - 20)
            } else {
                1
            };
            let length = random.pick(1..LONGEST);
            requests += &format!("get {length} {}\n", "p".repeat(padding));
            expected += &reply(length);
        }
        if habit == Habit::StopsMidRequest {
            requests.pop();
        }
        Self {
            conn,
            habit,
            requests,
            sent: 0,
            expected,
            read: String::new(),
        }
    }

    fn step(&mut self, server: &mut Server, random: &mut Random) {
        let conn = self.conn;
        let end = self.requests.len().min(self.sent + random.pick(1..4096));
        if self.sent < end && !server.paused.contains(&conn) && !server.closed.contains(&conn) {
            server.send(conn, &self.requests[self.sent..end]);
            self.sent = end;
            if end == self.requests.len() && self.habit == Habit::HalfCloses {
                let _ = server
                    .server
                    .handle_disconnected(server.now, conn, Disconnect::Finished);
                server.drain();
            }
        }
        if self.habit != Habit::NeverReads {
            self.read += &String::from_utf8(server.take(conn, random.pick(1..8192))).unwrap();
        }
    }

    /// Returns how many bytes the server must be holding for this client.
    fn held(&self, server: &Server) -> usize {
        let node = &server.server;
        let is_refused = node.pending(self.conn, 0).ends_with(b"try again later\n")
            || self
                .read
                .as_bytes()
                .last()
                .is_some_and(|byte| !b"r\n".contains(byte));
        if is_refused || server.closed.contains(&self.conn) {
            return 0;
        }
        let output: usize = pieces(node, self.conn, usize::MAX).map(<[u8]>::len).sum();
        output + self.sent - node.protocol().received.get(&self.conn).unwrap_or(&0)
    }

    fn is_done(&self, server: &Server) -> bool {
        server.closed.contains(&self.conn)
            || match self.habit {
                Habit::Prompt => self.read == self.expected,
                Habit::HalfCloses => false,
                Habit::NeverReads | Habit::StopsMidRequest => true,
            }
    }
}

/// Runs one crowd, and returns how many clients were closed for lack of memory. An even seed draws
/// a crowd for which backpressure must be enough.
fn run(seed: u64, start: impl Fn(usize) -> Server) -> Result<u64, String> {
    use Habit::{HalfCloses, NeverReads, Prompt, StopsMidRequest};
    let random = &mut Random(seed);
    let budget = random.pick(8 * LONGEST..24 * LONGEST);
    let is_moderate = seed.is_multiple_of(2);
    let (count, habits) = if is_moderate {
        (budget / (24 << 10), &[Prompt, HalfCloses][..])
    } else {
        (
            random.pick(40..120),
            &[Prompt, HalfCloses, NeverReads, StopsMidRequest][..],
        )
    };
    let mut server = start(budget);
    let mut clients: Vec<_> = (0..count)
        .map(|_| {
            Client::new(
                server.client(),
                habits[random.pick(0..habits.len())],
                random,
            )
        })
        .collect();
    while !clients.iter().all(|client| client.is_done(&server)) {
        for _ in 0..count {
            clients[random.pick(0..count)].step(&mut server, random);
        }
        server.advance(Duration::from_millis(20));
        let held: usize = clients.iter().map(|client| client.held(&server)).sum();
        if held > budget {
            return Err(format!("over budget: {held} of {budget} bytes"));
        }
        if server.now.as_micros() > 120_000_000 {
            return Err("a client is neither answered nor closed".into());
        }
    }
    for client in &clients {
        let replies = client.read.split('e').next().unwrap_or_default();
        if !client.expected.starts_with(replies) || is_moderate && client.read != client.expected {
            return Err(format!("wrong replies for {:?}", client.conn));
        }
        let _ = server
            .server
            .handle_disconnected(server.now, client.conn, Disconnect::Broken);
        server.drain();
    }
    let usage = server.server.client_usage();
    assert_eq!((usage.memory, usage.slots), (0, 0), "seed {seed}");
    assert!(server.server.protocol().received.is_empty(), "seed {seed}");
    Ok(server.server.counters().shed)
}

#[test]
fn crowds_stay_within_the_budget() {
    let run = |seed| run(seed, with_budget).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    assert!((0..100).map(run).sum::<u64>() > 0, "no budget was reached");
}

#[test]
fn server_that_ignores_the_budget_is_caught() {
    let start = |_| with_budget(1 << 40);
    assert!(run(1, start).unwrap_err().starts_with("over budget"));
}
