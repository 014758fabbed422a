//! Validates a reconfiguration, and computes the version of the table for each of its stages.

use super::placement::{place_replicas, same, table_spec};
use super::{Group, GroupId, ReplicaHost, Stage, Table, TableEntry};
use crate::composition::{AgentSpec, Composition, Mistake, REMOVED};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

/// Assigns the key buckets evenly to `shards` shards, and moves as few as possible from their
/// current shard in `homes`. Returns the new shard of each bucket.
pub(super) fn distribute(homes: &[u16], shards: usize) -> Vec<u16> {
    let share = |shard: usize| homes.len() / shards + usize::from(shard < homes.len() % shards);
    let homed = homes.iter().max().map_or(0, |last| usize::from(*last) + 1);
    if homed == shards {
        return homes.into();
    }
    let mut room: Vec<_> = (0..shards).map(share).collect();
    let mut stays = |home: &u16| {
        let room = room.get_mut(usize::from(*home)).filter(|room| **room > 0)?;
        *room -= 1;
        Some(*home)
    };
    let kept: Vec<_> = homes.iter().map(&mut stays).collect();
    let mut free = (0..).zip(room).flat_map(|(shard, room)| vec![shard; room]);
    let owners = kept.into_iter().map(|kept| kept.or_else(|| free.next()));
    owners.map(Option::unwrap_or_default).collect()
}

impl TableEntry {
    /// Returns the servers that should vote in a shard, with these settings.
    pub(super) fn voters(&self, spec: &AgentSpec, zones: &[String], shard: usize) -> Vec<u32> {
        if spec.durable && shard < spec.shards.unwrap_or(1) as usize {
            place_replicas(zones, spec, shard)
        } else {
            self.groups[shard].voters.clone()
        }
    }

    /// Returns each group with each server that would get a replica of it, with these settings.
    pub(crate) fn new_replicas(&self, spec: &AgentSpec, zones: &[String]) -> Vec<(&Group, u32)> {
        let mut new = Vec::new();
        for (shard, group) in self.groups.iter().enumerate() {
            let voters = self.voters(spec, zones, shard).into_iter();
            new.extend(
                voters
                    .filter(|id| group.since(*id).is_none())
                    .map(|id| (group, id)),
            );
        }
        new
    }

    /// Returns whether changing to `spec` moves buckets, or an earlier resharding is unfinished.
    pub(super) fn reshards(&self, spec: &AgentSpec) -> bool {
        !self.owners.is_empty() || spec.shards != self.spec.shards
    }

    /// Returns why the agent can't change to `spec`, as (setting, value, reason), or `None` if it
    /// can.
    fn obstacle(
        &self,
        spec: &AgentSpec,
        goal: &Composition,
        zones: &[String],
    ) -> Option<(&str, String, String)> {
        const ANEW: &str = "remove the agent with one change, and add it with the next";
        let was = &self.spec;
        let shards = spec
            .shards
            .map_or_else(String::new, |count| count.to_string());
        if spec.durable != was.durable {
            let why = format!("this can't change while the agent exists: {ANEW}");
            return Some(("durable", spec.durable.to_string(), why));
        }
        if spec.by_chain != was.by_chain {
            let why = format!("this can't change while the agent exists: {ANEW}");
            let by = if spec.by_chain { "chain" } else { "paxos" };
            return Some(("by", format!("{by:?}"), why));
        }
        if spec.shards.is_some() != was.shards.is_some() {
            let why = match was.shards {
                Some(_) => {
                    "its keys have separate states, which can't be merged: expected shards = 1"
                }
                None => {
                    "it has one state, which can't be split: only an agent that began with \
                         shards, such as shards = 1, can get more"
                }
            };
            return Some(("shards", shards, why.into()));
        }
        if !spec.durable && spec.voters != was.voters {
            let why = format!(
                "the voters of such an agent can't change from {0} to {1}: write voters = {0}, or {ANEW}",
                was.voters, spec.voters
            );
            return Some(("durable", "false".into(), why));
        }
        if !spec.durable && (spec.shards, &spec.servers) != (was.shards, &was.servers) {
            let why = format!("the shards and servers of such an agent can't change: {ANEW}");
            return Some(("durable", "false".into(), why));
        }
        let mut hosts = self.groups.iter().flat_map(Group::hosts);
        if !spec.durable
            && let Some(server) = hosts.find(|id| zones[*id as usize] == REMOVED)
        {
            let why = format!("such an agent can't move off server {server}: {ANEW}");
            return Some(("durable", "false".into(), why));
        }
        if spec.kind == was.kind {
            return None;
        }
        let from = goal.kind(&was.kind);
        let to = goal.kind(&spec.kind);
        let can_upgrade = from
            .zip(to)
            .map_or(Some(false), |(from, to)| to.can_upgrade(from));
        let why = if !spec.durable {
            format!("the type of an agent that is not durable can't change: {ANEW}")
        } else if can_upgrade.is_none() {
            format!(
                "its `From` panicked on the default state of the type {}",
                was.kind
            )
        } else if can_upgrade == Some(false) {
            format!(
                "it can't take over the state of the type {}: see AgentType::upgrading",
                was.kind
            )
        } else if self.is_upgrading && self.former.last() != Some(&spec.kind) {
            format!(
                "the upgrade to {} is unfinished: wait for it, or take it back",
                was.kind
            )
        } else {
            return None;
        };
        Some(("type", format!("{:?}", spec.kind), why))
    }

    /// Starts the agent's change to `spec` in table `version`: assigns its new buckets, voters and
    /// type.
    fn start(&mut self, spec: &AgentSpec, zones: &[String], version: u64) {
        let reshards = self.reshards(spec);
        if reshards {
            self.owners = distribute(&self.homes, spec.shards.unwrap_or(1) as usize);
        }
        if spec.kind != self.spec.kind {
            self.former.retain(|kind| *kind != self.spec.kind);
            self.former.push(self.spec.kind.clone());
            self.is_upgrading = true;
        }
        for shard in 0..self.groups.len() {
            let voters = self.voters(spec, zones, shard);
            let group = &mut self.groups[shard];
            group.is_spare = false;
            group.must_begin = false;
            if reshards || !same(&voters, &group.voters) {
                group.move_to(voters, version);
            }
        }
        self.spec = spec.clone();
        self.is_leaving = false;
    }

    fn settle(&mut self, version: u64) {
        self.groups.truncate(self.spec.shards.unwrap_or(1) as usize);
        if !self.owners.is_empty() {
            self.homes = core::mem::take(&mut self.owners);
        }
        self.is_upgrading = false;
        for group in self.groups.iter_mut().filter(|group| group.is_changing) {
            let replicas = group.replicas.iter_mut();
            let left = replicas.filter(|host| !group.voters.contains(&host.server));
            left.for_each(|host| host.since = None);
            group.steady.clone_from(&group.voters);
            group.version = version;
            group.is_changing = false;
        }
    }
}

impl Group {
    /// Marks the group as changing, with `voters` as its target. Old replicas stay until the change
    /// is complete.
    fn move_to(&mut self, voters: Vec<u32>, version: u64) {
        for &server in &voters {
            match self.replicas.iter_mut().find(|host| host.server == server) {
                Some(host) => host.since = host.since.or(Some(version)),
                None => self.replicas.push(ReplicaHost {
                    server,
                    since: Some(version),
                }),
            }
        }
        self.steady.retain(|id| voters.contains(id));
        self.voters = voters;
        self.initial_voters = 0;
        self.version = version;
        self.is_changing = true;
    }
}

impl Table {
    /// Returns the table version that starts a reconfiguration to `goal`, in a grid of `servers`
    /// servers.
    ///
    /// # Errors
    /// `goal` is invalid, or needs a change that a running agent does not support.
    pub(crate) fn prepare(&self, goal: &Composition, servers: u32) -> Result<Self, Vec<Mistake>> {
        let mut mistakes = goal.mistakes(servers);
        if !mistakes.is_empty() {
            return Err(mistakes);
        }
        let mut next = self.clone();
        next.version = self.version + 1;
        next.stage = Stage::Preparing;
        next.zones.clone_from(&goal.zones);
        next.zones.resize(servers as usize, String::new());
        // Groups still name the servers that are no longer listed.
        next.zones
            .resize(self.zones.len().max(servers as usize), REMOVED.into());
        next.absent.clear();
        next.goal.clone_from(&goal.agents);
        next.goal.push(table_spec(&goal.agents, &next.zones));
        // Drop the empty groups that an earlier, unfinished reconfiguration had prepared.
        next.agents.retain(|agent| !agent.is_spare());
        for agent in &mut next.agents {
            agent.groups.retain(|group| !group.is_spare);
            agent
                .groups
                .iter_mut()
                .for_each(|group| group.must_begin = false);
        }
        let known = next.by_name();
        for spec in &next.goal {
            let Some(agent) = known.get(&spec.name).map(|at| &mut next.agents[*at]) else {
                next.agents
                    .push(TableEntry::new(spec, &next.zones, next.version));
                continue;
            };
            if let Some((setting, value, problem)) = agent.obstacle(spec, goal, &next.zones) {
                let agent = spec.name.clone();
                let setting = setting.into();
                mistakes.push(Mistake {
                    agent,
                    setting,
                    value,
                    problem,
                });
                continue;
            }
            for shard in 0..agent.groups.len() {
                let voters = agent.voters(spec, &next.zones, shard);
                let moves = agent.reshards(spec) || !same(&voters, &agent.groups[shard].voters);
                let group = &mut agent.groups[shard];
                // A group can't bootstrap once it may have moved, so it must do so first.
                group.must_begin = moves && group.initial_voters > 0;
            }
            for shard in agent.groups.len()..spec.shards.unwrap_or(1) as usize {
                let voters = place_replicas(&next.zones, spec, shard);
                agent.groups.push(Group::new(
                    (agent.id, spec),
                    shard,
                    voters,
                    0..0,
                    next.version,
                ));
            }
        }
        if mistakes.is_empty() {
            Ok(next)
        } else {
            Err(mistakes)
        }
    }

    /// Replaces a group by an empty one, in a version that was just [prepared](Self::prepare). The
    /// buckets of its agent must not be moving.
    pub(crate) fn reset(&mut self, id: GroupId) {
        for agent in &mut self.agents {
            let Some(shard) = agent.groups.iter().position(|group| group.id == id) else {
                continue;
            };
            // A shard's buckets need not be a range, so its leader claims them in its log.
            let buckets = 0..u16::from(agent.spec.shards.is_none());
            let voters = agent.groups[shard].voters.clone();
            agent.groups[shard] = Group {
                is_spare: false,
                ..Group::new(
                    (agent.id, &agent.spec),
                    shard,
                    voters,
                    buckets,
                    self.version,
                )
            };
        }
    }

    pub(super) fn by_name(&self) -> BTreeMap<String, usize> {
        let names = self.agents.iter().map(|agent| agent.spec.name.clone());
        names.zip(0..).collect()
    }

    /// Returns the table version for the next stage. Call it once all [awaited](Self::awaited)
    /// groups are done.
    pub(crate) fn advance(&self) -> Self {
        let mut next = self.clone();
        next.version += 1;
        match self.stage {
            Stage::Preparing => next.start(),
            Stage::Moving | Stage::Settled => next.settle(),
        }
        next
    }

    fn start(&mut self) {
        self.stage = Stage::Moving;
        let known = self.by_name();
        let before = self.settings();
        self.agents
            .iter_mut()
            .for_each(|agent| agent.is_leaving = true);
        let goal = core::mem::take(&mut self.goal);
        for spec in &goal {
            self.agents[known[&spec.name]].start(spec, &self.zones, self.version);
        }
        let differs = before.into_iter().zip(self.settings()).map(|(a, b)| a != b);
        for (agent, _) in self
            .agents
            .iter_mut()
            .zip(differs)
            .filter(|(_, differs)| *differs)
        {
            for group in &mut agent.groups {
                group.version = self.version;
                group.is_changing = true;
            }
        }
        let order: BTreeMap<_, _> = goal.iter().map(|spec| &spec.name).zip(0..).collect();
        let rank = |agent: &TableEntry| order.get(&agent.spec.name).copied().unwrap_or(usize::MAX);
        self.agents.sort_by_cached_key(rank);
    }

    fn settle(&mut self) {
        self.stage = Stage::Settled;
        self.settled = self.version;
        self.absent.clear();
        let leaving = self.agents.iter().filter(|agent| agent.is_leaving);
        let leaving: BTreeSet<_> = leaving.map(|agent| agent.id).collect();
        self.agents.retain(|agent| !agent.is_leaving);
        self.removed.extend(leaving);
        for agent in &mut self.agents {
            agent.settle(self.version);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::BUCKETS;
    use crate::types;

    fn goal(lines: &[&str]) -> Composition {
        Composition {
            types: types(),
            agents: lines.iter().map(|line| line.parse().unwrap()).collect(),
            has_table: true,
            ..Composition::default()
        }
    }

    fn first(lines: &[&str]) -> Table {
        Table::of(&goal(lines), 4).first(vec![String::new(); 4])
    }

    #[test]
    fn the_buckets_of_entities_spread_over_the_shards() {
        let keys = (0..5_000_u32).map(u32::to_le_bytes);
        let used: BTreeSet<_> = keys
            .map(|key| crate::entities::buckets::entity_bucket_of(&key))
            .collect();
        let mut homes = vec![0; BUCKETS.into()];
        for shards in [2, 3, 4, 8, 5, 16] {
            homes = distribute(&homes, shards);
            let mut counts = vec![0_usize; shards];
            for bucket in &used {
                counts[usize::from(homes[usize::from(*bucket)])] += 1;
            }
            assert!(
                counts.iter().all(|count| count.abs_diff(64 / shards) <= 2),
                "{counts:?}"
            );
        }
    }

    #[test]
    fn few_buckets_move_and_all_shards_have_as_many() {
        let mut homes = vec![0; BUCKETS.into()];
        for (shards, moved) in [
            (8, 896),
            (2, 768),
            (3, 341),
            (3, 0),
            (1_024, 1_021),
            (1, 1_023),
        ] {
            let owners = distribute(&homes, shards);
            assert_eq!(
                homes.iter().zip(&owners).filter(|(a, b)| a != b).count(),
                moved
            );
            for shard in 0..shards {
                let count = owners
                    .iter()
                    .filter(|owner| usize::from(**owner) == shard)
                    .count();
                assert!(
                    count.abs_diff(homes.len() / shards) <= 1,
                    "{shard} of {shards}"
                );
            }
            homes = owners;
        }
    }

    #[test]
    fn a_change_that_is_taken_back_keeps_every_replica_until_it_is_settled() {
        let before = ["a type=locks shards=2 servers=0"];
        let after = ["b type=kv"];
        let moved = ["a type=locks shards=5 voters=3 servers=1,2,3"];
        let mut table = first(&before);
        let homes = table.agents[0].homes.clone();
        for lines in [moved, after, before] {
            table = table.prepare(&goal(&lines), 4).unwrap().advance();
            assert_eq!(Table::read(&table.to_bytes()).as_ref(), Some(&table));
        }
        assert_eq!(table.agents[0].groups.len(), 5);
        assert_eq!(table.agents[0].groups[0].hosts().count(), 4);
        let table = table.advance();
        assert!(table.wanted().eq(&goal(&before).agents));
        let hosts = table.agents[0].groups.iter().flat_map(Group::hosts);
        assert_eq!(hosts.collect::<Vec<_>>(), [0, 0]);
        assert_eq!((&table.agents[0].homes, table.removed.len()), (&homes, 1));
    }

    #[test]
    fn what_would_lose_a_state_is_refused() {
        for (before, after, expected) in [
            (
                "a type=locks",
                "a type=locks shards=2",
                "shards = 2: it has one state",
            ),
            (
                "a type=locks shards=2",
                "a type=locks",
                "shards: its keys have separate",
            ),
            (
                "a type=locks",
                "a type=kv",
                "type = \"kv\": it can't take over",
            ),
            (
                "a type=kv",
                "a type=kv durable=false",
                "durable = false: this can't",
            ),
            (
                "a type=kv durable=false",
                "a type=kv durable=false voters=3",
                "durable = false: the voters of such an agent can't change from 1 to 3: write voters = 1",
            ),
            (
                "a type=kv",
                "a type=kv voters=5",
                "voters = 5: only 4 servers",
            ),
        ] {
            let mistake = first(&[before]).prepare(&goal(&[after]), 4).unwrap_err()[0].to_string();
            assert!(
                mistake.starts_with(&format!("agent.a: {expected}")),
                "{mistake}"
            );
        }
    }
}
