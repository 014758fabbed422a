//! The administrative `@grid` commands, which inspect and reconfigure the agents.
//!
//! A group is lost if too few of its voters still have their disks.

use super::groups::Groups;
use super::losses::Losses;
use super::membership::{add_zones, check_servers};
use super::peers::Peers;
use super::progress::MAX_NAMED;
use crate::composition::{AgentSpec, Composition};

use crate::spec_text::{escape, unescape};
use crate::table::Table;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use chatroom_core::{ErrorCode, MAX_SERVERS};

/// The maximum size in bytes of the lines that describe a change, and of the encoded table.
pub(super) const MAX_TABLE: usize = 4 << 20;
/// The prefix of the `@grid want` item that restarts an agent's lost groups with an empty state.
const RESET: &str = "reset ";
/// The `@grid want` item that asks `plan` for steps that a program can read.
pub(super) const TYPED_STEPS: &str = "typed-steps";
/// The most entity types after a change. Each has a route to each, so the work of a plan grows with
/// the square of their number. Even with the shortest names, few more would fit into [`MAX_TABLE`].
const MAX_ENTITY_TYPES: usize = 400;
/// The most voters of an entity type that no file describes. Every change gives them to such types
/// anew, so a smaller number would take replicas away from running grids.
const MAX_AUTOMATIC_VOTERS: usize = 5;

/// An administrative command. Except for `want` and `trace`, its reply is one line, whose parts are
/// separated by tabs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order<'a> {
    /// `@grid want ITEM`: adds one of the items `servers COUNT`, `remove SERVER`,
    /// `zone SERVER NAME`, `agent SETTINGS` or `reset AGENT` to this connection's desired
    /// configuration, which the next `plan` or `apply` consumes. `COUNT` is the number of servers,
    /// by default that in this server's configuration file. `SERVER` is a server's id, and
    /// `SETTINGS` is an agent's name and settings, as in `stock type=kv voters=3`. Has no reply.
    ///
    /// The item `keep-types` wants all entity types that the grid has, after which `add-type NAME`
    /// and `delete-type NAME` make exceptions. Those without an `agent` item get default settings.
    /// The item `keep-voters` leaves every agent that the grid has with its number of voters, and
    /// `keep-voters NAME` does so for one agent.
    Want(&'a str),
    /// `@grid plan`: replies `plan VERSION`, then the steps that lead from that table version to
    /// the desired configuration. Changes nothing. After `@grid want typed-steps`, each step has
    /// three parts: its kind (`add-entity-type`, `finish`, `delete`, or another word), what it does,
    /// and the rest of its description, which changes with the size of the state.
    Plan,
    /// `@grid apply [VERSION]`: starts the change to the desired configuration. Replies
    /// `applied VERSION`, or `outdated` if the table's version has changed meanwhile.
    Apply(Option<u64>),
    /// `@grid show`: replies `table VERSION SETTLED`, then the groups that a running
    /// reconfiguration waits for. `SETTLED` is the table version that completed the last
    /// reconfiguration.
    Show,
    /// `@grid trace`: sends the table, and then streams the server's events, all as [trace
    /// lines](crate::Traced). These may overtake replies to earlier requests.
    Trace,
    /// `@grid clock`: replies at once with a [trace line](crate::Traced) that has only the server's
    /// time.
    Clock,
}

impl<'a> Order<'a> {
    pub(super) fn parse(line: &'a str) -> Result<Self, String> {
        let order = match line.split_once(' ').unwrap_or((line, "")) {
            ("want", what) => Some(Self::Want(what)),
            ("plan", "") => Some(Self::Plan),
            ("apply", "") => Some(Self::Apply(None)),
            ("apply", version) => version
                .parse()
                .ok()
                .map(|version| Self::Apply(Some(version))),
            ("show", "") => Some(Self::Show),
            ("trace", "") => Some(Self::Trace),
            ("clock", "") => Some(Self::Clock),
            _ => None,
        };
        order.ok_or_else(|| {
            let line = crate::agent::echo(line.as_bytes());
            format!("@grid {line}: expected want WHAT, plan, apply VERSION, show, trace or clock")
        })
    }
}

impl Composition {
    /// Returns the [`@grid want`](Order::Want) lines that describe this composition's zones and
    /// agents.
    #[must_use]
    pub fn to_orders(&self) -> String {
        let zones = self
            .zones
            .iter()
            .enumerate()
            .filter(|(_, zone)| !zone.is_empty());
        let zones = zones.map(|(id, zone)| {
            if self.is_removed(id as u32) {
                format!("@grid want remove {id}\n")
            } else {
                format!("@grid want zone {id} {}\n", escape(zone))
            }
        });
        let agents = self
            .agents
            .iter()
            .map(|agent| format!("@grid want agent {agent}\n"));
        zones.chain(agents).collect()
    }

    /// Adds an entity type with default settings for each of `names` that no agent has.
    fn add_entity_types(&mut self, mut names: Vec<&str>) {
        let mut known: BTreeSet<_> = self.agents.iter().map(|agent| agent.name.clone()).collect();
        names.retain(|name| known.insert(String::from(*name)));
        let servers = (0..self.zones.len() as u32).filter(|id| !self.is_removed(*id));
        let voters = servers.count().min(MAX_AUTOMATIC_VOTERS) as u32;
        self.agents.extend(names.into_iter().map(|name| AgentSpec {
            voters,
            // An agent without `shards` could never be split.
            shards: Some(1),
            ..AgentSpec::entity_type(name)
        }));
    }

    /// Checks the routes among the entity types before any time is spent on creating them.
    ///
    /// # Errors
    /// There are too many entity types, or their names are too long.
    #[doc(hidden)]
    pub fn check_entity_routes(&self) -> Result<(), String> {
        let types = self.agents.iter().filter(|agent| agent.is_entity_type());
        let count = types.clone().count();
        if count > MAX_ENTITY_TYPES {
            return Err(format!(
                "the grid would have {count} entity types: expected at most {MAX_ENTITY_TYPES}"
            ));
        }
        // A route has its receiver's name twice.
        let size = count * types.map(|agent| 2 * agent.name.len()).sum::<usize>();
        if size > MAX_TABLE {
            return Err(format!(
                "the routes among {count} entity types would have over {size} bytes: expected at most {MAX_TABLE}, so use fewer types or shorter names"
            ));
        }
        Ok(())
    }

    /// Applies a `@grid want` item that is about servers. Returns `None` if it is invalid.
    fn set_servers(&mut self, item: &str) -> Option<()> {
        let mut words = item.splitn(3, ' ');
        let what = words.next()?;
        let number = words.next()?.parse::<u32>().ok()?;
        match (what, words.next()) {
            ("servers", None) if (1..=MAX_SERVERS).contains(&number) => {
                self.zones.resize(number as usize, String::new());
            }
            ("remove", None) if (number as usize) < self.zones.len() => self.remove_server(number),
            ("zone", Some(name)) => *self.zones.get_mut(number as usize)? = unescape(name)?,
            _ => return None,
        }
        Some(())
    }
}

/// Checks the configuration that an operator wants against what this server knows of the grid.
pub(super) struct Planner<'a> {
    pub(super) groups: &'a Groups,
    pub(super) peers: &'a Peers,
    pub(super) losses: &'a Losses,
}

impl Planner<'_> {
    /// Parses a client's `@grid want` items into the desired composition.
    fn goal(&self, lines: &str) -> Result<Composition, String> {
        let mut goal = Composition {
            types: self.groups.setup.file.types.clone(),
            zones: alloc::vec![String::new(); self.peers.listed as usize],
            has_table: true,
            ..Composition::default()
        };
        if lines.len() > MAX_TABLE {
            return Err(format!(
                "the description of the agents has more than {MAX_TABLE} bytes"
            ));
        }
        let is_setting = |line: &&str| !line.starts_with(RESET) && *line != TYPED_STEPS;
        // Each has its place, since the first agent is the clients' default.
        let mut entity_types = BTreeMap::new();
        let running = self.groups.directory.table.wanted();
        let running_voters: BTreeMap<_, _> =
            running.map(|spec| (&*spec.name, spec.voters)).collect();
        let mut keeping_voters = BTreeSet::<&str>::new();
        for (number, line) in lines.lines().filter(is_setting).enumerate() {
            if let Some(spec) = line.strip_prefix("agent ") {
                goal.agents.push(spec.parse::<AgentSpec>()?);
            } else if line == "keep-types" {
                let agents = self.groups.directory.table.wanted();
                let present = agents.filter(|agent| agent.is_entity_type());
                for (index, agent) in present.enumerate() {
                    entity_types.entry(&*agent.name).or_insert((number, index));
                }
            } else if line == "keep-voters" {
                keeping_voters.extend(running_voters.keys());
            } else if let Some(name) = line.strip_prefix("keep-voters ") {
                keeping_voters.insert(name);
            } else if let Some(name) = line.strip_prefix("add-type ") {
                entity_types.entry(name).or_insert((number, 0));
            } else if let Some(name) = line.strip_prefix("delete-type ") {
                entity_types.remove(name);
            } else if goal.set_servers(line).is_none() {
                let line = crate::agent::echo(line.as_bytes());
                let last = goal.zones.len() - 1;
                return Err(format!(
                    "{line}: expected agent SETTINGS, reset AGENT, servers COUNT up to {MAX_SERVERS}, or \
                     remove SERVER or zone SERVER NAME for a server up to {last}"
                ));
            }
        }
        let mut names: Vec<_> = entity_types.keys().copied().collect();
        names.sort_by_key(|name| entity_types[name]);
        goal.add_entity_types(names);
        for agent in &mut goal.agents {
            if keeping_voters.contains(&*agent.name) {
                agent.voters = *running_voters.get(&*agent.name).unwrap_or(&agent.voters);
            }
        }
        goal.check_entity_routes()?;
        goal.check_shard_count()?;
        // Group agents are configured by each server's file, not by the table.
        let mut goal = goal.without_groups().with_implicit_routes();
        if goal.agents.is_empty() {
            return Err("there are no agents: expected at least one".into());
        }
        add_zones(self.groups, self.peers, &mut goal.zones);
        Ok(goal)
    }

    /// Replaces the lost groups of the named agents by empty ones, in the version that begins a
    /// change.
    fn reset_lost(&self, next: &mut Table, names: &[&str]) -> Result<(), String> {
        let directory = &self.groups.directory;
        let lost = || {
            self.losses
                .lost_groups(self.groups, self.peers)
                .filter(|group| !directory.group(*group).is_spare)
        };
        for name in names {
            if !lost().any(|group| directory.table_entry(group).spec.name == *name) {
                let name = crate::agent::echo(name.as_bytes());
                return Err(format!(
                    "{name} can't be reset: expected an agent that has lost its state, with all its servers up"
                ));
            }
        }
        for group in lost() {
            let table_entry = directory.table_entry(group);
            let spec = &table_entry.spec;
            let is_moving = !table_entry.owners.is_empty();
            let is_named = names.contains(&&*spec.name);
            // Resharding with a lost group would never finish, and would obscure which buckets were
            // lost.
            let begins_to_move = !is_moving
                && next
                    .wanted()
                    .any(|wanted| wanted.name == spec.name && wanted.shards != spec.shards);
            if is_named && !is_moving {
                next.reset(directory.group(group).id);
            } else if is_named || begins_to_move {
                return Err(self.losses.describe_loss(self.groups, self.peers, group));
            }
        }
        Ok(())
    }

    /// Validates a client's desired configuration, and returns the table version that would start
    /// the change.
    pub(super) fn prepare(&self, lines: &str) -> Result<Table, (ErrorCode, String)> {
        let rejected = |why: String| Err((ErrorCode::Rejected, why));
        let forgets = self
            .peers
            .hellos()
            .find(|(_, hello)| hello.is_ephemeral)
            .map(|(id, _)| id);
        if !self.groups.setup.file.has_table {
            return rejected("the agents of this grid can't change".into());
        } else if let Some(id) = forgets.or(self
            .groups
            .setup
            .is_ephemeral
            .then_some(self.groups.setup.id))
        {
            return rejected(format!(
                "server {id} stores nothing, so the agents can't change: give it --state"
            ));
        } else if let Some(loss) = self
            .groups
            .directory
            .register_group()
            .and_then(|group| self.losses.loss_of(self.groups, self.peers, group))
        {
            return rejected(loss);
        } else if !self.groups.runs_agents() {
            return Err((
                ErrorCode::Unavailable,
                "this server has no table of agents yet".into(),
            ));
        }
        let goal = self.goal(lines).map_err(|why| (ErrorCode::Invalid, why))?;
        let count = goal.zones.len() as u32;
        let mut next = self
            .groups
            .directory
            .table
            .prepare(&goal, count)
            .map_err(|mistakes| {
                let mistakes = mistakes.iter().take(MAX_NAMED).map(ToString::to_string);
                (ErrorCode::Invalid, mistakes.collect::<Vec<_>>().join("\t"))
            })?;
        check_servers(self.groups, self.peers, &next)?;
        let resets: Vec<_> = lines
            .lines()
            .filter_map(|line| line.strip_prefix(RESET))
            .collect();
        if let Err(why) = self.reset_lost(&mut next, &resets) {
            return rejected(why);
        }
        for (id, hello) in self.peers.hellos() {
            if let Some(agent) = goal
                .agents
                .iter()
                .find(|agent| !hello.types.contains(&agent.kind))
            {
                let name = &agent.name;
                let kind = &agent.kind;
                return rejected(format!(
                    "agent.{name}: the program of server {id} lacks the type {kind}: restart it with one that has it"
                ));
            }
        }
        match next.to_bytes().len() {
            size if size > MAX_TABLE => rejected(format!(
                "the table would have {size} bytes: expected at most {MAX_TABLE}"
            )),
            _ => Ok(next),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::Agents;
    use chatroom_core::{Limits, Protocol};
    use chatroom_machine::Role;

    #[test]
    fn only_administrators_change_the_table() {
        let role = |line| {
            Agents::parse(&Limits::default(), line).map(|command| Agents::needed_role(&command))
        };
        for line in [
            "@grid want agent a type=kv",
            "@grid plan",
            "@grid apply",
            "@grid apply 4",
        ] {
            assert_eq!(role(line), Ok(Role::Admin), "{line}");
        }
        assert_eq!(role("@grid show"), Ok(Role::Read));
        assert_eq!(role("grid apply"), Ok(Role::Read));
        let why =
            "@grid \"apply now\": expected want WHAT, plan, apply VERSION, show, trace or clock";
        assert_eq!(role("@grid apply now"), Err(why.into()));
    }
}
