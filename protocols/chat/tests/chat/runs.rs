//! Messages that arrive together are handled as a batch, which must change nothing but the speed.

use crate::harness::solo::Solo;
use chatroom_chat::*;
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
    let (history, counters) = (s.ask(late, "watch 9999"), s.server.counters());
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
        let lines = Vec::from_iter(lines.into_iter().flat_map(|(line, times)| vec![line; times]));
        let mut config = Config::new(0, 4);
        (config.incarnation, config.observe, config.protocol.log) = (70, observe, log);
        (config.limits.text, config.limits.high_water, config.limits.lag) = (100, 1000, lag);
        let single = outcome(&config, is_watched, lines.iter().map(Vec::as_slice).collect());
        prop_assert_eq!(outcome(&config, is_watched, lines.concat().chunks(size).collect()), single);
    }
}
