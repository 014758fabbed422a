//! Transactions of three-phase commit that run together.

use crate::grid::SteppedGrid;
use chatroom_commit::{CommitEvent, Options};

/// Starts three servers with a pipeline, and a client at each.
fn started(seed: Option<u64>) -> (SteppedGrid, Vec<usize>) {
    let options = Options {
        pipeline: 8,
        ..Options::default()
    };
    let mut grid = SteppedGrid::with_options(3, options, seed);
    let mut clients = vec![];
    for at in 0..3 {
        grid.start(at);
        clients.push(grid.client(at));
        grid.run(1000);
        grid.take_replies(clients[at]);
    }
    (grid, clients)
}

fn songs(grid: &SteppedGrid, at: usize) -> Vec<(&str, &str)> {
    let server = grid.server(at).expect("it is running");
    server.protocol().songs().collect()
}

/// Counts the records that a server stored for transactions.
fn recorded(grid: &SteppedGrid, at: usize) -> usize {
    grid.events(at)
        .filter(|event| matches!(event, CommitEvent::Recorded { .. }))
        .count()
}

/// The first runs alone; those that arrive meanwhile form the next round.
const FOUR: &str = "add a 1\nadd b 2\nadd c 3\nadd d 4";

#[test]
fn concurrent_requests_share_a_round() {
    let (mut grid, clients) = started(None);
    assert_eq!(grid.request(clients[0], "add a 0"), "ack commit\n");
    let syncs = grid.disk(1).syncs;
    assert_eq!(grid.request(clients[0], FOUR), "ack commit\n".repeat(4));
    let all = [("a", "1"), ("b", "2"), ("c", "3"), ("d", "4")];
    for at in 0..3 {
        assert_eq!(songs(&grid, at), all);
        // Uncertain, then committable.
        assert_eq!(recorded(&grid, at), 10);
    }
    // One for each round. The commit of the first shares that of the second, whose commit is stored
    // after a while.
    assert_eq!(grid.disk(1).syncs - syncs, 3);
}

/// Runs until a server has recorded `count` YES votes or pre-commits.
fn until_recorded(grid: &mut SteppedGrid, at: usize, count: usize) {
    while recorded(grid, at) < count {
        assert!(grid.step());
    }
}

#[test]
fn no_vote_aborts_only_its_transaction() {
    for voter in 0..3 {
        let (mut grid, clients) = started(None);
        grid.send(clients[0], FOUR);
        // Its next vote is on the other three.
        until_recorded(&mut grid, voter, 1);
        grid.send(clients[voter], "vote NO");
        grid.run(500);
        let said = "ack commit\nack abort\nack commit\nack commit\n";
        assert_eq!(grid.take_replies(clients[0]), said, "{voter}");
        for at in 0..3 {
            assert_eq!(songs(&grid, at), [("a", "1"), ("c", "3"), ("d", "4")]);
        }
    }
}

#[test]
fn conflicting_request_is_aborted_immediately() {
    let (mut grid, clients) = started(None);
    // One conflict is with a running request, the other with a waiting one.
    grid.send(clients[0], "add a 1\nadd b 2\ndelete a\nadd b 3");
    grid.run(500);
    assert_eq!(
        grid.take_replies(clients[0]),
        "ack abort\nack abort\nack commit\nack commit\n"
    );
    assert_eq!(songs(&grid, 2), [("a", "1"), ("b", "2")]);
    assert_eq!(grid.request(clients[1], "delete a"), "ack commit\n");
}

#[test]
fn new_coordinator_aborts_refused_transactions() {
    for (arm, left) in [
        ("crashPartialPreCommit", &[("a", "1")][..]),
        (
            "crashPartialPreCommit 2",
            &[("a", "1"), ("c", "3"), ("d", "4")],
        ),
        ("crashPartialCommit", &[("a", "1"), ("c", "3"), ("d", "4")]),
    ] {
        let (mut grid, clients) = started(None);
        grid.send(clients[0], FOUR);
        until_recorded(&mut grid, 2, 1);
        grid.send(clients[2], "vote NO");
        // The first still runs, so this applies to the other three.
        grid.send(clients[0], arm);
        grid.run(2000);
        assert!(!grid.is_up(0), "{arm}");
        grid.start(0);
        grid.run(1000);
        for at in 0..3 {
            assert_eq!(songs(&grid, at), left, "{arm}");
        }
    }
}
