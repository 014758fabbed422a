//! What our servers send after their first `ping`, and sessions that resume an earlier one. The
//! test plays the peer, line by line.
//!
//! An *incarnation* is one run of a server's process.

use crate::harness::solo::{ChatSolo, Solo};
use crate::harness::{ms, us};
use chatroom_chat::*;
use chatroom_core::{
    ACK_EVERY, BACKOFF_INCOMPATIBLE, CloseReason, GREETING, HEARTBEAT, HELLO_TIMEOUT, LINKS,
    PEER_TEXT,
};
use chatroom_machine::*;

const HELLO_ZERO: &str = "ping 0\nhello msg 1 4 70 resume\n";

/// Starts server 0 of 4 with incarnation 70.
fn server() -> Solo {
    server_with(|_| ())
}

fn server_with(change: impl FnOnce(&mut Config)) -> Solo {
    let mut config = Config::new(0, 4);
    config.incarnation = 70;
    change(&mut config);
    Solo::with(config)
}

/// Reads what was sent on a link, without the limits in the `hello`.
fn read(s: &mut Solo, conn: Conn) -> String {
    let text = s.read(conn);
    let Some((hello, limits)) = text.split_once(" limits=") else {
        return text;
    };
    let (_, rest) = limits.split_once('\n').expect("the line is complete");
    format!("{hello}\n{rest}")
}

/// Connects peer 2, incarnation 90, whose `hello` reports the broadcasts it has received.
fn peer(s: &mut Solo, has: &str) -> Conn {
    let conn = s.accept(LINKS);
    s.bytes(
        conn,
        format!("ping 2\nhello msg 1 4 90 resume{has}\n").as_bytes(),
    );
    conn
}

fn streams_started(s: &Solo) -> Vec<(u64, bool, u64)> {
    let streams = s.events.iter().filter_map(|event| match *event {
        NodeEvent::StreamStarted {
            count,
            resumed,
            lost,
            ..
        } => Some((count, resumed, lost)),
        NodeEvent::Up { .. }
        | NodeEvent::Down { .. }
        | NodeEvent::Closed { .. }
        | NodeEvent::Skipped { .. }
        | NodeEvent::Incompatible { .. }
        | NodeEvent::Resized { .. }
        | NodeEvent::AcceptFailed { .. }
        | NodeEvent::Ending
        | NodeEvent::Protocol(_) => None,
    });
    streams.collect()
}

#[test]
fn hello_and_from_follow_the_first_ping() {
    let mut s = server();
    let m = s.client();
    s.bytes(m, b"broadcast nobody is up\n");
    let conn = peer(&mut s, "");
    assert_eq!(read(&mut s, conn), format!("{HELLO_ZERO}from 1 19\n"));
    s.bytes(m, b"broadcast a\n");
    assert_eq!(read(&mut s, conn), "msg 0 a\n");

    let mut config = Config::new(2, 4);
    config.incarnation = 90;
    let mut s = Solo::with(config);
    let dial = s.connected(0);
    assert_eq!(read(&mut s, dial), "ping 2\nhello msg 1 4 90 resume\n");
    s.bytes(dial, format!("{HELLO_ZERO}from 5 40\nmsg 0 a\n").as_bytes());
    assert_eq!(
        (read(&mut s, dial).as_str(), s.log().as_str()),
        ("from 0 0\n", "a")
    );
    assert_eq!(streams_started(&s), [(5, false, 0)]);
}

#[test]
fn status_includes_the_round_trip_time() {
    let mut s = server();
    let m = s.client();
    let conn = peer(&mut s, "");
    s.advance(ms(7));
    s.bytes(conn, b"from 0 0\n");
    let status = s.ask(m, "status");
    assert!(
        status.contains(" up=[0,2] linked-s=[-,-,0,-] round-trip-us=[-,-,7000,-] "),
        "{status}"
    );

    let mut config = Config::new(2, 4);
    config.incarnation = 90;
    let mut s = Solo::with(config);
    let dial = s.connected(0);
    s.advance(ms(12));
    s.bytes(dial, HELLO_ZERO.as_bytes());
    let m = s.client();
    let status = s.ask(m, "status");
    assert!(status.contains(" round-trip-us=[12000,-,-,-] "), "{status}");
}

#[test]
fn status_includes_the_lag_of_peers_and_addresses_for_clients() {
    let mut s = server_with(|config| config.clients = "192.0.2.1:10000,-,-,-".into());
    let m = s.client();
    let conn = peer(&mut s, "");
    s.bytes(m, b"broadcast a\n");
    read(&mut s, conn);
    let expected = " lag-bytes=[-,-,8,-] clients=[192.0.2.1:10000,-,-,-] ";
    assert!(s.ask(m, "status").contains(expected));
    s.bytes(conn, b"ack 8\n");
    assert!(s.ask(m, "status").contains(" lag-bytes=[-,-,0,-] "));
}

#[test]
fn resumed_session_sends_all_missing_broadcasts() {
    let mut s = server();
    let m = s.client();
    let conn = peer(&mut s, "");
    s.bytes(conn, b"from 0 0\n");
    s.bytes(m, b"broadcast a\nbroadcast b\nbroadcast c\n");
    read(&mut s, conn);
    s.disconnect(conn, Disconnect::Broken);
    s.bytes(m, b"broadcast d\n");
    // The peer received only the first.
    let conn = peer(&mut s, "=70.1.8");
    assert_eq!(
        read(&mut s, conn),
        "ping 0\nhello msg 1 4 70 resume=90.0.0\nfrom 1 8\nmsg 0 b\nmsg 0 c\nmsg 0 d\n"
    );
    s.bytes(m, b"broadcast e\n");
    assert_eq!(read(&mut s, conn), "msg 0 e\n");
    assert_eq!(s.server.gauges().lag_bytes, 5 * 8);
    s.bytes(conn, b"from 0 0\n");
    assert_eq!(s.server.gauges().lag_bytes, 4 * 8);
}

#[test]
fn receiver_states_its_position_and_announces_gaps() {
    let mut s = server();
    let watcher = s.client();
    s.bytes(watcher, b"watch\n");
    let conn = peer(&mut s, "");
    s.bytes(conn, b"from 0 0\nmsg 2 a\nmsg 2 bb\n");
    s.disconnect(conn, Disconnect::Finished);
    let conn = peer(&mut s, "");
    assert_eq!(
        read(&mut s, conn),
        "ping 0\nhello msg 1 4 70 resume=90.2.17\nfrom 0 0\n"
    );
    s.bytes(conn, b"from 2 17\nmsg 2 c\n");
    s.disconnect(conn, Disconnect::Finished);
    let conn = peer(&mut s, "");
    s.bytes(conn, b"from 6 49\nmsg 2 d\n");
    assert_eq!(
        streams_started(&s),
        [(0, false, 0), (2, true, 0), (6, true, 3)]
    );
    assert_eq!(
        (s.log().as_str(), s.server.counters().missed),
        ("a,bb,c,d", 3)
    );
    let output = read(&mut s, watcher);
    assert!(
        output.ends_with("up 2\ngap 2 3\ndelivered 2 d\n"),
        "{output}"
    );
    // The broadcasts of another incarnation are counted separately.
    s.disconnect(conn, Disconnect::Finished);
    let conn = s.accept(LINKS);
    s.bytes(conn, b"ping 2\nhello msg 1 4 91 resume\n");
    assert!(read(&mut s, conn).starts_with("ping 0\nhello msg 1 4 70 resume=90.7.57\n"));
    s.bytes(conn, b"from 0 0\nmsg 2 new\n");
    assert_eq!(s.log(), "a,bb,c,d,new");
}

/// Its packets were delayed, and nobody answers on it any more.
#[test]
fn late_link_of_an_earlier_incarnation_loses_nothing() {
    let mut s = server();
    let m = s.client();
    let conn = peer(&mut s, "");
    s.bytes(conn, b"from 0 0\nmsg 2 a\n");
    s.disconnect(conn, Disconnect::Finished);
    s.bytes(m, b"broadcast b\n");
    let late = s.accept(LINKS);
    s.bytes(late, b"ping 2\nhello msg 1 4 89 resume\n");
    s.disconnect(late, Disconnect::Broken);
    let conn = peer(&mut s, "=70.0.0");
    assert_eq!(
        read(&mut s, conn),
        "ping 0\nhello msg 1 4 70 resume=90.1.8\nfrom 0 0\nmsg 0 b\n"
    );
}

/// Its `hello` reports less than the peer has acknowledged since, or nothing at all.
#[test]
fn late_link_of_the_same_incarnation_loses_nothing() {
    for outdated in ["=70.0.0", ""] {
        let mut s = server();
        let m = s.client();
        let conn = peer(&mut s, "");
        s.bytes(m, b"broadcast a\n");
        read(&mut s, conn);
        s.bytes(conn, b"from 0 0\nack 8\n");
        s.disconnect(conn, Disconnect::Finished);
        s.bytes(m, b"broadcast b\n");
        let late = peer(&mut s, outdated);
        s.disconnect(late, Disconnect::Broken);
        let conn = peer(&mut s, "=70.1.8");
        assert!(read(&mut s, conn).ends_with("\nfrom 1 8\nmsg 0 b\n"));
    }
}

#[test]
fn broadcasts_from_an_earlier_position_close_the_link() {
    for from in ["from 1 17", "from 2 16", "from 0 0"] {
        let mut s = server();
        let conn = peer(&mut s, "");
        s.bytes(conn, b"from 0 0\nmsg 2 a\nmsg 2 bb\n");
        s.disconnect(conn, Disconnect::Finished);
        let conn = peer(&mut s, "");
        s.bytes(conn, format!("{from}\nmsg 2 a\n").as_bytes());
        assert_eq!(
            (s.reason(conn), s.log().as_str()),
            (Some(CloseReason::Malformed), "a,bb")
        );
    }
}

#[test]
fn broadcasts_are_retained_up_to_the_lag_limit() {
    for (more, lost) in [(1, false), (2, true)] {
        let mut s = server_with(|config| {
            config.limits.text = 4;
            config.limits.high_water = 1;
            config.limits.lag = 10 * 8;
        });
        let m = s.client();
        let conn = peer(&mut s, "");
        for text in 0..9 {
            s.bytes(m, format!("broadcast {text}\n").as_bytes());
            read(&mut s, conn);
        }
        s.disconnect(conn, Disconnect::Broken);
        for text in 0..more {
            s.bytes(m, format!("broadcast {text}\n").as_bytes());
        }
        let conn = peer(&mut s, "=70.0.0");
        let begin = if lost {
            "from 11 88\n"
        } else {
            "from 0 0\nmsg 0 0\nmsg 0 1\n"
        };
        let output = read(&mut s, conn);
        assert!(
            output.starts_with(&format!("{HELLO_ZERO}{begin}")),
            "{output}"
        );
    }
}

#[test]
fn acknowledgements_free_retained_broadcasts() {
    let mut s = server();
    let m = s.client();
    let conn = peer(&mut s, "");
    s.bytes(m, b"broadcast a\nbroadcast b\n");
    read(&mut s, conn);
    assert_eq!(s.server.gauges().lag_bytes, 16);
    s.bytes(conn, b"ack 16\n");
    assert_eq!(s.server.gauges().lag_bytes, 0);
    s.bytes(conn, b"ack 8\n");
    s.bytes(conn, b"ack 17\n");
    assert_eq!(s.reason(conn), Some(CloseReason::Malformed));
}

#[test]
fn broadcasts_are_acknowledged_with_the_heartbeat() {
    let mut s = server();
    let conn = peer(&mut s, "");
    s.bytes(conn, b"from 3 30\n");
    read(&mut s, conn);
    s.bytes(conn, b"msg 2 a\n");
    assert_eq!(read(&mut s, conn), "");
    s.advance(HEARTBEAT);
    assert_eq!(read(&mut s, conn), "ack 38\n");
    s.bytes(conn, b"ping 2\n");
    s.advance(HEARTBEAT);
    assert_eq!(read(&mut s, conn), "ping 0\n", "nothing is new");
    let text = format!("msg 2 {}\n", "x".repeat(1000));
    let count = ACK_EVERY / text.len() as u64;
    for _ in 0..count {
        s.bytes(conn, text.as_bytes());
    }
    assert_eq!(read(&mut s, conn), "");
    s.bytes(conn, text.as_bytes());
    assert_eq!(
        read(&mut s, conn),
        format!("ack {}\n", 38 + (count + 1) * text.len() as u64)
    );
}

/// A server that sends no `hello` gets broadcasts after its second line, or after
/// [`HELLO_TIMEOUT`].
#[test]
fn peer_without_hello_still_gets_broadcasts() {
    for second in [Some("ping 2\n"), Some("msg 2 x\n"), None] {
        let mut s = server();
        let m = s.client();
        let conn = s.accept(LINKS);
        s.bytes(conn, b"ping 2\n");
        s.bytes(m, b"broadcast a\n");
        assert_eq!(read(&mut s, conn), HELLO_ZERO);
        s.advance_to(s.now + HELLO_TIMEOUT - us(1));
        assert_eq!(read(&mut s, conn), "");
        match second {
            Some(line) => s.bytes(conn, line.as_bytes()),
            None => s.advance(us(1)),
        }
        assert_eq!(read(&mut s, conn), "from 0 0\nmsg 0 a\n");
        s.disconnect(conn, Disconnect::Broken);
        s.bytes(m, b"broadcast b\n");
        let conn = s.accept(LINKS);
        s.bytes(conn, b"ping 2\nping 2\n");
        // Without a `hello`, the server can't tell whether this is the same incarnation.
        assert_eq!(read(&mut s, conn), format!("{HELLO_ZERO}from 2 16\n"));
        assert_eq!(s.server.gauges().lag_bytes, 0);
    }
}

#[test]
fn peer_that_starts_with_a_message_sends_no_hello() {
    let mut s = server();
    let m = s.client();
    let conn = s.accept(LINKS);
    s.bytes(conn, b"msg 2 x\n");
    s.bytes(m, b"broadcast a\n");
    assert_eq!(
        read(&mut s, conn),
        format!("{HELLO_ZERO}from 0 0\nmsg 0 a\n")
    );
}

/// The `hello` arrives after [`HELLO_TIMEOUT`].
#[test]
fn late_hello_loses_nothing() {
    let mut s = server();
    let m = s.client();
    // In the first session the `hello` never arrives.
    let conn = s.accept(LINKS);
    s.bytes(conn, b"ping 2\n");
    s.bytes(m, b"broadcast a\nbroadcast b\n");
    s.advance(HELLO_TIMEOUT);
    read(&mut s, conn);
    s.disconnect(conn, Disconnect::Broken);
    // In the second it is late, and the peer has only the first broadcast. As the other is still
    // retained, the server waits.
    let conn = s.accept(LINKS);
    s.bytes(conn, b"ping 2\n");
    s.advance(HELLO_TIMEOUT + ms(100));
    // Once the `hello` has begun, the server waits for the rest.
    s.bytes(conn, b"hel");
    s.advance(ms(250));
    assert_eq!(read(&mut s, conn), HELLO_ZERO);
    s.bytes(conn, b"lo msg 1 4 90 resume=70.1.8\n");
    assert_eq!(read(&mut s, conn), "from 1 8\nmsg 0 b\n");
}

/// A message that is longer than this server accepts must not keep the two apart.
#[test]
fn text_that_is_too_long_is_skipped() {
    for excess in [1, 5000] {
        let mut s = server();
        let conn = peer(&mut s, "");
        let text = "x".repeat(PEER_TEXT + excess);
        s.bytes(
            conn,
            format!("from 0 0\nmsg 2 a\nmsg 2 {text}\n").as_bytes(),
        );
        assert_eq!(s.reason(conn), Some(CloseReason::TooLong));
        let conn = s.accept(LINKS);
        s.bytes(conn, b"ping 2\n");
        assert_eq!(
            read(&mut s, conn),
            HELLO_ZERO,
            "it asks for nothing earlier"
        );
        s.bytes(conn, b"hello msg 1 4 90 resume\nfrom 3 9000\nmsg 2 b\n");
        assert_eq!(streams_started(&s), [(0, false, 0), (3, true, 2)]);
    }
}

#[test]
fn hello_with_an_invalid_position_starts_a_new_session() {
    for has in ["=70.9.999", "=71.1.8", "=70.1", "=x.y.z"] {
        let mut s = server();
        let m = s.client();
        let conn = peer(&mut s, "");
        s.bytes(m, b"broadcast a\n");
        read(&mut s, conn);
        s.disconnect(conn, Disconnect::Broken);
        let conn = peer(&mut s, has);
        s.bytes(conn, b"ping 2\n");
        assert_eq!(
            read(&mut s, conn),
            format!("{HELLO_ZERO}from 1 8\n"),
            "{has}"
        );
    }
}

/// With TLS, only the first line of a link is checked against the certificate.
#[test]
fn mismatched_peer_cannot_name_another_one() {
    for is_up in [false, true] {
        let mut s = server();
        let conn = s.accept(LINKS);
        s.bytes(conn, b"ping 2\nhello msg 1 5 90 resume\n");
        read(&mut s, conn);
        if is_up {
            s.peer(3);
        }
        let alive = s.server.alive();
        for line in [&b"ping 3\n"[..], b"msg 3 forged\n"] {
            let conn = s.accept(LINKS);
            s.bytes(conn, b"ping 2\n");
            s.bytes(conn, line);
            assert_eq!(s.reason(conn), Some(CloseReason::OtherId));
        }
        assert_eq!((s.server.alive(), s.log()), (alive, String::new()));
    }
}

#[test]
fn mismatched_peer_is_reported_once() {
    for (hello, reason) in [
        ("hello paxos 1 4 90", CloseReason::OtherProtocol),
        ("hello msg 1 5 90 resume", CloseReason::OtherSize),
    ] {
        let mut s = server();
        let conn = s.accept(LINKS);
        s.bytes(conn, format!("ping 2\n{hello}\n").as_bytes());
        // The link closes only after the peer was sent a `hello`.
        assert_eq!(s.reason(conn), None);
        assert_eq!(read(&mut s, conn), HELLO_ZERO);
        assert_eq!(s.reason(conn), Some(reason));
        for _ in 0..3 {
            let conn = s.accept(LINKS);
            s.bytes(conn, format!("ping 2\n{hello}\n").as_bytes());
            assert_eq!(read(&mut s, conn), HELLO_ZERO);
            assert_eq!(s.reason(conn), Some(reason));
        }
        let incompatible = s
            .events
            .iter()
            .filter(|n| matches!(n, NodeEvent::Incompatible { .. }));
        assert_eq!((incompatible.count(), s.server.counters().ups), (1, 1));
        let conn = peer(&mut s, "");
        assert_eq!((s.reason(conn), s.server.alive()), (None, vec![0, 2]));
    }
    // Grid names are compared only if both servers have one.
    for (grid, reason) in [
        (" grid=home", Some(CloseReason::OtherGrid)),
        (" grid=office", None),
        ("", None),
    ] {
        let mut config = Config::new(0, 4);
        config.incarnation = 70;
        config.grid = "office".into();
        let mut s = Solo::with(config);
        let conn = s.accept(LINKS);
        s.bytes(
            conn,
            format!("ping 2\nhello msg 1 4 90 resume{grid}\n").as_bytes(),
        );
        assert!(read(&mut s, conn).starts_with("ping 0\nhello msg 1 4 70 resume"));
        assert_eq!(s.reason(conn), reason, "{grid}");
    }
    // A server of a larger grid may have an id outside this one.
    let mut s = server();
    let conn = s.accept(LINKS);
    s.bytes(conn, b"ping 6\nhello msg 1 7 90 resume\nmsg 6 x\n");
    assert_eq!(read(&mut s, conn), HELLO_ZERO);
    assert_eq!(s.reason(conn), Some(CloseReason::OutsideGrid));
    // The dialling server waits before it tries again.
    let mut config = Config::new(2, 4);
    config.incarnation = 90;
    let mut s = Solo::with(config);
    let dial = s.connected(0);
    read(&mut s, dial);
    s.bytes(dial, b"ping 0\nhello msg 1 5 70 resume\n");
    assert_eq!(s.reason(dial), Some(CloseReason::OtherSize));
    s.advance_to(s.now + BACKOFF_INCOMPATIBLE - us(1));
    assert!(!s.dials.contains_key(&0));
    s.advance(us(1));
    assert!(s.dials.contains_key(&0));
    // The time of a link without an answer is part of that pause.
    let dial = s.connected(0);
    let begin = s.now;
    s.advance_to(begin + GREETING);
    assert_eq!(s.reason(dial), Some(CloseReason::NoGreeting));
    s.advance_to(begin + BACKOFF_INCOMPATIBLE - us(1));
    assert!(!s.dials.contains_key(&0));
    s.advance(us(1));
    assert!(s.dials.contains_key(&0));
}

#[test]
fn server_without_incarnation_ignores_hello() {
    let mut s = Solo::start(0, 4);
    let conn = s.accept(LINKS);
    s.bytes(conn, b"ping 2\nhello msg 1 5 90 resume\nfrom 1 8\nack 99\n");
    assert_eq!(
        (read(&mut s, conn).as_str(), s.reason(conn)),
        ("ping 0\n", None)
    );
    assert_eq!(s.server.counters().skipped, 3);
}

/// Broadcasts queued while a `hello` is awaited are bounded too.
#[test]
fn link_waiting_for_hello_has_the_same_lag_limit() {
    let mut s = server_with(|config| {
        config.limits.text = 4;
        config.limits.high_water = 1;
        config.limits.lag = 10 * 8;
    });
    let m = s.client();
    let conn = peer(&mut s, "");
    read(&mut s, conn);
    s.disconnect(conn, Disconnect::Broken);
    let conn = s.accept(LINKS);
    s.bytes(conn, b"ping 2\n");
    read(&mut s, conn);
    for _ in 0..10 {
        s.bytes(m, b"broadcast x\n");
        assert_eq!(s.reason(conn), None);
    }
    s.bytes(m, b"broadcast x\n");
    assert_eq!(s.reason(conn), Some(CloseReason::FellBehind));
    assert_eq!(s.server.gauges().lag_bytes, 0);
}
