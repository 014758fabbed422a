//! What a server adds to the key-value store: the time of leases and of clients that watch,
//! backups, and the switch of an old log's rules.

use chatroom_core::{Config, MASTERS, Node};
use chatroom_machine::{Checks, Conn, Duration, Machine};
use chatroom_paxos::{KeyValue, LOG, Options, OrderedChat, Paxos, SNAPSHOT, StateMachine};
use chatroom_test_drivers::{Disk, Solo};

/// Server 0, on a disk that stores at once.
struct Server<S: StateMachine = KeyValue> {
    solo: Solo<Node<Paxos<S>>>,
}

impl Server {
    fn new(config: Config<Options>, disk: Disk) -> Self {
        Self::start(config, disk)
    }

    fn single(disk: Disk) -> Self {
        Self::new(Config::new(0, 1), disk)
    }
}

impl<S: StateMachine> Server<S> {
    fn start(config: Config<Options>, disk: Disk) -> Self {
        let node = Node::new(config).expect("it is valid");
        let solo = Solo::idle(node, Checks::quick()).boot(disk);
        Self { solo }
    }

    fn client(&mut self) -> Conn {
        let client = self.solo.accept(MASTERS);
        assert_eq!(self.ask(client, "codes"), "codes");
        client
    }

    fn settle(&mut self) {
        for volume in [LOG, SNAPSHOT].repeat(6) {
            self.solo.sync(volume);
        }
    }

    /// Lets time pass, and calls the server only when it asks for that.
    fn wait(&mut self, millis: u64) {
        let end = self.solo.now + Duration::from_millis(millis);
        while let Some(due) = self.solo.server.poll_timeout().filter(|due| due.at <= end) {
            self.solo.advance_to(due.at.max(self.solo.now));
            self.settle();
        }
        self.solo.now = end;
    }

    fn read(&mut self, conn: Conn) -> String {
        let mut lines = self.solo.read(conn);
        lines.pop();
        lines
    }

    fn ask(&mut self, conn: Conn, line: &str) -> String {
        self.solo.send(conn, &format!("{line}\n"));
        self.settle();
        self.read(conn)
    }

    /// Reads the parts of a backup that has begun, and calls `meanwhile` before each.
    fn backup(&mut self, client: Conn, mut meanwhile: impl FnMut(&mut Self)) -> KeyValue {
        let mut text = String::new();
        loop {
            meanwhile(self);
            let reply = self.ask(client, "backup more");
            let (kind, part) = reply.split_once(' ').expect("two words");
            text.push_str(part);
            if kind != "part" {
                assert_eq!(kind, "last");
                return KeyValue::restore(text.as_bytes()).expect("it is whole");
            }
        }
    }
}

#[test]
fn lease_lasts_its_time_from_the_last_renewal_and_from_a_restart() {
    let mut server = Server::single(Disk::default());
    let client = server.client();
    assert_eq!(server.ask(client, "lease 1000"), "lease 1");
    assert_eq!(server.ask(client, "hold 1 lock me"), "ok");
    server.wait(999);
    assert_eq!(server.ask(client, "renew 1"), "ok");
    server.wait(999);
    let restarted = Server::single(server.solo.disk.clone());
    for (mut server, left) in [(server, 1), (restarted, 1_000)] {
        let client = server.client();
        server.wait(left);
        assert_eq!(server.ask(client, "get lock"), "value me");
        server.wait(200);
        assert_eq!(server.ask(client, "get lock"), "none");
        assert!(server.ask(client, "renew 1").starts_with("error expired "));
    }
}

#[test]
fn watch_waits_a_second_for_a_change_of_its_keys() {
    let mut server = Server::single(Disk::default());
    let watcher = server.client();
    let writer = server.client();
    assert_eq!(server.ask(watcher, "revision"), "revision 0");
    assert_eq!(server.ask(watcher, "watch 0 a\nget b"), "");
    assert_eq!(server.ask(writer, "put b 1"), "ok");
    assert_eq!(server.read(watcher), "");
    assert_eq!(server.ask(writer, "put a 2"), "ok");
    assert_eq!(server.read(watcher), "changes 2 1 2 put a 2\nvalue 1");
    assert_eq!(server.ask(watcher, "watch 2 a"), "");
    assert_eq!(server.ask(writer, "put b 3"), "ok");
    server.wait(999);
    assert_eq!(server.read(watcher), "");
    server.wait(101);
    assert_eq!(server.read(watcher), "changes 3 0");
}

#[test]
fn backup_has_the_state_of_its_beginning() {
    let mut server = Server::single(Disk::default());
    let reader = server.client();
    let writer = server.client();
    let old = "o".repeat(50_000);
    for i in 0..9 {
        assert_eq!(server.ask(writer, &format!("put {i} {old}")), "ok");
    }
    let begun = server.ask(reader, "backup");
    assert_eq!(begun, "backup commands=9 undecided=0 skipped=0");
    assert!(
        server
            .ask(writer, "backup")
            .starts_with("error unavailable ")
    );
    assert!(
        server
            .ask(writer, "backup more")
            .starts_with("error expired ")
    );
    let mut parts = 0;
    let backup = server.backup(reader, |server| {
        parts += 1;
        assert_eq!(server.ask(writer, "txn put 8 new delete 7"), "ok");
    });
    assert_eq!((parts, backup.size().0), (4, 9));
    assert_eq!(backup.get(b"8"), Some(old.as_bytes()));
    for (silence, reply) in [(29_999, "part "), (30_000, "error expired ")] {
        let reader = server.client();
        assert!(server.ask(reader, "backup").starts_with("backup "));
        server.wait(silence);
        assert!(server.ask(reader, "backup more").starts_with(reply));
        server.wait(30_000);
    }
}

#[test]
fn survivor_gives_what_it_accepted_up_to_the_first_hole() {
    let put = |number: u64| format!("7 1 1 {number} {} put k {number}", number - 1);
    let records = [
        "i 5".into(),
        format!("v 0 {}", put(1)),
        format!("a 1 1.1 {}", put(2)),
        format!("a 3 1.1 {}", put(4)),
    ];
    let disk = Disk::of(LOG, &records.each_ref().map(String::as_str));
    let mut server = Server::new(Config::new(0, 3), disk);
    let client = server.client();
    assert_eq!(server.ask(client, "backup"), "");
    server.wait(2_100);
    assert!(
        server
            .read(client)
            .starts_with("error unavailable no quorum")
    );
    let begun = server.ask(client, "backup alone");
    assert_eq!(begun, "backup commands=2 undecided=1 skipped=1");
    assert_eq!(server.backup(client, |_| {}).get(b"k"), Some(&b"2"[..]));
    let own = server.solo.server.protocol().machine().get(b"k");
    assert_eq!(own, Some(&b"1"[..]), "its own state has only decisions");
}

/// Returns a single server in this incarnation, and a client.
fn single_in(incarnation: u64, disk: Disk) -> (Server, Conn) {
    let mut config = Config::<Options>::new(0, 1);
    config.incarnation = incarnation;
    let mut server = Server::new(config, disk);
    let client = server.client();
    (server, client)
}

#[test]
fn lease_survives_a_restart_but_not_a_new_history() {
    let (mut server, client) = single_in(9, Disk::default());
    let lease = server.ask(client, "lease 1000");
    for (disk, expected) in [
        (server.solo.disk, "ok"),
        (Disk::default(), "error expired "),
    ] {
        let (mut server, client) = single_in(10, disk);
        assert_ne!(server.ask(client, "lease 1000"), lease);
        let reply = server.ask(client, &lease.replace("lease", "renew"));
        assert!(reply.starts_with(expected), "{reply}");
    }
}

#[test]
fn ids_of_a_later_history_are_higher() {
    const SECOND: u64 = 1_000_000_000;
    let mut earlier = 0_u64;
    // From a second to decades after a date in 2027.
    for delay in (0..30).map(|bits| SECOND << bits) {
        let (mut server, client) = single_in(1_800_000_000 * SECOND + delay, Disk::default());
        let reply = server.ask(client, "lease 1000");
        let id = reply.strip_prefix("lease ").and_then(|id| id.parse().ok());
        assert!(id > Some(earlier), "{reply} follows {earlier}");
        earlier = id.unwrap_or_default();
    }
}

/// Returns the disk of a server whose log has one decided command, and no prefix that switches rules.
fn old_log(command: &str) -> Disk {
    let accepted = format!("a 0 1.0 {} 0 5 1 0 {command}", command.len());
    Disk::of(LOG, &["i 5", "e 5", "p 1.0", &accepted, "d 1"])
}

#[test]
fn old_log_switches_its_rules_with_the_next_command_and_keeps_its_ids() {
    let (mut server, client) = single_in(9, old_log("put a %ff"));
    assert_eq!(server.ask(client, "get a"), "value %ff");
    assert_eq!(server.solo.server.protocol().machine().rules_version(), 0);
    assert_eq!(server.ask(client, "put b 1"), "ok");
    assert_eq!(server.solo.server.protocol().machine().rules_version(), 1);
    assert_eq!(server.ask(client, "lease 1000"), "lease 1");
    let (mut server, client) = single_in(10, server.solo.disk);
    assert_eq!(server.ask(client, "stat a"), "stat 1 %ff");
    assert_eq!(server.ask(client, "stat b"), "stat 2 1");
}

#[test]
fn old_log_switches_its_rules_for_a_query_that_needs_them() {
    let (mut server, client) = single_in(9, old_log("put a %ff"));
    assert_eq!(server.ask(client, "stat a"), "stat 1 %ff");
}

#[test]
fn full_chat_says_so_and_goes_on_after_a_trim() {
    let mut config = Config::<Options>::new(0, 1);
    config.protocol.snapshot = 1 << 30;
    let mut server = Server::<OrderedChat>::start(config, Disk::default());
    let client = server.client();
    let slow = server.client();
    let line = format!("broadcast {}", "x".repeat(60_000));
    let refusal = (0..1_000)
        .map(|_| server.ask(client, &line))
        .find(|reply| !reply.is_empty());
    assert!(
        refusal.is_some_and(|reply| reply.starts_with("error full ") && reply.contains("trim"))
    );
    assert!(server.ask(client, "status").contains(" quota=full"));
    assert_eq!(server.solo.server.warnings().len(), 1);
    server.solo.bytes(slow, b"get\n");
    assert_eq!(server.ask(client, "broadcast a\ntrim 1KiB"), "ok");
    assert!(
        server.solo.server.pending(slow, 0).is_empty(),
        "its reply is gone, so it is closed"
    );
    assert_eq!(server.ask(client, "broadcast b\nget"), "messages a,b");
    assert!(!server.ask(client, "status").contains(" quota="));
}

#[test]
fn a_mixed_pipeline_shares_one_sync() {
    let mut server = Server::single(Disk::default());
    let client = server.client();
    assert_eq!(server.ask(client, "put a 0"), "ok");
    let requests: String = (1..=100)
        .map(|value| format!("get a\nput a {value}\n"))
        .collect();
    let replies: Vec<_> = (0..100).map(|value| format!("value {value}\nok")).collect();
    server.solo.send(client, &requests);
    server.solo.sync(LOG);
    assert_eq!(server.read(client), replies.join("\n"));
}

#[test]
fn a_mixed_pipeline_waits_for_a_client_that_does_not_read() {
    let mut server = Server::single(Disk::default());
    let client = server.client();
    let value = "v".repeat(50_000);
    let requests = format!(
        "put a {value}\n{}put done 1\n",
        "get a\nput b 1\n".repeat(200)
    );
    server.solo.send(client, &requests);
    server.settle();
    assert_eq!(server.solo.server.protocol().machine().get(b"done"), None);

    let mut replies = String::new();
    for _ in 0..400 {
        replies += &server.solo.read(client);
        server.wait(1);
        server.settle();
    }
    let expected = format!("ok\n{}ok\n", format!("value {value}\nok\n").repeat(200));
    assert!(replies == expected, "{} bytes of replies", replies.len());
}

#[test]
fn scans_between_writes_are_all_answered() {
    let mut server = Server::single(Disk::default());
    let client = server.client();
    let value = "v".repeat(1_000);
    let requests: String = (0..100)
        .map(|key| format!("put p/{key} {value}\nscan p/\n"))
        .collect();
    server.solo.send(client, &requests);
    let mut replies = String::new();
    for _ in 0..200 {
        server.settle();
        replies += &server.solo.read(client);
        server.wait(1);
    }
    assert_eq!(replies.lines().count(), 200);
    assert!(!replies.contains("error"));
}
