//! The public, read-only view of the table of agents: the cluster metadata, which lists the agents
//! and places their replicas.

use super::Table;
use crate::composition::Composition;
use alloc::string::String;
use alloc::vec::Vec;

/// The servers on which a replica group runs.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Placement {
    /// The agent's name, followed by the shard if it is sharded, as in `stock/2`.
    pub name: String,
    /// The servers that should vote.
    pub voters: Vec<u32>,
    /// The servers with a replica. During a change these include those that will lose it.
    pub hosts: Vec<u32>,
    /// Whether the group is being reconfigured.
    pub is_changing: bool,
}

impl Table {
    /// Returns the agents and zones that the grid will have after any running reconfiguration. The
    /// result's `types` is empty.
    #[must_use]
    pub fn composition(&self) -> Composition {
        let listed = self.servers().last().map_or(0, |last| last as usize + 1);
        Composition {
            agents: self.wanted().cloned().collect(),
            zones: self.zones[..listed].into(),
            ..Composition::default()
        }
    }

    /// Returns the placement of every replica group, except the one that replicates the table
    /// itself.
    pub fn placements(&self) -> impl Iterator<Item = Placement> {
        let agents = self
            .agents
            .iter()
            .filter(|agent| agent.spec.name != super::TABLE);
        agents.flat_map(|agent| {
            let groups = agent.groups.iter().enumerate();
            groups.map(|(shard, group)| Placement {
                name: agent.name_of(shard),
                voters: group.voters.clone(),
                hosts: group.hosts().collect(),
                is_changing: group.is_changing || group.must_begin,
            })
        })
    }
}
