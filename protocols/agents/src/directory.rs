//! One version of the table, as a server looks things up in it.

use crate::agent::{AgentType, Key, Place};
use crate::keys::{BUCKETS, GroupId, hash};
use crate::settings::{Settings, Target};
use crate::table::{Group, Listed, Register, TABLE, Table};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

#[derive(Clone, Debug)]
pub(crate) struct Agent {
    pub(crate) name: Arc<str>,
    pub(crate) id: u64,
    pub(crate) kind: AgentType,
    pub(crate) settings: Arc<Settings>,
    pub(crate) durable: bool,
    pub(crate) local_reads: bool,
    pub(crate) is_sharded: bool,
    /// The index of its first group.
    first: usize,
}

/// Agents and groups are known by their index here, which is another one in the next version.
#[derive(Clone, Debug, Default)]
pub(crate) struct Directory {
    pub(crate) table: Arc<Table>,
    pub(crate) agents: Vec<Agent>,
    /// The agent and the shard of each group.
    pub(crate) groups: Vec<(usize, usize)>,
    /// The agents that clients can reach.
    by_name: BTreeMap<Arc<str>, usize>,
    by_id: BTreeMap<u64, usize>,
    groups_by_id: BTreeMap<GroupId, usize>,
    pub(crate) types: Vec<AgentType>,
    /// The agent that decides the versions of the table, if there is one.
    pub(crate) register: Option<usize>,
    /// The groups that are chains, and should have other members.
    pub(crate) open_chains: Vec<usize>,
}

impl Directory {
    /// Creates the directory of a program that knows these types.
    ///
    /// # Errors
    /// A sentence that names a type which the table needs.
    pub(crate) fn new(table: Arc<Table>, types: &[AgentType]) -> Result<Self, String> {
        let mut directory = Self {
            table: Arc::clone(&table),
            types: types.into(),
            ..Self::default()
        };
        if directory.kind(TABLE).is_none() {
            directory.types.push(AgentType::of::<Register>(TABLE));
        }
        for (listed, settings) in table.agents.iter().zip(table.settings()) {
            let (index, spec) = (directory.agents.len(), &listed.spec);
            let kind = |kind: &String| {
                directory.kind(kind).copied().ok_or_else(|| {
                    format!(
                        "the grid's agent {} needs the type {kind}, which this program lacks: start \
                         one that has it",
                        spec.name
                    )
                })
            };
            listed.former.iter().try_for_each(|it| kind(it).map(drop))?;
            let agent = Agent {
                name: spec.name.as_str().into(),
                id: listed.id,
                kind: kind(&spec.kind)?,
                settings: Arc::new(settings),
                durable: spec.durable,
                local_reads: spec.local_reads,
                is_sharded: spec.shards.is_some(),
                first: directory.groups.len(),
            };
            directory.by_id.insert(listed.id, index);
            if spec.name == TABLE {
                directory.register = Some(index);
            } else if !listed.is_spare() {
                directory.by_name.insert(Arc::clone(&agent.name), index);
            }
            for (shard, group) in listed.groups.iter().enumerate() {
                directory.groups_by_id.insert(group.id, agent.first + shard);
                directory.groups.push((index, shard));
                if group.has_open_chain() {
                    directory.open_chains.push(agent.first + shard);
                }
            }
            directory.agents.push(agent);
        }
        Ok(directory)
    }

    pub(crate) fn kind(&self, name: &str) -> Option<&AgentType> {
        self.types.iter().find(|kind| kind.name == name)
    }

    /// Returns the agent that clients reach by a name.
    pub(crate) fn find(&self, name: &str) -> Option<usize> {
        self.by_name.get(name).copied()
    }

    /// Returns the names of the agents that clients can reach.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        let names = self.agents.iter().map(|agent| &*agent.name);
        names.filter(|name| self.by_name.contains_key(*name))
    }

    pub(crate) fn agent(&self, id: u64) -> Option<usize> {
        self.by_id.get(&id).copied()
    }

    /// Returns the group that had a place when the table was last settled, if there is one.
    pub(crate) fn home_of(&self, place: Place) -> Option<usize> {
        let agent = self.agent(place.agent)?;
        let home = self.table.agents[agent]
            .homes
            .get(usize::from(place.bucket))?;
        Some(self.agents[agent].first + usize::from(*home))
    }

    /// Returns all groups of an agent while its buckets move, and otherwise none.
    pub(crate) fn resharding(&self, agent: u64) -> Range<usize> {
        let moves = |it: &usize| !self.table.agents[*it].owners.is_empty();
        self.agent(agent).filter(moves).map_or(0..0, |agent| {
            let first = self.agents[agent].first;
            first..first + self.table.agents[agent].groups.len()
        })
    }

    pub(crate) fn find_group(&self, id: GroupId) -> Option<usize> {
        self.groups_by_id.get(&id).copied()
    }

    pub(crate) fn group(&self, group: usize) -> &Group {
        &self.listed(group).groups[self.groups[group].1]
    }

    pub(crate) fn listed(&self, group: usize) -> &Listed {
        &self.table.agents[self.groups[group].0]
    }

    pub(crate) fn agent_of(&self, group: usize) -> &Agent {
        &self.agents[self.groups[group].0]
    }

    /// Returns the name of a group: that of its agent, with the shard if there may be several.
    pub(crate) fn name_of(&self, group: usize) -> String {
        self.listed(group).name_of(self.groups[group].1)
    }

    /// Returns the group that decides the versions of the table.
    pub(crate) fn register_group(&self) -> Option<usize> {
        self.register.map(|agent| self.agents[agent].first)
    }

    /// Returns the place that a message to an agent concerns; `None` if it concerns several.
    pub(crate) fn place(&self, agent: usize, message: &[u8]) -> Option<Place> {
        let agent = &self.agents[agent];
        Some(Place {
            agent: agent.id,
            bucket: bucket(agent.is_sharded, agent.kind.key, message)?,
        })
    }

    /// Returns the place that a message by a route concerns; `None` if it concerns several.
    pub(crate) fn target(&self, target: &Target, message: &[u8]) -> Option<Place> {
        let kind = self.kind(&target.kind)?;
        Some(Place {
            agent: target.agent,
            bucket: bucket(target.is_sharded, kind.key, message)?,
        })
    }
}

fn bucket(is_sharded: bool, key: fn(&[u8]) -> Key<'_>, message: &[u8]) -> Option<u16> {
    match is_sharded.then(|| key(message)) {
        None => Some(0),
        Some(Key::One(key)) => Some((hash(key) % u64::from(BUCKETS)) as u16),
        Some(Key::All) => None,
    }
}
