//! Connection slots for clients: which clients get one, wait for one or lose one, and their
//! replies.

use crate::harness::solo::{ChatSolo, Solo};
use crate::harness::{at_ms, ms, us};
use chatroom_chat::*;
use chatroom_core::{CloseReason, IDLE, Limits, MASTERS, PLACE_TIMEOUT};
use chatroom_machine::*;

const IDLE_LINE: &str = "error idle for 10000.000ms or more: the place went to another client\n";

fn limited(change: impl FnOnce(&mut Limits)) -> Solo {
    let mut config = Config::new(0, 2);
    change(&mut config.limits);
    Solo::with(config)
}

/// Starts a server with `slots` connection slots, all of them taken now.
fn full(slots: usize) -> (Solo, Vec<Conn>) {
    let mut s = limited(|l| l.masters = slots);
    let clients: Vec<Conn> = (0..slots).map(|_| s.client()).collect();
    for &m in &clients {
        assert_eq!(s.ask(m, "alive"), "alive 0\n");
    }
    (s, clients)
}

#[test]
fn only_a_valid_command_takes_a_slot() {
    let mut s = limited(|l| l.masters = 2);
    for _ in 0..5 {
        let silent = s.client();
        assert!(s.ask(silent, "nonsense").starts_with("error unknown"));
    }
    let a = s.client();
    let b = s.client();
    let c = s.client();
    assert_eq!(s.ask(a, "alive") + &s.ask(b, "alive"), "alive 0\nalive 0\n");
    assert_eq!(s.ask(c, "alive"), "");
    assert_eq!(s.ask(c, "alive"), "");
    assert_eq!(s.ask(a, "alive"), "alive 0\n");
}

#[test]
fn waiting_client_continues_when_a_slot_is_free() {
    let (mut s, clients) = full(2);
    let first = s.client();
    let second = s.client();
    s.bytes(first, b"broadcast a\nget\nbroadc");
    s.bytes(first, b"ast b\n");
    s.bytes(second, b"get\n");
    assert_eq!((s.log().as_str(), s.read(first).as_str()), ("", ""));
    s.disconnect(clients[0], Disconnect::Broken);
    assert_eq!(
        (s.log().as_str(), s.read(first).as_str()),
        ("a,b", "messages a\n")
    );
    assert_eq!((s.reason(first), s.read(second).as_str()), (None, ""));
    s.disconnect(first, Disconnect::Finished);
    assert_eq!(s.read(second), "messages a,b\n");
    assert!(s.paused.is_empty());
    s.advance(PLACE_TIMEOUT.times(2));
    assert_eq!(s.reason(second), None);
}

#[test]
fn waiting_client_is_refused_at_its_timeout() {
    let (mut s, clients) = full(2);
    s.advance(ms(7));
    let from = s.now;
    let m = s.client();
    let later = s.client();
    s.bytes(m, b"broadcast lost\n");
    s.advance(ms(1));
    s.bytes(later, b"alive\n");
    s.advance_to(from + PLACE_TIMEOUT - us(1));
    assert_eq!(s.read(m), "");
    s.advance(us(1));
    let refused =
        "error all 2 places for masters are taken: try again later, or raise --max-clients\n";
    assert_eq!(
        (s.read(m).as_str(), s.reason(m)),
        (refused, Some(CloseReason::Full))
    );
    assert_eq!((s.log().as_str(), s.reason(later)), ("", None));
    s.disconnect(clients[0], Disconnect::Finished);
    assert_eq!(s.read(later), "alive 0\n");
}

#[test]
fn client_that_will_send_no_more_needs_no_slot() {
    let (mut s, clients) = full(2);
    for (how, reply, log) in [
        (Disconnect::Finished, "messages a\n", "a,b"),
        (Disconnect::Broken, "", "a,b,a,b"),
    ] {
        let m = s.client();
        let before = s.log();
        s.bytes(m, b"broadcast a\nget\n");
        s.bytes(m, b"broadcast b\n");
        assert_eq!((s.log(), s.reason(m)), (before, None));
        s.disconnect(m, how);
        assert_eq!((s.log().as_str(), s.read(m).as_str()), (log, reply));
        assert!(s.reason(m).is_some());
    }
    assert_eq!(s.ask(clients[0], "alive"), "alive 0\n");
}

#[test]
fn waiting_client_is_read_until_it_has_sent_much() {
    let (mut s, clients) = full(1);
    let m = s.client();
    let line = format!("broadcast {}\n", "x".repeat(1000));
    let mut sent = 0;
    while !s.paused.contains(&m) {
        s.bytes(m, line.as_bytes());
        sent += line.len();
    }
    assert!((65_536..65_536 + 2 * line.len()).contains(&sent), "{sent}");
    s.disconnect(clients[0], Disconnect::Finished);
    assert_eq!(s.log().split(',').count(), sent / line.len());
    assert!(s.paused.is_empty());
}

#[test]
fn client_is_idle_exactly_at_its_timeout() {
    for (early, dismissed) in [(us(0), true), (us(1), false)] {
        let (mut s, clients) = full(1);
        s.advance_to(Instant::ZERO + IDLE - early);
        let m = s.client();
        s.bytes(m, b"broadcast x\nalive\n");
        let due = s.server.poll_timeout().expect("due");
        assert_eq!(
            (due.at == s.now, due.reason == "place"),
            (dismissed, dismissed)
        );
        s.handle_due_timeouts();
        let expected = if dismissed { IDLE_LINE } else { "" };
        assert_eq!(s.read(clients[0]), expected);
        assert_eq!(s.reason(clients[0]), dismissed.then_some(CloseReason::Idle));
        assert_eq!(s.read(m), if dismissed { "alive 0\n" } else { "" });
        // A client that became idle meanwhile is closed before the waiting one is refused.
        s.advance(PLACE_TIMEOUT);
        assert_eq!(s.read(clients[0]), if dismissed { "" } else { IDLE_LINE });
        assert_eq!((s.log().as_str(), s.reason(m)), ("x", None));
    }
}

/// Any bytes count, also part of a line, and also if they were still unread in a socket.
#[test]
fn idle_client_is_read_before_it_loses_its_slot() {
    let (mut s, clients) = full(1);
    s.advance_to(Instant::ZERO + IDLE);
    let m = s.client();
    s.bytes(m, b"alive\n");
    let due = s.server.poll_timeout().expect("due");
    assert_eq!((due.at, due.suspects_at), (s.now, Some(s.now)));
    s.bytes(clients[0], b"broad");
    s.handle_due_timeouts();
    s.bytes(clients[0], b"cast kept\n");
    assert_eq!((s.log().as_str(), s.reason(clients[0])), ("kept", None));
    s.advance(PLACE_TIMEOUT);
    assert!(s.read(m).starts_with("error all 1 places"));
}

#[test]
fn clients_that_watch_or_read_slowly_are_never_idle() {
    let mut s = limited(|l| l.masters = 3);
    let [watches, slow, idle] = [(); 3].map(|()| s.client());
    s.ask(watches, "watch");
    s.bytes(slow, b"alive\n");
    s.ask(idle, "alive");
    s.advance(ms(9_999));
    s.take(slow, 1);
    s.advance(ms(1));
    for (m, gone) in [(s.client(), true), (s.client(), false)] {
        s.bytes(m, b"get\n");
        s.handle_due_timeouts();
        assert_eq!(s.read(idle), if gone { IDLE_LINE } else { "" });
        assert_eq!(s.read(m), if gone { "messages \n" } else { "" });
    }
    assert_eq!((s.reason(watches), s.reason(slow)), (None, None));
    assert_eq!(s.read(slow), "live 0\n");
}

/// Their host may have vanished, or they never read.
#[test]
fn clients_that_take_nothing_lose_their_slots() {
    let mut s = limited(|l| l.masters = 2);
    let [watches, asks] = [(); 2].map(|()| s.client());
    s.ask(watches, "watch");
    s.bytes(asks, b"get\n");
    for wait in [ms(9_999), ms(1)] {
        // Queueing more output for a client does not count as activity.
        let peer = s.peer(1);
        s.bytes(peer, b"msg 1 more\n");
        s.advance(wait);
    }
    for _ in 0..2 {
        let m = s.client();
        s.bytes(m, b"alive\n");
        s.handle_due_timeouts();
        assert!(s.read(m).starts_with("alive 0"));
    }
    s.advance(PLACE_TIMEOUT);
    for m in [watches, asks] {
        assert_eq!(s.reason(m), Some(CloseReason::Idle));
    }
}

#[test]
fn longest_idle_client_of_the_largest_source_goes_first() {
    let mut s = limited(|l| l.masters = 4);
    let lone = s.accept_from(MASTERS, 1);
    s.ask(lone, "alive");
    s.advance(ms(1));
    let crowd = [(); 3].map(|()| s.accept_from(MASTERS, 2));
    for at in [1, 0, 2] {
        s.ask(crowd[at], "alive");
        s.advance(ms(1));
    }
    s.advance(IDLE);
    let mut went = vec![];
    for source in 3..7 {
        let m = s.accept_from(MASTERS, source);
        s.bytes(m, b"alive\n");
        s.handle_due_timeouts();
        for old in [lone, crowd[0], crowd[1], crowd[2]] {
            if !s.read(old).is_empty() {
                went.push(old);
            }
        }
        assert_eq!(s.read(m), "alive 0\n");
    }
    assert_eq!(went, [crowd[1], crowd[0], lone, crowd[2]]);
}

#[test]
fn dismissed_client_that_does_not_read_is_closed() {
    let (mut s, clients) = full(1);
    s.advance(IDLE);
    let m = s.client();
    s.bytes(m, b"alive\n");
    s.handle_due_timeouts();
    assert!(s.paused.contains(&clients[0]));
    // Its further commands are ignored.
    s.bytes(clients[0], b"broadcast late\n");
    s.advance(PLACE_TIMEOUT);
    assert_eq!(
        (s.reason(clients[0]), s.log().as_str()),
        (Some(CloseReason::Idle), "")
    );
    assert_eq!(s.read(m), "alive 0\n");
}

#[test]
fn replies_to_newcomers_are_limited() {
    let mut s = limited(|_| ());
    let m = s.client();
    let error = s.ask(m, "x").len();
    let fit = (4096 - 64) / error;
    s.bytes(m, &b"x\n".repeat(fit));
    assert!(s.paused.is_empty());
    s.bytes(m, &b"x\n".repeat(100));
    assert!(s.paused.contains(&m));
    assert_eq!(s.server.gauges().queued_bytes as usize, (fit + 1) * error);
    s.bytes(m, b"alive\n");
    let mut output = String::new();
    while !s.server.pending(m, 0).is_empty() {
        output += &s.read(m);
    }
    assert_eq!(output.matches("error").count(), fit + 100);
    assert!(output.ends_with("alive 0\n") && s.paused.is_empty());
}

#[test]
fn http_request_closes_the_connection() {
    for first in [
        "POST / HTTP/1.1",
        "GET /",
        "OPTIONS * HTTP/1.1",
        "CONNECT localhost:10000 HTTP/1.1",
        "GET http://localhost/ HTTP/1.0",
        "PRI * HTTP/2.0",
        "Host: localhost",
        "hOsT:localhost",
        "  HEAD /x\r",
    ] {
        let mut s = limited(|_| ());
        let other = s.client();
        let m = s.client();
        s.bytes(m, format!("{first}\nbroadcast x\ncrash\n").as_bytes());
        assert_eq!(
            (s.reason(m), s.halt),
            (Some(CloseReason::Http), None),
            "{first:?}"
        );
        assert_eq!(s.ask(other, "get"), "messages \n");
        assert!(CloseReason::Http.is_fault());
    }
    for line in [
        "GET", "GET x", "POST it", "Hosts: x", "host", "get /", "PUTS /",
    ] {
        let mut s = limited(|_| ());
        let m = s.client();
        assert!(s.ask(m, line).starts_with("error "), "{line:?}");
        assert_eq!(s.reason(m), None, "{line:?}");
    }
    // The same holds for a client that waited for a connection slot.
    let (mut s, clients) = full(1);
    let m = s.client();
    s.bytes(m, b"alive\nGET / HTTP/1.1\nbroadcast x\n");
    s.disconnect(clients[0], Disconnect::Finished);
    assert_eq!(
        (s.reason(m), s.log().as_str()),
        (Some(CloseReason::Http), "")
    );
}

/// A web page chooses the path and, through its host's name, the length of `Host:`.
#[test]
fn http_request_that_is_too_long_for_a_line_closes_the_connection() {
    for (first, chunks) in [
        (format!("POST /{} HTTP/1.1", "x".repeat(300)), 1),
        (format!("Host: {}.example.org", "x".repeat(300)), 1),
        (format!("POST /{}", "é".repeat(300)), 7),
    ] {
        let mut s = limited(|l| l.text = 1);
        let m = s.client();
        let input = format!("{first}\r\n\r\n\ncrash\n");
        for chunk in input.as_bytes().chunks(input.len().div_ceil(chunks)) {
            if s.reason(m).is_none() {
                s.bytes(m, chunk);
            }
        }
        assert_eq!((s.reason(m), s.halt), (Some(CloseReason::Http), None));
    }
}

#[test]
fn shutdown_gives_no_more_slots() {
    let (mut s, clients) = full(1);
    let p = s.peer(1);
    s.bytes(clients[0], b"broadcast a\n");
    s.advance_to(at_ms(100));
    let m = s.client();
    s.bytes(m, b"broadcast b\n");
    s.server.handle_shutdown(s.now);
    s.drain();
    s.disconnect(clients[0], Disconnect::Broken);
    s.advance(PLACE_TIMEOUT);
    s.bytes(p, b"ping 1\n");
    assert_eq!((s.halt, s.log().as_str()), (None, "a"));
    assert_eq!(s.read(p), "msg 0 a\n");
    assert_eq!(
        (s.halt, s.reason(m)),
        (Some(Halt::Done), Some(CloseReason::Ending))
    );
}

#[test]
fn tls_handshake_closes_the_connection() {
    let hello = [22, 3, 1, 2, 0];
    for first in 1..=hello.len() {
        let mut s = limited(|_| ());
        let m = s.client();
        s.bytes(m, &hello[..first]);
        assert_eq!(s.reason(m), Some(CloseReason::Tls));
        // After other bytes, these are part of a line.
        let m = s.client();
        s.bytes(m, b" ");
        s.bytes(m, &hello[..first]);
        assert_eq!(s.reason(m), None);
    }
}
