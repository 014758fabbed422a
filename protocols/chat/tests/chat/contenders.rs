//! A second link that names a peer which is up: it waits until the first one ends or falls silent,
//! and is closed if neither happens.

use crate::harness::solo::{ChatSolo, Solo};
use crate::harness::{at_ms, ms, us};
use chatroom_chat::*;
use chatroom_core::{CloseReason, GREETING, LINKS, OVERDUE, SUSPICION};
use chatroom_machine::*;

/// Starts server 0 with peer 2 up, and sends `first` on a second link.
fn contested(first: &[u8]) -> (Solo, Conn, Conn) {
    let mut s = Solo::start(0, 4);
    let old = s.peer(2);
    s.bytes(old, b"msg 2 a\nmsg 2 lo");
    let new = s.accept(LINKS);
    s.bytes(new, first);
    (s, old, new)
}

#[test]
fn newer_link_is_buffered_while_the_older_is_live() {
    let (mut s, old, new) = contested(b"ping 2\nmsg 2 c\nmsg 2 d");
    assert!(s.paused.contains(&new) && s.reason(old).is_none() && s.reason(new).is_none());
    // These bytes were read before the driver handled the pause.
    s.bytes(new, b"d\n");
    s.bytes(old, b"st\nmsg 2 b\n");
    assert_eq!((s.log().as_str(), s.read(new).as_str()), ("a,lost,b", ""));
    assert_eq!((s.server.alive(), s.server.counters().ups), (vec![0, 2], 1));
    assert_eq!(s.server.gauges().unidentified, 1);
    s.disconnect(old, Disconnect::Finished);
    assert_eq!(
        (s.log().as_str(), s.server.gauges().unidentified),
        ("a,lost,b,c,dd", 0)
    );
    assert_eq!((s.server.alive(), s.server.counters().ups), (vec![0, 2], 2));
    assert_eq!((s.read(new).as_str(), s.paused.len()), ("ping 0\n", 0));
    s.bytes(new, b"msg 2 e\n");
    assert_eq!(s.log(), "a,lost,b,c,dd,e");
}

#[test]
fn contender_takes_over_however_the_link_ends() {
    type End = fn(&mut Solo, Conn);
    let ends: [(End, CloseReason); 4] = [
        (
            |s, old| s.disconnect(old, Disconnect::Finished),
            CloseReason::Finished,
        ),
        (
            |s, old| s.disconnect(old, Disconnect::Broken),
            CloseReason::Broken,
        ),
        (|s, old| s.bytes(old, b"\xff\n"), CloseReason::NotUtf8),
        (|s, old| s.bytes(old, b"st\nping 3\n"), CloseReason::OtherId),
    ];
    for (end, reason) in ends {
        let (mut s, old, new) = contested(b"msg 2 x\n");
        end(&mut s, old);
        assert_eq!((s.reason(old), s.reason(new)), (Some(reason), None));
        let log = if reason == CloseReason::OtherId {
            "a,lost,x"
        } else {
            "a,x"
        };
        assert_eq!((s.log().as_str(), s.server.alive()), (log, vec![0, 2]));
        let events: Vec<_> = s
            .events
            .iter()
            .filter(|n| matches!(n, NodeEvent::Up { .. } | NodeEvent::Down { .. }))
            .collect();
        assert!(matches!(
            events[..],
            [
                NodeEvent::Up { .. },
                NodeEvent::Down { .. },
                NodeEvent::Up { .. }
            ]
        ));
    }
}

#[test]
fn contender_takes_over_from_a_lagging_link() {
    let mut config = Config::new(0, 3);
    config.limits.text = 4;
    config.limits.high_water = 1;
    config.limits.lag = 2 * "msg 0 abc\n".len();
    let mut s = Solo::with(config);
    let old = s.peer(2);
    let m = s.client();
    let new = s.accept(LINKS);
    s.bytes(new, b"ping 2\nmsg 2 x\n");
    s.bytes(m, b"broadcast abc\nbroadcast def\n");
    assert_eq!(s.reason(old), None);
    s.bytes(m, b"broadcast ghi\n");
    assert_eq!(
        (s.reason(old), s.reason(new)),
        (Some(CloseReason::FellBehind), None)
    );
    assert_eq!(s.read(new), "ping 0\n");
    assert_eq!(s.log(), "abc,def,ghi,x");
}

#[test]
fn overdue_link_is_replaced_and_then_ignored() {
    let (mut s, old, new) = contested(b"ping 2\nmsg 2 c\n");
    s.advance_to(Instant::ZERO + OVERDUE - us(1));
    assert_eq!((s.reason(old), s.reason(new)), (None, None));
    let next = s.server.poll_timeout().expect("due");
    let bound = Instant::ZERO + OVERDUE;
    assert_eq!((next.at, next.reason), (bound, "contest"));
    assert_eq!(next.suspects_at, Some(bound), "read before it is judged");
    s.advance(us(1));
    assert_eq!(
        (s.reason(old), s.reason(new)),
        (Some(CloseReason::Replaced), None)
    );
    assert_eq!((s.log().as_str(), s.server.alive()), ("a,c", vec![0, 2]));
    let late = s.server.handle_bytes(s.now, old, b"st\nmsg 2 b\n");
    assert_eq!(late, Err(ApiMisuse::Stale));
    let late = s.server.handle_disconnected(s.now, old, Disconnect::Broken);
    assert_eq!(late, Err(ApiMisuse::Stale));
    assert_eq!(s.server.gauges().peers, 1);
}

#[test]
fn contender_of_a_live_link_is_closed() {
    let (mut s, old, new) = contested(b"ping 2\nmsg 2 c\n");
    s.advance_to(Instant::ZERO + OVERDUE - us(1));
    s.bytes(old, b"s");
    s.advance_to(Instant::ZERO + GREETING - us(1));
    assert_eq!((s.reason(old), s.reason(new)), (None, None));
    s.advance(us(1));
    assert_eq!(
        (s.reason(old), s.reason(new)),
        (None, Some(CloseReason::Contested))
    );
    assert_eq!((s.log().as_str(), s.server.alive()), ("a", vec![0, 2]));
    assert!(CloseReason::Contested.is_fault());
    // The next contender gets the full time again.
    let next = s.accept(LINKS);
    s.bytes(next, b"ping 2\n");
    s.advance_to(Instant::ZERO + OVERDUE - us(1) + OVERDUE - us(1));
    assert_eq!((s.reason(old), s.reason(next)), (None, None));
    s.advance(us(1));
    assert_eq!(
        (s.reason(old), s.reason(next)),
        (Some(CloseReason::Replaced), None)
    );
}

#[test]
fn overdue_link_is_read_before_it_is_replaced() {
    for heard in [false, true] {
        let mut s = Solo::start(0, 4);
        let old = s.peer(2);
        s.advance_to(Instant::ZERO + OVERDUE);
        let new = s.accept(LINKS);
        s.bytes(new, b"ping 2\nmsg 2 c\n");
        let next = s.server.poll_timeout().expect("due");
        assert_eq!((next.at, next.suspects_at), (s.now, Some(s.now)));
        // These bytes waited in the socket.
        if heard {
            s.bytes(old, b"msg 2 b\n");
        }
        s.handle_due_timeouts();
        let replaced = (!heard).then_some(CloseReason::Replaced);
        assert_eq!((s.reason(old), s.reason(new)), (replaced, None));
        assert_eq!(s.log(), if heard { "b" } else { "c" });
    }
}

#[test]
fn contenders_take_over_in_the_order_of_accepts() {
    let mut s = Solo::start(0, 4);
    let present = s.peer(2);
    let [early, first, second] = [(); 3].map(|()| s.accept(LINKS));
    s.bytes(first, b"ping 2\nmsg 2 first\n");
    s.bytes(second, b"ping 2\nmsg 2 second\n");
    // This link was accepted before the others but identified itself after them.
    s.bytes(early, b"ping 2\nmsg 2 early\n");
    s.bytes(present, b"msg 2 present\n");
    s.disconnect(present, Disconnect::Broken);
    assert_eq!(s.log(), "present,early");
    assert!(s.paused.contains(&first) && s.paused.contains(&second));
    s.disconnect(early, Disconnect::Finished);
    s.disconnect(first, Disconnect::Finished);
    assert_eq!(s.log(), "present,early,first,second");
    assert_eq!((s.reason(second), s.server.alive()), (None, vec![0, 2]));
    assert_eq!(s.server.counters().ups, 4);
}

/// The peer reconnected many times while its first link was not read. Every link is read before it
/// is closed, and contenders count towards the limit of newcomers.
#[test]
fn contenders_count_as_newcomers() {
    let mut config = Config::new(0, 4);
    config.limits.unidentified = 4;
    let mut s = Solo::with(config);
    let mut present = s.peer(2);
    for round in 0..3 {
        let waiting = [(); 4].map(|()| s.accept(LINKS));
        for (i, &conn) in waiting.iter().enumerate() {
            s.bytes(conn, format!("msg 2 {round}{i}\n").as_bytes());
        }
        assert_eq!(
            (
                s.server.gauges().unidentified,
                s.paused_listeners.contains(&LINKS)
            ),
            (4, true)
        );
        for conn in waiting {
            s.disconnect(present, Disconnect::Finished);
            present = conn;
        }
        assert_eq!(
            (
                s.server.gauges().unidentified,
                s.paused_listeners.contains(&LINKS)
            ),
            (0, false)
        );
    }
    assert_eq!(s.log(), "00,01,02,03,10,11,12,13,20,21,22,23");
}

/// A contender's time starts again with each link that takes over before it.
#[test]
fn each_contender_waits_the_full_greeting_time() {
    let (mut s, old, new) = contested(b"ping 2\nmsg 2 c\n");
    let next = s.accept(LINKS);
    s.bytes(next, b"ping 2\nmsg 2 d\n");
    s.advance_to(at_ms(300));
    s.disconnect(old, Disconnect::Finished);
    s.bytes(new, b"ping 2\n");
    s.advance_to(at_ms(600));
    s.bytes(new, b"ping 2\n");
    s.advance_to(at_ms(300) + GREETING - us(1));
    assert_eq!((s.reason(new), s.reason(next)), (None, None));
    s.advance(us(1));
    assert_eq!(
        (s.reason(new), s.reason(next)),
        (None, Some(CloseReason::Contested))
    );
    assert_eq!(s.log(), "a,c");
}

#[test]
fn invalid_contenders_are_closed_in_turn() {
    let (mut s, old, new) = contested(b"ping 2\nmsg 2 c\nnonsense\xff\n");
    let rest: Vec<Conn> = (0..400)
        .map(|_| {
            let conn = s.accept(LINKS);
            s.bytes(conn, b"ping 2\nping 3\n");
            conn
        })
        .collect();
    let last = s.accept(LINKS);
    s.bytes(last, b"msg 2 last\n");
    s.disconnect(old, Disconnect::Finished);
    assert_eq!(s.reason(new), Some(CloseReason::NotUtf8));
    assert!(
        rest.iter()
            .all(|&conn| s.reason(conn) == Some(CloseReason::OtherId))
    );
    assert_eq!(
        (s.log().as_str(), s.server.alive()),
        ("a,c,last", vec![0, 2])
    );
}

/// A server with a lower id never dials this one, whether it is up or not.
#[test]
fn only_higher_ids_can_contend() {
    let mut s = Solo::start(2, 4);
    let below = s.connected(1);
    s.bytes(below, b"ping 1\n");
    let forged = s.accept(LINKS);
    s.bytes(forged, b"ping 1\nmsg 1 x\n");
    assert_eq!(s.reason(forged), Some(CloseReason::ShouldNotDial));
    s.disconnect(below, Disconnect::Broken);
    assert_eq!((s.log().as_str(), s.server.alive()), ("", vec![2]));
    assert!(s.paused.is_empty());
}

/// Its peer may have died while the link waited.
#[test]
fn contender_is_suspected_from_its_last_bytes() {
    let (mut s, old, new) = contested(b"ping 2\n");
    s.advance_to(at_ms(200));
    s.bytes(old, b"s");
    s.advance_to(at_ms(500));
    s.disconnect(old, Disconnect::Broken);
    s.advance_to(Instant::ZERO + SUSPICION - us(1));
    assert_eq!(s.reason(new), None);
    s.advance(us(1));
    assert_eq!(
        (s.reason(new), s.server.alive()),
        (Some(CloseReason::Silent), vec![0])
    );
}

#[test]
fn closed_contender_has_no_effect() {
    for disconnect in [Disconnect::Finished, Disconnect::Broken] {
        let (mut s, old, new) = contested(b"ping 2\nmsg 2 c\n");
        s.disconnect(new, disconnect);
        s.bytes(old, b"st\n");
        s.disconnect(old, Disconnect::Finished);
        assert_eq!((s.log().as_str(), s.server.alive()), ("a,lost", vec![0]));
    }
}

#[test]
fn fault_in_buffered_bytes_closes_the_promoted_link() {
    let (mut s, old, new) = contested(b"ping 2\nmsg 2 c\nmsg 3 x\nmsg 2 d\n");
    s.disconnect(old, Disconnect::Finished);
    assert_eq!(
        (s.reason(old), s.reason(new)),
        (Some(CloseReason::Finished), Some(CloseReason::OtherId))
    );
    assert_eq!((s.log().as_str(), s.server.alive()), ("a,c", vec![0]));
    assert!(s.open.is_empty());
}

#[test]
fn shutdown_closes_contenders() {
    let (mut s, old, new) = contested(b"ping 2\nmsg 2 c\n");
    let m = s.client();
    s.bytes(m, b"broadcast x\n");
    s.server.handle_shutdown(s.now);
    s.drain();
    assert_eq!(
        (s.reason(old), s.reason(new)),
        (None, Some(CloseReason::Ending))
    );
    s.disconnect(old, Disconnect::Broken);
    assert_eq!((s.log().as_str(), s.halt), ("a,x", Some(Halt::Done)));
}

#[test]
fn contenders_of_different_peers_have_separate_deadlines() {
    let mut s = Solo::start(0, 4);
    let two = s.peer(2);
    let three = s.peer(3);
    s.advance_to(at_ms(100));
    s.bytes(three, b"ping 3\n");
    let new_two = s.accept(LINKS);
    let new_three = s.accept(LINKS);
    s.bytes(new_three, b"ping 3\n");
    s.bytes(new_two, b"ping 2\n");
    s.advance_to(Instant::ZERO + OVERDUE);
    assert_eq!(
        (s.reason(two), s.reason(three)),
        (Some(CloseReason::Replaced), None)
    );
    s.advance(ms(99) + us(999));
    assert_eq!(s.reason(three), None);
    s.advance(us(1));
    assert_eq!(s.reason(three), Some(CloseReason::Replaced));
    assert_eq!((s.reason(new_two), s.reason(new_three)), (None, None));
    assert_eq!(s.server.alive(), [0, 2, 3]);
}

/// With a suspicion timeout below the greeting time, a contender may be due when it takes over.
#[test]
fn promoted_contender_is_read_before_it_is_suspected() {
    let mut config = Config::new(0, 4);
    config.times.suspicion = ms(500);
    let mut s = Solo::with(config);
    // The contender's slot is below that of the current link, then above it.
    for before in [true, false] {
        let from = s.now;
        let first = s.accept(LINKS);
        let second = s.accept(LINKS);
        let (old, new) = if before {
            (first, second)
        } else {
            (first, s.accept(LINKS))
        };
        s.bytes(old, b"ping 2\n");
        s.bytes(new, b"ping 2\n");
        s.advance(ms(100));
        s.bytes(old, b"ping 2\n");
        s.advance_to(from + ms(600));
        assert_eq!(
            (s.reason(old), s.reason(new)),
            (Some(CloseReason::Silent), None)
        );
        assert!(!s.paused.contains(&new));
        s.bytes(new, b"ping 2\n");
        s.advance(ms(400));
        assert_eq!((s.reason(new), s.server.alive()), (None, vec![0, 2]));
        s.disconnect(new, Disconnect::Finished);
        s.advance(ms(1000));
    }
}

/// The server is stopped until the present link is silent for too long. What waits on the contender
/// is read first, although its time to greet is over.
#[test]
fn contender_is_read_after_a_stop() {
    let (mut s, old, new) = contested(b"ping 2\nmsg 2 b\n");
    let m = s.client();
    s.advance(ms(590));
    s.ask(m, "alive");
    s.now = s.now + ms(450);
    s.tick();
    assert_eq!(
        (s.reason(old), s.reason(new)),
        (Some(CloseReason::Silent), None)
    );
    assert_eq!(s.log(), "a,b");
}
