//! The configuration of a grid's agents, and its validation.

use crate::agent_type::AgentType;
use crate::keys::BUCKETS;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use chatroom_core::units::{EXPECTED_SIZE, parse_size};
use core::fmt;

/// The maximum number of agents.
pub const MAX_AGENTS: usize = 1 << 16;
/// The most shards of a grid with a table, counting an agent without `shards` as one. Even an empty
/// replica takes about 16 kB of memory, and has to be created and stored before a server is ready.
const MAX_SHARDS: u64 = 1 << 14;
/// The fewest voters that survive the loss of a server. More would slow every commit down.
pub const DEFAULT_VOTERS: u32 = 3;
/// The maximum length of names in bytes.
const MAX_NAME: usize = 63;
/// Stands for the zone of a server that was removed from the grid. No real zone has this name.
pub(crate) const REMOVED: &str = "\0removed";

/// The configuration of the agents of a grid: their types, routes, replicas and shards. All servers
/// start with the same one, apart from `own_zone`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Composition {
    /// The agent types that the program knows.
    pub types: Vec<AgentType>,
    /// The agents. A client that selects none by name talks to the first.
    pub agents: Vec<AgentSpec>,
    /// The failure domain of each server, by server id. A server without one counts as its own
    /// domain.
    pub zones: Vec<String>,
    /// This server's failure domain as its environment reports it, or an empty string. It is used
    /// if `zones` has none for this server.
    pub own_zone: String,
    /// Whether the agents can be reconfigured while the grid runs. If so, `agents` is only the
    /// first version of the replicated [`Table`](crate::Table), and a server with a disk runs no
    /// agent until that version is committed.
    pub has_table: bool,
    /// Whether an application may add entity types to the table that `agents` does not list.
    pub auto_creates_types: bool,
}

/// The configuration of one agent.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AgentSpec {
    /// The agent's name, which also identifies its stored state.
    pub name: String,
    /// The name of the agent's [type](AgentType).
    pub kind: String,
    /// The configuration values that the agent reads with
    /// [`Turn::attribute`](crate::Turn::attribute).
    pub attributes: BTreeMap<String, String>,
    /// The receivers of each of the agent's routes, each written as `AGENT` or `AGENT.PORT`.
    /// `AGENT` is the receiver's name, and `PORT` is a label by which the receiver tells its inputs
    /// apart.
    pub routes: BTreeMap<String, Vec<String>>,
    /// The number of replicas of the agent, or of each shard. Unless they form a chain, a majority
    /// of them must be up.
    pub voters: u32,
    /// The number of shards, each a replica group with part of the keys. `None` if not sharded.
    pub shards: Option<u32>,
    /// The commands, by first word, that the operator gives up in order to shard the agent. The set
    /// must have every command that spans all keys, except for the built-in store's `scan`, which
    /// the server answers by asking all shards.
    pub without: BTreeSet<String>,
    /// The ids of the servers that may host replicas. An empty set allows all servers.
    pub servers: BTreeSet<u32>,
    /// Whether any replica may answer read-only messages from its own state. Such a read can be
    /// stale, but is never older than an earlier reply to the same client from the same server.
    pub local_reads: bool,
    /// Whether the state is stored on disk. If not, it is lost when so many replicas exit that no
    /// majority has it.
    pub durable: bool,
    /// Whether to use chain replication instead of majority quorums. A chain stores each write on
    /// all its replicas. Failed replicas are removed from it, so it can continue with only one.
    pub by_chain: bool,
}

impl AgentSpec {
    /// Creates the configuration of a durable, unsharded agent with one replica.
    #[must_use]
    pub fn new(name: &str, kind: &str) -> Self {
        Self {
            name: name.into(),
            kind: kind.into(),
            attributes: BTreeMap::new(),
            routes: BTreeMap::new(),
            voters: 1,
            shards: None,
            without: BTreeSet::new(),
            servers: BTreeSet::new(),
            local_reads: false,
            durable: true,
            by_chain: false,
        }
    }

    pub(crate) fn may_use(&self, server: u32) -> bool {
        self.servers.is_empty() || self.servers.contains(&server)
    }
}

/// A validation error in a [`Composition`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mistake {
    /// The name of the agent, or an empty string if the error concerns no single agent.
    pub agent: String,
    /// The setting, as in `routes.stock`.
    pub setting: String,
    /// The setting's value, or an empty string if it is missing.
    pub value: String,
    /// What is wrong, and what was expected.
    pub problem: String,
}

impl fmt::Display for Mistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            agent,
            setting,
            value,
            problem,
        } = self;
        if value.is_empty() {
            write!(f, "agent.{agent}: {setting}: {problem}")
        } else {
            write!(f, "agent.{agent}: {setting} = {value}: {problem}")
        }
    }
}

/// Collects the mistakes of one agent.
struct Check<'a> {
    agent: &'a str,
    found: Vec<Mistake>,
}

impl Check<'_> {
    fn add(&mut self, setting: impl Into<String>, value: impl ToString, problem: String) {
        self.found.push(Mistake {
            agent: self.agent.into(),
            setting: setting.into(),
            value: value.to_string(),
            problem,
        });
    }

    /// Reports a mistake unless `name` is among the `known` names, and suggests a similar one.
    /// `what` says what is named, such as `route`.
    fn name(
        &mut self,
        setting: impl Into<String>,
        value: impl ToString,
        name: &str,
        what: &str,
        known: &BTreeSet<&str>,
    ) {
        if known.contains(name) {
            return;
        }
        let near = known.iter().min_by_key(|known| distance(known, name));
        let near = near.filter(|near| distance(near, name) <= 1 + name.len() / 3);
        let hint = match near {
            Some(near) => format!("did you mean {near}?"),
            None if known.is_empty() => "the type declares none".into(),
            None => {
                let names: Vec<_> = known.iter().take(20).copied().collect();
                format!("expected {}", names.join(", "))
            }
        };
        self.add(setting, value, format!("there is no such {what}: {hint}"));
    }
}

/// Returns how many characters must be inserted, removed or replaced to turn one word into another.
fn distance(a: &str, b: &str) -> usize {
    let mut row: Vec<usize> = (0..=b.chars().count()).collect();
    for (i, x) in a.chars().enumerate() {
        let mut diagonal = core::mem::replace(&mut row[0], i + 1);
        for (j, y) in b.chars().enumerate() {
            let replaced = diagonal + usize::from(x != y);
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(diagonal + 1).min(row[j] + 1);
        }
    }
    row.last().copied().unwrap_or_default()
}

impl Composition {
    /// Returns the type with this name.
    pub(crate) fn kind(&self, name: &str) -> Option<&AgentType> {
        self.types.iter().find(|kind| kind.name == name)
    }

    pub(crate) fn is_group(&self, agent: &AgentSpec) -> bool {
        self.kind(&agent.kind).is_some_and(AgentType::is_group)
    }

    /// Returns a copy without the [group agents](AgentType::group), which run as separate services.
    /// The rest is what [`Agents`](crate::Agents) hosts.
    #[must_use]
    pub fn without_groups(&self) -> Self {
        let others = self.agents.iter().filter(|agent| !self.is_group(agent));
        Self {
            agents: others.cloned().collect(),
            ..self.clone()
        }
    }

    /// Connects all agents whose types ask for implicit routes. Each route has the receiver's name, and
    /// does not replace a configured route of that name.
    pub(crate) fn with_implicit_routes(mut self) -> Self {
        let connected = self.agents.iter().filter(|agent| {
            self.kind(&agent.kind)
                .is_some_and(|kind| kind.is_entity_type())
        });
        let names: BTreeSet<_> = connected.map(|agent| agent.name.clone()).collect();
        for agent in self
            .agents
            .iter_mut()
            .filter(|agent| names.contains(&agent.name))
        {
            for name in &names {
                agent
                    .routes
                    .entry(name.clone())
                    .or_insert_with(|| [name.clone()].into());
            }
        }
        self
    }

    /// Marks a server as removed from the grid, so that it gets no replicas. Its id stays taken,
    /// and the mark replaces its entry in `zones`.
    pub fn remove_server(&mut self, server: u32) {
        let count = self.zones.len().max(server as usize + 1);
        self.zones.resize(count, String::new());
        self.zones[server as usize] = REMOVED.into();
    }

    pub(crate) fn is_removed(&self, server: u32) -> bool {
        self.zones
            .get(server as usize)
            .is_some_and(|zone| zone == REMOVED)
    }

    /// Returns the number of voters for an agent whose file names none: [`DEFAULT_VOTERS`], or one
    /// on each server that it may use if those are fewer. `zones` must list every server.
    #[must_use]
    pub fn default_voters(&self, agent: &AgentSpec) -> u32 {
        if self.is_group(agent) {
            // It replicates in its own way.
            return 1;
        }
        let servers = 0..self.zones.len() as u32;
        let usable = servers.filter(|id| agent.may_use(*id) && !self.is_removed(*id));
        (usable.count() as u32).clamp(1, DEFAULT_VOTERS)
    }

    /// Checks the total number of shards. This is not one of the [`mistakes`](Self::mistakes),
    /// because a grid that already has more must still restart.
    ///
    /// # Errors
    /// There are too many shards.
    #[doc(hidden)]
    pub fn check_shard_count(&self) -> Result<(), String> {
        let shards = self.agents.iter().map(|agent| agent.shards.unwrap_or(1));
        // An agent with an impossible number is reported as a mistake of its own.
        let count: u64 = shards
            .map(|shards| u64::from(shards.min(BUCKETS.into())))
            .sum();
        if count > MAX_SHARDS {
            return Err(format!(
                "the grid would have {count} shards in all: expected at most {MAX_SHARDS}"
            ));
        }
        Ok(())
    }

    /// Validates the composition for a grid of `servers` servers, and returns all errors.
    #[must_use]
    pub fn mistakes(&self, servers: u32) -> Vec<Mistake> {
        // No route leads to a group agent.
        let reached = self.agents.iter().filter(|agent| !self.is_group(agent));
        let names: BTreeSet<_> = reached.map(|agent| &*agent.name).collect();
        let members: BTreeSet<_> = (0..servers).filter(|id| !self.is_removed(*id)).collect();
        let mut seen = BTreeSet::new();
        let mut found = Vec::new();
        for agent in &self.agents {
            let mut check = Check {
                agent: &agent.name,
                found: Vec::new(),
            };
            let is_name = |c: char| c.is_alphanumeric() || "-_".contains(c);
            if !(1..=MAX_NAME).contains(&agent.name.len()) || !agent.name.chars().all(is_name) {
                let problem =
                    format!("expected letters, digits, - and _, and at most {MAX_NAME} bytes");
                check.add("name", format!("{:?}", agent.name), problem);
            }
            if !seen.insert(&agent.name) {
                let problem = "another agent has this name".into();
                check.add("name", format!("{:?}", agent.name), problem);
            }
            self.check_wiring(&mut check, agent, &names);
            if agent.by_chain && !(agent.durable && self.has_table) {
                let problem = "a chain needs stored replicas and a table: expected \"paxos\"";
                check.add("by", "\"chain\"", problem.into());
            }
            check_replicas(&mut check, agent, servers, &members);
            found.append(&mut check.found);
        }
        if self.agents.len() > MAX_AGENTS {
            found.push(Mistake {
                agent: String::new(),
                setting: "agents".into(),
                value: self.agents.len().to_string(),
                problem: format!("expected at most {MAX_AGENTS}"),
            });
        }
        found
    }

    /// Checks that the agent's type exists, and that its attributes, routes, sharding and local
    /// reads suit that type.
    fn check_wiring(&self, check: &mut Check<'_>, agent: &AgentSpec, names: &BTreeSet<&str>) {
        let Some(kind) = self.kind(&agent.kind) else {
            let types = self.types.iter().map(|kind| kind.name).collect();
            let value = format!("{:?}", agent.kind);
            return check.name("type", value, &agent.kind, "type", &types);
        };
        if kind.is_group() {
            let mut plain = AgentSpec::new(&agent.name, &agent.kind);
            plain.servers.clone_from(&agent.servers);
            if *agent != plain || !agent.name.is_ascii() {
                let problem = "a group agent replicates in its own way: expected a name in ASCII, and no other setting than servers";
                check.add("type", format!("{:?}", agent.kind), problem.into());
            }
            return;
        }
        let attributes = kind.attributes.iter().copied().collect();
        for (name, value) in &agent.attributes {
            let setting = format!("attrs.{name}");
            let value = format!("{value:?}");
            check.name(setting, value, name, "attribute", &attributes);
        }
        // The attributes of a type with a quota are sizes, unless its extension says otherwise.
        for name in kind.attributes.iter().filter(|_| kind.has_quota()) {
            let Some(value) = agent.attributes.get(*name) else {
                continue;
            };
            let checked = kind
                .extension()
                .and_then(|extension| extension.check_attribute(name, value));
            let is_size = || parse_size(value).is_some_and(|bytes| bytes > 0);
            let (is_valid, expected) = checked.unwrap_or_else(|| (is_size(), EXPECTED_SIZE));
            if !is_valid {
                check.add(
                    format!("attrs.{name}"),
                    format!("{value:?}"),
                    expected.into(),
                );
            }
        }
        let routes: BTreeSet<_> = kind.routes.iter().copied().collect();
        for (route, targets) in &agent.routes {
            let setting = || format!("routes.{route}");
            if !routes.contains("*") {
                check.name(setting(), shown(targets), route, "route", &routes);
            }
            for target in targets {
                let name = target.split('.').next().unwrap_or_default();
                // Entity types may have a hundred thousand routes, so only a wrong one is described.
                if !names.contains(name) {
                    check.name(setting(), format!("{target:?}"), name, "agent", names);
                }
            }
        }
        for route in kind.routes.iter().filter(|route| **route != "*") {
            if !agent.routes.contains_key(*route) {
                let problem = format!(
                    "missing: agents of the type {} send to it, so expected the name of an agent",
                    kind.name
                );
                check.add(format!("routes.{route}"), "", problem);
            }
        }
        let first = |message: &'static str| message.split(' ').next().unwrap_or_default();
        let unsharded: BTreeSet<_> = kind.unsharded().map(first).collect();
        for word in &agent.without {
            let value = format!("{word:?}");
            check.name("without", value, word, "message for all keys", &unsharded);
        }
        // The server answers a store's `scan` by asking all shards.
        let refused = unsharded
            .iter()
            .filter(|word| !kind.is_store() && !agent.without.contains(**word));
        let refused: Vec<_> = refused.copied().collect();
        match agent.shards {
            Some(shards) if !refused.is_empty() => {
                let words = refused.join("\", \"");
                let problem = format!(
                    "no shard can answer \"{words}\", which concerns all keys: write without = \
                     [\"{words}\"] to do without it, or remove shards"
                );
                check.add("shards", shards, problem);
            }
            Some(shards) => {
                if let Some(extension) = kind.extension()
                    && let Err(problem) = extension.check_shards(shards)
                {
                    check.add("shards", shards, problem);
                }
            }
            None if !agent.without.is_empty() => {
                let problem = "only an agent with shards does without messages".into();
                check.add("without", shown(&agent.without), problem);
            }
            None => {}
        }
        if agent.local_reads
            && !kind
                .messages
                .iter()
                .any(|message| kind.is_read(&agent.name, message.as_bytes()))
        {
            let problem = format!(
                "each message of the type {} may change the state",
                kind.name
            );
            check.add("reads", "\"local\"", problem);
        }
    }
}

/// Formats names as a TOML string or array, as they appear in the grid's file.
fn shown<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let names: Vec<_> = names.into_iter().map(|name| format!("{name:?}")).collect();
    match &*names {
        [name] => name.clone(),
        names => format!("[{}]", names.join(", ")),
    }
}

/// Checks the numbers of shards and voters. `members` are those of the grid's `servers` that have
/// not been removed.
fn check_replicas(check: &mut Check<'_>, agent: &AgentSpec, servers: u32, members: &BTreeSet<u32>) {
    let shards = agent.shards.unwrap_or(1);
    if shards == 0 || shards > BUCKETS.into() {
        check.add("shards", shards, format!("expected 1 to {BUCKETS}"));
    }
    if let Some(server) = agent.servers.iter().find(|id| **id >= servers) {
        let problem = format!("there is no such server: expected 0 to {}", servers - 1);
        check.add("servers", server, problem);
    }
    let may = if agent.servers.is_empty() {
        members.len()
    } else {
        agent.servers.intersection(members).count()
    };
    let problem = if agent.voters == 0 {
        "expected at least 1".into()
    } else if agent.voters as usize > may {
        format!("only {may} servers may have a replica")
    } else {
        return;
    };
    check.add("voters", agent.voters, problem);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types;

    #[test]
    fn mistakes_name_the_setting_and_what_was_expected() {
        type Change = fn(&mut AgentSpec);
        let cases: [(Change, &str); 10] = [
            (|_| {}, ""),
            (
                |agent| agent.kind = "lock".into(),
                "agent.a: type = \"lock\": there is no such type: did you mean locks?",
            ),
            (
                |agent| drop(agent.attributes.insert("colour".into(), "red".into())),
                "agent.a: attrs.colour = \"red\": there is no such attribute: expected quota",
            ),
            (
                |agent| drop(agent.routes.insert("stock".into(), ["b".into()].into())),
                "agent.a: routes.stock = \"b\": there is no such route: the type declares none",
            ),
            (
                |agent| agent.without = ["scan".into()].into(),
                "agent.a: without = \"scan\": only an agent with shards does without messages",
            ),
            (
                |agent| (agent.kind, agent.local_reads) = ("locks".into(), true),
                "agent.a: reads = \"local\": each message of the type locks may change the state",
            ),
            (
                |agent| agent.voters = 0,
                "agent.a: voters = 0: expected at least 1",
            ),
            (|agent| agent.voters = 3, ""),
            (
                |agent| agent.voters = 4,
                "agent.a: voters = 4: only 3 servers may have a replica",
            ),
            (
                |agent| agent.servers = [0, 3].into(),
                "agent.a: servers = 3: there is no such server: expected 0 to 2",
            ),
        ];
        for (change, expected) in cases {
            let mut agent = AgentSpec::new("a", "kv");
            change(&mut agent);
            let composition = Composition {
                types: types(),
                agents: [agent, AgentSpec::new("b", "locks")].into(),
                zones: ["east", "east", "west"].map(String::from).into(),
                ..Composition::default()
            };
            let found = composition.mistakes(3);
            let found: Vec<_> = found.iter().map(ToString::to_string).collect();
            assert_eq!(found.join("\n"), expected);
        }
    }
}
