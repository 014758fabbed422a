//! A full log: dropped messages are counted and announced, and the server stays in the grid.

use crate::harness::solo::{ChatSolo, Solo};
use crate::harness::{ms, us};
use chatroom_chat::*;
use chatroom_core::{CloseReason, LINKS, OVERDUE};
use chatroom_machine::*;

/// Starts server 1 of 4 with a log of at most `log` bytes.
fn limited(log: u64) -> Solo {
    let mut config = Config::new(1, 4);
    config.protocol.log = log;
    Solo::with(config)
}

fn announced(s: &Solo, of: u32) -> Vec<u64> {
    let gap = |n: &NodeEvent| match n {
        NodeEvent::Protocol(ChatEvent::Gap { peer, count }) => (*peer == of).then_some(*count),
        NodeEvent::Up { .. }
        | NodeEvent::Down { .. }
        | NodeEvent::Closed { .. }
        | NodeEvent::Protocol(ChatEvent::Delivered { .. })
        | NodeEvent::Skipped { .. }
        | NodeEvent::Incompatible { .. }
        | NodeEvent::StreamStarted { .. }
        | NodeEvent::Resized { .. }
        | NodeEvent::AcceptFailed { .. }
        | NodeEvent::Protocol(ChatEvent::LogFull { .. })
        | NodeEvent::Ending => None,
    };
    s.events.iter().filter_map(gap).collect()
}

#[test]
fn full_log_drops_later_messages_of_the_same_peer() {
    let mut s = limited(5);
    let m = s.client();
    let two = s.peer(2);
    let three = s.peer(3);
    s.bytes(two, b"msg 2 a\nmsg 2 bb\n");
    assert_eq!(s.log(), "a,bb");
    s.bytes(two, b"msg 2 ccc\n");
    assert!(
        s.events
            .contains(&NodeEvent::Protocol(ChatEvent::LogFull { bytes: 5 }))
    );
    let mut s2 = limited(5);
    let p = s2.peer(2);
    let q = s2.peer(3);
    // The last message would fit, but only after a gap.
    s2.bytes(p, b"msg 2 a\nmsg 2 bbbb\nmsg 2 cc\n");
    s2.bytes(q, b"msg 3 dd\n");
    assert_eq!(s2.log(), "a,dd", "what fits of another peer is kept");
    s.bytes(three, b"msg 3 d\n");
    assert_eq!((s.reason(two), s.reason(three)), (None, None));
    assert_eq!(s.ask(m, "get"), "messages a,bb\n");
    assert_eq!(s.ask(m, "alive"), "alive 1,2,3\n");
    let full = |s: &Solo| {
        s.events
            .iter()
            .filter(|n| matches!(n, NodeEvent::Protocol(ChatEvent::LogFull { .. })))
            .count()
    };
    assert_eq!(full(&s), 1);
    let counters = s.server.counters();
    assert_eq!((counters.missed, counters.deliveries), (2, 2));
}

/// The messages kept from a peer have no gap, even across sessions.
#[test]
fn gap_persists_across_sessions() {
    let mut s = limited(4);
    let p = s.peer(2);
    s.bytes(p, b"msg 2 a\nmsg 2 long\n");
    s.disconnect(p, Disconnect::Broken);
    let p = s.peer(2);
    s.bytes(p, b"msg 2 b\n");
    assert_eq!((s.log().as_str(), s.server.counters().missed), ("a", 2));
}

#[test]
fn first_gap_is_announced_at_once_then_periodically() {
    let mut s = limited(1);
    let w = s.client();
    let p = s.peer(2);
    s.ask(w, "watch");
    s.bytes(p, b"msg 2 a\nmsg 2 b\nmsg 2 c\n");
    let due = s.server.poll_timeout().expect("due");
    assert_eq!((due.at, due.reason), (s.now, "protocol"));
    s.handle_due_timeouts();
    assert_eq!(s.read(w), "delivered 2 a\ngap 2 2\n");
    s.advance(ms(1));
    let from = s.now;
    s.bytes(p, b"msg 2 d\n");
    s.advance(ms(300));
    s.bytes(p, b"msg 2 e\nmsg 2 f\n");
    s.advance_to(from + GAP_INTERVAL - us(1));
    assert_eq!(s.read(w), "");
    s.advance(us(1));
    assert_eq!(
        (s.read(w).as_str(), announced(&s, 2)),
        ("gap 2 3\n", vec![2, 3])
    );
    // Nothing was dropped, so nothing is announced.
    s.bytes(p, b"ping 2\n");
    s.advance(GAP_INTERVAL.times(2));
    assert_eq!(announced(&s, 2), [2, 3]);
    // The first dropped message of another peer is announced at once.
    let q = s.peer(3);
    s.bytes(q, b"msg 3 x\n");
    s.handle_due_timeouts();
    assert_eq!(announced(&s, 3), [1]);
    assert!(s.read(w).ends_with("gap 3 1\n"));
}

#[test]
fn all_gaps_are_announced_before_the_halt() {
    type End = fn(&mut Solo, Conn, Conn);
    let ends: [(End, Halt); 3] = [
        (
            |s, p, _| {
                s.read(p);
                s.server.handle_shutdown(s.now);
            },
            Halt::Done,
        ),
        (
            |s, p, m| {
                s.bytes(m, b"broadcast\nbroadcast\n");
                s.server.handle_shutdown(s.now);
                s.drain();
                s.advance(ms(500));
                s.bytes(p, b"ping 2\n");
                s.advance(ms(400));
                s.bytes(p, b"msg 2 e\n");
                s.advance(ms(100));
            },
            Halt::Unfinished,
        ),
        (|s, _, m| s.bytes(m, b"crash\n"), Halt::Crash),
    ];
    for (end, halt) in ends {
        let mut s = limited(1);
        let m = s.client();
        let p = s.peer(2);
        s.bytes(p, b"msg 2 a\nmsg 2 b\n");
        s.handle_due_timeouts();
        s.advance(ms(10));
        s.bytes(p, b"msg 2 c\nmsg 2 d\n");
        assert_eq!(announced(&s, 2), [1]);
        end(&mut s, p, m);
        s.drain();
        assert_eq!(s.halt, Some(halt));
        let expected = match halt {
            Halt::Unfinished => vec![1, 2, 1],
            Halt::Done | Halt::Crash => vec![1, 2],
        };
        assert_eq!(announced(&s, 2), expected);
        assert_eq!(s.server.counters().missed, expected.iter().sum::<u64>());
    }
}

/// This includes messages dropped while the shutdown flushes.
#[test]
fn watchers_see_all_gaps_before_a_graceful_shutdown() {
    let mut s = limited(1);
    let w = s.client();
    let p = s.peer(2);
    s.ask(w, "watch");
    s.bytes(p, b"msg 2 a\nmsg 2 b\n");
    s.handle_due_timeouts();
    s.bytes(p, b"msg 2 c\n");
    s.server.handle_shutdown(s.now);
    s.drain();
    s.bytes(p, b"msg 2 d\nmsg 2 e\n");
    let mut output = String::new();
    while s.open.contains(&w) && !s.server.pending(w, 0).is_empty() {
        output += &s.read(w);
    }
    assert_eq!(s.halt, Some(Halt::Done));
    let lines = output.lines().filter_map(|l| l.strip_prefix("gap 2 "));
    let sum: u64 = lines.map(|n| n.parse::<u64>().expect("a count")).sum();
    assert_eq!((sum, s.server.counters().missed), (4, 4), "{output:?}");
}

/// The timeout that admits a waiting link also handles what its messages cause.
#[test]
fn gap_on_a_promoted_link_is_announced_at_once() {
    let mut s = limited(1);
    let old = s.peer(2);
    s.bytes(old, b"msg 2 a\n");
    let new = s.accept(LINKS);
    s.bytes(new, b"msg 2 b\n");
    s.advance_to(Instant::ZERO + OVERDUE);
    assert_eq!(s.reason(old), Some(CloseReason::Replaced));
    assert_eq!(announced(&s, 2), [1]);
    assert!(s.server.poll_timeout().is_some_and(|next| next.at > s.now));
}
