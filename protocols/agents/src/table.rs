//! The table of agents: a grid's versioned metadata, which lists its agents and their replica
//! groups, and places replicas on servers and key buckets on shards.
//!
//! A reconfiguration has three stages, each of which begins with a new version of the table. A
//! stage ends once enough replicas have durably completed it. A version describes a desired state
//! rather than an action, so a new leader can resume after a crash, and a new reconfiguration can
//! replace an unfinished one.
//!
//! 1. [`Stage::Preparing`]: new groups bootstrap. They have no data and get no messages yet.
//! 2. [`Stage::Moving`]: each group commits its new [`Assignment`] in its own log, then changes its
//!    voters and moves its buckets.
//! 3. [`Stage::Settled`]: replicas, groups and agents that are no longer needed are deleted.

mod absence;
mod adoption;
mod chain;
mod change;
mod codec;
mod outline;
mod placement;
mod register;
mod steps;

pub(crate) use chain::{Chain, Servers};
pub use outline::Placement;
pub(crate) use register::{
    REPLACEMENT, Register, VERSION_QUERY, put, register_disk, reported_version,
};
pub(crate) use steps::{Sizes, amount, servers};

use crate::codec::Write;
use crate::composition::{AgentSpec, Composition};
use crate::keys::{BUCKETS, GroupId, hash};
use crate::settings::{Assignment, Settings, Target};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;
use placement::{first_table_spec, place_replicas};

/// The name and type name of the metadata agent, which replicates the table. The dot makes it
/// invalid as the name of any other agent.
pub(crate) const TABLE: &str = ".table";

/// One version of a grid's metadata: its agents, their configuration, and the placement of their
/// replicas and buckets. Each stage of a reconfiguration creates a new version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Table {
    /// The version number. Version 0 comes from a server's own file, and is not committed.
    pub(crate) version: u64,
    pub(crate) stage: Stage,
    /// The version that completed the last reconfiguration.
    pub(crate) settled: u64,
    /// The desired agents during [`Stage::Preparing`]; empty otherwise.
    goal: Vec<AgentSpec>,
    /// The zone (failure domain) of every server that the grid has ever had, or
    /// [`REMOVED`](crate::composition::REMOVED).
    pub(crate) zones: Vec<String>,
    pub(crate) agents: Vec<TableEntry>,
    /// The ids of the removed agents. Messages to them are acknowledged and dropped.
    pub(crate) removed: BTreeSet<u64>,
    /// The servers that the running reconfiguration does not wait for, each with its disk id.
    pub(crate) absent: BTreeMap<u32, u64>,
}

/// The stage of a reconfiguration: new groups bootstrap, then voters and buckets move.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Stage {
    #[default]
    Settled,
    Preparing,
    Moving,
}

/// An agent in the table.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct TableEntry {
    /// The agent's id, which differs from that of any removed agent with the same name.
    pub(crate) id: u64,
    pub(crate) spec: AgentSpec,
    /// The agent's earlier types, oldest first.
    pub(crate) former: Vec<String>,
    /// Whether the running reconfiguration changes the agent's type.
    pub(crate) is_upgrading: bool,
    /// Whether the running reconfiguration removes the agent.
    is_leaving: bool,
    /// The shard that held each bucket after the last completed reconfiguration.
    pub(crate) homes: Vec<u16>,
    /// The shard that should have each bucket. Empty unless buckets move.
    pub(crate) owners: Vec<u16>,
    /// The agent's replica groups, by shard.
    pub(crate) groups: Vec<Group>,
}

/// The replicas of one shard, or of an unsharded agent, which share a log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Group {
    pub(crate) id: GroupId,
    /// The table version in which the group's settings or assignment last changed.
    pub(crate) version: u64,
    /// The buckets that the group held when it was created.
    pub(crate) buckets: Range<u16>,
    /// Every server that has ever had a replica. The index is the replica id, and replica 0
    /// campaigns first.
    pub(crate) replicas: Vec<ReplicaHost>,
    /// How many of the first `replicas` bootstrap the log. It becomes 0 once voters or buckets may
    /// have changed: an empty replica must then get its state from a peer.
    pub(crate) initial_voters: u32,
    /// The servers that should vote.
    pub(crate) voters: Vec<u32>,
    /// The servers that have been voters in every version since the last completed reconfiguration.
    pub(crate) steady: Vec<u32>,
    /// Whether the group is only prepared for a reconfiguration, and has no data yet.
    pub(crate) is_spare: bool,
    /// Whether [`Stage::Preparing`] waits for this group to bootstrap.
    must_begin: bool,
    /// Whether [`Stage::Moving`] waits for this group to carry out its assignment.
    pub(crate) is_changing: bool,
    /// The current members, with chain replication. Other groups keep their membership in their own
    /// log.
    pub(crate) chain: Option<Chain>,
}

/// A server that has, or once had, a replica of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ReplicaHost {
    pub(crate) server: u32,
    /// The table version that gave the server its replica, or `None` if the replica was deleted. A
    /// recreated replica counts as a different voter, because it has forgotten its promises.
    pub(crate) since: Option<u64>,
}

impl Group {
    /// Creates a group of an agent, in a version of the table.
    fn new(
        (agent, spec): (u64, &AgentSpec),
        shard: usize,
        voters: Vec<u32>,
        buckets: Range<u16>,
        version: u64,
    ) -> Self {
        // Servers whose files differ in any of these values must compute different group ids.
        let mut identity = Vec::new();
        let first = buckets.start.into();
        let end = buckets.end.into();
        let numbers = [agent, shard as u64, first, end, version].into_iter();
        let numbers = numbers.chain(voters.iter().map(|id| u64::from(*id)));
        numbers.for_each(|number| identity.number(number));
        let since = Some(version);
        Self {
            id: hash(&identity),
            version,
            buckets,
            replicas: voters
                .iter()
                .map(|&server| ReplicaHost { server, since })
                .collect(),
            initial_voters: voters.len() as u32,
            steady: voters.clone(),
            voters,
            is_spare: version > 0,
            must_begin: version > 0,
            is_changing: false,
            chain: spec.by_chain.then(Chain::default),
        }
    }

    /// Returns a server's replica id in this group, if it has ever had a replica.
    pub(crate) fn replica_id(&self, server: u32) -> Option<u32> {
        let replica_id = self.replicas.iter().position(|host| host.server == server);
        replica_id.map(|replica_id| replica_id as u32)
    }

    /// Returns the table version since which a server has a replica, if it has one.
    pub(crate) fn since(&self, server: u32) -> Option<u64> {
        self.replicas
            .iter()
            .find(|host| host.server == server)?
            .since
    }

    /// Returns the servers with a replica.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = u32> {
        let taken = self.replicas.iter().filter(|host| host.since.is_some());
        taken.map(|host| host.server)
    }
}

/// Returns the id of an agent that is added in a version of the table.
fn agent_id(spec: &AgentSpec, version: u64) -> u64 {
    let mut identity = Vec::new();
    identity.bytes(spec.name.as_bytes());
    identity.bytes(spec.kind.as_bytes());
    identity.extend([spec.shards.is_some(), spec.durable].map(u8::from));
    identity.number(version);
    identity.extend(spec.by_chain.then_some(1));
    hash(&identity)
}

impl Table {
    /// Returns whether the running reconfiguration has created `group` in place of a lost one.
    pub(crate) fn has_reset(&self, group: &Group) -> bool {
        let is_new = |host: &ReplicaHost| host.since > Some(self.settled);
        group.must_begin && !group.is_spare && group.replicas.iter().all(is_new)
    }

    /// Returns whether another agent of the same name and type was removed, or is being removed.
    /// Only the ids of such agents are kept, so this tries each id that one could have had.
    pub(crate) fn had_namesake(&self, agent: &TableEntry) -> bool {
        let others = self.agents.iter().map(|other| other.id);
        let mut ids: BTreeSet<_> = others.chain(self.removed.iter().copied()).collect();
        ids.remove(&agent.id);
        (0..8).any(|variant| {
            let spec = AgentSpec {
                shards: (variant & 1 != 0).then_some(1),
                durable: variant & 2 != 0,
                by_chain: variant & 4 != 0,
                ..agent.spec.clone()
            };
            (0..self.version).any(|version| ids.contains(&agent_id(&spec, version)))
        })
    }
}

impl TableEntry {
    fn new(spec: &AgentSpec, zones: &[String], version: u64) -> Self {
        let id = agent_id(spec, version);
        let shards = spec.shards.unwrap_or(1) as usize;
        let buckets = spec.shards.map_or(1, |_| usize::from(BUCKETS));
        let mut homes = vec![0; buckets];
        let group = |shard: usize| {
            let [first, end] = [shard, shard + 1].map(|shard| (shard * buckets).div_ceil(shards));
            homes[first..end].fill(shard as u16);
            let voters = place_replicas(zones, spec, shard);
            Group::new((id, spec), shard, voters, first as u16..end as u16, version)
        };
        Self {
            id,
            spec: spec.clone(),
            former: Vec::new(),
            is_upgrading: false,
            is_leaving: false,
            groups: (0..shards).map(group).collect(),
            homes,
            owners: Vec::new(),
        }
    }

    /// Returns whether the agent is still being added, so that it can't receive messages yet.
    pub(crate) fn is_spare(&self) -> bool {
        self.groups.iter().all(|group| group.is_spare)
    }

    /// Returns the voters and buckets that one of this agent's groups should have.
    pub(crate) fn assignment(&self, group: &Group) -> Assignment {
        let voters = group.voters.iter().filter_map(|id| group.replica_id(*id));
        let mut voters: Vec<_> = voters.collect();
        voters.sort_unstable();
        let shards = self.groups.iter().filter(|group| !group.is_spare);
        Assignment {
            version: group.version,
            drops_replicas: group.hosts().count() > voters.len(),
            voters,
            // A replica that is not currently in the chain may fall behind and skip replies.
            steady: match &group.chain {
                Some(chain) => group
                    .steady
                    .iter()
                    .copied()
                    .filter(|id| chain.member(*id).is_some())
                    .collect(),
                None => group.steady.clone(),
            },
            owners: self.owners.clone(),
            shards: if self.owners.is_empty() {
                Vec::new()
            } else {
                shards.map(|group| group.id).collect()
            },
        }
    }
}

impl Table {
    /// Builds version 0 of the table from a valid composition.
    pub(crate) fn of(composition: &Composition, servers: u32) -> Self {
        let mut zones = composition.zones.clone();
        zones.resize(servers as usize, String::new());
        let own = composition
            .has_table
            .then(|| first_table_spec(&composition.agents, &zones));
        let specs = composition.agents.iter().chain(&own);
        Self {
            agents: specs.map(|spec| TableEntry::new(spec, &zones, 0)).collect(),
            zones,
            ..Self::default()
        }
    }

    /// Returns version 1, the first to be committed: this table's agents, placed according to
    /// `zones`.
    pub(crate) fn first(&self, zones: Vec<String>) -> Self {
        let agents = self.agents.iter().map(|agent| {
            if agent.spec.name == TABLE {
                agent.clone()
            } else {
                TableEntry::new(&agent.spec, &zones, 0)
            }
        });
        Self {
            version: 1,
            settled: 1,
            agents: agents.collect(),
            zones,
            ..Self::default()
        }
    }

    /// Returns the table's version number, which increases with each change.
    #[must_use]
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// Returns whether no reconfiguration is in progress.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.stage == Stage::Settled
    }

    /// Returns the agents that the grid will have after any running reconfiguration, without the
    /// metadata agent.
    pub(crate) fn wanted(&self) -> impl Iterator<Item = &AgentSpec> {
        let stays = |agent: &&TableEntry| !agent.is_leaving && self.stage != Stage::Preparing;
        let staying = self.agents.iter().filter(stays).map(|agent| &agent.spec);
        staying.chain(&self.goal).filter(|spec| spec.name != TABLE)
    }

    /// Returns whether applying a file would change the agents. A file without agents leaves them
    /// to the application.
    pub(crate) fn differs_from(&self, file: &Composition) -> bool {
        let is_listed = |spec: &AgentSpec| file.agents.iter().any(|own| own.name == spec.name);
        let is_added = |spec: &&AgentSpec| {
            file.auto_creates_types && spec.is_entity_type() && !is_listed(spec)
        };
        let mut goal = file.clone();
        goal.agents.extend(self.wanted().filter(is_added).cloned());
        let goal = goal.with_implicit_routes();
        let wanted: BTreeMap<_, _> = self.wanted().map(|spec| (&spec.name, spec)).collect();
        !file.agents.is_empty()
            && wanted != goal.agents.iter().map(|spec| (&spec.name, spec)).collect()
    }

    /// Returns the groups that must complete the current stage before the reconfiguration can
    /// advance.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = &Group> {
        // Don't wait for agents that are being removed, so that one without a quorum can be removed
        // too.
        let stays = |agent: &&TableEntry| !agent.is_leaving || self.stage == Stage::Preparing;
        let groups = self
            .agents
            .iter()
            .filter(stays)
            .flat_map(|agent| &agent.groups);
        groups.filter(|group| match self.stage {
            Stage::Settled => false,
            Stage::Preparing => group.must_begin,
            Stage::Moving => group.is_changing,
        })
    }

    /// Returns each agent's type, attributes and resolved routes, in the order of `agents`.
    pub(crate) fn settings(&self) -> Vec<Settings> {
        let by_name: BTreeMap<_, _> = self
            .agents
            .iter()
            .map(|agent| (&*agent.spec.name, agent))
            .collect();
        let target = |text: &String| {
            let (name, port) = text.split_once('.').unwrap_or((text, ""));
            let agent = by_name.get(name)?;
            Some(Target {
                agent: agent.id,
                port: port.into(),
                kind: agent.spec.kind.as_str().into(),
                is_sharded: agent.spec.shards.is_some(),
            })
        };
        let settings = |TableEntry { spec, .. }: &TableEntry| {
            let attributes = spec
                .attributes
                .iter()
                .map(|(name, value)| (name.as_str().into(), value.as_str().into()));
            let routes = spec
                .routes
                .iter()
                .map(|(name, to)| (name.as_str().into(), to.iter().filter_map(target).collect()));
            Settings {
                kind: spec.kind.as_str().into(),
                attributes: attributes.collect(),
                routes: routes.collect(),
            }
        };
        self.agents.iter().map(settings).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_need_not_list_the_types_that_an_application_added() {
        let store = || AgentSpec::new("store", "kv");
        let cart = || AgentSpec::entity_type("Cart");
        let order = || AgentSpec::entity_type("Order");
        let file = |agents: &[AgentSpec], auto_creates_types| {
            let file = Composition {
                types: [crate::entity_type()].into(),
                agents: agents.into(),
                auto_creates_types,
                ..Composition::default()
            };
            file.with_implicit_routes()
        };
        let table = Table::of(&file(&[store(), cart(), order()], false), 3);
        let sharded = AgentSpec {
            shards: Some(7),
            ..cart()
        };
        for adds in [false, true] {
            let differs = |agents: &[AgentSpec]| table.differs_from(&file(agents, adds));
            assert!(!differs(&[]));
            assert!(!differs(&[order(), cart(), store()]));
            assert_eq!(differs(&[store()]), !adds);
            assert_eq!(differs(&[store(), cart()]), !adds);
            assert!(differs(&[cart(), order()]));
            assert!(differs(&[store(), sharded.clone()]));
            assert!(differs(&[store(), AgentSpec::entity_type("Invoice")]));
        }
    }
}
