//! Clients that wait for a majority: each is answered in time, whatever the others send.

use chatroom_core::{LINKS, Node};
use chatroom_machine::{Checks, Conn, Disconnect, Duration, Machine};
use chatroom_paxos::{KeyValue, LOG, OrderedChat, Paxos, StateMachine};
use chatroom_test_drivers::{Disk, Solo};
use proptest::collection::vec;
use proptest::prelude::*;

type Server<S> = Solo<Node<Paxos<S>>>;

/// Starts server 0 of three, whose peers are down.
fn isolated<S: StateMachine>() -> Server<S> {
    start(chatroom_core::Config::new(0, 3))
}

/// Starts a server that is a group of its own.
fn alone<S: StateMachine>() -> Server<S> {
    let mut config = chatroom_core::Config::new(0, 1);
    config.ephemeral = true;
    start(config)
}

fn start<S: StateMachine>(config: chatroom_paxos::Config) -> Server<S> {
    let node = Node::new(config).expect("the defaults");
    Solo::idle(node, Checks::quick()).boot(Disk::default())
}

/// The answers to one read from a client would take 120 MB, and seconds.
#[test]
fn long_answers_are_given_in_turns() {
    let mut store = alone::<KeyValue>();
    let [greedy, other] = [store.client(), store.client()];
    let value = "x".repeat(60_000);
    store.send(other, &format!("put a {value}\nput b {value}\n"));
    assert_eq!(store.read(other).lines().count(), 2);
    store.send(greedy, &"scan\n".repeat(1_000));
    store.send(other, "get c\n");
    assert_eq!(store.read(other).lines().count(), 1, "nobody else waits");
    store.advance(Duration::from_millis(5_000));
    let mut queued = 0;
    while let chunk @ [_, ..] = store.server.pending(greedy, queued) {
        queued += chunk.len();
    }
    assert!(
        queued < 1 << 20,
        "{queued} bytes for a client that does not read"
    );
    let mut replies = 0;
    for _ in 0..1_000 {
        replies += store.read(greedy).lines().count();
        store.advance(Duration::from_millis(100));
    }
    assert_eq!(replies, 1_000);
}

#[test]
fn a_request_behind_a_held_watch_is_answered_after_it() {
    let mut store = alone::<KeyValue>();
    let client = store.client();
    store.send(client, "put a 1\nrevision\n");
    let replies = store.read(client);
    let revision = replies.trim_end().rsplit(' ').next().expect("a word");
    // The first two hold back the others.
    let watch = format!("wait 600000 watch {revision} quiet");
    store.send(client, &format!("get a\nadd 0\n{watch}\nget a\n"));
    store.advance(Duration::from_millis(2_000));
    let replies = store.read(client);
    let expected = format!("changes {revision} 0\nvalue 1\n");
    assert!(replies.ends_with(&expected), "{replies}");
}

/// Returns a store with a subscriber and another client, and the store's revision.
fn subscribed(millis: u64) -> (Server<KeyValue>, [Conn; 2], u64) {
    let mut store = alone::<KeyValue>();
    let [subscriber, other] = [store.client(), store.client()];
    store.send(other, "revision\n");
    let reply = store.read(other);
    let revision = reply["revision ".len()..].trim().parse().expect(&reply);
    store.send(subscriber, &format!("wait {millis} subscribe {revision}\n"));
    (store, [subscriber, other], revision)
}

#[test]
fn an_idle_subscriber_hears_less_and_less_often() {
    let (mut store, [subscriber, other], revision) = subscribed(5_000);
    let pass = |store: &mut Server<KeyValue>, millis: u64| {
        for _ in 0..millis / 100 {
            store.now = store.now + Duration::from_millis(100);
            store.tick();
        }
    };
    for millis in [2_000, 4_000, 5_000, 5_000] {
        pass(&mut store, millis - 100);
        assert_eq!(store.read(subscriber), "");
        pass(&mut store, 200);
        assert_eq!(store.read(subscriber), format!("changes {revision} 0\n"));
    }
    store.send(other, "put a 1\n");
    pass(&mut store, 2_100);
    let next = revision + 1;
    let expected = format!("changes {next} 1 {next} put a 1\nchanges {next} 0\n");
    assert_eq!(store.read(subscriber), expected);
}

#[test]
fn a_subscriber_that_does_not_read_holds_little_and_misses_nothing() {
    let (mut store, [subscriber, other], _) = subscribed(600_000);
    let put = format!("put a {}\n", "x".repeat(30_000));
    for _ in 0..100 {
        store.send(other, &put);
        assert_eq!(store.read(other), "ok\n");
    }
    let mut queued = 0;
    while let chunk @ [_, ..] = store.server.pending(subscriber, queued) {
        queued += chunk.len();
    }
    assert!(queued < (256 + 64) << 10, "{queued} bytes");
    let mut text = String::new();
    for _ in 0..10 {
        text += &store.read(subscriber);
        store.advance(Duration::from_millis(100));
    }
    assert_eq!(text.matches(" put a ").count(), 100);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4))]

    #[test]
    fn a_quiet_subscriber_can_always_resume(sizes in vec(20_000..60_000_usize, 200)) {
        let (mut store, [everything, other], mut revision) = subscribed(600_000);
        let [quiet, long_poll] = [store.client(), store.client()];
        store.send(quiet, &format!("wait 600000 subscribe {revision} quiet\n"));
        store.send(long_poll, &format!("wait 600000 watch {revision} quiet\n"));
        let mut replies = 0;
        for size in sizes {
            store.now = store.now + Duration::from_millis(1);
            store.send(other, &format!("put busy {}\n", "x".repeat(size)));
            store.read(everything);
            for line in store.read(quiet).lines() {
                revision = line.split(' ').nth(1).expect(line).parse().expect(line);
                replies += 1;
            }
            store.send(other, &format!("wait 0 watch {revision} quiet\n"));
            let resumed = store.read(other);
            prop_assert!(resumed.starts_with("ok\nchanges "), "{resumed}");
        }
        prop_assert!(replies <= 12, "at most one for each MiB: {replies}");
        prop_assert_eq!(store.read(long_poll), "");
    }
}

#[test]
fn a_subscription_fails_without_a_majority() {
    let mut store = isolated::<KeyValue>();
    let client = store.client();
    store.send(client, "wait 600000 subscribe 0\n");
    store.advance(Duration::from_millis(2_100));
    assert!(store.read(client).starts_with("error no quorum"));
}

#[test]
fn pipelined_commands_are_refused_together() {
    let mut store = isolated::<KeyValue>();
    let mut chat = isolated::<OrderedChat>();
    let client = store.client();
    store.send(client, &"get a\nput a 1\nadd 1\n".repeat(100));
    store.advance(Duration::from_millis(1_000));
    store.send(client, "get a\nput a 1\n");
    store.advance(Duration::from_millis(900));
    assert_eq!(store.read(client).lines().count(), 0, "there is time left");
    store.advance(Duration::from_millis(100));
    assert_eq!(store.read(client).lines().count(), 300);
    store.advance(Duration::from_millis(1_000));
    assert_eq!(store.read(client).lines().count(), 2);

    let client = chat.client();
    chat.send(client, &"broadcast a\nget\n".repeat(100));
    chat.advance(Duration::from_millis(2_000));
    assert_eq!(chat.read(client).lines().count(), 200);
}

#[test]
fn commands_of_closed_clients_are_forgotten() {
    let mut store = isolated::<KeyValue>();
    let [first, second] = [store.client(), store.client()];
    let lines = "get a\nput a 1\n".repeat(1_000);
    while !store.paused.contains(&first) {
        store.send(first, &lines);
    }
    store.send(second, "get a\n");
    assert!(store.paused.contains(&second), "the server is full");
    store.disconnect(first, Disconnect::Broken);
    store.advance(Duration::from_millis(100));
    assert!(!store.paused.contains(&second), "there is room again");
    store.advance(Duration::from_millis(2_000));
    assert_eq!(store.read(second).lines().count(), 1);
}

/// Creates a server that follows server 1, which has decided nothing yet, with the link to it and a
/// client.
fn follower() -> (Server<KeyValue>, Conn, Conn) {
    let mut store = isolated::<KeyValue>();
    let link = store.accept(LINKS);
    let client = store.client();
    store.sync(LOG);
    store.send(link, &format!("ping 1\n{LEADS}"));
    store.read(link);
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
        let sent = store.read(link);
        assert!(!sent.contains(" request "), "the put must wait: {sent}");
        store.send(link, &answer(&sent));
        assert_eq!(store.read(client).lines().count(), replies);
    }
    assert!(store.read(link).contains(" request "));
}

#[test]
fn commands_that_wait_are_not_refused_while_the_group_decides() {
    let (mut store, link, client) = follower();
    store.send(client, "scan a\nput a 1\n");
    let request = answer(&store.read(link));
    let pass = |store: &mut Server<KeyValue>, millis: u64| {
        for _ in 0..millis / 100 {
            store.advance(Duration::from_millis(100));
            store.send(link, LEADS);
        }
        store.read(client).lines().count()
    };
    assert_eq!(pass(&mut store, 1_500), 0);
    store.send(link, &request);
    // While there is a leader, slow disks may be the reason.
    assert_eq!(pass(&mut store, 31_900), 1, "the page");
    assert_eq!(pass(&mut store, 100), 1, "there is no quorum");
}
