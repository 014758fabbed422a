//! Many clients: connection slots, the room for operators, and the memory budget.

mod server;
mod simulation;

use chatroom_core::{Config, IDLE, Node, PLACE_TIMEOUT, RESERVED_SLOTS};
use chatroom_machine::{Duration, Machine};
use server::{LONGEST, Server, crowd, reply, start, with_budget};

const REFUSED: &str =
    "error all 40 places for masters are taken: try again later, or raise --max-clients\n";

/// Starts a server whose slots are all taken by clients that have waited long for a reply.
fn full() -> Server {
    let mut config = Config::new(0, 1);
    config.limits.masters = 40;
    let mut server = start(Node::new(config).unwrap());
    crowd(&mut server, 40, "wait\n");
    server.advance(IDLE);
    server
}

#[test]
fn ten_thousand_may_connect_before_any_speaks() {
    let mut server = start(Node::new(Config::new(0, 1)).unwrap());
    let conns: Vec<_> = (0..10_000).map(|_| server.client()).collect();
    server.advance(IDLE);
    for conn in conns {
        server.send(conn, "hello\n");
        assert_eq!(server.read(conn), "ok\n");
    }
    assert!(
        server
            .server
            .suspects(&mut |conn| panic!("{conn:?} need not be polled"))
    );
}

#[test]
fn reserved_slot_serves_only_operators() {
    let mut server = full();
    let conn = crowd(&mut server, 1, "status\n")[0];
    assert!(server.read(conn).starts_with("status "));
    server.send(conn, "hello\n");
    assert_eq!(server.read(conn), REFUSED);
    assert_eq!(server.closed, [conn]);
}

#[test]
fn operator_replaces_a_silent_holder_of_a_reserved_slot() {
    let mut server = full();
    let conns = crowd(&mut server, RESERVED_SLOTS + 1, "status\n");
    assert_eq!(server.read(conns[RESERVED_SLOTS]), "");
    server.advance(PLACE_TIMEOUT);
    assert!(server.read(conns[RESERVED_SLOTS]).starts_with("status "));
    assert!(server.read(conns[0]).contains("error idle for"));
}

#[test]
fn clients_behind_a_long_queue_are_refused_at_once() {
    let mut server = full();
    let conns = crowd(&mut server, 257, "hello\n");
    assert_eq!(server.read(conns[255]), "");
    assert_eq!(server.read(conns[256]), REFUSED);
}

#[test]
fn a_web_page_cannot_command_a_protocol_that_takes_any_line() {
    let mut server = start(Node::new(Config::new(0, 1)).unwrap());
    let watcher = crowd(&mut server, 1, "watch\n")[0];
    let browser = crowd(
        &mut server,
        1,
        "POST / HTTP/1.1\r\nAccept: */*\r\n\r\nsay forged\n",
    )[0];
    assert!(server.closed.contains(&browser));
    // From a client that has sent a command, such a line is a message like any other.
    server.send(watcher, "GET / HTTP/1.1\n");
    assert_eq!(server.read(watcher), "ok\n");
}

#[test]
fn subscribers_share_published_lines() {
    let mut server = with_budget(32 * LONGEST);
    let lines = crowd(&mut server, 100, "watch\n");
    let frames = crowd(&mut server, 100, "5-watch");
    let texts = || (0..100).map(|number| format!("{number:01000}"));
    crowd(
        &mut server,
        1,
        &texts()
            .map(|text| format!("say {text}\n"))
            .collect::<String>(),
    );
    for (conns, before, after) in [(lines, "", "\n"), (frames, "1000-", "")] {
        let expected: String = texts()
            .map(|text| [before, &text, after].concat())
            .collect();
        for conn in conns {
            assert!(
                String::from_utf8(server.take(conn, 777)).unwrap() + &server.read(conn) == expected
            );
        }
    }
    assert_eq!(server.server.client_usage().memory, 0);
}

#[test]
fn a_line_for_thousands_is_written_to_a_few_hundred_in_each_call() {
    let mut server = start(Node::new(Config::new(0, 1)).unwrap());
    let watchers = crowd(&mut server, 2_000, "watch\n");
    let speaker = server.client();
    let mut received = vec![String::new(); watchers.len()];
    let mut expected = String::new();
    for call in 0..30 {
        if call < 20 {
            server.send(speaker, &format!("say {call}\n"));
            expected += &format!("{call}\n");
        }
        let mut written = 0;
        for (conn, text) in watchers.iter().zip(&mut received) {
            let lines = server.read(*conn);
            written += usize::from(!lines.is_empty());
            *text += &lines;
        }
        assert!(written <= 256, "{written} writes in call {call}");
        assert!(
            call < 8 || !received.contains(&String::new()),
            "one is starved"
        );
        server.advance(Duration::from_micros(1));
    }
    assert!(received.iter().all(|text| *text == expected));
}

#[test]
fn clients_that_do_not_read_delay_others_for_a_second() {
    let mut server = with_budget(4 * LONGEST);
    crowd(&mut server, 3, "get 30000\n");
    let prompt = crowd(&mut server, 1, "get 5\n")[0];
    server.advance(Duration::from_millis(1000));
    assert!(server.closed.is_empty());
    server.advance(Duration::from_millis(1));
    assert_eq!((server.read(prompt), server.closed.len()), (reply(5), 2));
}

#[test]
fn request_beyond_the_budget_gets_an_error_that_names_it() {
    let mut server = with_budget(4 * LONGEST);
    let conns = crowd(&mut server, 5, &"x".repeat(LONGEST));
    assert_eq!(
        server.read(conns[0]),
        "error all 131072 bytes for clients are in use (--max-client-memory): try again later\n"
    );
}

#[test]
fn congested_protocol_is_not_given_a_large_request_of_every_client() {
    let mut server = with_budget(32 * LONGEST);
    crowd(&mut server, 1, "jam\n");
    let conns = crowd(&mut server, 20, &reply(LONGEST));
    assert_eq!(server.server.protocol().received.len(), 1 + 4);
    crowd(&mut server, 1, "clear\n");
    for conn in conns {
        assert_eq!(server.read(conn), "ok\n");
    }
    assert!(server.paused.is_empty());
}
