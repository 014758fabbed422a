//! What a server tells a replica with each call.

use super::outputs::Outputs;
use crate::bounds::Bounds;
use crate::event::AgentsEvent;
use crate::state::Scope;
use crate::table::Chain;
use alloc::string::String;
use alloc::sync::Arc;
use chatroom_consensus::Credit;
use chatroom_machine::Instant;
use chatroom_store::replica::room::Room;

/// What a replica needs from its server for one call: its configuration, limits and the time.
#[derive(Clone, Copy)]
pub(crate) struct ReplicaEnv<'a> {
    pub(crate) scope: Scope<'a>,
    /// The index of the group.
    pub(crate) group: usize,
    pub(crate) server: u32,
    /// The number of servers in the grid. All replica ids are below it.
    pub(crate) servers: u32,
    pub(crate) incarnation: u64,
    pub(crate) now: Instant,
    pub(crate) observes: bool,
    /// Whether the group is a chat whose servers all know version 6 of the log's rules.
    pub(crate) knows_whole_trims: bool,
    /// How many times the group is known to have restarted empty. Replicas ignore messages from
    /// older generations. Always 0 for a durable group.
    pub(crate) generation: u64,
    /// How many bytes of committed values stay in memory for lagging replicas, at least.
    pub(crate) kept: usize,
    /// The limits on the group's pending timers and unacknowledged messages and replies, from this
    /// server's options.
    pub(crate) bounds: Bounds,
    /// How many bytes of a snapshot are written or stored at a time.
    pub(crate) chunk_size: usize,
    /// The space on the disk, for checkpoints and downloads.
    pub(crate) room: Room,
    /// How much of that space a durable log may take.
    pub(crate) credit: Credit,
    /// How many bytes a durable leader may propose before it must wait for its turn at the disk.
    pub(crate) write_room: usize,
    /// How many bytes of one stream may be unacknowledged. Further messages wait in the outbox.
    pub(crate) window: usize,
    /// Whether streams to agents are [paced](super::pacing). Only an injected bug turns that off.
    pub(crate) paces: bool,
    /// The group's chain, with chain replication. `None` on servers without disks, because the
    /// chain's last member could not recover after a restart.
    pub(crate) chain: Option<&'a Chain>,
}

impl ReplicaEnv<'_> {
    pub(super) fn warn(&self, text: impl Into<String>, outputs: &mut Outputs) {
        let agent = Arc::clone(&self.scope.agent.name);
        let text = text.into();
        outputs.events.push(AgentsEvent::Warning { agent, text });
    }

    /// Returns this server's replica id in the group.
    pub(super) fn own_id(&self) -> u32 {
        self.scope.group.replica_id(self.server).unwrap_or_default()
    }
}
