//! Lookup indexes over one version of the table of agents.
//!
//! A log's rules determine how a store's keys are hashed.

use crate::agent::{BucketAddress, Key};
use crate::agent_type::AgentType;
use crate::keys::{GroupId, bucket_of};
use crate::log_rules::LogRules;
use crate::settings::{Settings, Target};
use crate::table::{Group, Register, TABLE, Table, TableEntry};
use crate::types::{Respelled, Store, unframe};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_store::Scan;
use core::ops::Range;

/// An agent of the table, with its type and routes resolved.
#[derive(Clone, Debug)]
pub(crate) struct Agent {
    pub(crate) name: Arc<str>,
    pub(crate) id: u64,
    pub(crate) kind: AgentType,
    pub(crate) settings: Arc<Settings>,
    pub(crate) durable: bool,
    pub(crate) local_reads: bool,
    pub(crate) is_sharded: bool,
    /// Whether the operator has disabled the agent on this server with `--suspend-agent`, so that
    /// its handler must not run.
    pub(crate) is_suspended: bool,
    /// The index of the agent's first group in [`Directory::groups`].
    first: usize,
}

impl Agent {
    pub(crate) fn is_sharded_store(&self) -> bool {
        self.is_sharded && self.kind.is_store()
    }

    /// For a sharded store, returns the old and the new bucket of a message whose key hashes
    /// differently under versions 0 and 1 of the rules.
    pub(crate) fn respelled(&self, message: &[u8]) -> Option<Respelled> {
        self.is_sharded_store().then(|| Respelled::of(message))?
    }

    /// Returns the error text for a message that can't be routed to a single bucket.
    pub(crate) fn why_unroutable(&self, message: &[u8]) -> String {
        let name = &self.name;
        let echo = crate::agent::echo(message);
        if self.kind.is_store() {
            format!(
                "{echo}: {name} is sharded, and this concerns all of its keys or several: expected one key, and `ttl` in place of a lease"
            )
        } else if self
            .kind
            .call(name, "key", || (self.kind.key)(message))
            .is_some()
        {
            format!("{echo}: {name} is sharded, and this concerns all of its keys")
        } else {
            format!("{echo}: the `key` of {name} panicked on this message")
        }
    }
}

/// One version of the table of agents, indexed by name and id. Methods identify agents and replica
/// groups by their index here. Indexes are valid for this version only, whereas ids are stable.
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
    /// The index of the metadata agent, which replicates the table. `None` if the agents can't
    /// change.
    pub(crate) register: Option<usize>,
    /// The chain-replicated groups whose up-to-date members differ from their configured voters.
    pub(crate) open_chains: Vec<usize>,
}

impl Directory {
    /// Indexes `table` for a program that has the given agent types.
    ///
    /// # Errors
    /// The table needs a type that is not in `types`. The text names it.
    pub(crate) fn new(table: Arc<Table>, types: &[AgentType]) -> Result<Self, String> {
        let mut directory = Self {
            table: Arc::clone(&table),
            types: types.into(),
            ..Self::default()
        };
        if directory.kind(TABLE).is_none() {
            directory
                .types
                .push(AgentType::of::<Register>(TABLE).built_in());
        }
        for (table_entry, settings) in table.agents.iter().zip(table.settings()) {
            let index = directory.agents.len();
            let spec = &table_entry.spec;
            // Whether an upgrade still needs the former type depends on each replica's log and
            // peers.
            let kind = directory.kind(&spec.kind).copied().ok_or_else(|| {
                format!(
                    "the grid's agent {} needs the type {}, which this program lacks: start one that has it",
                    spec.name, spec.kind
                )
            })?;
            let agent = Agent {
                name: spec.name.as_str().into(),
                id: table_entry.id,
                kind,
                is_suspended: kind
                    .supervisor
                    .is_some_and(|supervisor| supervisor.is_suspended(&spec.name)),
                settings: Arc::new(settings),
                durable: spec.durable,
                local_reads: spec.local_reads,
                is_sharded: spec.shards.is_some(),
                first: directory.groups.len(),
            };
            directory.by_id.insert(table_entry.id, index);
            if spec.name == TABLE {
                directory.register = Some(index);
            } else if !table_entry.is_spare() {
                directory.by_name.insert(Arc::clone(&agent.name), index);
            }
            for (shard, group) in table_entry.groups.iter().enumerate() {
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

    /// Returns the group that held a bucket after the last completed reconfiguration, or `None` if
    /// the bucket does not exist.
    pub(crate) fn home_of(&self, address: BucketAddress) -> Option<usize> {
        let agent = self.agent(address.agent)?;
        let home = self.table.agents[agent]
            .homes
            .get(usize::from(address.bucket))?;
        Some(self.agents[agent].first + usize::from(*home))
    }

    /// Returns all groups of an agent while its buckets move, and otherwise none.
    pub(crate) fn resharding(&self, agent: u64) -> Range<usize> {
        let moves = |index: usize| !self.table.agents[index].owners.is_empty();
        if self.agent(agent).is_some_and(moves) {
            self.groups_of(agent)
        } else {
            0..0
        }
    }

    /// Parses a message if it is a scan that all shards of a store answer together.
    pub(crate) fn sharded_scan(&self, agent: usize, message: &[u8]) -> Option<Scan> {
        let scan = self.agents[agent]
            .is_sharded_store()
            .then(|| Scan::parse(unframe(message).0))?;
        scan.filter(|_| !self.table.agents[agent].spec.without.contains("scan"))
    }

    /// Returns the groups of the agent with the given id.
    pub(crate) fn groups_of(&self, agent: u64) -> Range<usize> {
        self.agent(agent).map_or(0..0, |agent| {
            let first = self.agents[agent].first;
            first..first + self.table.agents[agent].groups.len()
        })
    }

    pub(crate) fn find_group(&self, id: GroupId) -> Option<usize> {
        self.groups_by_id.get(&id).copied()
    }

    pub(crate) fn group(&self, group: usize) -> &Group {
        &self.table_entry(group).groups[self.groups[group].1]
    }

    pub(crate) fn table_entry(&self, group: usize) -> &TableEntry {
        &self.table.agents[self.groups[group].0]
    }

    pub(crate) fn agent_of(&self, group: usize) -> &Agent {
        &self.agents[self.groups[group].0]
    }

    /// Returns a group's display name: `AGENT`, or `AGENT/SHARD` for a sharded agent.
    pub(crate) fn name_of(&self, group: usize) -> String {
        self.table_entry(group).name_of(self.groups[group].1)
    }

    /// Returns the replica group of the metadata agent, which replicates the table.
    pub(crate) fn register_group(&self) -> Option<usize> {
        self.register.map(|agent| self.agents[agent].first)
    }

    /// Returns the bucket of `agent` that handles `message` by the latest rules. Returns `None` if
    /// the agent is sharded and the message has no single key, or `key` panics.
    pub(crate) fn address(&self, agent: usize, message: &[u8]) -> Option<BucketAddress> {
        let agent = &self.agents[agent];
        let bucket = if agent.is_sharded {
            bucket(&agent.kind, &agent.name, LogRules::LATEST, message)?
        } else {
            0
        };
        Some(BucketAddress {
            agent: agent.id,
            bucket,
        })
    }

    /// Returns the bucket of a route's `target` that handles `message` by the latest rules.
    #[cfg(feature = "simulation")]
    pub(crate) fn target(&self, target: &Target, message: &[u8]) -> Option<BucketAddress> {
        self.target_in(LogRules::LATEST, target, message)
    }

    /// Returns the bucket of a route's `target` that handles `message`, hashing its key as `rules`
    /// prescribe. A sender passes its own log's rules, so that a replay routes the same way.
    pub(crate) fn target_in(
        &self,
        rules: LogRules,
        target: &Target,
        message: &[u8],
    ) -> Option<BucketAddress> {
        let bucket = if target.is_sharded {
            let agent = self.agent(target.agent).map(|index| &self.agents[index]);
            // A replay may name a type that was upgraded and dropped. Its successor has the same
            // keys.
            let kind = self.kind(&target.kind).or(agent.map(|agent| &agent.kind))?;
            bucket(
                kind,
                agent.map_or(kind.name, |agent| &agent.name),
                rules,
                message,
            )?
        } else {
            0
        };
        Some(BucketAddress {
            agent: target.agent,
            bucket,
        })
    }
}

fn bucket(kind: &AgentType, name: &str, rules: LogRules, message: &[u8]) -> Option<u16> {
    if rules.has_extended_store() && kind.is_store() {
        return Store::bucket(message);
    }
    if rules.has_canonical_keys()
        && kind.is_store()
        && let Some(buckets) = Respelled::of(message)
    {
        return Some(buckets.canonical);
    }
    match kind.call(name, "key", || (kind.key)(message))? {
        Key::One(key) => Some(match kind.extension() {
            Some(extension) => extension.bucket_of(key),
            None => bucket_of(key),
        }),
        Key::All => None,
    }
}
