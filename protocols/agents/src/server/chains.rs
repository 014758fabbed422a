//! Tells the repair of [chains](crate::table::Chain) which servers are up and which replicas have
//! caught up. The metadata agent's leader chooses each chain's members from this.
//!
//! The *metadata agent* is the replicated state machine that stores the cluster's configuration.

use super::Agents;
use crate::table::{Group, Servers};

impl Servers for Agents {
    fn disk(&self, server: u32) -> Option<u64> {
        let (runs_agents, disk) = if server == self.id {
            (self.runs_agents(), self.durable_disk())
        } else {
            let hello = self.peers[server as usize].hello.as_ref()?;
            (hello.runs_agents, hello.disk)
        };
        (runs_agents && disk != 0).then_some(disk)
    }

    fn has_caught_up(&self, server: u32, group: &Group) -> bool {
        self.done_at(server).contains(&group.chain_report())
    }
}
