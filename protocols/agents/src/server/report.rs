//! Reports on a server's replicas, for `status`, readiness and metrics.

use super::groups::Groups;
use super::losses::Losses;
use super::membership::Membership;
use super::peers::Peers;
use super::usage::{describe_usage, usage_gauges};
use crate::entity_host::{self, EntityHost};
use crate::replica::{Undelivered, Unready};
use crate::state::Scope;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::{NamedGauge, ProtocolGauge};

/// The maximum number of names in a list of the status.
const MAX_NAMES: usize = 200;

/// The parts of the server on which it reports.
pub(super) struct Report<'a> {
    pub(super) groups: &'a Groups,
    pub(super) peers: &'a Peers,
    pub(super) losses: &'a Losses,
    pub(super) membership: &'a Membership,
    pub(super) entities: &'a EntityHost,
}

impl Report<'_> {
    /// Returns the agent name and the reason for each local replica that is not ready.
    fn lacking(&self) -> impl Iterator<Item = (&str, Unready)> {
        let replicas = self.groups.replicas.iter().enumerate();
        let running = replicas.filter_map(|(group, replica)| {
            let reason = replica.as_ref()?.unready_reason(
                Scope::new(&self.groups.directory, group),
                self.groups.setup.id,
            )?;
            Some((&*self.groups.directory.agent_of(group).name, reason))
        });
        self.groups
            .parked_by_fault()
            .map(|name| (name, Unready::Stopped))
            .chain(running)
    }

    /// Returns an entity type of which this server has a replica, if it lacks a supervisor.
    fn unsupervised_type(&self) -> Option<&str> {
        // A type that the deployed code lacks is missing on all servers at once, and they still
        // serve the other types.
        if self.entities.has_own_supervisor() {
            return None;
        }
        let mut agents = self
            .groups
            .owners
            .values()
            .map(|group| self.groups.directory.agent_of(*group));
        let agent = agents.find(|agent| {
            agent.kind.is_entity_type() && !self.entities.has_supervisor(&agent.name)
        })?;
        Some(&agent.name)
    }

    /// Returns (group index, whether it leads) for each local replica, except that of the built-in
    /// agent which replicates the cluster metadata.
    fn roles(&self) -> impl Iterator<Item = (usize, bool)> {
        let replicas = self.groups.replicas.iter().enumerate();
        let replicas =
            replicas.filter(|(group, _)| Some(*group) != self.groups.directory.register_group());
        replicas.filter_map(|(group, replica)| Some((group, replica.as_ref()?.leads())))
    }

    /// Returns the fields of the status that only agents have.
    pub(super) fn describe(&self) -> String {
        let names = |leads| {
            let groups = self.roles().filter(|(_, is_leader)| *is_leader == leads);
            let names = groups
                .take(MAX_NAMES)
                .map(|(group, _)| self.groups.directory.name_of(group));
            names.collect::<Vec<_>>().join(",")
        };
        let lacking: BTreeSet<_> = self.lacking().map(|(name, _)| name).collect();
        let lacking: Vec<_> = lacking.into_iter().take(MAX_NAMES).collect();
        let lost = self
            .losses
            .lost_groups(self.groups, self.peers)
            .take(MAX_NAMES);
        let lost: Vec<_> = lost
            .map(|group| self.groups.directory.name_of(group))
            .collect();
        let lost = if lost.is_empty() {
            String::new()
        } else {
            format!(" lost=[{}]", lost.join(","))
        };
        let receiving = self.describe_downloads();
        let undelivered = self.describe_undelivered();
        let voters = self.describe_missing_voters();
        format!(
            "agents={} table={} leads=[{}] follows=[{}] lacking=[{}]{lost}{receiving}{undelivered}{voters}{}{}",
            self.groups.directory.names().count(),
            self.groups.directory.table.version,
            names(true),
            names(false),
            lacking.join(","),
            self.membership
                .describe_removed(&self.groups.directory.table),
            describe_usage(self.groups, MAX_NAMES)
        )
    }

    /// Returns the status field with the agents that have fewer voters than this server's file
    /// gives them, each as `NAME:ACTUAL/WANTED`, if there are any.
    fn describe_missing_voters(&self) -> String {
        let running = self.groups.directory.table.wanted();
        // No change can add voters to the others.
        let running = running.filter(|spec| spec.durable);
        let running: BTreeMap<_, _> = running.map(|spec| (&spec.name, spec.voters)).collect();
        let short = self.groups.setup.file.agents.iter().filter_map(|spec| {
            let voters = *running.get(&spec.name)?;
            (voters < spec.voters).then(|| format!("{}:{voters}/{}", spec.name, spec.voters))
        });
        let short: Vec<_> = short.take(MAX_NAMES).collect();
        if short.is_empty() {
            String::new()
        } else {
            format!(" too-few-voters=[{}]", short.join(","))
        }
    }

    /// Returns the messages that each local replica has yet to deliver, with its group's name.
    fn undelivered(&self) -> impl Iterator<Item = (String, Undelivered)> {
        self.roles().filter_map(|(group, _)| {
            let undelivered = self.groups.replicas[group].as_ref()?.undelivered();
            Some((self.groups.directory.name_of(group), undelivered))
        })
    }

    /// Returns the status fields about all those messages, if one of them has waited for a second.
    fn describe_undelivered(&self) -> String {
        let all = self
            .undelivered()
            .map(|(_, each)| (each.count, each.age.as_micros() / 1_000_000));
        match all.reduce(|(count, age), each| (count + each.0, age.max(each.1))) {
            Some((count, seconds @ 1..)) => {
                format!(" undelivered={count} undelivered-seconds={seconds}")
            }
            Some(_) | None => String::new(),
        }
    }

    /// Returns the status field with the progress of arriving snapshots, if there are any.
    fn describe_downloads(&self) -> String {
        let downloads = self
            .groups
            .replicas
            .iter()
            .enumerate()
            .filter_map(|(group, replica)| {
                let replica = replica.as_ref()?;
                let percent =
                    (100 * replica.snapshot_progress()?).checked_div(replica.snapshot_length()?)?;
                Some(format!(
                    "{}:{percent}%",
                    self.groups.directory.name_of(group)
                ))
            });
        let downloads: Vec<_> = downloads.take(MAX_NAMES).collect();
        if downloads.is_empty() {
            String::new()
        } else {
            format!(" receiving=[{}]", downloads.join(","))
        }
    }

    /// Returns the metrics that have a value for each replica.
    pub(super) fn measure(&self) -> Vec<NamedGauge> {
        let leads = self.roles();
        let leads =
            leads.map(|(group, leads)| (self.groups.directory.name_of(group), leads.into()));
        let handled = self.roles().filter_map(|(group, _)| {
            let handled = self.groups.replicas[group].as_ref()?.state.handled();
            Some((self.groups.directory.name_of(group), handled))
        });
        let undelivered = |value: fn(Undelivered) -> u64| {
            self.undelivered()
                .map(|(name, each)| (name, value(each)))
                .collect()
        };
        [
            NamedGauge {
                name: "agent_undelivered",
                help: "Messages to agents and entities that the leader on this server has yet to deliver",
                label: "agent",
                values: undelivered(|each| each.count),
            },
            NamedGauge {
                name: "agent_undelivered_seconds",
                help: "For how long the leader on this server has had the oldest of those messages",
                label: "agent",
                values: undelivered(|each| each.age.as_micros() / 1_000_000),
            },
            NamedGauge {
                name: "agent_leads",
                help: "Whether the replica on this server leads (1) or follows (0)",
                label: "agent",
                values: leads.collect(),
            },
            NamedGauge {
                name: "agent_messages",
                help: "Messages that an agent has handled, as far as the replica on this server knows",
                label: "agent",
                values: handled.collect(),
            },
            self.membership.removed_peers(&self.groups.directory.table),
        ]
        .into_iter()
        .chain(usage_gauges(self.groups))
        .chain(entity_host::gauges(&self.groups.directory, &self.groups.replicas))
        .collect()
    }

    /// Returns why this server is not ready, if it is not.
    pub(super) fn unready(&self) -> Option<String> {
        if let Some(loss) = self.losses.own_loss(self.groups, self.peers) {
            return Some(loss);
        }
        if !self.groups.runs_agents() {
            return Some("it waits for the table of agents".into());
        }
        if let Some(problem) = self.membership.problem(self.groups, self.peers) {
            return Some(problem);
        }
        let lacking = self
            .lacking()
            .find(|(_, reason)| *reason != Unready::Diverged);
        if let Some((name, reason)) = lacking {
            return Some(format!("agent {name}: {reason}"));
        }
        let name = self.unsupervised_type()?;
        Some(format!(
            "agent {name}: it has no worker: start `chatroom run`"
        ))
    }

    pub(super) fn gauges(&self) -> Vec<ProtocolGauge> {
        let local = self.groups.replicas.iter().flatten();
        let leads = local.clone().filter(|replica| replica.leads()).count() as u64;
        let count = local.count() as u64;
        let quorum = self
            .lacking()
            .all(|(_, reason)| reason != Unready::NoQuorum);
        let lacking = self.lacking().count() as u64;
        [
            ("replicas", "Replicas of agents on this server", count),
            ("leads", "Replicas on this server that lead", leads),
            (
                "lacking",
                "Replicas that could not replace another one",
                lacking,
            ),
            (
                "quorum",
                "Whether the replicas on this server all reach enough voters",
                quorum.into(),
            ),
        ]
        .map(|(name, help, value)| ProtocolGauge::new(name, help, value))
        .into()
    }
}
