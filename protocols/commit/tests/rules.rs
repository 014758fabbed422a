//! The rules of the protocol, one at a time, on servers that the test drives step by step.

use crate::grid::SteppedGrid;
use chatroom_commit::{Framing, Mode, Options, Vote};

/// How many random orders of steps a test tries, if its outcome must not depend on the order.
const ORDERS: u64 = 100;
/// The same for the tests that run by default.
const FEW_ORDERS: u64 = 10;

/// Starts a grid with all its servers, and a client at each.
fn started(servers: usize) -> (SteppedGrid, Vec<usize>) {
    let mut grid = SteppedGrid::new(servers);
    let clients = start_all(&mut grid, servers);
    (grid, clients)
}

/// The same, with the order of all steps chosen by a seed.
fn started_by_seed(servers: usize, seed: u64) -> (SteppedGrid, Vec<usize>) {
    let mut grid = SteppedGrid::with_options(servers, Options::default(), Some(seed));
    let clients = start_all(&mut grid, servers);
    (grid, clients)
}

fn start_all(grid: &mut SteppedGrid, servers: usize) -> Vec<usize> {
    let mut clients = vec![];
    for at in 0..servers {
        grid.start(at);
        clients.push(grid.client(at));
        grid.run(1000);
    }
    assert_eq!(grid.take_replies(clients[0]), "coordinator 0\n");
    for &client in &clients[1..] {
        assert_eq!(grid.take_replies(client), "");
    }
    clients
}

/// Checks the playlist of every running server.
pub(crate) fn assert_playlists(grid: &SteppedGrid, expected: &[(&str, &str)]) {
    let mut any = false;
    for at in 0..grid.servers() {
        if let Some(server) = grid.server(at) {
            let songs: Vec<_> = server.protocol().songs().collect();
            assert_eq!(songs, expected, "server {at}");
            any = true;
        }
    }
    assert!(any, "no server runs");
}

#[test]
fn single_server_accepts_commands() {
    let mut grid = SteppedGrid::new(3);
    grid.start(1);
    let client = grid.client(1);
    grid.send(client, "alive");
    grid.run(400);
    assert_eq!(grid.take_replies(client), "alive \n");
    grid.run(200);
    assert_eq!(grid.take_replies(client), "coordinator 1\n");
    assert_eq!(grid.request(client, "alive"), "alive 1\n");
    assert_eq!(grid.request(client, "add s u"), "ack commit\n");
    assert_eq!(grid.request(client, "get s"), "resp u\n");
    assert_eq!(grid.request(client, "add s v"), "ack commit\n");
    assert_eq!(grid.request(client, "get s"), "resp v\n");
    assert_eq!(grid.request(client, "delete s"), "ack commit\n");
    assert_eq!(grid.request(client, "get s"), "resp NONE\n");
}

/// A server without others aborts each of these transactions at once.
#[test]
fn many_aborted_requests_use_little_stack() {
    let run = || {
        let options = Options {
            vote: Vote::Length,
            ..Options::default()
        };
        let mut grid = SteppedGrid::with_options(1, options, None);
        let client = start_all(&mut grid, 1)[0];
        let lines = "add s u".to_owned() + &"\nadd s too-long".repeat(1000);
        let replies = "ack commit\n".to_owned() + &"ack abort\n".repeat(1000);
        assert_eq!(grid.request(client, &lines), replies);
    };
    // As much as the threads of chatroom-runtime-std have.
    let thread = std::thread::Builder::new().stack_size(256 << 10);
    let thread = thread.spawn(run).expect("it starts");
    thread.join().expect("it ends");
}

#[test]
fn late_servers_catch_up_with_committed_songs() {
    let mut grid = SteppedGrid::new(3);
    grid.start(1);
    let one = grid.client(1);
    grid.run(1000);
    assert_eq!(grid.take_replies(one), "coordinator 1\n");
    assert_eq!(grid.request(one, "add s u"), "ack commit\n");
    grid.start(0);
    grid.start(2);
    let zero = grid.client(0);
    grid.run(1000);
    // It does not become the coordinator.
    assert_eq!(grid.take_replies(zero), "");
    assert_eq!(grid.request(zero, "get s"), "resp u\n");
    assert_eq!(grid.request(one, "add t v"), "ack commit\n");
    assert_playlists(&grid, &[("s", "u"), ("t", "v")]);
    // A server that is not the coordinator passes requests on.
    assert_eq!(grid.request(zero, "delete s"), "ack commit\n");
    assert_playlists(&grid, &[("t", "v")]);
}

#[test]
fn one_no_vote_aborts_one_transaction() {
    for voter in 0..3 {
        let (mut grid, clients) = started(3);
        assert_eq!(grid.request(clients[0], "add s u"), "ack commit\n");
        assert_eq!(grid.request(clients[voter], "vote NO"), "");
        assert_eq!(grid.request(clients[0], "add s v"), "ack abort\n");
        assert_playlists(&grid, &[("s", "u")]);
        assert_eq!(grid.request(clients[0], "add s v"), "ack commit\n");
        assert_playlists(&grid, &[("s", "v")]);
    }
}

#[test]
fn length_votes_and_length_framing_work() {
    let options = Options {
        vote: Vote::Length,
        framing: Framing::Length,
        ..Options::default()
    };
    let mut grid = SteppedGrid::with_options(2, options, None);
    grid.start(1);
    let one = grid.client(1);
    grid.run(1000);
    assert_eq!(grid.take_replies(one), "13-coordinator 1");
    assert_eq!(grid.request(one, "add s URL345"), "10-ack commit");
    grid.start(0);
    grid.run(1000);
    // Six bytes are too long for server 0, even as a participant.
    assert_eq!(grid.request(one, "add s URL346"), "9-ack abort");
    assert_eq!(grid.request(one, "add s URL34"), "10-ack commit");
    assert_eq!(grid.request(one, "get s"), "10-resp URL34");
    assert_eq!(grid.request(one, "delete s"), "10-ack commit");
    assert_eq!(grid.request(one, "get s"), "9-resp NONE");
}

#[test]
fn coordinator_role_rotates_and_skips_dead_servers() {
    let (mut grid, clients) = started(4);
    assert_eq!(grid.request(clients[0], "add s u"), "ack commit\n");
    grid.kill(1);
    grid.kill(0);
    grid.run(1000);
    assert_eq!(grid.take_replies(clients[2]), "coordinator 2\n");
    assert_eq!(grid.take_replies(clients[3]), "");
    // It comes back as a participant.
    grid.start(0);
    let zero = grid.client(0);
    grid.run(1000);
    assert_eq!(grid.take_replies(zero), "");
    grid.kill(2);
    grid.run(1000);
    assert_eq!(grid.take_replies(clients[3]), "coordinator 3\n");
    grid.kill(3);
    grid.run(1000);
    assert_eq!(grid.take_replies(zero), "coordinator 0\n");
    assert_eq!(grid.request(zero, "get s"), "resp u\n");
}

/// The masters of the courses connect long after the start, and note that a coordinator is dead
/// only after they sent `crash`.
#[test]
fn clients_learn_who_coordinates_whenever_they_connect() {
    let (mut grid, clients) = started(3);
    let [late, other, asks] = [0, 1, 0].map(|at| grid.client(at));
    // A client that speaks first gets answers only.
    assert_eq!(grid.request(asks, "get s"), "resp NONE\n");
    assert_eq!(grid.take_replies(late), "coordinator 0\n");
    assert_eq!(grid.take_replies(other), "");
    grid.kill(0);
    grid.run(50);
    let new = grid.client(1);
    grid.send(clients[1], "alive");
    grid.run(40);
    assert_eq!(grid.take_replies(clients[1]), "alive \n");
    grid.run(400);
    for client in [clients[1], other, new] {
        assert_eq!(grid.take_replies(client), "coordinator 1\n");
    }
    assert_eq!(grid.request(clients[1], "alive"), "alive 1,2\n");
}

/// Runs a transaction with server 0 of 3 as the coordinator and an armed crash. Returns what its
/// client receives, and whether the song is present in the end.
fn run_with_crash(
    (mut grid, clients): (SteppedGrid, Vec<usize>),
    at: usize,
    arm: &str,
) -> (String, bool) {
    assert_eq!(grid.request(clients[at], arm), "");
    let said = grid.request(clients[0], "add s u");
    grid.run(1000);
    assert!(!grid.is_up(at), "{arm}");
    let next = (at == 0).then(|| grid.take_replies(clients[1]));
    assert!(next.is_none_or(|said| said == "coordinator 1\n"), "{arm}");
    let live = (0..3).find(|&live| grid.is_up(live)).expect("two live");
    let there = grid
        .server(live)
        .and_then(|s| s.protocol().url("s"))
        .is_some();
    let expected: &[_] = if there { &[("s", "u")] } else { &[] };
    assert_playlists(&grid, expected);
    // After a restart it has the same playlist.
    grid.start(at);
    grid.run(1000);
    assert_playlists(&grid, expected);
    let coordinator = clients[usize::from(at == 0)];
    assert_eq!(grid.request(coordinator, "add t v"), "ack commit\n");
    assert_eq!(
        grid.server(at).map(|s| s.protocol().mode()),
        Some(Mode::Member)
    );
    (said, there)
}

#[test]
fn every_crash_point_has_the_specified_outcome() {
    check_crash_points(FEW_ORDERS);
}

#[test]
#[ignore = "slow: a large sweep"]
fn every_crash_point_has_the_specified_outcome_in_many_orders() {
    check_crash_points(ORDERS);
}

fn check_crash_points(orders: u64) {
    for (at, arm, said, there) in [
        // The coordinator dies: no ack, and the state of the others decides.
        (0, "crashVoteREQ", "", false),
        (0, "crashVoteREQ 1", "", false),
        (0, "crashVoteREQ 1 2", "", false),
        (0, "crashPartialPreCommit", "", false),
        (0, "crashPartialPreCommit 1", "", true),
        (0, "crashPartialPreCommit 2", "", true),
        (0, "crashPretialPreCommit 1 2", "", true),
        (0, "crashPartialCommit", "", true),
        (0, "crashPartialCommit 1", "", true),
        (0, "crashPartialCommit 2", "", true),
        (0, "crashPretialCommit 1 2", "", true),
        // A participant dies: before its vote this counts as a NO, later it changes nothing.
        (1, "crashBeforeVote", "ack abort\n", false),
        (1, "crashAfterVote", "ack commit\n", true),
        (2, "crashAfterAck", "ack commit\n", true),
    ] {
        let expected = (said.to_owned(), there);
        assert_eq!(run_with_crash(started(3), at, arm), expected, "{at} {arm}");
        // The labs' scripts expect it whichever link a server reads first.
        for seed in 0..orders {
            let outcome = run_with_crash(started_by_seed(3, seed), at, arm);
            assert_eq!(outcome, expected, "{at} {arm}, seed {seed}");
        }
    }
}

#[test]
fn armed_crash_expires_after_one_transaction() {
    let (mut grid, clients) = started(2);
    grid.send(clients[1], "crashAfterAck");
    grid.send(clients[0], "crashPartialCommit");
    grid.send(clients[1], "vote NO");
    grid.run(100);
    assert_eq!(grid.request(clients[0], "add s u"), "ack abort\n");
    assert_eq!(grid.request(clients[0], "add s u"), "ack commit\n");
    assert!(grid.is_up(0) && grid.is_up(1));
}

#[test]
fn cascading_coordinator_crashes_still_commit() {
    check_cascades(FEW_ORDERS);
}

#[test]
#[ignore = "slow: a large sweep"]
fn cascading_coordinator_crashes_still_commit_in_many_orders() {
    check_cascades(ORDERS);
}

fn check_cascades(orders: u64) {
    // 0 sends the pre-commit to one server. 1 takes over, and dies before it has told all others.
    let cascades = [
        (2, "crashPartialPreCommit"),
        (2, "crashPartialCommit"),
        (1, "crashPartialPreCommit 2"),
        (1, "crashPartialPreCommit 3"),
        (1, "crashPartialCommit"),
    ];
    let runs = (0..orders).flat_map(|seed| cascades.map(|(told, arm)| (told, arm, seed)));
    for (told, arm, seed) in runs {
        let (mut grid, clients) = started_by_seed(4, seed);
        grid.send(clients[0], &format!("crashPartialPreCommit {told}"));
        grid.send(clients[1], arm);
        grid.run(100);
        assert_eq!(grid.request(clients[0], "add s u"), "");
        grid.run(1000);
        assert!(!grid.is_up(0) && !grid.is_up(1), "{arm}, seed {seed}");
        assert_eq!(grid.take_replies(clients[2]), "coordinator 2\n");
        assert_playlists(&grid, &[("s", "u")]);
        grid.start(0);
        grid.start(1);
        grid.run(1000);
        assert_playlists(&grid, &[("s", "u")]);
    }
}

#[test]
fn total_failure_recovery_waits_for_the_last_to_fail() {
    let (mut grid, clients) = started(2);
    assert_eq!(grid.request(clients[0], "add s u"), "ack commit\n");
    grid.kill(1);
    grid.run(100);
    assert_eq!(grid.request(clients[0], "add s v"), "ack commit\n");
    grid.kill(0);
    grid.start(1);
    let one = grid.client(1);
    grid.run(1000);
    assert_eq!(grid.take_replies(one), "coordinator 1\n");
    assert_eq!(grid.request(one, "alive"), "alive 1\n");
    // It holds back the ack, and answers reads from its own playlist.
    assert_eq!(grid.request(one, "add t w"), "");
    assert_eq!(grid.request(one, "get s"), "resp u\n");
    grid.start(0);
    let zero = grid.client(0);
    grid.run(1000);
    assert_eq!(grid.take_replies(one), "ack commit\n");
    assert_eq!(grid.take_replies(zero), "");
    assert_playlists(&grid, &[("s", "v"), ("t", "w")]);
}

#[test]
fn late_member_can_be_the_last_to_fail() {
    let mut grid = SteppedGrid::new(3);
    grid.start(0);
    grid.start(2);
    grid.run(1000);
    grid.kill(0);
    grid.run(100);
    grid.start(1);
    grid.run(1000);
    grid.kill(2);
    grid.run(100);
    let one = grid.client(1);
    assert_eq!(grid.request(one, "add s u"), "ack commit\n");
    grid.kill(1);
    // Server 0 does not know of server 1, but server 2 knows that it was up.
    grid.start(0);
    grid.start(2);
    let two = grid.client(2);
    grid.run(1000);
    assert_eq!(grid.request(two, "add t v"), "");
    grid.start(1);
    grid.run(1000);
    assert_playlists(&grid, &[("s", "u"), ("t", "v")]);
}

#[test]
fn total_failure_recovery_works_in_any_order() {
    for order in [
        [0, 1, 2],
        [0, 2, 1],
        [1, 0, 2],
        [1, 2, 0],
        [2, 0, 1],
        [2, 1, 0],
    ] {
        let (mut grid, clients) = started(3);
        assert_eq!(grid.request(clients[0], "add a 1"), "ack commit\n");
        grid.kill(0);
        grid.run(100);
        assert_eq!(
            grid.request(clients[1], "add b 2"),
            "coordinator 1\nack commit\n"
        );
        grid.kill(1);
        grid.run(100);
        assert_eq!(
            grid.request(clients[2], "add c 3"),
            "coordinator 2\nack commit\n"
        );
        grid.kill(2);
        grid.run(100);
        for (i, &at) in order.iter().enumerate() {
            grid.start(at);
            let client = grid.client(at);
            grid.run(1500);
            // Server 2 failed last, so servers become members only once it is back.
            let back = order[..=i].contains(&2);
            let member = grid.server(at).map(|s| s.protocol().mode()) == Some(Mode::Member);
            assert_eq!(member, back, "{order:?} {at}");
            let first = format!("coordinator {at}\n");
            assert_eq!(
                grid.take_replies(client),
                if i == 0 { &first } else { "" },
                "{order:?}"
            );
        }
        assert_playlists(&grid, &[("a", "1"), ("b", "2"), ("c", "3")]);
    }
}

#[test]
fn messages_of_a_dead_coordinator_still_count() {
    for seed in 0..60 {
        let (mut grid, clients) = started_by_seed(3, seed);
        grid.send(clients[0], "crashPartialPreCommit 2");
        grid.run(100);
        grid.send(clients[0], "add s u");
        grid.run(2000);
        // Server 1 may have asked server 2 before the pre-commit arrived there.
        assert_eq!(
            grid.take_replies(clients[1]),
            "coordinator 1\n",
            "seed {seed}"
        );
        assert_playlists(&grid, &[("s", "u")]);
    }
}

#[test]
fn crash_armed_while_a_transaction_runs_applies_to_the_next() {
    let (mut grid, clients) = started(3);
    grid.send(clients[0], "add a A\ncrashPartialCommit\nadd b B");
    grid.run(1000);
    assert_eq!(grid.take_replies(clients[0]), "ack commit\n");
    assert!(!grid.is_up(0));
    // The participants had the pre-commit of the second one.
    assert_playlists(&grid, &[("a", "A"), ("b", "B")]);
}

#[test]
fn crash_armed_before_catching_up_applies_to_the_next_transaction() {
    let (mut grid, clients) = started(3);
    grid.kill(1);
    grid.run(100);
    assert_eq!(grid.request(clients[0], "add a A"), "ack commit\n");
    grid.start(1);
    let one = grid.client(1);
    grid.send(one, "crashBeforeVote");
    grid.run(1000);
    assert_playlists(&grid, &[("a", "A")]);
    assert_eq!(grid.request(clients[0], "add b B"), "ack abort\n");
    assert!(!grid.is_up(1));
}

/// A participant that is told to crash as the coordinator does so in the next transaction that it
/// coordinates, even if it was voting on another one when it was told.
#[test]
fn coordinator_crash_armed_during_a_vote_applies_to_the_next_coordinator() {
    let (mut grid, clients) = started(3);
    grid.send(clients[0], "add a A");
    while grid
        .server(1)
        .is_some_and(|node| node.protocol().report().pending.is_none())
    {
        assert!(grid.step());
    }
    grid.send(clients[1], "crashPartialCommit");
    grid.run(1000);
    grid.kill(0);
    grid.run(1000);
    assert_eq!(grid.take_replies(clients[1]), "coordinator 1\n");
    assert_eq!(grid.request(clients[1], "add b B"), "");
    assert!(!grid.is_up(1));
}

#[test]
fn request_whose_coordinator_dies_is_answered() {
    let (mut grid, clients) = started(3);
    grid.send(clients[0], "crashVoteREQ");
    grid.run(10);
    assert_eq!(
        grid.request(clients[2], "add a A"),
        "error the outcome is unknown: use get SONG to check\n"
    );
    grid.run(1000);
    assert_eq!(grid.take_replies(clients[1]), "coordinator 1\n");
}

#[test]
fn status_says_who_coordinates() {
    let (mut grid, clients) = started(2);
    for (client, role) in clients.into_iter().zip(["leader", "follower"]) {
        let status = grid.request(client, "status");
        let fields = format!(" role={role} leader=0\n");
        assert!(status.ends_with(&fields), "{status}");
    }
}
