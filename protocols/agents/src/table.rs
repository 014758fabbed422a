//! The table of a grid: its agents, their groups of replicas, and where these and their buckets are or
//! should be.
//!
//! A change is three versions of the table, each decided once enough replicas have stored that they are
//! done with the one before. A version says what should be, never what to do next, so whoever leads a
//! group after a crash goes on, and another change can replace one that is unfinished.
//!
//! 1. [`Stage::Preparing`]: new groups begin. They have nothing yet, and nobody sends to them.
//! 2. [`Stage::Moving`]: each group decides its new [`Orders`] in its own log, and carries them out.
//! 3. [`Stage::Settled`]: replicas, groups and agents that are no longer wanted are deleted.

mod chain;
mod change;
mod codec;
mod outline;
mod register;
mod steps;

pub(crate) use chain::{Chain, Servers};
pub use outline::Placement;
pub(crate) use register::{REPLACEMENT, Register, put, register_disk};
pub(crate) use steps::servers;

use crate::codec::Write;
use crate::composition::{AgentSpec, Composition};
use crate::keys::{BUCKETS, GroupId, hash};
use crate::settings::{Assignment, Settings, Target};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;

/// The name and the type of the agent that decides the versions of the table. No other can have it.
pub(crate) const TABLE: &str = ".table";
/// How many replicas that agent has, if there are so many zones.
const VOTERS: usize = 3;

/// One version of the table of a grid's agents.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Table {
    /// 0 for what a server's own file says.
    pub(crate) version: u64,
    pub(crate) stage: Stage,
    /// The last version that was settled.
    pub(crate) settled: u64,
    /// The agents that are being prepared for.
    goal: Vec<AgentSpec>,
    pub(crate) zones: Vec<String>,
    pub(crate) agents: Vec<TableEntry>,
    /// The agents that were removed, for whom nothing need be kept, and the groups that were reset.
    pub(crate) removed: BTreeSet<u64>,
}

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
    /// Differs from that of an earlier agent with its name.
    pub(crate) id: u64,
    pub(crate) spec: AgentSpec,
    /// The types that it had before, the latest last.
    pub(crate) former: Vec<String>,
    /// Whether the unfinished change gives it another type.
    pub(crate) is_upgrading: bool,
    /// Whether the unfinished change removes it.
    is_leaving: bool,
    /// The shard that had each bucket in the last settled version.
    pub(crate) homes: Vec<u16>,
    /// The shard that should have each bucket. Empty unless buckets move.
    pub(crate) owners: Vec<u16>,
    /// By shard.
    pub(crate) groups: Vec<Group>,
}

/// A group of replicas: one agent, or one shard of it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Group {
    pub(crate) id: GroupId,
    /// The version of the table in which its settings or orders last changed.
    pub(crate) version: u64,
    /// The buckets that it began with.
    pub(crate) buckets: Range<u16>,
    /// Every server that ever had a replica. In the group each is known by its index here, and the first
    /// one leads if it can.
    pub(crate) replicas: Vec<ReplicaHost>,
    /// How many of the first seats begin its log. 0 once its voters or buckets may have changed: a replica
    /// without a state must then get one from the others.
    pub(crate) initial_voters: u32,
    /// The servers that should vote.
    pub(crate) voters: Vec<u32>,
    /// Those of them that did in every version since the last settled one.
    pub(crate) steady: Vec<u32>,
    /// Whether it is only prepared, and has nothing.
    pub(crate) is_spare: bool,
    /// Whether [`Stage::Preparing`] waits until it has begun.
    must_begin: bool,
    /// Whether [`Stage::Moving`] waits until it has carried out its orders.
    pub(crate) is_changing: bool,
    /// Who votes, if its agent is replicated by a chain. Otherwise the group's log says that.
    pub(crate) chain: Option<Chain>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ReplicaHost {
    pub(crate) server: u32,
    /// The version since which the server has a replica, if it has. One that gets a replica again is
    /// another voter, since it has forgotten its promises.
    pub(crate) since: Option<u64>,
}

/// Returns the servers with replicas of a group: in as many zones as possible, and otherwise those with
/// the highest hashes. So another agent in the file moves none, and another server few.
fn place_replicas(zones: &[String], spec: &AgentSpec, shard: usize) -> Vec<u32> {
    let score = |server: u32| {
        let mut bytes = spec.name.clone().into_bytes();
        bytes.extend((shard as u32).to_le_bytes());
        bytes.extend(server.to_le_bytes());
        hash(&bytes)
    };
    let may = (0..zones.len() as u32).filter(|id| spec.may_use(*id));
    let mut ranked: Vec<_> = may.map(|id| (score(id), id)).collect();
    ranked.sort_unstable_by(|a, b| b.cmp(a));
    one_per_zone(zones, ranked.into_iter().map(|(_, id)| id))
        .take(spec.voters as usize)
        .collect()
}

/// Returns the first of these servers in each zone.
fn one_per_zone(zones: &[String], servers: impl Iterator<Item = u32>) -> impl Iterator<Item = u32> {
    let mut seen = BTreeSet::new();
    servers.filter(move |id| zones[*id as usize].is_empty() || seen.insert(&zones[*id as usize]))
}

/// Returns the agent of the table itself. It is on the first servers that other agents may use, so that
/// it leaves a server which all of them leave.
fn own_spec(agents: &[AgentSpec], zones: &[String]) -> AgentSpec {
    let mut servers: Vec<_> = (0..zones.len() as u32).collect();
    servers.sort_by_cached_key(|id| !agents.iter().any(|agent| agent.may_use(*id)));
    let servers: BTreeSet<_> = one_per_zone(zones, servers.into_iter())
        .take(VOTERS)
        .collect();
    AgentSpec {
        voters: servers.len() as u32,
        servers,
        ..AgentSpec::new(TABLE, TABLE)
    }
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
        // Servers whose files differ in any of this must not take their groups for one.
        let mut identity = Vec::new();
        let (first, end) = (buckets.start.into(), buckets.end.into());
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

    /// Returns the index by which the group knows a server.
    pub(crate) fn replica_id(&self, server: u32) -> Option<u32> {
        let replica_id = self.replicas.iter().position(|host| host.server == server);
        replica_id.map(|replica_id| replica_id as u32)
    }

    /// Returns the version since which a server has a replica, if it has one.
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

impl TableEntry {
    fn new(spec: &AgentSpec, zones: &[String], version: u64) -> Self {
        let mut identity = Vec::new();
        identity.bytes(spec.name.as_bytes());
        identity.bytes(spec.kind.as_bytes());
        identity.extend([spec.shards.is_some(), spec.durable].map(u8::from));
        identity.number(version);
        identity.extend(spec.by_chain.then_some(1));
        let id = hash(&identity);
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

    /// Returns whether it is only prepared, so that nobody can send to it.
    pub(crate) fn is_spare(&self) -> bool {
        self.groups.iter().all(|group| group.is_spare)
    }

    /// Returns what one of its groups should be like.
    pub(crate) fn assignment(&self, group: &Group) -> Assignment {
        let voters = group.voters.iter().filter_map(|id| group.replica_id(*id));
        let mut voters: Vec<_> = voters.collect();
        voters.sort_unstable();
        let shards = self.groups.iter().filter(|group| !group.is_spare);
        Assignment {
            version: group.version,
            drops_replicas: group.hosts().count() > voters.len(),
            voters,
            // Outside of a chain a replica may fall behind and skip answers.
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
    /// Returns what a file without mistakes says.
    pub(crate) fn of(composition: &Composition, servers: u32) -> Self {
        let mut zones = composition.zones.clone();
        zones.resize(servers as usize, String::new());
        let own = composition
            .has_table
            .then(|| own_spec(&composition.agents, &zones));
        let specs = composition.agents.iter().chain(&own);
        Self {
            agents: specs.map(|spec| TableEntry::new(spec, &zones, 0)).collect(),
            zones,
            ..Self::default()
        }
    }

    /// Returns the first version that is decided: that of this file, for servers in these zones.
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

    /// Returns its number. Those of later versions are higher.
    #[must_use]
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// Returns whether no change is unfinished.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.stage == Stage::Settled
    }

    /// Returns the agents that the grid has once no change is unfinished.
    pub(crate) fn wanted(&self) -> impl Iterator<Item = &AgentSpec> {
        let stays = |agent: &&TableEntry| !agent.is_leaving && self.stage != Stage::Preparing;
        let table_entry = self.agents.iter().filter(stays).map(|agent| &agent.spec);
        table_entry
            .chain(&self.goal)
            .filter(|spec| spec.name != TABLE)
    }

    /// Returns the groups for which the next version waits.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = &Group> {
        // An agent that can't decide anything any more can still be removed.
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

    /// Returns what each agent notices of the table.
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
