//! The requests of agents' clients and operators. The grid then still answers a new client.

use super::grid::Grid;
use super::script::{MOMENT, play};

pub(crate) fn agent_requests(script: &[u8]) {
    let mut grid = Grid::new(2);
    if play(&mut grid, script, 4, false) {
        let client = grid.connect(0, true);
        grid.send(client, b"@grid show");
        grid.run(MOMENT);
        assert_eq!(grid.take_replies(client).len(), 1);
    }
}
