//! A reconfiguration of an agent that the user has proposed, and its progress.

use super::requests::Request;
use chatroom_agents::{BUCKETS, Composition, Table};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// What a person wants of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Wish {
    /// A group's replica on one server should be on another one.
    Move(String, u32, u32),
    /// Two more voters, or as many as there is room for.
    Replicate(String),
    /// Twice as many shards.
    Split(String),
}

/// The last change that was asked for.
#[derive(Debug, Default)]
pub(super) struct Proposal {
    /// Higher than that of the one before.
    pub(super) number: u64,
    pub(super) what: String,
    /// The lines that say which agents are wanted.
    pub(super) orders: String,
    /// The version of the table from which the steps lead there.
    pub(super) version: u64,
    pub(super) stage: Stage,
    pub(super) steps: Vec<String>,
    /// What it waits for, or why it was refused.
    pub(super) notes: Vec<String>,
    /// How many requests were answered while it ran, and the slowest of them after its time.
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

impl Wish {
    /// Returns the agents that a table would have, and the wish in words.
    pub(super) fn applied_to(&self, table: &Table) -> Result<(Composition, String), String> {
        let mut goal = table.composition();
        let servers = goal.zones.len() as u32;
        let (Self::Move(group, ..) | Self::Replicate(group) | Self::Split(group)) = self;
        let name = group.split('/').next().unwrap_or_default();
        let agent = goal.agents.iter_mut().find(|it| it.name == name);
        let agent = agent.ok_or_else(|| format!("there is no agent {name:?}"))?;
        let what = match self {
            Self::Move(_, from, to) => {
                let found = table.placements().find(|it| it.name == *group);
                let mut voters = BTreeSet::from_iter(found.into_iter().flat_map(|it| it.voters));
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
                let room = BTreeSet::<(_, Option<u32>)>::from_iter(zones).len() as u32;
                if agent.voters >= room {
                    return Err(format!("{name} has a replica in each zone already"));
                }
                agent.voters = room.min(agent.voters + 2);
                let zone = |id: u32| goal.zones.get(id as usize).filter(|it| !it.is_empty());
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
    /// Counts requests that were answered.
    pub(super) fn count<'a>(&mut self, answered: impl Iterator<Item = &'a Request>) {
        for request in answered.filter(|_| self.stage == Stage::Running) {
            let took = request.took().unwrap_or_default();
            self.requests += 1;
            if self.slowest.as_ref().is_none_or(|(most, _)| took > *most) {
                self.slowest = Some((took, request.describe()));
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
