//! Every time constant at its bound and a microsecond to each side.

use crate::harness::solo::{ChatSolo, Solo};
use crate::harness::{at_ms, us};
use chatroom_chat::*;
use chatroom_core::{
    ACCEPT_RETRY, BACKOFF_MIN, CloseReason, DIAL, EPISODE, GREETING, HEARTBEAT, LINKS, MASTERS,
    SETTLED, SHUTDOWN, STALL, SUSPICION,
};
use chatroom_machine::*;

#[test]
fn heartbeats_are_sent_at_their_interval() {
    let mut s = Solo::start(0, 2);
    let peer = s.peer(1);
    for beat in 1..4 {
        let at = Instant::ZERO + HEARTBEAT.times(beat);
        s.advance_to(at - us(1));
        s.bytes(peer, b"ping 1\n");
        assert_eq!(s.read(peer), "");
        s.advance_to(at);
        assert_eq!(s.read(peer), "ping 0\n");
    }
}

#[test]
fn received_bytes_postpone_suspicion() {
    let mut s = Solo::start(0, 2);
    let peer = s.peer(1);
    s.advance_to(at_ms(300));
    s.bytes(peer, b"p");
    s.advance_to(at_ms(300) + SUSPICION - us(1));
    assert_eq!(s.server.alive(), [0, 1]);
    s.advance(us(1));
    assert_eq!(
        (s.server.alive(), s.reason(peer)),
        (vec![0], Some(CloseReason::Silent))
    );
    let at = peer;
    let reason = CloseReason::Silent;
    let event = NodeEvent::Down {
        peer: 1,
        conn: at,
        reason,
        silence: SUSPICION,
    };
    assert!(s.events.contains(&event));
}

/// Sending proves nothing about the peer.
#[test]
fn sent_bytes_do_not_postpone_suspicion() {
    let mut s = Solo::start(0, 2);
    let peer = s.peer(1);
    let client = s.client();
    for _ in 0..8 {
        s.advance(crate::harness::ms(100));
        s.bytes(client, b"broadcast a\n");
        s.read(peer);
    }
    s.advance_to(Instant::ZERO + SUSPICION);
    assert_eq!(s.reason(peer), Some(CloseReason::Silent));
}

#[test]
fn link_without_a_valid_line_ends_at_the_greeting_time() {
    let mut s = Solo::start(1, 3);
    s.advance_to(at_ms(10));
    let inbound = s.accept(LINKS);
    let outbound = s.connected(0);
    s.advance_to(at_ms(10) + GREETING - us(1));
    // Bytes without a complete line do not extend the time.
    s.bytes(inbound, b"ping ");
    assert_eq!((s.reason(inbound), s.reason(outbound)), (None, None));
    s.advance(us(1));
    assert_eq!(s.reason(inbound), Some(CloseReason::NoGreeting));
    assert_eq!(s.reason(outbound), Some(CloseReason::NoGreeting));
    let mut s = Solo::start(1, 3);
    let inbound = s.accept(LINKS);
    s.advance_to(Instant::ZERO + GREETING - us(1));
    s.bytes(inbound, b"ping 2\n");
    s.advance(us(2));
    assert_eq!(s.server.alive(), [1, 2]);
}

#[test]
fn links_and_dials_have_separate_deadlines() {
    let mut s = Solo::start(2, 4);
    s.dial_fails(1);
    let first = s.accept(LINKS);
    s.advance_to(at_ms(100));
    let second = s.accept(LINKS);
    let older = s.dials[&0];
    let younger = s.dials[&1];
    s.advance_to(Instant::ZERO + DIAL);
    assert_eq!(
        (s.reason(older), s.reason(younger)),
        (Some(CloseReason::DialTimeout), None)
    );
    s.advance(BACKOFF_MIN);
    assert_eq!(s.reason(younger), Some(CloseReason::DialTimeout));
    s.advance_to(Instant::ZERO + GREETING);
    assert_eq!(
        (s.reason(first), s.reason(second)),
        (Some(CloseReason::NoGreeting), None)
    );
    s.advance_to(at_ms(100) + GREETING - us(1));
    assert_eq!(s.reason(second), None);
    s.advance(us(1));
    assert_eq!(s.reason(second), Some(CloseReason::NoGreeting));
}

#[test]
fn dial_times_out_and_is_repeated() {
    let mut s = Solo::start(1, 2);
    let dial = s.dials[&0];
    s.advance_to(Instant::ZERO + DIAL - us(1));
    assert_eq!(s.reason(dial), None);
    s.advance(us(1));
    assert_eq!(s.reason(dial), Some(CloseReason::DialTimeout));
    assert!(s.dials.is_empty());
    s.advance(BACKOFF_MIN);
    assert!(s.dials.contains_key(&0));
    let mut s = Solo::start(1, 2);
    s.advance_to(Instant::ZERO + DIAL - us(1));
    let conn = s.connected(0);
    s.advance(us(2));
    assert_eq!(s.reason(conn), None);
}

/// Fails a dial and returns the pause until the next.
fn pause(s: &mut Solo) -> Duration {
    s.dial_fails(0);
    let from = s.now;
    while s.dials.is_empty() {
        let next = s.server.poll_timeout().expect("it will dial again").at;
        s.advance_to(next);
        assert!(s.now.since(from) < crate::harness::ms(1000), "no dial");
    }
    s.now.since(from)
}

#[test]
fn dial_pauses_double_within_their_range() {
    let mut least = u64::MAX;
    let mut most = 0;
    for seed in 0..300 {
        let mut config = Config::new(1, 2);
        config.seed = seed;
        let mut s = Solo::with(config);
        for bound in [10_000, 20_000, 40_000, 80_000, 80_000, 80_000] {
            let pause = pause(&mut s).as_micros();
            assert!((bound / 2..=bound).contains(&pause), "{pause} of {bound}");
            if bound == BACKOFF_MIN.as_micros() {
                least = least.min(pause);
                most = most.max(pause);
            }
        }
    }
    assert!(least < 5_200 && most > 9_800, "{least} to {most}");
}

#[test]
fn dial_pauses_reset_after_a_settled_session() {
    for (lasted, anew) in [
        (SETTLED, true),
        (Duration::from_micros(SETTLED.as_micros() - 1), false),
    ] {
        let mut s = Solo::start(1, 2);
        for _ in 0..5 {
            pause(&mut s);
        }
        let conn = s.connected(0);
        s.bytes(conn, b"ping 0\n");
        s.advance(lasted);
        s.disconnect(conn, Disconnect::Broken);
        s.advance(BACKOFF_MIN);
        assert_eq!(s.dials.contains_key(&0), anew);
    }
}

#[test]
fn stalled_peer_blocks_clients_for_the_stall_time() {
    let mut config = Config::new(0, 2);
    config.limits.high_water = 20;
    let mut s = Solo::with(config);
    let peer = s.peer(1);
    let m = s.client();
    let other = s.client();
    s.bytes(m, b"broadcast 0123456789\n");
    assert!(s.paused.is_empty());
    s.advance(crate::harness::ms(1));
    s.take(peer, 1);
    s.bytes(m, b"broadcast 0123456789\n");
    assert!(s.paused.contains(&m));
    assert_eq!(s.ask(other, "alive"), "alive 0,1\n");
    assert!(!s.paused.contains(&other), "it broadcast nothing");
    let until = s.now + STALL;
    s.advance_to(until - us(1));
    assert!(s.paused.contains(&m));
    s.advance_to(until);
    assert!(s.paused.is_empty());
    // The peer has taken nothing since, so it blocks nobody until it does.
    s.bytes(m, b"broadcast x\n");
    assert!(s.paused.is_empty());
    s.take(peer, 1);
    s.bytes(m, b"broadcast x\n");
    assert!(s.paused.contains(&m));
    // The peer keeps reading, so clients wait until it has caught up.
    let late = s.now + STALL - us(1);
    s.advance_to(late);
    s.take(peer, 1);
    s.advance_to(late + us(2));
    assert!(s.paused.contains(&m));
    while s.server.gauges().lag_bytes > 0 {
        s.take(peer, 1 << 20);
    }
    assert!(s.paused.is_empty());
}

#[test]
fn shutdown_ends_at_its_timeout() {
    let mut s = Solo::start(0, 2);
    let peer = s.peer(1);
    let m = s.client();
    s.bytes(m, b"broadcast a\n");
    s.server.handle_shutdown(s.now);
    s.drain();
    s.advance(crate::harness::ms(500));
    s.bytes(peer, b"ping 1\n");
    s.advance_to(Instant::ZERO + SHUTDOWN - us(1));
    assert_eq!(s.halt, None);
    s.advance(us(1));
    let ended = (s.halt, s.reason(peer));
    assert_eq!(ended, (Some(Halt::Unfinished), Some(CloseReason::Ending)));
}

/// It may be stopped, and continue later.
#[test]
fn shutdown_is_unfinished_if_a_silent_peer_took_nothing() {
    for (text, how) in [("broadcast a\n", Halt::Unfinished), ("alive\n", Halt::Done)] {
        let mut s = Solo::start(0, 3);
        let silent = s.peer(1);
        let other = s.peer(2);
        s.advance_to(Instant::ZERO + SUSPICION - us(1));
        s.bytes(other, b"ping 2\n");
        s.read(silent);
        let m = s.client();
        s.bytes(m, text.as_bytes());
        s.server.handle_shutdown(s.now);
        s.drain();
        s.read(other);
        s.advance(us(1));
        s.read(m);
        s.read(other);
        assert_eq!(s.reason(silent), Some(CloseReason::Silent));
        assert_eq!(s.halt, Some(how));
    }
}

#[test]
fn listener_pauses_after_each_failed_accept() {
    let mut s = Solo::start(0, 2);
    s.server.handle_accept_failed(s.now, MASTERS);
    s.drain();
    assert!(s.paused_listeners.contains(&MASTERS) && !s.paused_listeners.contains(&LINKS));
    s.advance_to(at_ms(40));
    s.server.handle_accept_failed(s.now, MASTERS);
    s.drain();
    s.advance_to(at_ms(40) + ACCEPT_RETRY - us(1));
    assert!(s.paused_listeners.contains(&MASTERS));
    s.advance(us(1));
    assert!(s.paused_listeners.is_empty());
    let reports = |s: &Solo| {
        s.events
            .iter()
            .filter(|n| matches!(n, NodeEvent::AcceptFailed { .. }))
            .count()
    };
    assert_eq!(reports(&s), 1, "once an episode");
    s.advance_to(at_ms(40) + EPISODE - us(1));
    s.server.handle_accept_failed(s.now, MASTERS);
    s.drain();
    assert_eq!(reports(&s), 1);
    s.advance(EPISODE);
    s.server.handle_accept_failed(s.now, MASTERS);
    s.drain();
    assert_eq!((reports(&s), s.server.counters().accept_failed), (2, 4));
}

#[test]
fn undrained_output_is_due_at_once() {
    let mut s = Solo::start(0, 2);
    s.advance_to(at_ms(7));
    let m = s.client();
    s.server.handle_bytes(s.now, m, b"alive\n").expect("open");
    let timeout = s.server.poll_timeout().expect("there is output");
    assert_eq!((timeout.at, timeout.reason), (s.now, "undrained"));
    assert_eq!(timeout.after(s.now), Duration::ZERO);
    s.drain();
    let timeout = s.server.poll_timeout().expect("a heartbeat");
    assert_eq!(timeout.at, Instant::ZERO + HEARTBEAT);
    assert_eq!(timeout.after(s.now) + crate::harness::ms(7), HEARTBEAT);
}

#[test]
fn suspects_at_is_the_earliest_possible_suspicion() {
    let mut s = Solo::start(0, 3);
    assert_eq!(
        s.server.poll_timeout().expect("a heartbeat").suspects_at,
        None
    );
    s.advance_to(at_ms(100));
    s.accept(LINKS);
    let suspects_at = |s: &Solo| s.server.poll_timeout().expect("a heartbeat").suspects_at;
    assert_eq!(suspects_at(&s), Some(at_ms(100) + GREETING));
    s.peer(1);
    assert_eq!(suspects_at(&s), Some(at_ms(100) + GREETING));
    let mut s = Solo::start(1, 2);
    s.advance_to(at_ms(100));
    s.connected(0);
    assert_eq!(suspects_at(&s), Some(at_ms(100) + GREETING));
}

/// A second peer that reads well does not extend the wait for the first.
#[test]
fn stall_time_is_measured_per_peer() {
    let mut config = Config::new(0, 3);
    config.limits.high_water = 15;
    let mut s = Solo::with(config);
    let _slow = s.peer(1);
    let fast = s.peer(2);
    let m = s.client();
    s.bytes(m, b"broadcast abc\n");
    s.read(fast);
    s.advance(crate::harness::ms(30));
    s.bytes(m, b"broadcast abc\n");
    assert!(s.paused.contains(&m));
    s.read(fast);
    s.advance_to(Instant::ZERO + STALL - us(1));
    assert!(s.paused.contains(&m));
    s.advance(us(1));
    assert!(s.paused.is_empty());
}

#[test]
fn early_and_repeated_timeouts_do_nothing() {
    let mut s = Solo::start(1, 3);
    s.peer(2);
    let due = s.server.poll_timeout().expect("due");
    s.server.handle_timeout(due.at - us(1));
    assert_eq!(s.server.poll(), None);
    assert_eq!(s.server.poll_timeout(), Some(due));
    s.advance_to(due.at);
    let next = s.server.poll_timeout();
    s.server.handle_timeout(due.at);
    assert_eq!((s.server.poll(), s.server.poll_timeout()), (None, next));
}

#[test]
fn clock_that_steps_back_changes_nothing() {
    let mut s = Solo::start(0, 2);
    let peer = s.peer(1);
    s.advance_to(at_ms(800));
    s.bytes(peer, b"ping 1\n");
    s.now = Instant::ZERO;
    s.bytes(peer, b"ping 1\n");
    s.server.handle_timeout(Instant::ZERO);
    s.drain();
    s.advance_to(at_ms(800) + SUSPICION - us(1));
    assert_eq!(s.server.alive(), [0, 1]);
}
