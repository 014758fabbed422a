//! Messages that arrive together are handled as a batch, which must change nothing but the speed.

use crate::harness::solo::{ChatSolo, Solo};
use chatroom_chat::*;
use chatroom_core::{LINKS, Limits, SAFE_TEXT};
use chatroom_machine::*;
use proptest::prelude::*;

fn line() -> impl Strategy<Value = Vec<u8>> {
    let message = |length| [&b"msg 2 "[..], &vec![b'x'; length], b"\n"].concat();
    prop_oneof![
        400 => "msg 2 [a-c ,\u{e4}\u{20ac}]{1,40}\n".prop_map(String::into_bytes),
        40 => (100..3000usize).prop_map(message),
        10 => "(ping 2|msgs 2 unknown word)\n".prop_map(String::into_bytes),
        2 => "(msg 2 |msg 2|msg 3 another id|msg 22 outside)\n".prop_map(String::into_bytes),
        1 => Just(b"msg 2 not UTF-8: \xff\n".to_vec()),
        1 => Just(b"msg 2 cut short: \xe2\x82\n".to_vec()),
        1 => (SAFE_TEXT..SAFE_TEXT + 2).prop_map(message),
    ]
}

/// Returns all that can be seen of a server after these reads from a peer.
fn outcome(
    config: &Config,
    is_watched: bool,
    reads: Vec<&[u8]>,
) -> impl std::fmt::Debug + PartialEq + use<> {
    let mut s = Solo::with(config.clone());
    let [watcher, late] = [s.client(), s.client()];
    if is_watched {
        s.ask(watcher, "watch");
    }
    let hello = b"ping 2\nhello msg 1 4 90 resume\n";
    let link = s.accept(LINKS);
    s.bytes(link, &[&hello[..], b"from 0 0\n"].concat());
    let mut acks = String::new();
    for read in reads {
        if s.open.contains(&link) {
            s.bytes(link, read);
        }
        if s.open.contains(&link) {
            acks += &s.read(link);
        }
    }
    // Replies to a read that closes the link are never sent.
    let acks = s.open.contains(&link).then_some(acks);
    if acks.is_some() {
        s.disconnect(link, Disconnect::Broken);
    }
    // The answer says where the session continues.
    let again = s.accept(LINKS);
    s.bytes(again, hello);
    let sent = [acks.unwrap_or_default(), s.read(again), s.read(watcher)];
    let history = s.ask(late, "watch 9999");
    let counters = s.server.counters();
    let counts = (counters.deliveries, counters.missed, counters.skipped);
    (s.log(), sent, history, counts, s.events)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]
    #[test]
    fn reads_of_any_size_have_the_effect_of_single_lines(
        // Also cover batches whose messages all have the same length.
        lines in prop::collection::vec((line(), prop_oneof![3 => Just(1), 1 => 2..6usize]), 1..100),
        size in prop_oneof![20..300usize, 300..100_000usize],
        log in prop_oneof![Just(1u64 << 30), 1..20_000u64],
        // An `ack` is due after an eighth of this.
        lag in prop_oneof![Just(1usize << 26), 4000..40_000usize],
        observe: bool,
        is_watched: bool,
    ) {
        let lines: Vec<_> = lines.into_iter().flat_map(|(line, times)| vec![line; times]).collect();
        let mut config = Config::new(0, 4);
        config.incarnation = 70;
        config.observe = observe;
        config.protocol.log = log;
        config.limits.text = 100;
        config.limits.high_water = 1000;
        config.limits.lag = lag;
        let single = outcome(&config, is_watched, lines.iter().map(Vec::as_slice).collect());
        prop_assert_eq!(outcome(&config, is_watched, lines.concat().chunks(size).collect()), single);
    }
}

fn command() -> impl Strategy<Value = Vec<u8>> {
    let broadcast = |length| [&b"broadcast "[..], &vec![b'x'; length], b"\n"].concat();
    prop_oneof![
        300 => "broadcast [a-c ,\u{e4}\u{20ac}\r\t]{1,40}\n".prop_map(String::into_bytes),
        60 => (120..140usize).prop_map(broadcast),
        20 => (140..MAX_TEXT).prop_map(broadcast),
        4 => (MAX_TEXT..MAX_TEXT + 100).prop_map(broadcast),
        4 => "broadcast x {1000,1200}\n".prop_map(String::into_bytes),
        10 => "(alive|get|watch 3| broadcast indented)\n".prop_map(String::into_bytes),
        10 => "(broadcast|broadcast |broadcast \u{b}|broadcasts x|)\n".prop_map(String::into_bytes),
        2 => Just(b"broadcast not UTF-8: \xff\n".to_vec()),
        2 => Just(b"broadcast cut short: \xe2\x82\n".to_vec()),
    ]
}

const MAX_TEXT: usize = 1000;

/// Returns all that can be seen of a server after these reads from a client. Its peer, if it has
/// one, reads only at the end.
fn outcome_of_commands(
    config: &Config,
    has_peer: bool,
    is_watched: bool,
    reads: Vec<&[u8]>,
) -> impl std::fmt::Debug + PartialEq + use<> {
    let mut s = Solo::with(config.clone());
    let [client, watcher, late] = [s.client(), s.client(), s.client()];
    if is_watched {
        s.ask(watcher, "watch");
    }
    let hello = b"ping 2\nhello msg 1 4 90 resume\n";
    if has_peer {
        let link = s.accept(LINKS);
        s.bytes(link, &[&hello[..], b"from 0 0\n"].concat());
    }
    for read in reads {
        s.bytes(client, read);
    }
    let sent: Vec<_> = s
        .open
        .clone()
        .into_iter()
        .map(|conn| s.read(conn))
        .collect();
    // A new link is told where the broadcasts continue, and is sent those that were retained.
    let again = s.accept(LINKS);
    s.bytes(again, hello);
    let resent = s.read(again);
    let history = s.ask(late, "watch 9999");
    let count = s.server.counters().broadcasts;
    (s.log(), sent, resent, history, count, s.events)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]
    #[test]
    fn commands_have_the_same_effect_however_they_are_split(
        lines in prop::collection::vec(command(), 1..150),
        size in prop_oneof![1..300usize, 300..100_000usize],
        log in prop_oneof![Just(1u64 << 30), 1..20_000u64],
        lag in prop_oneof![Just(1usize << 26), 4000..20_000usize],
        observe: bool,
        has_peer in prop::bool::weighted(0.9),
        is_watched: bool,
    ) {
        let mut config = Config::new(0, 4);
        config.incarnation = 70;
        config.observe = observe;
        config.protocol.log = log;
        // The client is never paused, so it may send the next read.
        config.limits.text = MAX_TEXT;
        config.limits.high_water = lag;
        config.limits.lag = lag;
        config.limits.replies = 1 << 24;
        let outcome = |reads| outcome_of_commands(&config, has_peer, is_watched, reads);
        let whole = lines.concat();
        let single = outcome(lines.iter().map(Vec::as_slice).collect());
        prop_assert_eq!(outcome(whole.chunks(size).collect()), single);
    }
}

#[test]
fn a_client_without_the_right_broadcasts_nothing_of_a_burst() {
    let mut s = Solo::start(0, 2);
    let client = s.client();
    s.server
        .handle_rights(s.now, client, Rights::of(Role::Read))
        .unwrap();
    s.ask(client, "alive");
    s.bytes(client, &b"broadcast one of many\n".repeat(20));
    assert_eq!(s.read(client).matches("is not allowed").count(), 20);
    assert_eq!(s.log(), "");
}

#[test]
fn each_command_of_a_burst_needs_its_own_right() {
    let mut s = Solo::start(0, 2);
    let client = s.client();
    s.server
        .handle_rights(s.now, client, Rights::of(Role::Speak))
        .unwrap();
    s.bytes(client, b"broadcast a\nbroadcast b\ncrash\nbroadcast c\n");
    assert_eq!(s.read(client).matches("is not allowed").count(), 1);
    assert_eq!(s.log(), "a,b,c");
}

#[test]
fn large_reads_stay_below_the_high_water_mark_and_spare_watchers() {
    let mut s = Solo::start(0, 2);
    let high_water = Limits::default().high_water;
    let link = s.peer(1);
    let client = s.client();
    assert_eq!(
        (s.server.input_room(link), s.server.input_room(client)),
        (0, 0)
    );
    s.bytes(client, &b"broadcast one of many\n".repeat(20));
    assert_eq!(
        s.server.input_room(client),
        high_water - 20 * "msg 0 one of many\n".len()
    );
    s.read(link);
    assert_eq!(s.server.input_room(client), high_water);
    let watcher = s.client();
    s.ask(watcher, "watch");
    assert_eq!(s.server.input_room(client), 0);
}
