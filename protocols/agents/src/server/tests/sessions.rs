//! Sessions, frames and error codes, as a client sees them.

use super::*;
use chatroom_machine::{Rights, Role};

fn open(grid: &mut Grid, server: u32) -> u64 {
    let reply = &grid.ask(server, "@grid session\n", 200)[0];
    reply.strip_prefix("session ").unwrap().parse().unwrap()
}

fn frames(bodies: &[&str]) -> String {
    let frame = |body: &&str| [&body.len().to_string(), "-", body].concat();
    bodies.iter().map(frame).collect()
}

/// Returns a grid in which servers 0 and 1 have no replica.
fn with_shards() -> Grid {
    let store = AgentSpec {
        shards: Some(3),
        without: ["scan".into()].into(),
        ..spec("store", "kv", &[2])
    };
    Grid::new(3, &[store])
}

#[test]
fn a_session_is_valid_on_all_shards_and_servers() {
    let mut grid = with_shards();
    let id = open(&mut grid, 0);
    for number in 1..10 {
        for server in 0..3 {
            let lines = format!("@{id} {number} cas k{number} - 1\nget k{number}\n");
            assert_eq!(grid.ask(server, &lines, 200), ["ok", "value 1"]);
        }
    }
}

#[test]
fn shards_refuse_an_id_that_was_not_issued() {
    let mut grid = with_shards();
    let id = open(&mut grid, 0);
    for unknown in [id - 1, id + 1] {
        let replies = grid.ask(0, &format!("codes\n@{unknown} 1 put a 1\nget a\n"), 200);
        assert!(replies[1].starts_with("error expired no session"));
        assert_eq!(replies[2..], ["none"]);
    }
}

#[test]
fn a_retry_gets_a_deferred_reply() {
    let mut grid = Grid::with_puppet();
    let line = format!("@grid once {} 1 after 1000 news\n", open(&mut grid, 0));
    assert!(grid.ask(0, &line, 600).is_empty());
    assert_eq!(grid.ask(1, &line, 600), ["news"]);
    assert_eq!(grid.ask(0, &line, 200), ["news"]);
}

#[test]
fn an_agent_keeps_its_own_words_and_its_errors_get_codes() {
    let mut grid = Grid::with_puppet();
    assert_eq!(
        grid.ask(0, "5 apples\nsession\n@1 1 a\necho b\n", 200),
        ["b"]
    );
    let one_way = format!("@grid once {} 1 nothing", open(&mut grid, 0));
    let requests = frames(&[
        "codes",
        "echo a\nb",
        "echo error_no",
        "echo error_full_up",
        &one_way,
    ]);
    let replies = frames(&[
        "codes",
        "a\nb",
        "error rejected no",
        "error full up",
        "@lines 0",
    ]);
    assert_eq!(grid.ask(0, &requests, 200).join("\n"), replies);
}

#[test]
fn all_retries_get_a_deferred_reply_after_the_session_has_moved_on() {
    let mut grid = Grid::with_puppet();
    let id = open(&mut grid, 0);
    let line = format!("@grid once {id} 1 after 1000 news\n");
    let attempts = [0, 1, 0].map(|server| grid.connect(server, &line));
    grid.run(200);
    assert_eq!(
        grid.ask(0, &format!("@grid once {id} 2 echo a\n"), 200),
        ["a"]
    );
    for attempt in attempts {
        assert_eq!(grid.read(attempt, 1_000), ["news"]);
    }
}

#[test]
fn the_role_read_may_send_only_reads() {
    let mut grid = with_shards();
    let id = open(&mut grid, 0);
    let client = grid.connect(
        0,
        &format!("codes\nput a 1\n@{id} 1 put a 1\nsession\nget a\n"),
    );
    grid.call(0, |node, now| {
        node.handle_rights(now, client.1, Rights::of(Role::Read))
            .unwrap()
    });
    let replies = grid.read(client, 200);
    assert!(
        replies[1..4]
            .iter()
            .all(|reply| reply.starts_with("error forbidden "))
    );
    assert_eq!(replies[4..], ["none"]);
}
