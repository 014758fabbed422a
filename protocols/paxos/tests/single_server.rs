//! A grid of one server, which is its own majority: what waits for the disk, what clients read, and
//! how the log is truncated.

use crate::disk::Disk;
use chatroom_machine::{Action, Conn, Duration, Halt, Incoming, Instant, Machine};
use chatroom_paxos::{
    Broken, ChatRoom, Defect, Framing, InitialQuorum, KeyValue, LOG, MASTERS, Node, Options,
    OrderedChat, Paxos, SNAPSHOT,
};

struct SingleServer {
    server: Node<Paxos<ChatRoom, Broken>>,
    client: Conn,
    disk: Disk,
    halted: Option<Halt>,
    now: Instant,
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
        let mut server = Node::new(config).expect("the defaults");
        let now = Instant::ZERO;
        disk.recover(&mut server);
        server.handle_start(now);
        let client = server.handle_accepted(now, MASTERS, Incoming::default());
        let client = client.expect("there is room");
        let halted = None;
        let mut single = Self {
            server,
            client,
            disk,
            halted,
            now,
        };
        single.drain();
        single
    }

    fn drain(&mut self) {
        while let Some(action) = self.server.poll() {
            if let Action::Halt(how) = action {
                self.halted = Some(how);
            } else if let Action::Discard { through, .. } = action {
                self.disk.discard(through);
            }
        }
    }

    /// Makes the unsaved records durable, once: first the log, then the snapshot.
    fn sync(&mut self) {
        for volume in [LOG, SNAPSHOT] {
            self.disk.sync(&mut self.server, volume);
            self.drain();
        }
    }

    /// Sends a line and returns the output after it.
    fn send(&mut self, line: &str) -> String {
        let handled = self
            .server
            .handle_bytes(self.now, self.client, line.as_bytes());
        handled.expect("it is open");
        self.drain();
        self.read()
    }

    fn read(&mut self) -> String {
        let mut read = Vec::new();
        while let chunk @ [_, ..] = self.server.pending(self.client, 0) {
            let count = chunk.len();
            read.extend_from_slice(chunk);
            let sent = self.server.handle_sent(self.now, self.client, count);
            sent.expect("it was pending");
            self.drain();
        }
        String::from_utf8(read).expect("replies are text")
    }
}

#[test]
fn commands_are_decided_only_once_durable() {
    let mut single = SingleServer::new(Framing::Lines, Disk::default());
    assert_eq!(single.send("msg 7 hello\n"), "");
    assert_eq!(single.server.protocol().leads(), None);
    single.sync();
    assert!(
        single.server.protocol().leads().is_some(),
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
    assert!(single.server.protocol().machine().words() == 0);
    (0..9).for_each(|_| single.sync());
    assert_eq!(single.server.protocol().machine().text(), words.join(","));
}

#[test]
fn restart_keeps_the_log_and_raises_the_ballot() {
    let mut single = SingleServer::new(Framing::Lines, Disk::default());
    single.send("msg 1 a\nmsg 2 b\n");
    single.sync();
    let first = single.server.protocol().leads().expect("it leads");
    single.sync();
    single.send("msg 3 lost\n");
    let mut restarted = SingleServer::new(Framing::Lines, single.disk);
    // The commands were accepted and decided, but not recorded as decided, so the new leader
    // proposes them again.
    restarted.sync();
    assert!(restarted.server.protocol().leads().expect("it leads") > first);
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
    assert_eq!(single.halted, None, "it answered a P1a");
    single.sync();
    assert_eq!(single.halted, None, "its client has not read yet");
    assert_eq!(single.read(), "ack 1 0\n");
    assert_eq!(single.halted, Some(Halt::Done), "what it sent has left");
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
            single.disk.sync(&mut single.server, volume);
            single.drain();
            let mut restarted = SingleServer::new(Framing::Lines, single.disk.clone());
            // A new leader proposes open slots one window at a time.
            (0..8).for_each(|_| restarted.sync());
            let words = restarted.server.protocol().machine().words();
            lost += usize::from(words < id);
        }
        assert_eq!(single.read(), format!("ack {id} {id}\n"));
        longest = longest.max(single.disk.log.len());
    }
    let report = single.server.protocol().report();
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
    let mut server = Node::<Paxos<OrderedChat>>::new(config).expect("the defaults");
    let now = Instant::ZERO;
    server.handle_start(now);
    let client = server.handle_accepted(now, MASTERS, Incoming::default());
    let client = client.expect("there is room");
    let lines = b"broadcast early\nwatch\nbroadcast  a\nbroadcast b\n";
    for line in lines.split_inclusive(|byte| *byte == b'\n') {
        let handled = server.handle_bytes(now, client, line);
        handled.expect("it is open");
        while server.poll().is_some() {}
    }
    let output = server.pending(client, 0);
    assert_eq!(output, b"delivered 0  a\ndelivered 0 b\n");
}

/// Each answer releases the next query of its client, which this server can answer at once.
#[test]
fn many_waiting_queries_use_little_stack() {
    let run = || {
        let mut config = chatroom_core::Config::new(0, 1);
        config.limits.masters = 300;
        let mut server = Node::<Paxos<KeyValue>>::new(config).expect("the defaults");
        let mut disk = Disk::default();
        let now = Instant::ZERO;
        disk.recover(&mut server);
        server.handle_start(now);
        let clients: Vec<Conn> = (0..300)
            .map(|_| {
                let client = server.handle_accepted(now, MASTERS, Incoming::default());
                let client = client.expect("there is room");
                let lines = b"put a b\nget a\nget a\nget a\n";
                server.handle_bytes(now, client, lines).expect("it is open");
                while server.poll().is_some() {}
                client
            })
            .collect();
        for _ in 0..9 {
            disk.sync(&mut server, LOG);
            while server.poll().is_some() {}
        }
        for client in clients {
            let replies = server.pending(client, 0);
            assert_eq!(replies, b"ok\nvalue b\nvalue b\nvalue b\n");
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
    let mut server = Node::<Paxos<OrderedChat>>::new(chatroom_core::Config::new(0, 3)).unwrap();
    let mut now = Instant::ZERO;
    Disk::default().recover(&mut server);
    server.handle_start(now);
    let client = server.handle_accepted(now, MASTERS, Incoming::default());
    let client = client.expect("there is room");
    let mut sent_commands = 0;
    let mut reads = true;
    while reads {
        sent_commands += 1;
        // The command counts as 1 KiB, with its overhead of 128 bytes.
        let line = format!("broadcast {}\n", "x".repeat(1024 - 128));
        server.handle_bytes(now, client, line.as_bytes()).unwrap();
        while let Some(action) = server.poll() {
            reads &= action != Action::Pause(client);
        }
    }
    assert_eq!(sent_commands, 4096);
    now = now + Duration::from_millis(2_100);
    server.handle_timeout(now);
    let mut refused = 0;
    while let replies @ [_, ..] = server.pending(client, 0) {
        refused += replies.iter().filter(|byte| **byte == b'\n').count();
        let count = replies.len();
        server.handle_sent(now, client, count).unwrap();
        while let Some(action) = server.poll() {
            reads |= action == Action::Resume(client);
        }
    }
    assert!(reads, "there is room again");
    assert_eq!(
        refused, sent_commands,
        "each is told that there is no quorum"
    );
}
