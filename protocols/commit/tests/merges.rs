//! Two grids that were formed separately meet, in random orders of steps.

use crate::grid::SteppedGrid;
use crate::rules::assert_playlists;
use chatroom_commit::{Options, PLAYLIST_MAX, Vote, WORD_MAX};
use chatroom_machine::Duration;

const ORDERS: u64 = 10;

/// Starts a server, and lets it find the others or begin alone.
fn start(grid: &mut SteppedGrid, at: usize) {
    grid.start(at);
    grid.run(1000);
}

fn commit(grid: &mut SteppedGrid, at: usize, requests: &[&str]) {
    let client = grid.client(at);
    for request in requests {
        assert_eq!(grid.request(client, request), "ack commit\n", "{request}");
    }
}

fn kill(grid: &mut SteppedGrid, at: usize) {
    grid.kill(at);
    grid.run(1000);
}

fn warnings(grid: &SteppedGrid) -> String {
    let servers = (0..grid.servers()).filter_map(|at| grid.server(at));
    let warnings = servers.flat_map(|server| server.warnings());
    warnings.map(|warning| warning.to_string()).collect()
}

/// Servers 0 and 1 die in this order, and 1 changes the playlist in between. Then server 2 starts.
fn two_grids(seed: u64) -> SteppedGrid {
    let options = Options {
        vote: Vote::Length,
        ..Options::default()
    };
    let mut grid = SteppedGrid::with_options(3, options, Some(seed));
    start(&mut grid, 0);
    start(&mut grid, 1);
    commit(&mut grid, 0, &["add gone u", "add both old", "add kept u"]);
    kill(&mut grid, 0);
    // Server 0 would vote against this URL.
    commit(&mut grid, 1, &["delete gone", "add late sixsix"]);
    kill(&mut grid, 1);
    start(&mut grid, 2);
    commit(&mut grid, 2, &["add both new", "add own u"]);
    grid
}

const MERGED: [(&str, &str); 4] = [
    ("both", "new"),
    ("kept", "u"),
    ("late", "sixsix"),
    ("own", "u"),
];

#[test]
fn a_merge_keeps_all_songs_and_names_the_replaced_ones() {
    for seed in 0..ORDERS {
        for order in [[0, 1], [1, 0]] {
            let mut grid = two_grids(seed);
            for at in order {
                start(&mut grid, at);
                let newcomer = grid.server(2).expect("it runs").protocol();
                assert_eq!(newcomer.url("gone"), None);
            }
            assert_playlists(&grid, &MERGED);
            assert!(
                warnings(&grid).ends_with(": both old"),
                "{}",
                warnings(&grid)
            );
        }
    }
}

#[test]
fn a_merge_is_remembered_after_a_total_failure() {
    for seed in 0..ORDERS {
        let mut grid = two_grids(seed);
        start(&mut grid, 1);
        commit(&mut grid, 2, &["delete kept"]);
        kill(&mut grid, 1);
        kill(&mut grid, 2);
        start(&mut grid, 2);
        start(&mut grid, 0);
        assert_playlists(&grid, &[MERGED[0], MERGED[2], MERGED[3]]);
    }
}

#[test]
fn a_grid_recovers_while_a_server_of_the_other_waits() {
    for seed in 0..ORDERS {
        let mut grid = two_grids(seed);
        start(&mut grid, 0);
        kill(&mut grid, 2);
        start(&mut grid, 2);
        commit(&mut grid, 2, &["add own u"]);
        start(&mut grid, 1);
        assert_playlists(&grid, &MERGED);
    }
}

#[test]
fn a_grid_is_merged_while_a_third_waits_for_its_last_server() {
    let mut grid = SteppedGrid::new(4);
    for (servers, request) in [(&[0][..], "add first u"), (&[1, 2], "add second u")] {
        servers.iter().for_each(|at| start(&mut grid, *at));
        commit(&mut grid, servers[0], &[request]);
        servers.iter().for_each(|at| kill(&mut grid, *at));
    }
    start(&mut grid, 3);
    commit(&mut grid, 3, &["add third u"]);
    start(&mut grid, 1);
    start(&mut grid, 0);
    assert_eq!(grid.server(3).unwrap().protocol().url("first"), Some("u"));
}

#[test]
fn grids_that_recover_together_are_merged() {
    for seed in 0..ORDERS {
        let mut grid = two_grids(seed);
        commit(&mut grid, 2, &["add both old"]);
        kill(&mut grid, 2);
        (0..3).for_each(|at| grid.start(at));
        grid.run(2000);
        assert_playlists(&grid, &[("both", "old"), MERGED[1], MERGED[2], MERGED[3]]);
        assert_eq!(warnings(&grid), "");
    }
}

/// Server 0 has `count` songs, and server 1 has `own`. They meet, and `victim` dies after so many
/// steps. Returns `None` if they are over by then.
fn interrupted_merge(count: usize, victim: usize, steps: usize) -> Option<SteppedGrid> {
    let mut grid = SteppedGrid::new(2);
    let url = "u".repeat(WORD_MAX);
    start(&mut grid, 0);
    (0..count).for_each(|song| commit(&mut grid, 0, &[&format!("add s{song} {url}")]));
    kill(&mut grid, 0);
    start(&mut grid, 1);
    commit(&mut grid, 1, &["add own u"]);
    grid.start(0);
    let end = grid.now + Duration::from_millis(200);
    let is_busy = (0..steps).all(|_| grid.step() || grid.time_out(end));
    kill(&mut grid, victim);
    is_busy.then_some(grid)
}

#[test]
fn no_crash_in_a_merge_undoes_a_later_change() {
    // The larger playlist takes two rounds.
    for (count, victim) in [(2, 0), (2, 1), (20, 0), (20, 1)] {
        for mut grid in (0..).map_while(|steps| interrupted_merge(count, victim, steps)) {
            let survivor = 1 - victim;
            let has_song = grid
                .server(survivor)
                .unwrap()
                .protocol()
                .url("s0")
                .is_some();
            let client = grid.client(survivor);
            if has_song {
                grid.send(client, "delete s0\nadd s1 edited");
            }
            grid.run(1000);
            start(&mut grid, victim);
            grid.run(1000);
            assert_eq!(
                grid.take_replies(client).matches("ack commit").count(),
                2 * usize::from(has_song)
            );
            for at in 0..2 {
                let server = grid.server(at).unwrap().protocol();
                assert_eq!(server.songs().count(), count + usize::from(!has_song));
                assert_eq!(server.url("s1") == Some("edited"), has_song);
            }
        }
    }
}

#[test]
#[ignore = "slow: two large playlists"]
fn a_merge_that_does_not_fit_waits_for_room() {
    let url = "u".repeat(WORD_MAX);
    let count = PLAYLIST_MAX / WORD_MAX * 6 / 10;
    let change_all = |grid: &mut SteppedGrid, at, request: &dyn Fn(usize) -> String| {
        let client = grid.client(at);
        for first in (0..count).step_by(500) {
            let lines: Vec<_> = (first..count.min(first + 500)).map(request).collect();
            let replies = grid.request(client, &lines.join("\n"));
            assert_eq!(replies, "ack commit\n".repeat(lines.len()));
        }
    };
    let mut grid = SteppedGrid::new(2);
    start(&mut grid, 0);
    commit(&mut grid, 0, &["add Both u"]);
    change_all(&mut grid, 0, &|song| format!("add a{song} {url}"));
    kill(&mut grid, 0);
    start(&mut grid, 1);
    commit(&mut grid, 1, &["add Both u"]);
    change_all(&mut grid, 1, &|song| format!("add b{song} {url}"));
    start(&mut grid, 0);
    assert!(warnings(&grid).ends_with("delete some songs"));
    commit(&mut grid, 1, &["delete Both"]);
    kill(&mut grid, 1);
    start(&mut grid, 1);

    change_all(&mut grid, 1, &|song| format!("delete b{song}"));
    assert_eq!(warnings(&grid), "");
    for at in 0..2 {
        let server = grid.server(at).expect("it runs").protocol();
        assert_eq!(
            (server.songs().count(), server.members().iter().count()),
            (count, 2)
        );
    }
}
