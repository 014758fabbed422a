//! Other releases. A server refuses an outdated peer, skips a newer peer's unknown messages and
//! fields, and refuses records that it can't read, with the release that is needed.

use chatroom_core::{Config, LINKS, MASTERS, Node};
use chatroom_machine::{Action, Halt, Instant, Machine};
use chatroom_paxos::{KeyValue, LOG, Options, Paxos};
use chatroom_test_drivers::{Disk, Solo};

type Server = Node<Paxos<KeyValue>>;

fn node(servers: u32) -> Server {
    let mut config = Config::<Options>::new(0, servers);
    config.incarnation = 9;
    Server::new(config).expect("the defaults")
}

fn server(servers: u32, disk: &Disk) -> Server {
    let mut server = node(servers);
    disk.recover(&mut server, Instant::ZERO);
    server
}

/// Returns whether a server keeps its link with a peer that announces this version and sends this.
fn keeps_link(version: u32, message: &str) -> bool {
    let mut solo = Solo::started(node(3));
    let link = solo.accept(LINKS);
    let lines = format!("ping 1\nhello kv 1 3 5 messages={version}\nkv 1 {message}\nping 1\n");
    solo.send(link, &lines);
    solo.read(link);
    solo.open.contains(&link)
}

#[test]
fn an_outdated_peer_is_refused() {
    assert!(keeps_link(4, "tip 0"));
    assert!(!keeps_link(3, "tip 0"));
}

#[test]
fn additions_of_a_newer_peer_are_skipped() {
    for message in ["later 1 2", "later", "tip 0 later"] {
        assert!(keeps_link(1_000, message), "{message}");
        assert!(!keeps_link(4, message), "{message}");
    }
    assert!(
        !keeps_link(1_000, "tip x"),
        "a known message, but malformed"
    );
}

/// Returns what a server sends to the leader, server 1, for a client that puts these bytes.
fn request(value: &[u8]) -> Vec<u8> {
    let mut solo = Solo::started(node(3));
    solo.sync(LOG);
    let mut accept = |listener, bytes: &[u8]| {
        let conn = solo.accept(listener);
        solo.bytes(conn, bytes);
        conn
    };
    let link = accept(
        LINKS,
        b"ping 1\nhello kv 1 3 5 messages=4\nkv 1 status 1.1 1 1 0\n",
    );
    let command = [format!("put 1-a {}-", value.len()).as_bytes(), value].concat();
    accept(
        MASTERS,
        &[format!("{}-", command.len()).as_bytes(), &command].concat(),
    );
    let mut sent = solo.take(link, usize::MAX);
    let at = sent.windows(8).position(|window| window == b"request ");
    sent.split_off(at.expect("it knows the leader"))
}

#[test]
fn bytes_are_sent_unescaped_although_a_server_was_never_seen() {
    let value = [b'\n'; 20];
    let sent = request(&value);
    let expected = [&b"put a \n20 "[..], &value, b"\n"].concat();
    assert!(sent.ends_with(&expected), "{}", sent.escape_ascii());
    assert!(request(&[0xff; 60_000]).len() < 61_000, "it counts once");
}

/// Returns why a server of this grid refuses these records.
fn refusal(servers: u32, records: &[&str]) -> Option<String> {
    let server = server(servers, &Disk::of(LOG, records));
    server.refusal().map(str::to_owned)
}

#[test]
fn records_of_a_later_release_name_it() {
    let known = ["i 5", "e 5 later", "p 3.1"];
    assert_eq!(refusal(3, &known), None);
    let reason = refusal(3, &["i 5", "@0.9.1 x 1"]).expect("it can't be read");
    assert!(reason.contains("need chatroom 0.9.1 or later"), "{reason}");
    let reason = refusal(3, &["i 5", "x secret"]).expect("it can't be read");
    assert!(
        !reason.contains("secret") && !reason.contains('\n'),
        "{reason}"
    );
    let reason = refusal(1, &["i 5", "a 0 3.1 +0 0:5,1:6,2:7"]).expect("server 2 is unknown");
    assert!(reason.contains("a grid of 3 or more servers"), "{reason}");
    let reason = refusal(3, &["i 5", "d 7"]).expect("the slots are missing");
    assert!(reason.starts_with("files are missing"), "{reason}");
}

#[test]
fn a_server_that_refuses_never_starts() {
    let mut server = server(3, &Disk::of(LOG, &["x"]));
    server.handle_start(Instant::ZERO);
    assert_eq!(server.poll(), Some(Action::Halt(Halt::Crash)));
    assert_eq!(server.poll(), None);
}
