//! When the leader of a store announces its decisions, to a peer that the test plays.

use crate::disk::Disk;
use chatroom_core::{Config, LINKS, MASTERS, Node};
use chatroom_machine::{Conn, Duration, Incoming, Instant, Machine, gather};
use chatroom_paxos::{InitialQuorum, KeyValue, LOG, Options, Paxos};

const HOLD: u64 = 4_000;
const MAX_HELD: usize = 16;

struct Leader {
    server: Node<Paxos<KeyValue>>,
    link: Conn,
    client: Conn,
    now: Instant,
}

impl Leader {
    fn new() -> Self {
        let mut config = Config::<Options>::new(0, 3);
        config.protocol.initial_quorum = InitialQuorum::Majority;
        let mut server = Node::new(config).expect("the defaults");
        let now = Instant::ZERO;
        Disk::default().recover(&mut server);
        server.handle_start(now);
        let [link, client] = [LINKS, MASTERS].map(|listener| {
            let conn = server.handle_accepted(now, listener, Incoming::default());
            conn.expect("there is room")
        });
        let mut leader = Self {
            server,
            link,
            client,
            now,
        };
        leader.send(link, "ping 1\nkv 1 status - 1 0 0\n");
        leader.send(link, "kv 1 yes 1\n");
        leader.send(link, "kv 1 p1b 1.0\n");
        leader.put();
        leader.wait(10 * HOLD);
        leader
    }

    fn send(&mut self, conn: Conn, lines: &str) -> Vec<String> {
        let handled = self.server.handle_bytes(self.now, conn, lines.as_bytes());
        handled.expect("it is open");
        self.settle()
    }

    /// Stores everything, lets the peer accept it, and returns the proposals and announcements that
    /// it got.
    fn settle(&mut self) -> Vec<String> {
        while self.server.poll().is_some() {}
        let count = (0..).take_while(|at| self.server.unsaved(LOG, *at).is_some());
        let stored = self.server.handle_stored(self.now, LOG, count.count());
        stored.expect("they were unsaved");
        while self.server.poll().is_some() {}
        let sent = gather(&self.server, self.link, usize::MAX).into_owned();
        let taken = self.server.handle_sent(self.now, self.link, sent.len());
        taken.expect("it was pending");
        let mut got = Vec::new();
        for line in String::from_utf8(sent).expect("lines are text").lines() {
            let words: Vec<_> = line.split(' ').collect();
            if let ["kv", _, word @ ("p2a" | "decide"), ballot, slot, ..] = *words {
                got.push(word.to_owned());
                if word == "p2a" {
                    got.extend(self.send(self.link, &format!("kv 1 p2b {ballot} {slot} 1\n")));
                }
            }
        }
        got
    }

    fn put(&mut self) -> Vec<String> {
        self.send(self.client, "put a 1\n")
    }

    fn wait(&mut self, micros: u64) -> Vec<String> {
        self.now = self.now + Duration::from_micros(micros);
        self.server.handle_timeout(self.now);
        self.settle()
    }
}

#[test]
fn only_a_decision_soon_after_another_waits() {
    for (pause, expected) in [
        (HOLD - 1, &["p2a"][..]),
        (HOLD, &["p2a", "decide"]),
        (HOLD + 1, &["p2a", "decide"]),
    ] {
        let mut leader = Leader::new();
        assert_eq!(leader.put(), ["p2a", "decide"]);
        leader.wait(pause);
        assert_eq!(leader.put(), expected, "{pause}");
    }
}

#[test]
fn all_go_when_the_time_of_the_first_is_up() {
    let mut leader = Leader::new();
    leader.put();
    leader.put();
    assert_eq!(leader.wait(HOLD - 1), [""; 0]);
    assert_eq!(leader.put(), ["p2a"]);
    assert_eq!(leader.wait(1), ["decide"; 2]);
    assert_eq!(leader.wait(HOLD), [""; 0]);
}

#[test]
fn only_so_many_wait() {
    for (puts, announced) in [(MAX_HELD - 1, 0), (MAX_HELD, 0), (MAX_HELD + 1, MAX_HELD)] {
        let mut leader = Leader::new();
        leader.put();
        let got = (0..puts).flat_map(|_| leader.put());
        assert_eq!(got.filter(|word| word == "decide").count(), announced);
        assert_eq!(leader.wait(HOLD).len(), puts - announced);
    }
}

#[test]
fn none_waits_while_a_peer_does() {
    for (request, expected) in [
        ("kv 1 read 0 1 7 1\n", &["decide"; 2][..]),
        (
            "kv 1 request 0 7 1 7 1 0 put b 2\n",
            &["p2a", "decide", "decide", "decide"],
        ),
    ] {
        let mut leader = Leader::new();
        for _ in 0..3 {
            leader.put();
        }
        assert_eq!(leader.send(leader.link, request), expected);
    }
}
