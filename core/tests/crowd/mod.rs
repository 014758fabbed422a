//! Many clients: connection slots, the room for operators, and the memory budget.

mod server;
mod simulation;

use chatroom_core::{Config, IDLE, Node, PLACE_TIMEOUT, RESERVED_SLOTS};
use chatroom_machine::{Duration, Machine};
use server::{LONGEST, Server, reply};

const REFUSED: &str =
    "error all 40 places for masters are taken: try again later, or raise --max-clients\n";

/// Starts a server whose slots are all taken by clients that have waited long for a reply.
fn full() -> Server {
    let mut config = Config::new(0, 1);
    config.limits.masters = 40;
    let mut server = Server::start(Node::new(config).unwrap());
    server.crowd(40, "wait\n");
    server.advance(IDLE);
    server
}

#[test]
fn ten_thousand_may_connect_before_any_speaks() {
    let mut server = Server::start(Node::new(Config::new(0, 1)).unwrap());
    let conns: Vec<_> = (0..10_000).map(|_| server.connect()).collect();
    server.advance(IDLE);
    for conn in conns {
        server.send(conn, "hello\n");
        assert_eq!(server.read_all(conn), "ok\n");
    }
    assert!(
        server
            .node
            .suspects(&mut |conn| panic!("{conn:?} need not be polled"))
    );
}

#[test]
fn reserved_slot_serves_only_operators() {
    let mut server = full();
    let conn = server.crowd(1, "status\n")[0];
    assert!(server.read_all(conn).starts_with("status "));
    server.send(conn, "hello\n");
    assert_eq!(server.read_all(conn), REFUSED);
    assert_eq!(server.closed, [conn].into());
}

#[test]
fn operator_replaces_a_silent_holder_of_a_reserved_slot() {
    let mut server = full();
    let conns = server.crowd(RESERVED_SLOTS + 1, "status\n");
    assert_eq!(server.read_all(conns[RESERVED_SLOTS]), "");
    server.advance(PLACE_TIMEOUT);
    assert!(
        server
            .read_all(conns[RESERVED_SLOTS])
            .starts_with("status ")
    );
    assert!(server.read_all(conns[0]).contains("error idle for"));
}

#[test]
fn clients_behind_a_long_queue_are_refused_at_once() {
    let mut server = full();
    let conns = server.crowd(257, "hello\n");
    assert_eq!(server.read_all(conns[255]), "");
    assert_eq!(server.read_all(conns[256]), REFUSED);
}

#[test]
fn a_web_page_cannot_command_a_protocol_that_takes_any_line() {
    let mut server = Server::start(Node::new(Config::new(0, 1)).unwrap());
    let watcher = server.crowd(1, "watch\n")[0];
    let browser = server.crowd(1, "POST / HTTP/1.1\r\nAccept: */*\r\n\r\nsay forged\n")[0];
    assert!(server.closed.contains(&browser));
    // From a client that has sent a command, such a line is a message like any other.
    server.send(watcher, "GET / HTTP/1.1\n");
    assert_eq!(server.read_all(watcher), "ok\n");
}

#[test]
fn subscribers_share_published_lines() {
    let mut server = Server::with_budget(32 * LONGEST);
    let lines = server.crowd(100, "watch\n");
    let frames = server.crowd(100, "5-watch");
    let texts = || (0..100).map(|number| format!("{number:01000}"));
    server.crowd(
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
            assert!(server.read(conn, 777) + &server.read_all(conn) == expected);
        }
    }
    assert_eq!(server.node.client_usage().memory, 0);
}

#[test]
fn a_line_for_thousands_is_written_to_a_few_hundred_in_each_call() {
    let mut server = Server::start(Node::new(Config::new(0, 1)).unwrap());
    let watchers = server.crowd(2_000, "watch\n");
    let speaker = server.connect();
    let mut received = vec![String::new(); watchers.len()];
    let mut expected = String::new();
    for call in 0..30 {
        if call < 20 {
            server.send(speaker, &format!("say {call}\n"));
            expected += &format!("{call}\n");
        }
        let mut written = 0;
        for (conn, text) in watchers.iter().zip(&mut received) {
            let lines = server.read_all(*conn);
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
    let mut server = Server::with_budget(4 * LONGEST);
    server.crowd(3, "get 30000\n");
    let prompt = server.crowd(1, "get 5\n")[0];
    server.advance(Duration::from_millis(1000));
    assert!(server.closed.is_empty());
    server.advance(Duration::from_millis(1));
    assert_eq!(
        (server.read_all(prompt), server.closed.len()),
        (reply(5), 2)
    );
}

#[test]
fn request_beyond_the_budget_gets_an_error_that_names_it() {
    let mut server = Server::with_budget(4 * LONGEST);
    let conns = server.crowd(5, &"x".repeat(LONGEST));
    assert_eq!(
        server.read_all(conns[0]),
        "error all 131072 bytes for clients are in use (--max-client-memory): try again later\n"
    );
}

#[test]
fn congested_protocol_is_not_given_a_large_request_of_every_client() {
    let mut server = Server::with_budget(32 * LONGEST);
    server.crowd(1, "jam\n");
    let conns = server.crowd(20, &reply(LONGEST));
    assert_eq!(server.node.protocol().received.len(), 1 + 4);
    server.crowd(1, "clear\n");
    for conn in conns {
        assert_eq!(server.read_all(conn), "ok\n");
    }
    assert!(server.paused.is_empty());
}
