//! What operators see of a table.

use super::Table;
use crate::composition::Composition;
use alloc::string::String;
use alloc::vec::Vec;

/// Where a group of replicas is.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Placement {
    /// That of its agent, with the shard if there may be several, as in `stock/2`.
    pub name: String,
    /// The servers that should vote.
    pub voters: Vec<u32>,
    /// The servers with a replica. During a change these include those that will lose it.
    pub hosts: Vec<u32>,
    /// Whether an unfinished change concerns it.
    pub is_changing: bool,
}

impl Table {
    /// Returns the agents and zones that the grid has once no change is unfinished, without types.
    #[must_use]
    pub fn composition(&self) -> Composition {
        Composition {
            agents: self.wanted().cloned().collect(),
            zones: self.zones.clone(),
            ..Composition::default()
        }
    }

    /// Returns all groups but that of the table itself.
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
