//! When the leader of a store announces its decisions, to a peer that the test plays.

use chatroom_core::{Config, LINKS, Node};
use chatroom_machine::{Conn, Duration};
use chatroom_paxos::{InitialQuorum, KeyValue, LOG, Options, Paxos};
use chatroom_test_drivers::Solo;

const HOLD: u64 = 4_000;
const MAX_HELD: usize = 16;

struct Leader {
    solo: Solo<Node<Paxos<KeyValue>>>,
    link: Conn,
    client: Conn,
}

impl Leader {
    fn new() -> Self {
        let mut config = Config::<Options>::new(0, 3);
        config.protocol.initial_quorum = InitialQuorum::Majority;
        let mut solo = Solo::started(Node::new(config).expect("the defaults"));
        let link = solo.accept(LINKS);
        let client = solo.client();
        let mut leader = Self { solo, link, client };
        leader.send(link, "ping 1\nkv 1 status - 1 0 0\n");
        leader.send(link, "kv 1 yes 1\n");
        leader.send(link, "kv 1 p1b 1.0\n");
        leader.put();
        leader.wait(10 * HOLD);
        leader
    }

    fn send(&mut self, conn: Conn, lines: &str) -> Vec<String> {
        self.solo.send(conn, lines);
        self.settle()
    }

    /// Stores everything, lets the peer accept it, and returns the proposals and announcements that
    /// it got.
    fn settle(&mut self) -> Vec<String> {
        self.solo.sync(LOG);
        let mut got = Vec::new();
        for line in self.solo.read(self.link).lines() {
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
        self.solo.now = self.solo.now + Duration::from_micros(micros);
        self.solo.tick();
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
