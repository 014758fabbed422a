//! Lists the steps of a reconfiguration, for `grid plan`.

use super::change::distribute;
use super::placement::same;
use super::{Group, GroupId, TABLE, Table, TableEntry};
use crate::composition::AgentSpec;
use crate::types::Store;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use chatroom_store::replica::usage::Usage;

/// What a server knows of the size of the agents' states.
pub(crate) trait Sizes {
    /// Returns the size of a group's state in bytes, within a quarter.
    fn size(&self, group: GroupId) -> u64;

    /// Returns whether `attrs.quota` limits each of the agent's groups.
    fn has_quota(&self, agent: &str) -> bool;
}

/// What a step does, as far as programs decide by it.
#[derive(Clone, Copy, Debug)]
enum Kind {
    AddEntityType,
    /// Completes an earlier change, and begins nothing.
    Finish,
    /// Deletes an agent with its state.
    Delete,
    Other,
}

/// One step of a reconfiguration.
#[derive(Debug)]
pub(crate) struct Step {
    kind: Kind,
    /// What is done, for people.
    action: String,
    /// The rest of the description, with the sizes that change under load.
    estimate: String,
    /// What an operator should know before the step, or empty.
    note: &'static str,
}

impl Step {
    fn new(action: String) -> Self {
        Self::of(Kind::Other, action)
    }

    const fn of(kind: Kind, action: String) -> Self {
        Self {
            kind,
            action,
            estimate: String::new(),
            note: "",
        }
    }

    /// Returns the step's part of a reply: its description or, if `is_typed`, three fields.
    pub(crate) fn encode(&self, is_typed: bool) -> String {
        let Self {
            kind,
            action,
            estimate,
            note,
        } = self;
        if !is_typed {
            return format!("\t{action}{estimate}{note}");
        }
        let kind = match kind {
            Kind::AddEntityType => "add-entity-type",
            Kind::Finish => "finish",
            Kind::Delete => "delete",
            Kind::Other => "other",
        };
        format!("\t{kind}\t{action}\t{estimate}{note}")
    }
}

/// Formats server ids, as in `servers 0, 2`.
pub(crate) fn servers(ids: impl IntoIterator<Item = u32>) -> String {
    let ids: BTreeSet<_> = ids.into_iter().collect();
    let ids: Vec<_> = ids.iter().map(u32::to_string).collect();
    let plural = if ids.len() == 1 { "" } else { "s" };
    format!("server{plural} {}", ids.join(", "))
}

pub(crate) fn amount(bytes: u64) -> String {
    match bytes {
        0..100_000 => "under 100 kB".into(),
        100_000..10_000_000 => format!("about {} kB", bytes / 1_000),
        _ => format!("about {} MB", bytes / 1_000_000),
    }
}

impl TableEntry {
    /// Returns a group's display name: `AGENT`, or `AGENT/SHARD` for a sharded agent.
    pub(crate) fn name_of(&self, shard: usize) -> String {
        match self.spec.shards {
            Some(_) => format!("{}/{shard}", self.spec.name),
            None => self.spec.name.clone(),
        }
    }

    /// Estimates the size of the largest group once the buckets are divided among `shards`.
    fn largest_size(&self, shards: Option<u32>, sizes: &dyn Sizes) -> u64 {
        let Some(shards) = shards else {
            return self.groups.iter().map(|group| sizes.size(group.id)).sum();
        };
        let mut buckets = BTreeMap::<_, u64>::new();
        for home in &self.homes {
            *buckets.entry(home).or_default() += 1;
        }
        let mut planned = BTreeMap::<_, u64>::new();
        for (home, owner) in self
            .homes
            .iter()
            .zip(distribute(&self.homes, shards as usize))
        {
            let size = sizes.size(self.groups[usize::from(*home)].id);
            *planned.entry(owner).or_default() += size / buckets[home];
        }
        planned.into_values().max().unwrap_or_default()
    }

    /// Returns a warning if a group would be full under `spec`, or so nearly that the error of the
    /// estimate could hide it.
    fn quota_warning(&self, spec: &AgentSpec, sizes: &dyn Sizes) -> Option<String> {
        if !sizes.has_quota(&spec.name) {
            return None;
        }
        let used = self.largest_size(spec.shards, sizes);
        let quota = Store::quota(&spec.attributes);
        let usage = Usage {
            used: usize::try_from(used).unwrap_or(usize::MAX),
            quota,
        };
        usage.level().map(|_| {
            let percent = used.saturating_mul(100) / quota.max(1) as u64;
            format!(
                "; warning: a shard of {} would use about {percent} % of its quota of {quota} bytes, \
                 and a full one refuses writes: raise attrs.quota",
                spec.name
            )
        })
    }

    /// Describes the steps that change this agent to `spec`, while the entity types `added` join the grid.
    fn steps(
        &self,
        spec: &AgentSpec,
        added: &[&AgentSpec],
        zones: &[String],
        sizes: &dyn Sizes,
    ) -> Vec<Step> {
        let name = &spec.name;
        let mut steps = Vec::new();
        let mut was = self.spec.clone();
        // An entity type's route to a new one comes with that type, and is no step of its own.
        for new in added.iter().filter(|_| spec.is_entity_type()) {
            let route = was.routes.entry(new.name.clone());
            route.or_insert_with(|| [new.name.clone()].into());
        }
        let spare = || self.groups.iter().filter(|group| group.is_spare);
        let initial_voters = servers(spare().flat_map(Group::hosts));
        if self.is_spare() {
            let kind = if spec.is_entity_type() {
                Kind::AddEntityType
            } else {
                Kind::Other
            };
            let action = format!(
                "add {name}, of type {}; waits for {initial_voters}",
                spec.kind
            );
            let mut step = Step::of(kind, action);
            step.note = match spec.shards {
                Some(_) => "",
                None if spec.durable => {
                    "; note: it has no `shards`, so it can never be split. With shards = 1 it could be"
                }
                None => "; note: it is not durable, so it can never be split",
            };
            return [step].into();
        }
        if self.is_leaving {
            steps.push(Step::new(format!("keep {name}")));
        }
        if spec.kind != was.kind {
            steps.push(Step::new(format!(
                "upgrade {name} from type {} to {}",
                was.kind, spec.kind
            )));
        }
        let settings = [
            ("attrs", spec.attributes != was.attributes),
            ("routes", spec.routes != was.routes),
            ("reads", spec.local_reads != was.local_reads),
            ("without", spec.without != was.without),
        ];
        let changed = settings.iter().filter(|(_, differs)| *differs);
        steps.extend(changed.map(|(setting, _)| Step::new(format!("set {setting} of {name}"))));
        for (shard, group) in self.groups.iter().enumerate() {
            let voters = self.voters(spec, zones, shard);
            if same(&voters, &group.voters) {
                continue;
            }
            let from = servers(group.voters.clone());
            let to = servers(voters.clone());
            let mut step = Step::new(format!("move {} from {from} to {to}", self.name_of(shard)));
            let new: Vec<_> = voters
                .into_iter()
                .filter(|id| group.since(*id).is_none())
                .collect();
            if !new.is_empty() {
                let bytes = amount(sizes.size(group.id) * new.len() as u64);
                step.estimate = format!(": copies {bytes}; waits for {}", servers(new));
            }
            steps.push(step);
        }
        if let Some((from, to)) = was.shards.zip(spec.shards).filter(|(from, to)| from != to) {
            let now = if self.owners.is_empty() {
                &self.homes
            } else {
                &self.owners
            };
            let owners = distribute(&self.homes, to as usize);
            let moved = now
                .iter()
                .zip(&owners)
                .filter(|(from, to)| from != to)
                .count();
            let all: u64 = self.groups.iter().map(|group| sizes.size(group.id)).sum();
            let bytes = amount(all * moved as u64 / now.len() as u64);
            let verb = if to > from { "split" } else { "merge" };
            let mut step = Step::new(format!("{verb} {name} from {from} to {to} shards"));
            step.estimate = format!(": moves {moved} buckets, {bytes}");
            if spare().next().is_some() {
                step.estimate += &format!("; waits for {initial_voters}");
            }
            steps.push(step);
        }
        if (spec.shards != was.shards || spec.attributes != was.attributes)
            && let Some(warning) = self.quota_warning(spec, sizes)
            && let Some(step) = steps.last_mut()
        {
            step.estimate += &warning;
        }
        if steps.is_empty() && *spec != was {
            steps.push(Step::new(format!(
                "set servers of {name}, which moves no replica"
            )));
        }
        steps
    }
}

impl Table {
    /// Describes the steps from the cluster metadata `before` to the configuration that this
    /// version [prepares](Self::prepare). Deletions come last.
    pub(crate) fn steps(&self, before: &Self, sizes: &dyn Sizes) -> Vec<Step> {
        let mut by_name: BTreeMap<_, _> = self
            .agents
            .iter()
            .map(|agent| (&*agent.spec.name, agent))
            .collect();
        let mut steps = Vec::new();
        let added = self.servers().filter(|id| !before.has_server(*id));
        steps.extend(added.map(|id| Step::new(format!("add server {id}"))));
        let first = |table: &Self| table.wanted().next().map(|spec| spec.name.clone());
        if let Some(name) = first(self)
            && first(before).is_some_and(|earlier| earlier != name)
        {
            steps.push(Step::new(format!(
                "send clients that name no agent to {name}"
            )));
        }
        let is_new = |spec: &&AgentSpec| {
            by_name
                .get(&*spec.name)
                .is_some_and(|agent| agent.is_spare())
        };
        let entity_types = self.goal.iter().filter(|spec| spec.is_entity_type());
        let new: Vec<_> = entity_types.filter(is_new).collect();
        for spec in &self.goal {
            if let Some(agent) = by_name.remove(&*spec.name) {
                steps.extend(agent.steps(spec, &new, &self.zones, sizes));
            }
        }
        if !before.is_settled() {
            steps.push(Step::of(
                Kind::Finish,
                "finish what remains of the last change, as far as it is still wanted".into(),
            ));
        }
        let groups = self.agents.iter().flat_map(|agent| &agent.groups);
        let kept: BTreeSet<_> = groups.map(|group| group.id).collect();
        for agent in &before.agents {
            for (shard, group) in agent.groups.iter().enumerate() {
                if !group.is_spare && !kept.contains(&group.id) {
                    let name = agent.name_of(shard);
                    let voters = servers(group.voters.clone());
                    let mut step = Step::new(format!("reset {name}, which has lost its state"));
                    step.estimate = format!(": it begins empty; waits for {voters}");
                    steps.push(step);
                }
            }
        }
        let removed = before.servers().filter(|id| !self.has_server(*id));
        steps.extend(removed.map(|id| Step::new(format!("remove server {id}"))));
        for (name, agent) in by_name.into_iter().filter(|(name, _)| *name != TABLE) {
            let bytes = amount(agent.groups.iter().map(|group| sizes.size(group.id)).sum());
            let mut step = Step::of(Kind::Delete, format!("delete {name} with its state"));
            step.estimate = format!(", {bytes}");
            steps.push(step);
        }
        steps
    }
}
