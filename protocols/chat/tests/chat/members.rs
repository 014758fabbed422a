//! Servers that join or leave the grid while this one runs.

use crate::harness::solo::{ChatSolo, Solo};
use crate::harness::{at_ms, ms};
use chatroom_chat::*;
use chatroom_core::{BACKOFF_MIN, CloseReason, LINKS, Limits, MAX_SERVERS};
use chatroom_machine::*;

/// Starts server 1 of 4, with a session with each of the others.
fn server() -> (Solo, [Conn; 3]) {
    let mut config = Config::new(1, 4);
    config.incarnation = 70;
    let mut s = Solo::with(config);
    let zero = s.connected(0);
    s.bytes(zero, b"ping 0\nhello msg 1 4 50 resume\n");
    let [two, three] = [2, 3].map(|id| join(&mut s, id, 4, ""));
    (s, [zero, two, three])
}

/// Connects peer `id`, which is configured for `servers` servers.
fn join(s: &mut Solo, id: u32, servers: u32, has: &str) -> Conn {
    let conn = s.accept(LINKS);
    let lines = format!("ping {id}\nhello msg 1 {servers} 90 resume{has}\n");
    s.bytes(conn, lines.as_bytes());
    s.read(conn);
    conn
}

fn resize(s: &mut Solo, servers: u32) -> Result<(), Refused> {
    let answer = s.server.handle_remotes(s.now, servers);
    s.drain();
    answer
}

#[test]
fn only_the_removed_server_is_disconnected() {
    let (mut s, [zero, two, three]) = server();
    let m = s.client();
    assert_eq!(s.ask(m, "watch"), "");
    assert_eq!(resize(&mut s, 3), Ok(()));
    assert_eq!(s.closed, [three]);
    assert_eq!(s.reason(three), Some(CloseReason::Removed));
    assert_eq!(s.read(m), "down 3\n");
    assert_eq!(
        s.ask(m, "status"),
        concat!(
            "status id=1 servers=3 version=",
            env!("CARGO_PKG_VERSION"),
            " up=[0,1,2] linked-s=[0,-,0] round-trip-us=[0,-,-] lag-bytes=[72,-,0] texts=0 bytes=0\n"
        )
    );
    for conn in [zero, two] {
        s.bytes(m, b"broadcast a\n");
        assert!(s.read(conn).ends_with("msg 1 a\n"));
    }
    // No broadcasts are retained for the removed server.
    let lag = Limits::default().lag;
    s.bytes(m, format!("broadcast {}\n", "x".repeat(60_000)).as_bytes());
    for conn in [zero, two] {
        let taken = s.read(conn).len();
        assert!(taken > 60_000 && taken < lag);
        s.bytes(conn, b"ack 60023\n");
    }
    assert_eq!(s.server.gauges().lag_bytes, 0);

    let conn = s.accept(LINKS);
    s.bytes(conn, b"ping 3\n");
    assert!(s.read(conn).contains("\nhello msg 1 3 "));
    assert_eq!(s.reason(conn), Some(CloseReason::OutsideGrid));
}

#[test]
fn joining_server_gets_only_new_broadcasts() {
    let (mut s, _) = server();
    resize(&mut s, 2).expect("it can be resized");
    assert_eq!(s.server.alive(), [0, 1]);
    let m = s.client();
    s.bytes(m, b"broadcast a\n");
    assert_eq!(resize(&mut s, 5), Ok(()));
    let mut sizes = Vec::new();
    for event in &s.events {
        if let NodeEvent::Resized { before, servers } = event {
            sizes.push((*before, *servers));
        }
    }
    assert_eq!(sizes, [(4, 2), (2, 5)]);
    for id in [2, 4] {
        let conn = join(&mut s, id, 5, "");
        s.bytes(m, b"broadcast b\n");
        assert_eq!(s.read(conn), "msg 1 b\n");
    }
    assert_eq!(s.server.alive(), [0, 1, 2, 4]);
    // The same number again changes nothing.
    let count = s.events.len();
    assert_eq!(resize(&mut s, 5), Ok(()));
    assert_eq!(s.events.len(), count);
}

#[test]
fn removal_closes_links_without_a_session() {
    let (mut s, [.., three]) = server();
    let contender = s.accept(LINKS);
    s.bytes(contender, b"ping 3\n");
    assert!(s.paused.contains(&contender));
    // After the mismatch, the peer's next link is held until its `hello`.
    let incompatible = s.accept(LINKS);
    s.disconnect(three, Disconnect::Broken);
    s.disconnect(contender, Disconnect::Broken);
    s.bytes(incompatible, b"ping 3\nhello paxos 1 4 90\n");
    s.read(incompatible);
    let held = s.accept(LINKS);
    s.bytes(held, b"ping 3\n");
    let first = s.peer(2);
    let second = s.accept(LINKS);
    s.bytes(second, b"ping 2\n");
    assert_eq!(resize(&mut s, 2), Ok(()));
    for conn in [held, first, second] {
        assert_eq!(s.reason(conn), Some(CloseReason::Removed), "{conn}");
    }
    s.advance(ms(5_000));
}

#[test]
fn resize_redials_peers_of_another_size() {
    let mut config = Config::new(1, 3);
    config.incarnation = 70;
    let mut s = Solo::with(config);
    let zero = s.connected(0);
    s.read(zero);
    s.bytes(zero, b"ping 0\nhello msg 1 4 50 resume\n");
    assert_eq!(s.reason(zero), Some(CloseReason::OtherSize));
    s.advance_to(at_ms(100));
    assert!(s.dials.is_empty());
    assert_eq!(resize(&mut s, 4), Ok(()));
    s.advance(BACKOFF_MIN);
    let zero = s.connected(0);
    s.bytes(zero, b"ping 0\nhello msg 1 4 50 resume\n");
    assert_eq!((s.reason(zero), s.server.alive()), (None, vec![0, 1]));
}

#[test]
fn resize_out_of_bounds_is_refused() {
    let (mut s, _) = server();
    let count = s.events.len();
    for servers in [0, 1, MAX_SERVERS + 1] {
        assert_eq!(resize(&mut s, servers), Err(Refused), "{servers}");
    }
    assert_eq!((s.events.len(), s.server.alive().len()), (count, 4));
    assert_eq!(resize(&mut s, MAX_SERVERS), Ok(()));
    assert_eq!(resize(&mut s, 2), Ok(()));
    s.server.handle_shutdown(s.now);
    assert_eq!(resize(&mut s, 3), Err(Refused));
}
