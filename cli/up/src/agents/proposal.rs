//! A reconfiguration of an agent that the user has proposed, and its progress.
//!
//! An agent's keys hash to a fixed number of buckets, which are divided among its shards.

use super::requests::Request;
use chatroom_agents::{BUCKETS, Composition, Table};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// A change to an agent's replicas or shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reconfiguration {
    /// Moves a replication group's replica from one server to another.
    Move { group: String, from: u32, to: u32 },
    /// Adds two voters to the named agent, up to one in each zone.
    Replicate(String),
    /// Doubles the number of shards of the named agent, up to one per bucket.
    Split(String),
}

/// The most recently proposed reconfiguration.
#[derive(Debug, Default)]
pub(super) struct Proposal {
    /// Identifies the proposal. Each new proposal has a higher number.
    pub(super) number: u64,
    pub(super) what: String,
    /// The operator commands that describe the target configuration.
    pub(super) orders: String,
    /// The version of the placement table on which the previewed steps are based.
    pub(super) version: u64,
    pub(super) stage: Stage,
    pub(super) steps: Vec<String>,
    /// What the reconfiguration is waiting for, or why it was refused.
    pub(super) notes: Vec<String>,
    /// How many requests were answered during the reconfiguration. `slowest` has the latency in
    /// microseconds and the description of the slowest one.
    pub(super) requests: u64,
    pub(super) slowest: Option<(i64, Value)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    #[default]
    Asked,
    Planned,
    Cancelled,
    Running,
    Done,
    Refused,
}

impl Reconfiguration {
    /// Returns the configuration that results from this change, and a description for the user.
    pub(super) fn applied_to(&self, table: &Table) -> Result<(Composition, String), String> {
        let mut goal = table.composition();
        let servers = goal.zones.len() as u32;
        let (Self::Move { group, .. } | Self::Replicate(group) | Self::Split(group)) = self;
        let name = group.split('/').next().unwrap_or_default();
        let agent = goal.agents.iter_mut().find(|agent| agent.name == name);
        let agent = agent.ok_or_else(|| format!("there is no agent {name:?}"))?;
        let what = match self {
            Self::Move { from, to, .. } => {
                let found = table
                    .placements()
                    .find(|placement| placement.name == *group);
                let mut voters: BTreeSet<_> = found
                    .into_iter()
                    .flat_map(|placement| placement.voters)
                    .collect();
                if !voters.remove(from) {
                    return Err(format!("server {from} has no replica of {group}"));
                }
                if from == to || !voters.insert(*to) {
                    return Err(format!("server {to} has a replica of {group} already"));
                }
                agent.servers = voters;
                format!("Move {group} from server {from} to {to}")
            }
            Self::Replicate(_) => {
                let zones = goal.zones.iter().zip(0..);
                let zones = zones.map(|(zone, id)| (zone, zone.is_empty().then_some(id)));
                let room = zones.collect::<BTreeSet<(_, Option<u32>)>>().len() as u32;
                if agent.voters >= room {
                    return Err(format!("{name} has a replica in each zone already"));
                }
                agent.voters = room.min(agent.voters + 2);
                let zone = |id: u32| goal.zones.get(id as usize).filter(|zone| !zone.is_empty());
                for id in 0..servers {
                    let is_taken = |other: &u32| zone(id).is_some() && zone(*other) == zone(id);
                    if (1..agent.voters as usize).contains(&agent.servers.len())
                        && !agent.servers.iter().any(is_taken)
                    {
                        agent.servers.insert(id);
                    }
                }
                format!("Replicate {name} on {} servers", agent.voters)
            }
            Self::Split(_) => {
                let shards = (2 * agent.shards.unwrap_or(1)).min(BUCKETS.into());
                agent.shards = Some(shards);
                format!("Split {name} into {shards} shards")
            }
        };
        Ok((goal, what))
    }
}

impl Proposal {
    /// Counts answered requests and keeps the slowest, but only while the reconfiguration runs.
    pub(super) fn count<'a>(&mut self, answered: impl Iterator<Item = &'a Request>) {
        for request in answered.filter(|_| self.stage == Stage::Running) {
            let latency = request.latency().unwrap_or_default();
            self.requests += 1;
            if self
                .slowest
                .as_ref()
                .is_none_or(|(most, _)| latency > *most)
            {
                self.slowest = Some((latency, request.describe()));
            }
        }
    }

    pub(super) fn describe(&self) -> Value {
        json!({
            "number": self.number, "what": self.what, "steps": self.steps, "notes": self.notes,
            "stage": format!("{:?}", self.stage).to_lowercase(), "requests": self.requests,
            "slowest": self.slowest.as_ref().map(|(_, request)| request),
        })
    }
}
