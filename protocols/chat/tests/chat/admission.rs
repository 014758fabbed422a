//! Connections that have not identified themselves: their limit, which are evicted at that limit,
//! and when a listener pauses.

use crate::harness::solo::{ChatSolo, Solo};
use crate::harness::{at_ms, ms, us};
use chatroom_chat::*;
use chatroom_core::{CloseReason, GRACE, GREETING, LINKS, Limits, MASTERS};
use chatroom_machine::*;

fn limited(change: impl FnOnce(&mut Limits)) -> Solo {
    let mut config = Config::new(0, 9);
    change(&mut config.limits);
    Solo::with(config)
}

#[test]
fn full_listener_pauses_until_the_grace_period_ends() {
    for listener in [LINKS, MASTERS] {
        let mut s = limited(|l| l.unidentified = 4);
        let mut all = vec![];
        for _ in 0..4 {
            assert!(s.paused_listeners.is_empty());
            all.push(s.accept(listener));
            s.advance(ms(1));
        }
        assert!(s.paused_listeners.contains(&listener) && s.paused_listeners.len() == 1);
        assert_eq!(s.try_accept(listener), Err(Refused));
        let due = s.server.poll_timeout().expect("due");
        let bound = Instant::ZERO + GRACE;
        assert_eq!(
            (due.at, due.reason, due.suspects_at),
            (bound, "evict", Some(bound))
        );
        s.advance_to(bound - us(1));
        assert!(s.closed.is_empty());
        s.advance(us(1));
        // Only the first has been silent for the grace time.
        assert_eq!(
            (s.reason(all[0]), s.closed.len()),
            (Some(CloseReason::Crowded), 1)
        );
        assert!(s.paused_listeners.is_empty());
        s.accept(listener);
        s.advance(ms(20));
        assert_eq!(
            s.closed,
            [all[0], all[1]],
            "one at its moment, as it makes room"
        );
    }
}

#[test]
fn eviction_frees_half_from_the_largest_source_first() {
    for listener in [LINKS, MASTERS] {
        let mut s = limited(|l| l.unidentified = 6);
        let lone = s.accept_from(listener, 1);
        let crowd = [(); 4].map(|()| s.accept_from(listener, 2));
        s.advance(ms(50));
        s.accept_from(listener, 3);
        s.handle_due_timeouts();
        assert_eq!(s.closed, crowd[..3]);
        assert_eq!((s.reason(lone), s.paused_listeners.len()), (None, 0));
    }
}

#[test]
fn received_bytes_postpone_eviction() {
    let mut s = limited(|l| l.unidentified = 2);
    let a = s.accept(LINKS);
    let b = s.accept(LINKS);
    s.advance_to(Instant::ZERO + GRACE - us(1));
    s.bytes(a, b"ping ");
    s.bytes(b, b"ping 3\n");
    assert!(s.paused_listeners.is_empty(), "it is no newcomer any more");
    let c = s.accept(LINKS);
    s.advance_to(Instant::ZERO + GRACE + GRACE - us(2));
    assert!(s.closed.is_empty());
    s.advance(us(1));
    assert_eq!(s.closed, [a]);
    assert_eq!((s.reason(b), s.reason(c)), (None, None));
}

#[test]
fn invalid_bytes_postpone_eviction_until_the_greeting_time() {
    let mut s = limited(|l| l.unidentified = 2);
    let talker = s.client();
    s.advance_to(Instant::ZERO + GREETING - ms(5));
    s.bytes(talker, b"x");
    let young = s.client();
    s.advance_to(Instant::ZERO + GREETING - us(1));
    s.bytes(talker, b"x");
    s.bytes(young, b"x");
    assert!(s.closed.is_empty() && s.paused_listeners.contains(&MASTERS));
    s.advance(us(1));
    assert_eq!(
        (s.closed.clone(), s.reason(talker)),
        (vec![talker], Some(CloseReason::Crowded))
    );
    s.advance(ms(5000));
    assert_eq!(s.reason(young), None, "there is room");
}

#[test]
fn client_waiting_for_a_slot_is_not_evicted() {
    let mut s = limited(|l| (l.unidentified, l.masters) = (2, 1));
    let has_slot = s.client();
    s.ask(has_slot, "alive");
    let waits = s.client();
    s.bytes(waits, b"alive\n");
    let silent = s.client();
    assert!(s.paused_listeners.contains(&MASTERS));
    s.advance(GRACE);
    assert_eq!(
        (s.reason(waits), s.reason(silent)),
        (None, Some(CloseReason::Crowded))
    );
    s.disconnect(has_slot, Disconnect::Broken);
    assert_eq!(s.read(waits), "alive 0\n");
}

#[test]
fn accept_rate_ignores_identified_and_closed_connections() {
    let mut s = limited(|l| (l.accepts, l.unidentified) = (2, 100));
    for round in 0..10 {
        let link = s.accept(LINKS);
        let client = s.client();
        match round % 2 {
            0 => {
                s.disconnect(link, Disconnect::Finished);
                s.disconnect(client, Disconnect::Broken);
            }
            _ => {
                s.bytes(link, format!("ping {}\n", 1 + round / 2).as_bytes());
                s.ask(client, "alive");
            }
        }
    }
    assert!(s.paused_listeners.is_empty());
    for _ in 0..2 {
        assert!(s.paused_listeners.is_empty());
        s.accept(LINKS);
        s.client();
    }
    assert_eq!(s.paused_listeners.len(), 2);
    s.advance_to(at_ms(1000) - us(1));
    assert_eq!(s.paused_listeners.len(), 2);
    s.advance(us(1));
    assert!(s.paused_listeners.is_empty());
}

#[test]
fn link_closed_before_accept_needs_a_message() {
    let mut s = limited(|l| l.accepts = 1);
    let gone = Incoming {
        source: 1,
        gone: true,
    };
    for _ in 0..3 {
        let link = s.try_accept_from(LINKS, gone).expect("accepted");
        s.bytes(link, b"ping 1\n");
        s.disconnect(link, Disconnect::Finished);
        assert_eq!(s.reason(link), Some(CloseReason::Finished));
    }
    // Their accepts no longer count towards the rate.
    assert!(s.paused_listeners.is_empty());
    assert_eq!(s.server.counters().ups, 0);
    let link = s.try_accept_from(LINKS, gone).expect("accepted");
    s.bytes(link, b"ping 1\nping 1\nmsg 1 a\nmsg 1 b\n");
    assert_eq!(s.server.counters().ups, 1);
    s.disconnect(link, Disconnect::Finished);
    let m = s.try_accept_from(MASTERS, gone).expect("accepted");
    s.bytes(m, b"broadcast c\n");
    s.disconnect(m, Disconnect::Finished);
    assert_eq!(s.log(), "a,b,c");
    assert_eq!(s.server.alive(), [0]);
}

#[test]
fn link_closed_before_accept_does_not_contend() {
    let mut s = Solo::start(0, 3);
    let up = s.peer(1);
    let gone = Incoming {
        source: 1,
        gone: true,
    };
    for lines in ["ping 1\n", "ping 1\nhello msg 1 3 9\nmsg 1 x\n"] {
        let late = s.try_accept_from(LINKS, gone).expect("accepted");
        s.bytes(late, lines.as_bytes());
        s.disconnect(late, Disconnect::Finished);
        assert_eq!(
            (s.reason(up), s.reason(late)),
            (None, Some(CloseReason::Finished))
        );
        assert_eq!((s.server.alive(), s.log()), (vec![0, 1], String::new()));
    }
}

#[test]
fn crash_halts_with_a_full_listener() {
    let mut s = limited(|l| (l.unidentified, l.masters) = (2, 1));
    let has_slot = s.client();
    s.ask(has_slot, "alive");
    let waits = s.client();
    let _silent = s.client();
    s.bytes(waits, b"alive\ncrash\n");
    s.disconnect(has_slot, Disconnect::Broken);
    assert_eq!(s.halt, Some(Halt::Crash));
    assert_eq!(s.try_accept(MASTERS), Err(Refused));
}
