//! Sessions through other servers, while links are cut.

use super::{Grid, spec};
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

impl Grid {
    /// Cuts every link between servers whose ids are not adjacent.
    fn cut_to_a_line(&mut self) {
        let pairs = (0..self.size).flat_map(|from| (0..self.size).map(move |to| (from, to)));
        self.cuts = pairs.filter(|(from, to)| from.abs_diff(*to) > 1).collect();
        self.run(3_000);
    }

    fn has_tunnel(&self, from: u32, to: u32) -> bool {
        self.nodes[&from].protocol().peers.tunnel(to).is_some()
    }
}

#[test]
fn a_group_works_although_no_two_of_its_replicas_have_a_link() {
    let mut grid = Grid::new(5, &[spec("store", "kv", &[0, 2, 4])]);
    grid.cut_to_a_line();
    for server in 0..5 {
        assert_eq!(grid.ask(server, &format!("put a {server}\n"), 500), ["ok"]);
        assert_eq!(
            grid.ask(4 - server, "get a\n", 500),
            [format!("value {server}")]
        );
    }
}

#[test]
fn floods_through_a_relay_with_a_slow_link_break_nothing() {
    let mut source = spec("source", "puppet", &[0]);
    source.routes.insert("out".into(), vec!["sink".into()]);
    let mut grid = Grid::new(
        3,
        &[
            spec("busy", "puppet", &[0]),
            source,
            spec("sink", "puppet", &[2]),
        ],
    );
    grid.cut_to_a_line();
    grid.slow = Some(2);
    let flooding = grid.connect(0, "agent source\nflood\n");
    let greedy = grid.connect(2, &"bytes 200000\n".repeat(3));
    for _ in 0..400 {
        grid.run(100);
        assert!(grid.has_tunnel(0, 2));
    }
    assert_eq!(grid.read(flooding, 0), ["arrived"]);
    let sizes: Vec<_> = grid.read(greedy, 0).iter().map(String::len).collect();
    assert_eq!(sizes, [200_000; 3]);
}

#[test]
fn a_tunnel_lasts_until_the_link_works_in_both_directions() {
    for cut in [(0, 2), (2, 0)] {
        let mut grid = Grid::new(3, &[spec("puppet", "puppet", &[2])]);
        grid.cut_to_a_line();
        grid.cuts = vec![cut];
        for _ in 0..30 {
            assert_eq!(grid.ask(0, "echo here\n", 100), ["here"]);
            assert!(grid.has_tunnel(0, 2) && grid.has_tunnel(2, 0));
        }
        grid.cuts.clear();
        assert_eq!(grid.ask(0, "after 1000 later\n", 3_000), ["later"]);
        assert!(!grid.has_tunnel(0, 2) && !grid.has_tunnel(2, 0));
    }
}

#[test]
fn tunnels_end_with_any_server_on_their_path() {
    for dead in 1..4 {
        let mut grid = Grid::new(4, &[spec("puppet", "puppet", &[3])]);
        grid.cut_to_a_line();
        assert!(grid.has_tunnel(0, 3));
        grid.kill(dead);
        let error = "error too few replicas of the agent are up to decide anything";
        assert_eq!(grid.ask(0, "echo here\n", 2_500), [error]);
        grid.start(dead);
        grid.run(3_000);
        assert_eq!(grid.ask(0, "echo here\n", 500), ["here"]);
    }
}
