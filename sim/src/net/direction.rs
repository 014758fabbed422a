//! The network conditions in one direction between two hosts.

use crate::plan::Connects;

#[derive(Clone, Debug)]
pub(crate) struct DirectionState {
    pub(crate) cut: bool,
    pub(crate) clogged: bool,
    pub(crate) connects: Connects,
    /// Additional latency, in microseconds.
    pub(crate) lag: u64,
    /// How many of 1000 chunks are damaged.
    pub(crate) damage: u32,
    /// The size of the buffer in bytes; 0 for the default.
    pub(crate) buffer: u32,
    /// The number of dials in this direction so far, which seeds the random choices of the next
    /// connection.
    pub(crate) dials: u64,
}

impl DirectionState {
    pub(crate) const fn new() -> Self {
        Self {
            cut: false,
            clogged: false,
            connects: Connects::Work,
            lag: 0,
            damage: 0,
            buffer: 0,
            dials: 0,
        }
    }

    /// Returns whether a cut (which drops bytes) or a clog (which holds them back) blocks the
    /// direction.
    pub(crate) const fn blocked(&self) -> bool {
        self.cut || self.clogged
    }
}
