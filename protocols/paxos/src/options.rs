//! The configuration of the protocol.

use crate::framing::Framing;
use crate::rules::Sound;
use alloc::vec::Vec;
use chatroom_consensus::InitialQuorum;

/// The default of [`Options::snapshot`].
const INTERVAL: usize = 4 << 20;

/// The configuration of the protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Options<R = Sound> {
    /// How replies are delimited.
    pub framing: Framing,
    /// How many bytes of commands are applied before a snapshot compacts the log; 4 MiB by default.
    /// If the previous snapshot is larger, its size applies instead. A lower value keeps the log
    /// shorter, but writes the whole state more often.
    pub snapshot: usize,
    /// The ids of the initial members; empty for all servers. Must be the same on all servers of a
    /// new group. Later the log determines the members.
    pub members: Vec<u32>,
    /// The initial members that a new group needs to start deciding. A group that
    /// [is ephemeral](chatroom_core::Config::ephemeral) always waits for all members.
    pub initial_quorum: InitialQuorum,
    /// Selects a bug to inject in tests. Production servers use [`Sound`], which injects none.
    pub rules: R,
}

impl<R: Default> Default for Options<R> {
    fn default() -> Self {
        Self {
            framing: Framing::default(),
            snapshot: INTERVAL,
            members: Vec::new(),
            initial_quorum: InitialQuorum::default(),
            rules: R::default(),
        }
    }
}
