//! Merges recordings of one grid's servers into a single run that can be drawn: reads each
//! recording ([`reading`]), finds the two ends of each link ([`matching`]), aligns the clocks
//! ([`clocks`]), and puts all events in one order ([`mod@merge`]).

mod clocks;
mod matching;
mod merge;
mod reading;
#[cfg(test)]
mod tests;

pub(crate) use merge::{Merged, merge};
pub(crate) use reading::{Recording, read};

use chatroom_sim::plan::MAX_HOSTS;

/// The maximum number of recordings in one merged run.
pub(crate) const MAX_RECORDINGS: usize = MAX_HOSTS as usize;
/// The maximum size of all recordings in one merged run, in bytes. They are kept in memory, which
/// takes some fifty times as much if all records are short.
pub(crate) const MAX_BYTES: u64 = 32 << 20;
