//! A server that was suspended does not suspect its peers for it; pauses between dials; how long a
//! slow reader may block clients that broadcast.

use crate::harness::solo::{ChatSolo, Solo};
use crate::harness::{at_ms, ms, us};
use chatroom_chat::*;
use chatroom_core::{
    BACKOFF_FLAPPING, BACKOFF_MAX, CloseReason, GREETING, HEARTBEAT, LINKS, OVERDUE,
    PROGRESS_TIMEOUT, STALL, SUSPICION, WAKEUP_SLACK,
};
use chatroom_machine::*;

/// Acts as a driver that wakes late: it reports the time before any bytes.
fn wake(s: &mut Solo, at: Instant) {
    s.now = at;
    s.tick();
}

#[test]
fn long_suspension_grants_silent_peers_a_grace_period() {
    let bound = HEARTBEAT + WAKEUP_SLACK;
    for (gap, excused) in [(bound, false), (bound + us(1), true)] {
        let mut s = Solo::start(0, 3);
        let peer = s.peer(1);
        s.advance_to(at_ms(700));
        s.tick();
        let at = s.now + gap;
        wake(&mut s, at);
        assert_eq!(s.reason(peer), (!excused).then_some(CloseReason::Silent));
        if excused {
            s.advance_to(s.now + HEARTBEAT - us(1));
            assert_eq!(s.reason(peer), None);
            s.advance(us(1));
            assert_eq!(s.reason(peer), Some(CloseReason::Silent));
        }
    }
}

#[test]
fn repeated_suspensions_do_not_hide_a_silent_peer() {
    let mut s = Solo::start(0, 3);
    let silent = s.peer(1);
    let heard = s.peer(2);
    let away = HEARTBEAT + WAKEUP_SLACK + us(1);
    let mut from = s.now;
    for _ in 0..2 {
        let at = s.now + away;
        s.now = at;
        s.bytes(heard, b"ping 2\n");
        s.tick();
        from = s.now;
    }
    // The first wake excuses the peer for one heartbeat, which has passed at the second.
    assert_eq!(
        (s.reason(silent), s.reason(heard)),
        (Some(CloseReason::Silent), None)
    );
    // A peer can be excused again each time it was heard.
    for _ in 0..5 {
        let at = s.now + SUSPICION.times(2);
        wake(&mut s, at);
        assert_eq!(s.reason(heard), None);
        s.bytes(heard, b"ping 2\n");
    }
    assert!(s.now > from);
}

#[test]
fn suspension_grants_new_links_a_grace_period() {
    let mut s = Solo::start(1, 3);
    let inbound = s.accept(LINKS);
    let outbound = s.connected(0);
    let at = Instant::ZERO + GREETING.times(2);
    wake(&mut s, at);
    assert_eq!((s.reason(inbound), s.reason(outbound)), (None, None));
    s.bytes(outbound, b"ping 0\n");
    // Bytes that identify no peer neither end the excuse nor extend it.
    s.bytes(inbound, b"p");
    s.advance_to(s.now + HEARTBEAT - us(1));
    assert_eq!(s.reason(inbound), None);
    s.advance(us(1));
    assert_eq!(
        (s.reason(inbound), s.reason(outbound)),
        (Some(CloseReason::NoGreeting), None)
    );
}

/// Waits until peer 0 is dialled again and returns how long that took.
fn pause(s: &mut Solo) -> Duration {
    let from = s.now;
    while !s.dials.contains_key(&0) {
        let next = s.server.poll_timeout().expect("it will dial again").at;
        s.advance_to(next);
    }
    s.now.since(from)
}

#[test]
fn flapping_peers_are_redialled_with_growing_pauses() {
    let mut longest = Duration::ZERO;
    for seed in 0..40 {
        let mut config = Config::new(1, 2);
        config.seed = seed;
        let mut s = Solo::with(config);
        for bound in [10, 20, 40, 80, 160, 320, 400, 400] {
            let conn = s.connected(0);
            s.bytes(conn, b"ping 0\n");
            s.disconnect(conn, Disconnect::Broken);
            let pause = pause(&mut s);
            assert!(
                pause >= ms(bound / 2) && pause <= ms(bound),
                "{pause} of {bound}"
            );
            longest = longest.max(pause);
        }
        // A failed dial is no session: the peer is absent and may return at any moment.
        s.dial_fails(0);
        assert!(pause(&mut s) <= BACKOFF_MAX);
    }
    assert!(longest > ms(390) && longest <= BACKOFF_FLAPPING);
}

/// Starts server 0 with a peer that reads nothing yet, and a client.
fn slow() -> (Solo, Conn, Conn) {
    let mut config = Config::new(0, 2);
    config.limits.text = 128 << 10;
    config.limits.high_water = 1000;
    config.limits.lag = 256 << 10;
    let mut s = Solo::with(config);
    let p = s.peer(1);
    let m = s.client();
    (s, p, m)
}

fn broadcast(s: &mut Solo, m: Conn, bytes: usize) {
    let text = "x".repeat(bytes - "msg 0 \n".len());
    s.bytes(m, format!("broadcast {text}\n").as_bytes());
}

#[test]
fn peer_near_its_lag_limit_may_block_longer() {
    let near = 192 << 10;
    for (lag, until) in [(near, STALL), (near + 1, OVERDUE)] {
        let (mut s, _p, m) = slow();
        broadcast(&mut s, m, lag / 2);
        broadcast(&mut s, m, lag - lag / 2);
        assert_eq!(s.server.gauges().lag_bytes as usize, lag);
        s.advance_to(Instant::ZERO + until - us(1));
        assert!(s.paused.contains(&m));
        s.advance(us(1));
        assert!(s.paused.is_empty());
    }
}

/// Returns how long `p` blocks the client while its heartbeats arrive.
fn until_given_up(s: &mut Solo, p: Conn) -> Duration {
    let from = s.now;
    loop {
        s.bytes(p, b"ping 1\n");
        s.advance(ms(10));
        if s.paused.is_empty() {
            return s.now.since(from);
        }
        assert!(s.now.since(from) < ms(5000));
    }
}

#[test]
fn stalled_peer_has_the_progress_timeout() {
    let (mut s, p, m) = slow();
    s.advance_to(at_ms(20));
    broadcast(&mut s, m, 120_000);
    broadcast(&mut s, m, 120_000);
    assert_eq!(until_given_up(&mut s, p), PROGRESS_TIMEOUT);
    // Only a whole step counts as progress.
    for (taken, until) in [((64 << 10) - 1, STALL), (1, PROGRESS_TIMEOUT)] {
        s.take(p, taken);
        broadcast(&mut s, m, taken.max(20));
        assert!(s.paused.contains(&m));
        assert_eq!(until_given_up(&mut s, p), until);
    }
}

/// What a peer takes at once only fills the buffers of its kernel, which later has room for a
/// little more.
#[test]
fn end_of_a_burst_is_no_progress() {
    let (mut s, p, m) = slow();
    broadcast(&mut s, m, 120_000);
    s.take(p, 64 << 10);
    s.take(p, 50_000);
    broadcast(&mut s, m, 120_000);
    broadcast(&mut s, m, 120_000);
    let from = s.now;
    s.advance(ms(500));
    s.bytes(p, b"ping 1\n");
    s.take(p, 32 << 10);
    assert_eq!(
        from + ms(500) + until_given_up(&mut s, p),
        from + PROGRESS_TIMEOUT
    );
}

/// The server runs late: what the peer takes before the timeout still counts.
#[test]
fn late_server_does_not_give_up_a_reader() {
    let (mut s, p, m) = slow();
    broadcast(&mut s, m, 120_000);
    broadcast(&mut s, m, 120_000);
    s.now = s.now + PROGRESS_TIMEOUT.times(2);
    s.bytes(p, b"ping 1\n");
    assert!(s.paused.contains(&m));
    s.take(p, 64 << 10);
    s.tick();
    assert!(s.paused.contains(&m));
    assert_eq!(until_given_up(&mut s, p), STALL);
}

/// The time before the first broadcast was queued does not count.
#[test]
fn progress_is_measured_from_the_first_queued_bytes() {
    let (mut s, p, m) = slow();
    for _ in 0..4 {
        s.bytes(p, b"ping 1\n");
        s.advance(HEARTBEAT);
        assert!(s.server.pending(p, 0).starts_with(b"ping 0\n"));
        if s.now < Instant::ZERO + HEARTBEAT.times(4) {
            s.read(p);
        }
    }
    broadcast(&mut s, m, 120_000);
    broadcast(&mut s, m, 120_000);
    assert_eq!(until_given_up(&mut s, p), PROGRESS_TIMEOUT);
}
