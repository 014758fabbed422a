//! Clients that wait for a majority: each is answered in time, whatever the others send.

use crate::disk::Disk;
use chatroom_machine::{Action, Conn, Disconnect, Duration, Incoming, Instant, Machine};
use chatroom_paxos::{KeyValue, LINKS, LOG, MASTERS, Node, OrderedChat, Paxos, StateMachine};
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::BTreeSet;

/// Server 0 of three, whose peers are down, or of a group of its own.
struct Server<S: StateMachine> {
    node: Node<Paxos<S>>,
    now: Instant,
    /// The clients that the server does not read from.
    paused: BTreeSet<Conn>,
}

impl<S: StateMachine> Server<S> {
    fn new() -> Self {
        let mut node = Node::new(chatroom_core::Config::new(0, 3)).expect("the defaults");
        Disk::default().recover(&mut node);
        Self::start(node)
    }

    fn alone() -> Self {
        let mut config = chatroom_core::Config::new(0, 1);
        config.ephemeral = true;
        Self::start(Node::new(config).expect("the defaults"))
    }

    fn start(mut node: Node<Paxos<S>>) -> Self {
        node.handle_start(Instant::ZERO);
        Self {
            node,
            now: Instant::ZERO,
            paused: BTreeSet::new(),
        }
    }

    fn accept(&mut self) -> Conn {
        let client = self
            .node
            .handle_accepted(self.now, MASTERS, Incoming::default());
        client.expect("there is room")
    }

    fn drain(&mut self) {
        while let Some(action) = self.node.poll() {
            if let Action::Pause(client) = action {
                self.paused.insert(client);
            } else if let Action::Resume(client) = action {
                self.paused.remove(&client);
            }
        }
    }

    fn send(&mut self, client: Conn, lines: &str) {
        let handled = self.node.handle_bytes(self.now, client, lines.as_bytes());
        handled.expect("it is open");
        self.drain();
    }

    /// Lets time pass, in steps of the server's timer.
    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now = self.now + Duration::from_millis(100);
            self.node.handle_timeout(self.now);
            self.drain();
        }
    }

    /// Takes what is sent to a client or a peer.
    fn text(&mut self, to: Conn) -> String {
        let mut text = Vec::new();
        while let chunk @ [_, ..] = self.node.pending(to, 0) {
            text.extend_from_slice(chunk);
            let count = chunk.len();
            let sent = self.node.handle_sent(self.now, to, count);
            sent.expect("it was pending");
            self.drain();
        }
        String::from_utf8(text).expect("lines are text")
    }

    /// Takes a client's replies, and returns how many lines these are.
    fn replies(&mut self, client: Conn) -> usize {
        self.text(client).lines().count()
    }
}

/// The answers to one read from a client would take 120 MB, and seconds.
#[test]
fn long_answers_are_given_in_turns() {
    let mut store = Server::<KeyValue>::alone();
    let [greedy, other] = [store.accept(), store.accept()];
    let value = "x".repeat(60_000);
    store.send(other, &format!("put a {value}\nput b {value}\n"));
    assert_eq!(store.replies(other), 2);
    store.send(greedy, &"scan\n".repeat(1_000));
    store.send(other, "get c\n");
    assert_eq!(store.replies(other), 1, "nobody else waits");
    store.pass(Duration::from_millis(5_000));
    let mut queued = 0;
    while let chunk @ [_, ..] = store.node.pending(greedy, queued) {
        queued += chunk.len();
    }
    assert!(
        queued < 1 << 20,
        "{queued} bytes for a client that does not read"
    );
    let mut replies = 0;
    for _ in 0..1_000 {
        replies += store.replies(greedy);
        store.pass(Duration::from_millis(100));
    }
    assert_eq!(replies, 1_000);
}

#[test]
fn a_request_behind_a_held_watch_is_answered_after_it() {
    let mut store = Server::<KeyValue>::alone();
    let client = store.accept();
    store.send(client, "put a 1\nrevision\n");
    let replies = store.text(client);
    let revision = replies.trim_end().rsplit(' ').next().expect("a word");
    // The first two hold back the others.
    let watch = format!("wait 600000 watch {revision} quiet");
    store.send(client, &format!("get a\nadd 0\n{watch}\nget a\n"));
    store.pass(Duration::from_millis(2_000));
    let replies = store.text(client);
    let expected = format!("changes {revision} 0\nvalue 1\n");
    assert!(replies.ends_with(&expected), "{replies}");
}

/// Returns a store with a subscriber and another client, and the store's revision.
fn subscribed(millis: u64) -> (Server<KeyValue>, [Conn; 2], u64) {
    let mut store = Server::<KeyValue>::alone();
    let [subscriber, other] = [store.accept(), store.accept()];
    store.send(other, "revision\n");
    let reply = store.text(other);
    let revision = reply["revision ".len()..].trim().parse().expect(&reply);
    store.send(subscriber, &format!("wait {millis} subscribe {revision}\n"));
    (store, [subscriber, other], revision)
}

#[test]
fn an_idle_subscriber_hears_less_and_less_often() {
    let (mut store, [subscriber, other], revision) = subscribed(5_000);
    for millis in [2_000, 4_000, 5_000, 5_000] {
        store.pass(Duration::from_millis(millis - 100));
        assert_eq!(store.text(subscriber), "");
        store.pass(Duration::from_millis(200));
        assert_eq!(store.text(subscriber), format!("changes {revision} 0\n"));
    }
    store.send(other, "put a 1\n");
    store.pass(Duration::from_millis(2_100));
    let next = revision + 1;
    let expected = format!("changes {next} 1 {next} put a 1\nchanges {next} 0\n");
    assert_eq!(store.text(subscriber), expected);
}

#[test]
fn a_subscriber_that_does_not_read_holds_little_and_misses_nothing() {
    let (mut store, [subscriber, other], _) = subscribed(600_000);
    let put = format!("put a {}\n", "x".repeat(30_000));
    for _ in 0..100 {
        store.send(other, &put);
        assert_eq!(store.text(other), "ok\n");
    }
    let mut queued = 0;
    while let chunk @ [_, ..] = store.node.pending(subscriber, queued) {
        queued += chunk.len();
    }
    assert!(queued < (256 + 64) << 10, "{queued} bytes");
    let mut text = String::new();
    for _ in 0..10 {
        text += &store.text(subscriber);
        store.pass(Duration::from_millis(100));
    }
    assert_eq!(text.matches(" put a ").count(), 100);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4))]

    #[test]
    fn a_quiet_subscriber_can_always_resume(sizes in vec(20_000..60_000_usize, 200)) {
        let (mut store, [everything, other], mut revision) = subscribed(600_000);
        let [quiet, long_poll] = [store.accept(), store.accept()];
        store.send(quiet, &format!("wait 600000 subscribe {revision} quiet\n"));
        store.send(long_poll, &format!("wait 600000 watch {revision} quiet\n"));
        let mut replies = 0;
        for size in sizes {
            store.now = store.now + Duration::from_millis(1);
            store.send(other, &format!("put busy {}\n", "x".repeat(size)));
            store.text(everything);
            for line in store.text(quiet).lines() {
                revision = line.split(' ').nth(1).expect(line).parse().expect(line);
                replies += 1;
            }
            store.send(other, &format!("wait 0 watch {revision} quiet\n"));
            let resumed = store.text(other);
            prop_assert!(resumed.starts_with("ok\nchanges "), "{resumed}");
        }
        prop_assert!(replies <= 12, "at most one for each MiB: {replies}");
        prop_assert_eq!(store.text(long_poll), "");
    }
}

#[test]
fn a_subscription_fails_without_a_majority() {
    let mut store = Server::<KeyValue>::new();
    let client = store.accept();
    store.send(client, "wait 600000 subscribe 0\n");
    store.pass(Duration::from_millis(2_100));
    assert!(store.text(client).starts_with("error no quorum"));
}

#[test]
fn pipelined_commands_are_refused_together() {
    let mut store = Server::<KeyValue>::new();
    let mut chat = Server::<OrderedChat>::new();
    let client = store.accept();
    store.send(client, &"get a\nput a 1\nadd 1\n".repeat(100));
    store.pass(Duration::from_millis(1_000));
    store.send(client, "get a\nput a 1\n");
    store.pass(Duration::from_millis(900));
    assert_eq!(store.replies(client), 0, "there is time left");
    store.pass(Duration::from_millis(100));
    assert_eq!(store.replies(client), 300);
    store.pass(Duration::from_millis(1_000));
    assert_eq!(store.replies(client), 2);

    let client = chat.accept();
    chat.send(client, &"broadcast a\nget\n".repeat(100));
    chat.pass(Duration::from_millis(2_000));
    assert_eq!(chat.replies(client), 200);
}

#[test]
fn commands_of_closed_clients_are_forgotten() {
    let mut store = Server::<KeyValue>::new();
    let [first, second] = [store.accept(), store.accept()];
    let lines = "get a\nput a 1\n".repeat(1_000);
    while !store.paused.contains(&first) {
        store.send(first, &lines);
    }
    store.send(second, "get a\n");
    assert!(store.paused.contains(&second), "the server is full");
    let closed = store
        .node
        .handle_disconnected(store.now, first, Disconnect::Broken);
    closed.expect("it was open");
    store.drain();
    store.pass(Duration::from_millis(100));
    assert!(!store.paused.contains(&second), "there is room again");
    store.pass(Duration::from_millis(2_000));
    assert_eq!(store.replies(second), 1);
}

/// Creates a server that follows server 1, which has decided nothing yet, with the link to it and a
/// client.
fn follower() -> (Server<KeyValue>, Conn, Conn) {
    let mut store = Server::<KeyValue>::new();
    let link = store
        .node
        .handle_accepted(store.now, LINKS, Incoming::default());
    let link = link.expect("there is room");
    let client = store.accept();
    Disk::default().sync(&mut store.node, LOG);
    store.send(link, &format!("ping 1\n{LEADS}"));
    store.text(link);
    (store, link, client)
}

/// The status of server 1.
const LEADS: &str = "kv 1 status 1.1 1 1 0\n";

/// Takes what is sent to server 1, and returns the answer to the read request in it.
fn answer(sent: &str) -> String {
    let (_, request) = sent.split_once(" read 1 ").expect(sent);
    let request = request.lines().next().expect("a line");
    format!("kv 1 readat {request} 0\n")
}

#[test]
fn queries_of_a_connection_share_a_request_to_the_leader() {
    let (mut store, link, client) = follower();
    let gets = "get a\n".repeat(1_000);
    store.send(client, &format!("{gets}alive\nput a 1\nget a\n"));
    for replies in [1, 1_000] {
        let sent = store.text(link);
        assert!(!sent.contains(" request "), "the put must wait: {sent}");
        store.send(link, &answer(&sent));
        assert_eq!(store.replies(client), replies);
    }
    assert!(store.text(link).contains(" request "));
}

#[test]
fn commands_that_wait_are_not_refused_while_the_group_decides() {
    let (mut store, link, client) = follower();
    store.send(client, "get a\nput a 1\n");
    let request = answer(&store.text(link));
    let pass = |store: &mut Server<KeyValue>, millis: u64| {
        for _ in 0..millis / 100 {
            store.pass(Duration::from_millis(100));
            store.send(link, LEADS);
        }
        store.replies(client)
    };
    assert_eq!(pass(&mut store, 1_500), 0);
    store.send(link, &request);
    // While there is a leader, slow disks may be the reason.
    assert_eq!(pass(&mut store, 31_900), 1, "the value");
    assert_eq!(pass(&mut store, 100), 1, "there is no quorum");
}
