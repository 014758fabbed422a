//! Links of the mesh: which peers are up, what an invalid line does, and which link replaces which.

use crate::harness::solo::{ChatSolo, Solo};
use chatroom_chat::*;
use chatroom_core::{CloseReason, HEARTBEAT, LINKS, PEER_TEXT};
use chatroom_machine::*;

#[test]
fn invalid_lines_close_only_their_link() {
    let long = "x".repeat(64 << 10);
    let endless = format!("msg 3 {long}xxxxxxxxx");
    let longest = "x".repeat(PEER_TEXT);
    let over = format!("msg 3 {longest}x\n");
    let without_end = format!("msg 3 {longest}xxxxxxxxx");
    // On the session between peer 3 and server 2 of 5.
    let on_session: [(&[u8], CloseReason); 12] = [
        (over.as_bytes(), CloseReason::TooLong),
        (without_end.as_bytes(), CloseReason::TooLong),
        (b"msg 3 \xff\n", CloseReason::NotUtf8),
        (b"\xff\n", CloseReason::NotUtf8),
        (b"ping\n", CloseReason::Malformed),
        (b"msg 3\n", CloseReason::Malformed),
        (b"msg 3 \n", CloseReason::Malformed),
        (b"ping 3\r\n", CloseReason::Malformed),
        (b"ping 5\n", CloseReason::OutsideGrid),
        (b"ping 2\n", CloseReason::OwnId),
        (b"msg 2 x\n", CloseReason::OwnId),
        (b"msg 4 x\n", CloseReason::OtherId),
    ];
    let on_stranger: [(&[u8], CloseReason); 9] = [
        (b"hello\n", CloseReason::NoIdentity),
        (b"\n", CloseReason::NoIdentity),
        (b"ping 1\n", CloseReason::ShouldNotDial),
        (b"msg 0 x\n", CloseReason::ShouldNotDial),
        (b"ping 2\n", CloseReason::OwnId),
        (b"ping 5\n", CloseReason::OutsideGrid),
        (b"ping 03\n", CloseReason::Malformed),
        (b"msg 3 \xff\n", CloseReason::NotUtf8),
        (endless.as_bytes(), CloseReason::TooLong),
    ];
    let cases = on_session.iter().map(|c| (true, c));
    for (session, (line, reason)) in cases.chain(on_stranger.iter().map(|c| (false, c))) {
        let mut s = Solo::start(2, 5);
        let other = s.peer(4);
        let client = s.client();
        let bad = if session { s.peer(3) } else { s.accept(LINKS) };
        // What follows in the same chunk is ignored.
        s.bytes(bad, &[line, &b"msg 3 after\nmsg 4 after\n"[..]].concat());
        let shown = String::from_utf8_lossy(&line[..line.len().min(20)]).into_owned();
        assert_eq!(s.reason(bad), Some(*reason), "{session} {shown:?}");
        assert_eq!(s.closed, [bad]);
        assert!(reason.is_fault());
        s.bytes(other, b"msg 4 fine\n");
        assert_eq!(s.ask(client, "get"), "messages fine\n");
        assert_eq!(s.ask(client, "alive"), "alive 2,4\n");
        assert_eq!(s.server.counters().closes[*reason as usize], 1);
    }
}

#[test]
fn invalid_utf8_is_detected_however_it_is_split() {
    for line in [
        &b"msg 1 \xffa\n"[..],
        b"msg 1 a\xc3\n",
        b"msg 1 \xe2\x82a\xac\n",
        b"ping\xff 1\n",
    ] {
        for at in 0..=line.len() {
            let mut s = Solo::start(0, 2);
            let conn = s.peer(1);
            s.bytes(conn, &line[..at]);
            if s.reason(conn).is_none() {
                s.bytes(conn, &line[at..]);
            }
            assert_eq!(
                s.reason(conn),
                Some(CloseReason::NotUtf8),
                "{line:?} cut at {at}"
            );
            assert_eq!(s.log(), "");
        }
    }
}

#[test]
fn answer_must_come_from_the_dialled_peer() {
    for (line, reason) in [
        (&b"ping 0\n"[..], CloseReason::OtherId),
        (b"ping 2\n", CloseReason::OwnId),
        (b"msg 3 x\n", CloseReason::OtherId),
        (b"what\n", CloseReason::NoIdentity),
    ] {
        let mut s = Solo::start(2, 5);
        let conn = s.connected(1);
        assert_eq!(s.read(conn), "ping 2\n");
        s.bytes(conn, line);
        assert_eq!(s.reason(conn), Some(reason));
        assert_eq!(s.server.alive(), [2]);
    }
}

#[test]
fn first_line_may_be_a_message() {
    let mut s = Solo::start(1, 3);
    let above = s.accept(LINKS);
    s.bytes(above, b"msg 2 a\n");
    assert_eq!(s.read(above), "ping 1\n");
    let below = s.connected(0);
    s.bytes(below, b"msg 0 b\n");
    assert_eq!(s.server.alive(), [0, 1, 2]);
    assert_eq!(s.log(), "a,b");
}

#[test]
fn session_starts_with_the_first_valid_line() {
    let mut s = Solo::start(1, 3);
    let below = s.connected(0);
    let above = s.accept(LINKS);
    assert_eq!(s.read(above), "");
    s.bytes(above, b"ping 2");
    s.bytes(below, b"ping 0");
    assert_eq!(s.server.alive(), [1]);
    s.bytes(above, b"\n");
    s.bytes(below, b"\n");
    assert_eq!(s.server.alive(), [0, 1, 2]);
}

#[test]
fn unknown_lines_are_counted_and_skipped() {
    let mut s = Solo::start(0, 2);
    let conn = s.peer(1);
    s.bytes(conn, b"pong 1\n\nvote yes\nmsgs 1 x\nGET /\nmsg 1 x\n");
    assert_eq!(s.log(), "x");
    assert_eq!(s.server.counters().skipped, 5);
    let skipped = s
        .events
        .iter()
        .filter(|n| matches!(n, NodeEvent::Skipped { peer: 1, .. }));
    assert_eq!(skipped.count(), 3, "the first, second and fourth");
}

/// Both were accepted before either was read. The first belongs to the earlier incarnation, however
/// late its bytes are read.
#[test]
fn older_link_does_not_replace_a_newer_one() {
    let mut s = Solo::start(0, 3);
    let old = s.accept(LINKS);
    let new = s.accept(LINKS);
    s.bytes(new, b"ping 2\nmsg 2 new\n");
    s.bytes(old, b"ping 2\nmsg 2 old\n");
    assert_eq!(s.reason(new), None);
    assert_eq!(s.reason(old), Some(CloseReason::Replaced));
    s.bytes(new, b"msg 2 newer\n");
    assert_eq!(s.log(), "new,newer");
    assert_eq!(
        (s.server.alive(), s.server.gauges().unidentified),
        (vec![0, 2], 0)
    );
}

#[test]
fn older_link_is_closed_after_a_newer_one_ended() {
    let mut s = Solo::start(0, 3);
    let [old, present, next] = [(); 3].map(|()| s.accept(LINKS));
    s.bytes(present, b"ping 2\nmsg 2 new\n");
    s.disconnect(present, Disconnect::Finished);
    s.bytes(old, b"msg 2 old\n");
    assert_eq!(s.reason(old), Some(CloseReason::Replaced));
    s.bytes(next, b"msg 2 newer\n");
    assert_eq!(s.reason(next), None);
    assert_eq!(s.log(), "new,newer");
    assert_eq!(s.server.alive(), [0, 2]);
}

#[test]
fn unfinished_last_line_is_discarded() {
    for disconnect in [Disconnect::Finished, Disconnect::Broken] {
        let mut s = Solo::start(0, 2);
        let conn = s.peer(1);
        s.bytes(conn, b"msg 1 a\nmsg 1 cut");
        s.disconnect(conn, disconnect);
        assert_eq!(s.log(), "a");
        assert_eq!(s.server.alive(), [0]);
        let again = s.peer(1);
        s.bytes(again, b" short\nmsg 1 b\n");
        assert_eq!(s.log(), "a,b");
    }
}

#[test]
fn broadcasts_reach_only_the_peers_that_are_up() {
    let mut s = Solo::start(1, 4);
    let client = s.client();
    let two = s.peer(2);
    let zero = s.connected(0);
    s.read(zero);
    s.bytes(client, b"broadcast a\n");
    s.bytes(zero, b"ping 0\n");
    s.bytes(client, b"broadcast b\n");
    let three = s.accept(LINKS);
    s.bytes(three, b"ping 3\n");
    s.bytes(client, b"broadcast c\n");
    assert_eq!(s.server.gauges().peers, 3);
    assert_eq!(s.read(two), "msg 1 a\nmsg 1 b\nmsg 1 c\n");
    assert_eq!(s.read(zero), "msg 1 b\nmsg 1 c\n");
    assert_eq!(s.read(three), "ping 1\nmsg 1 c\n");
    s.disconnect(two, Disconnect::Broken);
    let back = s.accept(LINKS);
    s.bytes(back, b"ping 2\n");
    assert_eq!(s.read(back), "ping 1\n");
    assert_eq!(s.server.gauges().lag_bytes, 0);
}

#[test]
fn heartbeat_never_splits_a_line() {
    let mut s = Solo::start(0, 2);
    let client = s.client();
    let peer = s.peer(1);
    s.bytes(client, b"broadcast abc\n");
    assert_eq!(s.take(peer, 7), b"msg 0 a");
    s.advance(HEARTBEAT);
    s.bytes(peer, b"ping 1\n");
    assert_eq!(s.read(peer), "bc\n");
    s.advance(HEARTBEAT);
    assert_eq!(s.take(peer, 3), b"pin");
    s.bytes(client, b"broadcast d\n");
    assert_eq!(s.read(peer), "g 0\nmsg 0 d\n");
}

#[test]
fn one_write_may_span_a_heartbeat_and_broadcasts() {
    for at_once in 1..18 {
        let mut s = Solo::start(0, 2);
        let client = s.client();
        let peer = s.peer(1);
        s.advance(HEARTBEAT);
        s.bytes(client, b"broadcast d\n");
        assert_eq!(s.server.pending(peer, 0), b"ping 0\n");
        assert_eq!(s.server.pending(peer, 5), b"0\n");
        assert_eq!(s.server.pending(peer, 7), b"msg 0 d\n");
        assert_eq!(s.server.pending(peer, 9), b"g 0 d\n");
        for skip in [15, 16, 100_000] {
            assert_eq!(s.server.pending(peer, skip), b"");
        }
        assert_eq!(
            s.server.handle_sent(s.now, peer, 16),
            Err(ApiMisuse::TooMuch)
        );
        let mut out = vec![];
        while out.len() < 15 {
            out.extend(s.take(peer, at_once));
            let more = s.server.handle_sent(s.now, peer, 16 - out.len());
            assert_eq!(more, Err(ApiMisuse::TooMuch));
        }
        assert_eq!(out, b"ping 0\nmsg 0 d\n");
        assert_eq!(s.server.gauges().lag_bytes, 0);
    }
}

#[test]
fn send_action_is_not_repeated_while_sending() {
    let mut s = Solo::start(0, 2);
    let client = s.client();
    let peer = s.peer(1);
    s.advance(HEARTBEAT);
    assert_eq!(s.take(peer, 3), b"pin");
    let line = b"broadcast d\n";
    s.server.handle_bytes(s.now, client, line).expect("open");
    while let Some(action) = s.server.poll() {
        assert_ne!(action, Action::Send(peer));
    }
    assert_eq!(s.read(peer), "g 0\nmsg 0 d\n");
}

#[test]
fn blocks_read_by_all_links_are_freed() {
    let mut s = Solo::start(0, 3);
    let a = s.peer(1);
    let b = s.peer(2);
    let m = s.client();
    let line = format!("broadcast {}\n", "x".repeat(993));
    for _ in 0..200 {
        s.bytes(m, line.as_bytes());
    }
    let block = 64 << 10;
    assert_eq!(s.take(a, 200_000).len(), 200_000);
    assert_eq!(s.server.gauges().lag_bytes, 200_000);
    assert_eq!(s.take(b, block - 1).len(), block - 1);
    assert_eq!(s.server.gauges().lag_bytes, 200_000);
    assert_eq!(s.take(b, block + 1).len(), block + 1);
    assert_eq!(s.server.gauges().lag_bytes, 200_000 - 2 * block as u64);
    assert_eq!(s.take(b, 200_000).len(), 200_000 - 2 * block);
    assert_eq!(s.server.gauges().lag_bytes, 0);
}

#[test]
fn only_lower_ids_are_dialled() {
    for id in 0..4 {
        let s = Solo::start(id, 4);
        assert_eq!(s.server.id(), id);
        assert!(s.dials.keys().copied().eq(0..id));
    }
}

#[test]
fn failed_lagging_peer_frees_its_broadcasts() {
    let mut s = Solo::start(0, 4);
    let a = s.peer(1);
    let b = s.peer(2);
    let c = s.peer(3);
    let m = s.client();
    s.bytes(m, b"broadcast one\n");
    assert_eq!(s.read(a), "msg 0 one\n");
    s.disconnect(b, Disconnect::Broken);
    assert_eq!(s.server.gauges().lag_bytes, 10, "the third has not read it");
    s.bytes(m, b"broadcast two\n");
    assert_eq!(s.read(a), "msg 0 two\n");
    assert_eq!(s.read(c), "msg 0 one\nmsg 0 two\n");
    assert_eq!(s.server.gauges().lag_bytes, 0);
    s.bytes(m, b"broadcast three\n");
    s.disconnect(a, Disconnect::Broken);
    s.disconnect(c, Disconnect::Broken);
    assert_eq!(s.server.gauges().lag_bytes, 0);
    let d = s.peer(1);
    s.bytes(m, b"broadcast four\n");
    assert_eq!(s.read(d), "msg 0 four\n");
}
