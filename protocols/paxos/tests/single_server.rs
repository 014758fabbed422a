//! A grid of one server, which is its own majority: what waits for the disk, what clients read, and
//! how the log is truncated.

use chatroom_core::Node;
use chatroom_machine::{Checks, Conn, Duration, Halt};
use chatroom_paxos::{
    Broken, ChatRoom, Defect, Framing, InitialQuorum, KeyValue, LOG, Options, OrderedChat, Paxos,
    SNAPSHOT,
};
use chatroom_test_drivers::{Disk, Solo};

struct SingleServer {
    solo: Solo<Node<Paxos<ChatRoom, Broken>>>,
    client: Conn,
}

impl SingleServer {
    fn new(framing: Framing, disk: Disk) -> Self {
        Self::with_bug(None, framing, disk)
    }

    fn with_bug(bug: Option<Defect>, framing: Framing, disk: Disk) -> Self {
        let mut config = chatroom_core::Config::<Options<Broken>>::new(0, 1);
        config.protocol = Options {
            framing,
            snapshot: 200,
            initial_quorum: InitialQuorum::Majority,
            rules: Broken(bug),
            ..Options::default()
        };
        let mut solo = Solo::recovered(Node::new(config).expect("the defaults"), disk);
        let client = solo.client();
        Self { solo, client }
    }

    /// Makes the unsaved records durable, once: first the log, then the snapshot.
    fn sync(&mut self) {
        self.solo.sync(LOG);
        self.solo.sync(SNAPSHOT);
    }

    /// Sends a line and returns the output after it.
    fn send(&mut self, line: &str) -> String {
        self.solo.send(self.client, line);
        self.read()
    }

    fn read(&mut self) -> String {
        self.solo.read(self.client)
    }
}

#[test]
fn commands_are_decided_only_once_durable() {
    let mut single = SingleServer::new(Framing::Lines, Disk::default());
    assert_eq!(single.send("msg 7 hello\n"), "");
    assert_eq!(single.solo.server.protocol().leads(), None);
    single.sync();
    assert!(
        single.solo.server.protocol().leads().is_some(),
        "the promise is durable"
    );
    assert_eq!(single.read(), "");
    assert_eq!(single.send("get chatLog\n"), "chatLog \n");
    single.sync();
    assert_eq!(single.read(), "ack 7 0\n", "the acceptance is durable");
    assert_eq!(single.send("get chatLog\n"), "chatLog hello\n");
}

#[test]
fn duplicate_message_is_acknowledged_again() {
    let mut single = SingleServer::new(Framing::Lines, Disk::default());
    single.send("msg 7 one\nmsg 7 one\nmsg 3 one\n");
    single.sync();
    single.sync();
    assert_eq!(single.read(), "ack 7 0\nack 7 0\nack 3 2\n");
    // This stores the no-ops after the change that registers the server's disk.
    single.sync();
    single.send("msg 7 other\n");
    single.sync();
    assert_eq!(single.read(), "ack 7 0\n", "again");
    assert_eq!(single.send("get chatLog\n"), "chatLog one,one\n");
}

/// Four slots wait for the disk meanwhile, so commands queue in values of at most 64 KiB.
#[test]
fn queued_commands_keep_their_order() {
    let mut single = SingleServer::new(Framing::Lines, Disk::default());
    (0..3).for_each(|_| single.sync());
    let mut words = Vec::new();
    for count in (0..60).chain([3_000, 1, 500]) {
        let mut lines = String::new();
        for _ in 0..count {
            let word = format!("{}-{}", words.len(), "x".repeat(count % 70));
            lines += &format!("msg {} {word}\n", words.len());
            words.push(word);
        }
        single.send(&lines);
    }
    assert!(single.solo.server.protocol().machine().words() == 0);
    (0..9).for_each(|_| single.sync());
    assert_eq!(
        single.solo.server.protocol().machine().text(),
        words.join(",")
    );
}

#[test]
fn restart_keeps_the_log_and_raises_the_ballot() {
    let mut single = SingleServer::new(Framing::Lines, Disk::default());
    single.send("msg 1 a\nmsg 2 b\n");
    single.sync();
    let first = single.solo.server.protocol().leads().expect("it leads");
    single.sync();
    single.send("msg 3 lost\n");
    let mut restarted = SingleServer::new(Framing::Lines, single.solo.disk);
    // The commands were accepted and decided, but not recorded as decided, so the new leader
    // proposes them again.
    restarted.sync();
    assert!(restarted.solo.server.protocol().leads().expect("it leads") > first);
    restarted.sync();
    assert_eq!(restarted.read(), "ack 1 0\nack 2 1\n");
    assert_eq!(restarted.send("get chatLog\n"), "chatLog a,b\n");
    restarted.sync();
    restarted.send("msg 2 b\n");
    restarted.sync();
    assert_eq!(restarted.read(), "ack 2 1\n");
}

#[test]
fn length_framing_sends_no_newlines() {
    let mut single = SingleServer::new(Framing::Length, Disk::default());
    single.send("msg 10 \u{e4}\n");
    single.sync();
    single.sync();
    assert_eq!(single.read(), "8-ack 10 0");
    assert_eq!(single.send("get chatLog\n"), "10-chatLog \u{e4}");
}

#[test]
fn server_halts_at_the_crash_point() {
    let mut single = SingleServer::new(Framing::Lines, Disk::default());
    assert_eq!(single.send("crashAfterP2b\nmsg 1 a\n"), "");
    single.sync();
    assert_eq!(single.solo.halt, None, "it answered a P1a");
    single.sync();
    assert_eq!(single.solo.halt, None, "its client has not read yet");
    assert_eq!(single.read(), "ack 1 0\n");
    assert_eq!(single.solo.halt, Some(Halt::Done), "what it sent has left");
}

/// Sends many messages, and restarts from the disk after every sync. Returns how often the
/// restarted server has fewer messages than were acknowledged, and the maximum number of records on
/// the disk.
fn restarts(bug: Option<Defect>) -> (usize, usize) {
    let mut single = SingleServer::with_bug(bug, Framing::Lines, Disk::default());
    single.sync();
    let mut lost = 0;
    let mut longest = 0;
    for id in 0..200 {
        single.send(&format!("msg {id} w{id}\n"));
        for volume in [LOG, SNAPSHOT, LOG] {
            single.solo.sync(volume);
            let mut restarted = SingleServer::new(Framing::Lines, single.solo.disk.clone());
            // A new leader proposes open slots one window at a time.
            (0..8).for_each(|_| restarted.sync());
            let words = restarted.solo.server.protocol().machine().words();
            lost += usize::from(words < id);
        }
        assert_eq!(single.read(), format!("ack {id} {id}\n"));
        longest = longest.max(single.solo.disk.count(LOG));
    }
    let report = single.solo.server.protocol().report();
    assert!(report.first > 0 && report.log_bytes < 6_000, "{report}");
    (lost, longest)
}

#[test]
fn snapshots_truncate_the_log_without_loss() {
    let (lost, longest) = restarts(None);
    assert_eq!(lost, 0);
    assert!(longest < 120, "{longest} records were on the disk at once");
    let (lost, _) = restarts(Some(Defect::TruncatedEarly));
    assert!(lost > 0, "records went before the snapshot was durable");
}

#[test]
fn texts_are_delivered_to_watching_clients() {
    let mut config = chatroom_paxos::Config::new(0, 1);
    config.ephemeral = true;
    let mut solo = Solo::started(Node::<Paxos<OrderedChat>>::new(config).unwrap());
    let client = solo.client();
    for line in "broadcast early\nwatch\nbroadcast  a\nbroadcast b\n".split_inclusive('\n') {
        solo.send(client, line);
    }
    assert_eq!(solo.read(client), "delivered 0  a\ndelivered 0 b\n");
}

/// Each answer releases the next query of its client, which this server can answer at once.
#[test]
fn many_waiting_queries_use_little_stack() {
    let run = || {
        let mut config = chatroom_core::Config::new(0, 1);
        config.limits.masters = 300;
        let node = Node::<Paxos<KeyValue>>::new(config).expect("the defaults");
        let mut solo = Solo::idle(node, Checks::quick()).boot(Disk::default());
        let clients: Vec<Conn> = (0..300).map(|_| solo.client()).collect();
        for client in &clients {
            solo.send(*client, "put a b\nget a\nget a\nget a\n");
        }
        (0..9).for_each(|_| solo.sync(LOG));
        for client in clients {
            assert_eq!(solo.read(client), "ok\nvalue b\nvalue b\nvalue b\n");
        }
    };
    // As much as the threads of chatroom-runtime-std have.
    let thread = std::thread::Builder::new().stack_size(256 << 10);
    let thread = thread.spawn(run).expect("it starts");
    thread.join().expect("it ends");
}

/// The peers of this server are down, so nothing is decided.
#[test]
fn four_mebibytes_of_pending_commands_pause_clients() {
    let node = Node::<Paxos<OrderedChat>>::new(chatroom_core::Config::new(0, 3)).unwrap();
    let mut solo = Solo::idle(node, Checks::quick()).boot(Disk::default());
    let client = solo.client();
    let mut sent_commands = 0;
    while solo.paused.is_empty() {
        sent_commands += 1;
        // The command counts as 1 KiB, with its overhead of 128 bytes.
        solo.send(client, &format!("broadcast {}\n", "x".repeat(1024 - 128)));
    }
    assert_eq!(sent_commands, 4096);
    solo.now = solo.now + Duration::from_millis(2_100);
    solo.tick();
    let refused = solo.read(client).lines().count();
    assert!(solo.paused.is_empty(), "there is room again");
    assert_eq!(
        refused, sent_commands,
        "each is told that there is no quorum"
    );
}
