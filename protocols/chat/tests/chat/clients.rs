//! The commands of clients and their replies.

use crate::harness::solo::{ChatSolo, Solo};
use chatroom_chat::*;
use chatroom_core::{ACCEPT_RETRY, CloseReason, LINKS, MASTERS, SUSPICION};
use chatroom_machine::*;

#[test]
fn replies_come_in_command_order() {
    let mut s = Solo::start(1, 3);
    let m = s.client();
    s.peer(2);
    s.bytes(
        m,
        b"get\nalive\nbroadcast a b\nget\n  get \r\nbroadcast x,y\nget\n",
    );
    assert_eq!(
        s.read(m),
        "messages \nalive 1,2\nmessages a b\nmessages a b\nmessages a b,x,y\n"
    );
    for line in [
        "",
        "nonsense",
        "get it",
        "alive?",
        "crash now",
        "broadcast",
        "broadcast ",
        "GET",
    ] {
        let reply = s.ask(m, line);
        assert!(
            reply.starts_with("error ") && reply.ends_with('\n'),
            "{line:?}: {reply:?}"
        );
        assert_eq!(reply.matches('\n').count(), 1);
    }
    assert_eq!(s.server.counters().errors, 8);
    assert_eq!(s.log(), "a b,x,y");
}

#[test]
fn get_returns_the_log_at_the_time_of_the_request() {
    let mut s = Solo::start(0, 2);
    let m = s.client();
    let p = s.peer(1);
    s.bytes(m, b"broadcast a\nget\n");
    assert_eq!(s.take(m, 3), b"mes");
    s.bytes(p, b"msg 1 b\n");
    s.bytes(m, b"get\n");
    assert_eq!(s.read(m), "sages a\nmessages a,b\n");
}

#[test]
fn watch_reports_later_events() {
    let mut s = Solo::start(1, 3);
    let m = s.client();
    let w = s.client();
    s.bytes(m, b"broadcast before\n");
    s.bytes(w, b"watch\nwatch\n");
    assert_eq!(s.read(w), "");
    let p = s.peer(2);
    s.bytes(m, b"broadcast own\n");
    s.bytes(p, b"msg 2 a,b  c\n");
    s.disconnect(p, Disconnect::Broken);
    assert_eq!(
        s.read(w),
        "up 2\ndelivered 1 own\ndelivered 2 a,b  c\ndown 2\n"
    );
    assert_eq!(s.read(m), "");
}

#[test]
fn watch_can_include_past_events() {
    let mut s = Solo::start(1, 3);
    let m = s.client();
    let w = s.client();
    s.bytes(m, b"broadcast one\nbroadcast two\n");
    let p = s.peer(2);
    s.bytes(p, b"msg 2 a,b  c\n");
    s.bytes(w, b"watch 3\nalive\n");
    s.bytes(m, b"broadcast new\n");
    // The reply to the next command separates past lines from new ones.
    let past = "delivered 1 two\nup 2\ndelivered 2 a,b  c\n";
    assert_eq!(s.read(w), format!("{past}alive 1,2\ndelivered 1 new\n"));
    assert_eq!(s.ask(w, "watch 1"), "delivered 1 new\n");
}

#[test]
fn past_events_take_at_most_half_the_watch_limit() {
    let mut config = Config::new(0, 1);
    config.limits.text = 10;
    config.limits.watch = 60;
    let mut s = Solo::with(config);
    let m = s.client();
    s.bytes(m, b"broadcast a\nbroadcast b\nbroadcast c\n");
    assert_eq!(s.ask(m, "watch 99"), "delivered 0 b\ndelivered 0 c\n");
}

#[test]
fn replies_can_be_written_in_chunks_of_any_size() {
    let expected = "messages a,b\nalive 1\nmessages a,b\n";
    for at_once in 1..=expected.len() {
        let mut s = Solo::start(1, 3);
        let m = s.client();
        s.bytes(m, b"broadcast a\nbroadcast b\nget\nalive\nget\n");
        assert_eq!(s.server.pending(m, 9), b"a,b");
        assert_eq!(s.server.pending(m, 10), b",b");
        let whole = gather(&s.server, m, usize::MAX).into_owned();
        assert_eq!(whole, expected.as_bytes());
        assert_eq!(s.server.pending(m, expected.len()), b"");
        let more = expected.len() + 1;
        assert_eq!(
            s.server.handle_sent(s.now, m, more),
            Err(ApiMisuse::TooMuch)
        );
        let mut out = vec![];
        while out.len() < expected.len() {
            let taken = s.take(m, at_once);
            assert_eq!(taken.len(), at_once.min(expected.len() - out.len()));
            out.extend(taken);
            let queued = (expected.len() - out.len()) as u64;
            assert_eq!(s.server.gauges().queued_bytes, queued);
        }
        assert_eq!(out, expected.as_bytes());
    }
}

#[test]
fn crash_discards_all_output() {
    let mut s = Solo::start(1, 3);
    let m = s.client();
    let p = s.peer(2);
    s.server
        .handle_bytes(
            s.now,
            m,
            b"get\nbroadcast lost\ncrash\nget\nbroadcast never\n",
        )
        .expect("open");
    assert_eq!(s.server.poll(), Some(Action::Halt(Halt::Crash)));
    assert_eq!(s.server.poll(), None);
    assert_eq!(s.server.poll_timeout(), None);
    for conn in [m, p] {
        assert!(s.server.pending(conn, 0).is_empty());
        assert_eq!(
            s.server.handle_bytes(s.now, conn, b"get\n"),
            Err(ApiMisuse::Stale)
        );
    }
    assert_eq!(
        s.server
            .handle_accepted(s.now, MASTERS, Incoming::default()),
        Err(Refused)
    );
    s.server.handle_timeout(s.now + SUSPICION);
    s.server.handle_shutdown(s.now);
    s.server.handle_accept_failed(s.now, LINKS);
    s.server.handle_start(s.now);
    assert_eq!((s.server.poll(), s.server.poll_timeout()), (None, None));
}

#[test]
fn half_closed_client_gets_its_replies_before_the_close() {
    let mut s = Solo::start(0, 1);
    let m = s.client();
    s.bytes(m, b"broadcast a\nget\nalive\ncut sho");
    s.disconnect(m, Disconnect::Finished);
    assert_eq!(s.closed, []);
    assert_eq!(
        s.server.handle_bytes(s.now, m, b"get\n"),
        Err(ApiMisuse::WrongState)
    );
    assert_eq!(
        s.server.handle_disconnected(s.now, m, Disconnect::Finished),
        Err(ApiMisuse::WrongState)
    );
    assert_eq!(s.take(m, 4), b"mess");
    assert_eq!(s.closed, []);
    assert_eq!(s.read(m), "ages a\nalive 0\n");
    assert_eq!(
        (s.closed.clone(), s.reason(m)),
        (vec![m], Some(CloseReason::Finished))
    );
    let m = s.client();
    s.disconnect(m, Disconnect::Finished);
    assert_eq!(s.reason(m), Some(CloseReason::Finished));
}

#[test]
fn commands_after_a_close_are_ignored() {
    let mut config = Config::new(0, 1);
    config.limits.text = 1;
    config.limits.watch = "delivered 1023 a\n".len();
    let mut s = Solo::with(config);
    let m = s.client();
    s.bytes(m, b"watch\nbroadcast a\nbroadcast b\nbroadcast c\n");
    assert_eq!(s.reason(m), Some(CloseReason::FellBehind));
    assert_eq!(s.log(), "a,b");
}

#[test]
fn shutdown_flushes_accepted_commands() {
    let mut s = Solo::start(1, 3);
    let m = s.client();
    let p = s.peer(2);
    let unidentified = s.accept(LINKS);
    s.bytes(m, b"broadcast a\nget\n");
    s.server.handle_shutdown(s.now);
    s.drain();
    assert_eq!(s.reason(unidentified), Some(CloseReason::Ending));
    assert!(s.dials.is_empty() && s.paused.contains(&m));
    assert_eq!(s.paused_listeners.len(), 2);
    assert_eq!(
        s.server.handle_accepted(s.now, LINKS, Incoming::default()),
        Err(Refused)
    );
    s.server.handle_shutdown(s.now);
    s.bytes(m, b"broadcast too late\n");
    assert_eq!(s.read(p), "msg 1 a\n");
    assert_eq!(s.halt, None);
    assert_eq!(s.read(m), "messages a\n");
    assert_eq!(s.halt, Some(Halt::Done));
    assert_eq!(s.log(), "a");
    assert!(s.open.is_empty());
}

#[test]
fn shutdown_does_not_resume_accepting() {
    let mut s = Solo::start(0, 2);
    s.server.handle_accept_failed(s.now, LINKS);
    s.peer(1);
    let m = s.client();
    s.bytes(m, b"broadcast a\n");
    s.server.handle_shutdown(s.now);
    s.drain();
    s.advance(ACCEPT_RETRY);
    assert_eq!((s.halt, s.paused_listeners.len()), (None, 2));
}

#[test]
fn counters_are_exact() {
    let mut s = Solo::start(0, 2);
    let m = s.client();
    let p = s.accept(LINKS);
    s.bytes(m, b"broadcast a\nbroadcast b\n");
    s.bytes(p, b"ping 1\nmsg 1 c\nmsg 1 d\n");
    s.bytes(m, b"get\n");
    assert_eq!(s.read(p), "ping 0\n");
    assert_eq!(s.read(m), "messages a,b,c,d\n");
    let c = s.server.counters();
    assert_eq!((c.broadcasts, c.deliveries, c.accepted), (2, 2, 2));
    assert_eq!((c.bytes_in, c.bytes_out), (24 + 23 + 4, 7 + 17));
}

#[test]
fn shutdown_without_queued_output_halts_at_once() {
    let mut s = Solo::start(1, 3);
    s.server.handle_shutdown(s.now);
    s.drain();
    assert_eq!(s.halt, Some(Halt::Done));
    let server = ChatServer::new(Config::new(1, 3)).unwrap();
    let mut s = Solo::idle(server, Checks::thorough());
    s.server.handle_shutdown(s.now);
    s.server.handle_start(s.now);
    s.drain();
    assert_eq!(s.halt, Some(Halt::Done));
    assert!(s.dials.is_empty());
}

#[test]
fn second_start_does_nothing() {
    let mut s = Solo::start(2, 3);
    s.server.handle_start(s.now);
    s.drain();
    assert_eq!(s.server.counters().dials, 2);
}
