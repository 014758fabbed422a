//! Chooses the servers for the replicas of each shard, and for those of the metadata agent.
//!
//! A *zone* is a failure domain. `zones` has the zone of each server by server id, and a server
//! whose zone is empty counts as a zone of its own.

use super::{TABLE, Table};
use crate::composition::{AgentSpec, REMOVED};
use crate::keys::hash;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

/// The least number of replicas of the metadata agent, if the grid has that many servers.
const MIN_TABLE_VOTERS: u32 = 3;

/// Returns the servers that have not been removed.
fn members(zones: &[String]) -> impl Iterator<Item = u32> {
    (0..zones.len() as u32).filter(|id| zones[*id as usize] != REMOVED)
}

/// Pairs each server with the number of servers before it that share its zone.
fn rank_in_zones(zones: &[String], servers: &[u32]) -> impl Iterator<Item = (usize, u32)> {
    let mut counts = BTreeMap::<_, usize>::new();
    servers.iter().map(move |&id| {
        let zone = &zones[id as usize];
        let count = counts.entry(zone).or_default();
        let rank = *count;
        *count += usize::from(!zone.is_empty());
        (rank, id)
    })
}

/// Takes `count` servers in order of preference, but from each zone in turn.
fn spread(zones: &[String], preferred: &[u32], count: u32) -> Vec<u32> {
    let mut ranked: Vec<_> = rank_in_zones(zones, preferred).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.truncate(count as usize);
    ranked.into_iter().map(|(_, id)| id).collect()
}

/// Chooses the servers for a shard's replicas by rendezvous hashing, spread evenly over the zones.
/// So adding an agent moves no other ordinary agent's replicas, and adding a server moves few.
pub(super) fn place_replicas(zones: &[String], spec: &AgentSpec, shard: usize) -> Vec<u32> {
    let score = |server: u32| {
        let mut bytes = spec.name.clone().into_bytes();
        bytes.extend((shard as u32).to_le_bytes());
        bytes.extend(server.to_le_bytes());
        hash(&bytes)
    };
    let mut allowed: Vec<_> = members(zones).filter(|id| spec.may_use(*id)).collect();
    allowed.sort_by_cached_key(|id| core::cmp::Reverse((score(*id), *id)));
    spread(zones, &allowed, spec.voters)
}

/// Returns a configuration of the metadata agent. It prefers the lowest server ids that other
/// agents may use, so when every agent is moved off a server, the metadata replica moves too,
/// unless that server is needed for the number of voters or for the spread over zones.
fn table_spec_with(agents: &[AgentSpec], zones: &[String], voters: u32) -> AgentSpec {
    let mut preferred: Vec<_> = members(zones).collect();
    preferred.sort_by_cached_key(|id| !agents.iter().any(|agent| agent.may_use(*id)));
    let servers: BTreeSet<_> = spread(zones, &preferred, voters).into_iter().collect();
    AgentSpec {
        voters: servers.len() as u32,
        servers,
        ..AgentSpec::new(TABLE, TABLE)
    }
}

/// Returns the configuration with which the metadata agent starts: up to three voters, one per
/// zone. Servers of all releases must compute the same one, or they can't start a grid together.
pub(super) fn first_table_spec(agents: &[AgentSpec], zones: &[String]) -> AgentSpec {
    let servers: Vec<_> = members(zones).collect();
    let firsts = rank_in_zones(zones, &servers).filter(|(rank, _)| *rank == 0);
    table_spec_with(agents, zones, MIN_TABLE_VOTERS.min(firsts.count() as u32))
}

/// Returns the configuration with which the metadata agent keeps a majority through as many
/// failures as any durable agent does. A server on a new disk can't rejoin without that majority.
pub(super) fn table_spec(agents: &[AgentSpec], zones: &[String]) -> AgentSpec {
    let durable = agents.iter().filter(|agent| agent.durable);
    let tolerated = durable.map(|agent| agent.voters.saturating_sub(1) / 2);
    let voters = 2 * tolerated.max().unwrap_or_default() + 1;
    table_spec_with(agents, zones, voters.max(MIN_TABLE_VOTERS))
}

impl Table {
    /// Returns the servers that belong to the grid after any running reconfiguration.
    pub(crate) fn servers(&self) -> impl Iterator<Item = u32> {
        members(&self.zones)
    }

    pub(crate) fn has_server(&self, server: u32) -> bool {
        let zone = self.zones.get(server as usize);
        zone.is_some_and(|zone| zone != REMOVED)
    }

    /// Returns the servers on which the metadata agent should vote, unless it does so already.
    pub(crate) fn better_table_voters(&self) -> Option<Vec<u32>> {
        let current = self.agents.iter().find(|agent| agent.spec.name == TABLE)?;
        let agents: Vec<_> = self.wanted().cloned().collect();
        let wanted: Vec<_> = table_spec(&agents, &self.zones)
            .servers
            .into_iter()
            .collect();
        (!same(&wanted, &current.groups[0].voters)).then_some(wanted)
    }

    /// Returns the zone that has the most voters of an agent, and how many it has, or `None` if no
    /// two voters share a zone. For a sharded agent only the first shard is examined: all shards
    /// have the same count, though perhaps in another zone.
    pub(crate) fn shared_zone(&self, spec: &AgentSpec) -> Option<(&str, u32)> {
        if self.zones.iter().all(String::is_empty) {
            return None;
        }
        let voters = place_replicas(&self.zones, spec, 0);
        let (rank, server) = rank_in_zones(&self.zones, &voters).max()?;
        (rank > 0).then(|| (&*self.zones[server as usize], rank as u32 + 1))
    }
}

/// Returns whether two lists have the same servers, in any order.
pub(super) fn same(a: &[u32], b: &[u32]) -> bool {
    a.len() == b.len() && a.iter().all(|id| b.contains(id))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(voters: u32) -> AgentSpec {
        AgentSpec {
            voters,
            ..AgentSpec::new("store", "kv")
        }
    }

    #[test]
    fn voters_are_spread_evenly_over_too_few_zones() {
        let zones = ["a", "a", "a", "a", "b", "b", REMOVED, "c"].map(String::from);
        for shard in 0..50 {
            let voters = place_replicas(&zones, &store(5), shard);
            let mut used: Vec<_> = voters.iter().map(|id| &zones[*id as usize]).collect();
            used.sort();
            assert_eq!(used, ["a", "a", "b", "b", "c"]);
        }
    }

    #[test]
    fn the_table_tolerates_as_many_failures_as_any_agent() {
        let zones = ["a", REMOVED, "a", "a", "a", "a", "a"].map(String::from);
        let servers = |voters| {
            table_spec(&[store(voters)], &zones)
                .servers
                .into_iter()
                .collect::<Vec<_>>()
        };
        assert_eq!(servers(1), [0, 2, 3]);
        assert_eq!(servers(4), [0, 2, 3]);
        assert_eq!(servers(5), [0, 2, 3, 4, 5]);
        assert_eq!(first_table_spec(&[store(5)], &zones).voters, 1);
    }
}
