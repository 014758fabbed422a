//! Compares the core with a reference model: any sequence of calls leads to the same logs, live
//! peers, close reasons and lines on every connection.

mod reference;

use crate::harness::solo::{ChatSolo, Solo};
use chatroom_chat::*;
use chatroom_core::{LINKS, MASTERS};
use chatroom_machine::*;
use proptest::prelude::*;
use reference::{Output, Reference};
use std::collections::BTreeMap;

#[derive(Clone, Debug)]
enum Step {
    Accept,
    Client,
    Dialled(bool),
    LinkBytes(usize, Vec<u8>),
    ClientBytes(usize, Vec<u8>),
    Disconnect(usize, bool),
    Advance(u64),
    /// The server is not called for this many milliseconds, then finds everything due at once.
    Away(u64),
}

fn link_bytes() -> impl Strategy<Value = Vec<u8>> {
    let line = prop_oneof![
        5 => (0..6u32).prop_map(|id| format!("ping {id}\n").into_bytes()),
        5 => (0..6u32, "[a-c ,\u{e4}]{0,6}").prop_map(|(id, t)| format!("msg {id} {t}\n").into_bytes()),
        1 => "[a-z ]{0,8}\n".prop_map(String::into_bytes),
        1 => "(ping|msg) ?[+0-9x]{0,3}[ \r]?\n".prop_map(String::into_bytes),
        1 => Just(b"msg 3 \xff\n".to_vec()),
        1 => "(p|ping |msg 3 )".prop_map(String::into_bytes),
    ];
    // Several messages of one peer, which a node takes as a run.
    let run =
        (0..6u32, prop::collection::vec("[a-c ,\u{e4}]{1,12}", 3..9)).prop_map(|(id, texts)| {
            let lines = texts.iter().map(|text| format!("msg {id} {text}\n"));
            lines.collect::<String>().into_bytes()
        });
    let part = prop_oneof![4 => line, 1 => run];
    prop::collection::vec(part, 1..4).prop_map(|parts| parts.concat())
}

fn client_bytes() -> impl Strategy<Value = Vec<u8>> {
    let line = prop_oneof![
        4 => Just(b"get\n".to_vec()),
        3 => Just(b" alive\r\n".to_vec()),
        6 => "broadcast [a-c ,\u{e4}]{0,6}\n".prop_map(String::into_bytes),
        2 => Just(b"watch\n".to_vec()),
        2 => (0..9).prop_map(|count| format!("watch {count}\n").into_bytes()),
        1 => "[a-z ]{0,8}\n".prop_map(String::into_bytes),
        1 => "(g|broadcast |al)".prop_map(String::into_bytes),
        1 => Just(b"broadcast \xff\n".to_vec()),
    ];
    prop::collection::vec(line, 1..4).prop_map(|lines| lines.concat())
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let which = 0..6usize;
    let step = prop_oneof![
        4 => Just(Step::Accept),
        2 => Just(Step::Client),
        4 => any::<bool>().prop_map(Step::Dialled),
        16 => (which.clone(), link_bytes()).prop_map(|(w, b)| Step::LinkBytes(w, b)),
        10 => (which.clone(), client_bytes()).prop_map(|(w, b)| Step::ClientBytes(w, b)),
        2 => (which, any::<bool>()).prop_map(|(w, b)| Step::Disconnect(w, b)),
        5 => (1..400u64).prop_map(Step::Advance),
        2 => (0..30u64).prop_map(Step::Advance),
        1 => (10_000..10_100u64).prop_map(Step::Advance),
        1 => (490..1000u64).prop_map(Step::Away),
    ];
    let crash = prop_oneof![
        3 => Just(vec![]),
        1 => Just(vec![Step::Client, Step::ClientBytes(0, b"broadcast x\ncrash\nget\n".to_vec())]),
    ];
    (prop::collection::vec(step, 1..70), crash).prop_map(|(steps, crash)| [steps, crash].concat())
}

struct Pair {
    solo: Solo,
    model: Reference,
    links: Vec<Conn>,
    clients: Vec<Conn>,
    known_dials: BTreeMap<u32, Conn>,
}

impl Pair {
    fn new(log: u64) -> Self {
        let mut config = Config::new(2, 5);
        config.limits.unidentified = 4;
        config.limits.masters = 2;
        config.protocol.log = log;
        let limits = config.limits.clone();
        let mut pair = Self {
            solo: Solo::with(config),
            model: Reference::new(2, 5, limits, log),
            links: vec![],
            clients: vec![],
            known_dials: BTreeMap::new(),
        };
        pair.report_dials(false);
        pair
    }

    /// Reports the dials begun since the last call to the model.
    fn report_dials(&mut self, away: bool) {
        let mut begun: Vec<(u32, Conn, Instant)> = vec![];
        for (&peer, &conn) in &self.solo.dials {
            if self.known_dials.get(&peer) != Some(&conn) {
                begun.push((peer, conn, self.solo.now));
            }
        }
        self.model.advance(self.solo.now, &begun, away);
        self.known_dials = self.solo.dials.clone();
    }

    fn step(&mut self, step: Step) {
        let pick = |of: &Vec<Conn>, which: usize| of.get(which % of.len().max(1)).copied();
        match step {
            Step::Accept if self.model.is_paused(false) => {}
            Step::Client if self.model.is_paused(true) => {}
            Step::Accept => {
                let conn = self.solo.accept(LINKS);
                self.model.accepted(conn);
                self.links.push(conn);
            }
            Step::Client => {
                let conn = self.solo.client();
                self.model.client(conn);
                self.clients.push(conn);
            }
            Step::Dialled(connected) => {
                let Some((&peer, &conn)) = self.solo.dials.iter().next() else {
                    return;
                };
                if connected {
                    self.solo.connected(peer);
                    self.links.push(conn);
                } else {
                    self.solo.dial_fails(peer);
                }
                self.model.dialled(conn, connected);
                self.known_dials.remove(&peer);
            }
            Step::LinkBytes(which, bytes) => {
                if let Some(conn) = pick(&self.links, which) {
                    self.solo.bytes(conn, &bytes);
                    self.model.link_bytes(conn, &bytes);
                }
            }
            Step::ClientBytes(which, bytes) => {
                if let Some(conn) = pick(&self.clients, which)
                    && self.model.may_send(conn)
                {
                    self.solo.bytes(conn, &bytes);
                    self.model.client_bytes(conn, &bytes);
                }
            }
            Step::Disconnect(which, broken) => {
                let all = [&self.links[..], &self.clients[..]].concat();
                if let Some(conn) = pick(&all, which)
                    && (broken || self.model.may_send(conn))
                {
                    let disconnect = if broken {
                        Disconnect::Broken
                    } else {
                        Disconnect::Finished
                    };
                    self.solo.disconnect(conn, disconnect);
                    self.model.disconnect(conn, broken);
                }
            }
            Step::Away(ms) => {
                self.solo.tick();
                self.report_dials(false);
                self.solo.now = self.solo.now + crate::harness::ms(ms);
                self.solo.tick();
                self.report_dials(true);
            }
            Step::Advance(ms) => {
                // Stops at every timeout, so that each dial is seen when it begins.
                let to = self.solo.now + crate::harness::ms(ms);
                while self.solo.now < to && !self.model.crashed {
                    let next = self.solo.server.poll_timeout().map_or(to, |t| t.at);
                    self.solo.advance_to(next.min(to));
                    self.report_dials(false);
                    self.compare_all();
                }
            }
        }
        self.compare_all();
        if !self.model.crashed {
            // Handles the timeouts that are now due.
            self.solo.handle_due_timeouts();
            self.report_dials(false);
            self.compare_all();
        }
    }

    /// Compares until no new lines are sent: reading may end a connection, which may free its
    /// connection slot for another.
    fn compare_all(&mut self) {
        self.compare();
        while !self.model.crashed && self.model.has_output() {
            self.compare();
        }
    }

    fn compare(&mut self) {
        if self.model.crashed {
            assert_eq!(self.solo.halt, Some(Halt::Crash));
            assert_eq!(self.solo.log(), self.model.log.join(","));
            return;
        }
        assert_eq!(self.solo.halt, None);
        let ended = std::mem::take(&mut self.model.ended);
        for (conn, reason) in &ended {
            assert_eq!(self.solo.reason(*conn), Some(*reason), "{conn}");
        }
        let closed = self
            .solo
            .events
            .drain(..)
            .filter(|event| matches!(event, NodeEvent::Down { .. } | NodeEvent::Closed { .. }));
        assert_eq!(closed.count(), ended.len());
        self.links.retain(|conn| !ended.contains_key(conn));
        self.clients.retain(|conn| !ended.contains_key(conn));
        assert_eq!(self.solo.server.alive(), self.model.alive());
        assert_eq!(self.solo.log(), self.model.log.join(","));
        assert_eq!(self.solo.server.counters().missed, self.model.missed);
        let listeners = [(LINKS, false), (MASTERS, true)];
        for (listener, clients) in listeners {
            assert_eq!(
                self.solo.paused_listeners.contains(&listener),
                self.model.is_paused(clients)
            );
        }
        for &conn in self.links.iter().chain(&self.clients) {
            let received = self.solo.read(conn);
            let expected = self.model.output.remove(&conn).unwrap_or_default();
            let lines: Vec<Output> = received
                .split_terminator('\n')
                .map(|line| {
                    if line.starts_with("error ") {
                        Output::Error
                    } else {
                        Output::Line(line.to_string())
                    }
                })
                .collect();
            assert_eq!(lines, expected, "to {conn}");
            assert!(received.is_empty() || received.ends_with('\n'));
        }
        self.model.all_read();
    }
}

/// Returns a configuration with `usual` cases, unless PROPTEST_CASES sets their number.
fn cases(usual: u32) -> ProptestConfig {
    let mut config = ProptestConfig::default();
    if std::env::var_os("PROPTEST_CASES").is_none() {
        config.cases = usual;
    }
    config
}

/// Links 1 and 2 name a peer that is up on link 0, and that has been silent for long afterwards.
#[test]
fn waiting_links_take_over_one_after_the_other() {
    // One more link fills the table, which costs the waiting ones their connection slots unless all
    // is due at once.
    for (more, pause) in [
        (Step::Accept, Step::Away(600)),
        (Step::Advance(1), Step::Advance(1500)),
    ] {
        let mut pair = Pair::new(1 << 30);
        let bytes = |link, bytes: &[u8]| Step::LinkBytes(link, bytes.to_vec());
        for step in [
            Step::Accept,
            Step::Accept,
            bytes(0, b"msg 3  \n"),
            Step::Accept,
            Step::Accept,
            bytes(1, b"ping 3\n"),
            bytes(2, b"msg 3 a\n"),
            more,
            pause,
        ] {
            pair.step(step);
        }
        assert_eq!(pair.solo.log(), " ,a");
    }
}

/// Clients 2 to 5 fill the listener's table while they wait for a connection slot.
#[test]
fn refused_clients_may_read_their_error_before_they_are_evicted() {
    let mut pair = Pair::new(1 << 30);
    for client in 0..6 {
        pair.step(Step::Client);
        pair.step(Step::ClientBytes(client, b"get\n".to_vec()));
    }
    pair.step(Step::Advance(500));
    assert_eq!(pair.clients.len(), 2);
}

proptest! {
    #![proptest_config(cases(600))]
    #[test]
    fn node_behaves_like_the_reference_model(
        steps in steps(),
        log in prop_oneof![3 => Just(1u64 << 30), 1 => 5..40u64, 1 => 40..400u64],
    ) {
        let mut pair = Pair::new(log);
        for step in steps {
            if !pair.model.crashed {
                pair.step(step);
            }
        }
    }
}
