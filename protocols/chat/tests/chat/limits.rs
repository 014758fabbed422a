//! Every limit at its bound and one past it.

use crate::harness::ms;
use crate::harness::solo::{ChatSolo, Solo};
use chatroom_chat::*;
use chatroom_core::{CloseReason, LINKS, Limits, MASTERS, PEER_TEXT, STALL, Warning};
use chatroom_machine::*;

/// The cost of each chunk queued for a client, beside its bytes.
const OVERHEAD: usize = 64;

fn limited(servers: u32, change: impl FnOnce(&mut Limits)) -> Solo {
    let mut config = Config::new(0, servers);
    change(&mut config.limits);
    Solo::with(config)
}

#[test]
fn text_limit_applies_to_clients_and_peers() {
    let mut s = limited(2, |l| l.text = 4);
    let m = s.client();
    let p = s.peer(1);
    assert_eq!(s.ask(m, "broadcast abcd"), "");
    assert!(
        s.ask(m, "broadcast abcde")
            .starts_with("error a text of 5 bytes")
    );
    // A line past every bound causes one error, however it is split, and the next line is handled.
    let line = "broadcast ".len() + 4 + 64;
    assert!(
        s.ask(m, &"x".repeat(line))
            .starts_with("error unknown command")
    );
    assert!(
        s.ask(m, &"x".repeat(line + 1))
            .starts_with("error a line longer than 78")
    );
    for _ in 0..5 {
        s.bytes(m, &vec![b'x'; line / 2]);
    }
    s.bytes(m, b"get\nget\n");
    let output = s.read(m);
    assert!(output.starts_with("error a line longer") && output.ends_with("messages abcd\n"));
    assert_eq!(output.lines().count(), 2);
    // Another server may have a higher limit.
    s.bytes(p, b"msg 1 abcde\n");
    let longest = format!("msg 1 {}\n", "x".repeat(PEER_TEXT));
    s.bytes(p, longest.as_bytes());
    assert_eq!(s.log().len(), "abcd,abcde,".len() + PEER_TEXT);
    assert_eq!(s.reason(p), None);
    s.bytes(p, longest.replace('x', "xx").as_bytes());
    assert_eq!(s.reason(p), Some(CloseReason::TooLong));
}

#[test]
fn longest_first_line_is_accepted() {
    let mut s = limited(1024, |l| l.text = 4);
    let p = s.accept(LINKS);
    s.bytes(p, b"msg 1023 abcd");
    s.bytes(p, b"\n");
    assert_eq!((s.log().as_str(), s.reason(p)), ("abcd", None));
    let p = s.accept(LINKS);
    s.bytes(p, b"msg 1022 abcde");
    assert_eq!(s.reason(p), Some(CloseReason::TooLong));
}

#[test]
fn accept_rate_limit_pauses_one_listener() {
    let mut s = limited(1, |l| l.accepts = 3);
    s.advance_to(crate::harness::at_ms(1500));
    for _ in 0..2 {
        s.client();
    }
    assert!(s.paused_listeners.is_empty());
    s.client();
    assert!(s.paused_listeners.contains(&MASTERS));
    s.accept(LINKS);
    s.advance_to(crate::harness::at_ms(2500) - crate::harness::us(1));
    assert!(s.paused_listeners.contains(&MASTERS) && !s.paused_listeners.contains(&LINKS));
    s.advance(crate::harness::us(1));
    assert!(s.paused_listeners.is_empty());
    s.client();
    assert!(s.paused_listeners.is_empty());
}

#[test]
fn clients_pause_past_the_high_water_mark() {
    let line = "msg 0 abc\n".len();
    let mut s = limited(2, |l| l.high_water = 2 * line);
    let p = s.peer(1);
    let m = s.client();
    s.bytes(m, b"broadcast abc\nbroadcast abc\n");
    assert!(s.paused.is_empty());
    s.bytes(m, b"broadcast abc\n");
    assert!(s.paused.contains(&m));
    assert_eq!(s.server.gauges().lag_bytes, 3 * line as u64);
    s.take(p, line);
    assert!(s.paused.is_empty());
}

#[test]
fn only_a_peer_past_its_lag_limit_is_disconnected() {
    let line = "msg 0 abc\n".len();
    let mut s = limited(3, |l| {
        l.text = 4;
        l.lag = 3 * line;
        l.high_water = 1;
    });
    let slow = s.peer(1);
    let fast = s.peer(2);
    let m = s.client();
    for _ in 0..3 {
        s.bytes(m, b"broadcast abc\n");
        s.read(fast);
        s.advance(STALL);
    }
    assert_eq!(s.reason(slow), None);
    s.bytes(m, b"broadcast abc\n");
    assert_eq!(
        (s.reason(slow), s.reason(fast)),
        (Some(CloseReason::FellBehind), None)
    );
    assert_eq!(s.read(fast), "msg 0 abc\n");
    assert_eq!(
        (s.server.alive(), s.server.gauges().lag_bytes),
        (vec![0, 2], 0)
    );
    let back = s.peer(1);
    s.bytes(m, b"broadcast d\n");
    assert_eq!(s.read(back), "msg 0 d\n");
}

#[test]
fn peer_at_its_lag_limit_stays_connected() {
    let line = "msg 0 abc\n".len();
    let mut s = limited(3, |l| {
        l.text = 4;
        l.lag = 3 * line;
        l.high_water = 1;
    });
    let past = s.peer(1);
    let at = s.peer(2);
    let m = s.client();
    for _ in 0..3 {
        s.bytes(m, b"broadcast abc\n");
        s.advance(STALL);
    }
    s.take(at, line);
    s.advance(STALL);
    s.bytes(m, b"broadcast abc\n");
    assert_eq!(
        (s.reason(past), s.reason(at)),
        (Some(CloseReason::FellBehind), None)
    );
    assert_eq!(s.read(at), "msg 0 abc\n".repeat(3));
}

#[test]
fn broadcasts_read_by_all_peers_are_freed() {
    let mut s = limited(3, |_| ());
    let p = s.peer(1);
    let q = s.peer(2);
    let m = s.client();
    s.bytes(m, b"broadcast abc\n");
    s.read(p);
    s.read(q);
    let text = "x".repeat(60_000);
    for _ in 0..4 {
        s.bytes(m, format!("broadcast {text}\n").as_bytes());
    }
    let all = 4 * ("msg 0 \n".len() + text.len());
    let lag = |s: &Solo| s.server.gauges().lag_bytes as usize;
    s.take(p, 150_000);
    assert_eq!(lag(&s), all, "the other has read nothing");
    s.take(q, 100_000);
    // To within a block of what the slower peer still needs.
    assert!(lag(&s) < all - 100_000 + (64 << 10));
    s.take(q, 100_000);
    assert!(lag(&s) < all - 150_000 + (64 << 10));
    s.read(p);
    s.read(q);
    assert_eq!(lag(&s), 0);
}

#[test]
fn reply_limit_delays_input_without_losing_it() {
    let reply = "alive 0\n".len();
    let mut s = limited(1, |l| l.replies = OVERHEAD + 24 * reply);
    let m = s.client();
    s.bytes(m, &b"alive\n".repeat(24));
    assert!(s.paused.is_empty());
    s.bytes(m, &b"alive\n".repeat(6));
    assert!(s.paused.contains(&m));
    assert_eq!(s.server.gauges().queued_bytes, 25 * reply as u64);
    // Bytes that were read before the driver handled the pause wait with the rest.
    s.bytes(m, b"broadcast a\nget\n");
    assert_eq!(s.log(), "");
    // Reading resumes at half of the limit.
    s.take(m, 17 * reply - 1);
    assert_eq!(s.server.gauges().queued_bytes, 8 * reply as u64 + 1);
    s.take(m, 1);
    let more = "messages a\n".len();
    assert_eq!(s.server.gauges().queued_bytes, (13 * reply + more) as u64);
    s.disconnect(m, Disconnect::Finished);
    assert_eq!(s.read(m), format!("{}messages a\n", "alive 0\n".repeat(13)));
    assert_eq!(
        (s.reason(m), s.paused.len()),
        (Some(CloseReason::Finished), 0)
    );
}

#[test]
fn reply_limit_includes_the_overhead_per_item() {
    // While the log is short, the first `get` reply takes three chunks and each further one two.
    let cost = |gets: usize| (2 * gets + 1) * OVERHEAD + gets * "messages a\n".len();
    for (limit, paused) in [(cost(5), false), (cost(5) - 1, true)] {
        let mut s = limited(1, |l| l.replies = limit);
        let m = s.client();
        s.bytes(m, b"broadcast a\n");
        s.bytes(m, &b"get\n".repeat(5));
        assert_eq!(s.paused.contains(&m), paused);
    }
}

#[test]
fn watcher_past_its_limit_is_disconnected() {
    let mut s = limited(2, |l| {
        l.text = 4;
        l.watch = 2 * "delivered 1 abc\n".len();
    });
    let w = s.client();
    let m = s.client();
    let p = s.peer(1);
    let reads = s.client();
    s.bytes(w, b"watch\n");
    s.bytes(reads, b"watch\n");
    s.bytes(p, b"msg 1 abc\nmsg 1 abc\n");
    assert_eq!(s.reason(w), None);
    assert_eq!(s.read(reads), "delivered 1 abc\n".repeat(2));
    s.bytes(p, b"msg 1 x\n");
    assert_eq!(s.reason(w), Some(CloseReason::FellBehind));
    assert_eq!(s.read(reads), "delivered 1 x\n");
    assert_eq!(s.ask(m, "get"), "messages abc,abc,x\n");
}

#[test]
fn full_log_rejects_own_broadcasts() {
    let mut config = Config::new(0, 2);
    config.protocol.log = 7;
    let mut s = Solo::with(config);
    let m = s.client();
    let p = s.peer(1);
    s.bytes(m, b"broadcast abc\nbroadcast def\n");
    assert_eq!(s.read(m), "");
    let full = NodeEvent::Protocol(ChatEvent::LogFull { bytes: 7 });
    for _ in 0..3 {
        assert_eq!(s.ask(m, "broadcast x"), "error the log is full: 7 bytes\n");
        let count = s.events.iter().filter(|n| **n == full).count();
        assert_eq!(count, 1, "at once, and once");
    }
    assert_eq!(s.ask(m, "get"), "messages abc,def\n");
    assert_eq!(s.read(p), "msg 0 abc\nmsg 0 def\n");
    assert_eq!(s.server.alive(), [0, 1]);
}

#[test]
fn delayed_input_is_handled_in_order() {
    let reply = "alive 0,1\n".len();
    let mut s = limited(2, |l| {
        l.replies = OVERHEAD + reply;
        l.high_water = 5;
    });
    let p = s.peer(1);
    let m = s.client();
    s.bytes(m, b"alive\nalive\nbroadcast abc\nalive\n");
    assert_eq!((s.log().as_str(), s.paused.contains(&m)), ("", true));
    s.take(m, 2 * reply - 1);
    assert_eq!(s.log(), "");
    s.take(m, 1);
    assert_eq!(s.log(), "abc");
    assert!(s.paused.contains(&m), "now it waits for the peer");
    s.read(m);
    assert!(s.paused.contains(&m));
    assert_eq!(s.read(p), "msg 0 abc\n");
    assert!(s.paused.is_empty());
    // The same with a client that has finished sending: it is closed once all its commands have
    // run.
    s.bytes(m, b"alive\nalive\nbroadcast d\nalive\nbroadcast e\n");
    s.disconnect(m, Disconnect::Finished);
    while s.open.contains(&m) {
        assert!(!s.read(m).is_empty() || !s.read(p).is_empty());
    }
    assert_eq!(
        (s.log().as_str(), s.reason(m)),
        ("abc,d,e", Some(CloseReason::Finished))
    );
    assert_eq!(s.read(p), "msg 0 d\nmsg 0 e\n");
}

#[test]
fn client_blocked_by_a_slow_peer_does_not_block_others() {
    let reply = "alive 0,1\n".len();
    let mut s = limited(2, |l| {
        l.replies = OVERHEAD + reply;
        l.high_water = 5;
    });
    let p = s.peer(1);
    let m = s.client();
    s.bytes(m, b"broadcast abc\nalive\nalive\nbroadcast d\n");
    assert_eq!(s.read(m), "alive 0,1\n".repeat(2));
    assert_eq!((s.log().as_str(), s.paused.contains(&m)), ("abc", true));
    let other = s.client();
    assert_eq!(s.ask(other, "alive"), "alive 0,1\n");
    // Nothing is queued for it, but one of its commands still waits.
    s.disconnect(m, Disconnect::Finished);
    assert_eq!(s.reason(m), None);
    assert_eq!(s.read(p), "msg 0 abc\nmsg 0 d\n");
    assert_eq!(
        (s.log().as_str(), s.reason(m)),
        ("abc,d", Some(CloseReason::Finished))
    );
}

#[test]
fn split_long_line_leaves_no_stale_bytes() {
    let mut s = limited(2, |_| ());
    let p = s.peer(1);
    let long = "y".repeat(10_000);
    s.bytes(p, format!("msg 1 {long}").as_bytes());
    s.bytes(p, b"z\nmsg 1 ");
    s.bytes(p, b"next\n");
    assert_eq!(s.log(), format!("{long}z,next"));
}

/// Starts server 0 of 4, whose clients may send messages of a mebibyte, with a client.
fn with_long_texts() -> (Solo, Conn) {
    let mut config = Config::new(0, 4);
    config.incarnation = 70;
    config.limits.text = 1 << 20;
    let mut s = Solo::with(config);
    let m = s.client();
    (s, m)
}

#[test]
fn texts_that_some_peer_does_not_take_are_refused() {
    let text = |length| format!("broadcast {}", "x".repeat(length));
    let refused = |peer: u32, most: usize| {
        format!("error server {peer} takes texts of at most {most} bytes\n")
    };
    let (mut s, m) = with_long_texts();
    // A server that sends no `hello` is not known to have any limit.
    s.peer(3);
    assert_eq!(s.ask(m, &text(1 << 20)), "");
    let p = s.accept(LINKS);
    let hello = "ping 2\nhello msg 1 4 90 resume limits=70000.100.900000\nfrom 0 0\n";
    s.bytes(p, hello.as_bytes());
    assert_eq!(s.ask(m, &text(70_000)), "");
    assert_eq!(s.ask(m, &text(70_001)), refused(2, 70_000));
    // The limit applies until the peer comes back with another.
    s.disconnect(p, Disconnect::Broken);
    assert_eq!(s.ask(m, &text(70_001)), refused(2, 70_000));
    let p = s.accept(LINKS);
    let hello = "ping 2\nhello msg 1 4 91 resume limits=800000.100.900000.later\nfrom 0 0\n";
    s.bytes(p, hello.as_bytes());
    assert_eq!(s.ask(m, &text(800_000)), "");
    assert_eq!(s.ask(m, &text(800_001)), refused(2, 800_000));
    let warnings = [Warning::ShorterTexts {
        peer: 2,
        longest: 800_000,
    }];
    assert_eq!(s.server.machine().warnings(), warnings);
}

#[test]
fn broadcasts_are_acknowledged_before_their_sender_drops_them() {
    let (mut s, _) = with_long_texts();
    let p = s.accept(LINKS);
    let hello = "ping 2\nhello msg 1 4 91 resume limits=99999.800.900000\nfrom 0 0\n";
    s.bytes(p, hello.as_bytes());
    s.read(p);
    s.bytes(p, format!("msg 2 {}\n", "x".repeat(92)).as_bytes());
    assert_eq!(s.read(p), "");
    s.bytes(p, b"msg 2 x\n");
    assert_eq!(s.read(p), "ack 107\n");
}

#[test]
fn longer_suspicion_timeout_applies_to_both_sides() {
    let (mut s, m) = with_long_texts();
    let p = s.accept(LINKS);
    s.bytes(
        p,
        b"ping 2\nhello msg 1 4 91 resume limits=99999.800.3000000\n",
    );
    s.advance(ms(2_900));
    assert_eq!(s.ask(m, "alive"), "alive 0,2\n");
    s.advance(ms(200));
    assert_eq!(s.reason(p), Some(CloseReason::Silent));
}

#[test]
fn longer_watched_line_than_the_limit_closes_nobody() {
    let mut s = limited(4, |l| (l.text, l.watch) = (4, 100));
    let m = s.client();
    let p = s.peer(1);
    assert_eq!(s.ask(m, "watch"), "");
    let text = "x".repeat(1000);
    s.bytes(p, format!("msg 1 {text}\n").as_bytes());
    assert_eq!(s.read(m), format!("delivered 1 {text}\n"));
    for _ in 0..2 {
        s.bytes(p, format!("msg 1 {text}\n").as_bytes());
    }
    assert_eq!(s.reason(m), Some(CloseReason::FellBehind));
}
