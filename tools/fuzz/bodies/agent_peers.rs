//! Changed frames between servers, while clients 0 and 1 use agents, and 2 and 3 use entities.
//! Changing real frames reaches further than inventing them. Servers trust each other, so the grid
//! may stop serving.

use super::grid::Grid;
use super::script::play;

pub(crate) fn agent_peers(script: &[u8]) {
    play(&mut Grid::new(3), script, 2, true);
}
