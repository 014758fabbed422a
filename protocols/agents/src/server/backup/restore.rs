//! Coordinates a restore: checks that the backup fits, closes the agents' replica groups to
//! clients, sends each key bucket to the group that holds it in this cluster, and opens the groups
//! once all have their data.
//!
//! The backup's *manifest* lists its agents and buckets. Each group receives the restore as
//! numbered *steps*, which go through its log.

use super::calls::{Call, Round};
use super::requests::{DONE, Failure, Progress, out_of_order};
use crate::agent::{BucketAddress, echo};
use crate::backup_format::{Manifest, Record, SavedAgent, Section};
use crate::epoch::{id_after, id_at};
use crate::event::Cx;
use crate::keys::GroupId;
use crate::message::{Action, Endpoint, Mode, Step};
use crate::reasons::ALREADY_RESTORED;
use crate::server::clients::Clients;
use crate::server::groups::Groups;
use crate::server::peers::Peers;
use crate::server::setup::TICK;
use crate::table::put;
use crate::types::Store;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_machine::Instant;

#[derive(Debug)]
pub(super) struct Restore {
    manifest: Manifest,
    first_id: u64,
    mode: Mode,
    stage: Stage,
    /// This grid's id of each agent, by its id in the backup.
    agents: BTreeMap<u64, u64>,
    /// The groups of these agents, each with the number of its next step.
    groups: BTreeMap<GroupId, u64>,
    /// The buckets of the manifest that have yet to be loaded.
    missing: BTreeSet<BucketAddress>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Asks the groups of this version of the cluster metadata whether they are empty.
    Checking {
        version: u64,
    },
    Closing,
    /// Waits for a version of the cluster metadata after `version`, which gives the agents their
    /// ids from the backup.
    Adopting {
        version: u64,
        deadline: Instant,
    },
    Ready,
    Loading,
    Opening,
}

fn rejected<T>(why: impl Into<String>) -> Result<T, Failure> {
    Err((ErrorCode::Rejected, why.into()))
}

fn damaged() -> Failure {
    (
        ErrorCode::Invalid,
        "the backup is damaged or incomplete".into(),
    )
}

impl Restore {
    pub(super) fn begin(
        cx: &Cx<'_>,
        groups: &Groups,
        peers: &Peers,
        round: &mut Round,
        manifest: &[u8],
    ) -> Result<Self, Failure> {
        let manifest = Manifest::read(manifest).ok_or_else(damaged)?;
        if !groups.runs_agents() {
            return Err((
                ErrorCode::Unavailable,
                "this server has no table of agents yet".into(),
            ));
        }
        let addresses = manifest.agents.iter().flat_map(|saved| {
            saved.buckets.keys().map(|&bucket| BucketAddress {
                agent: saved.id,
                bucket,
            })
        });
        let mut restore = Self {
            mode: Mode {
                is_isolated: manifest.is_isolated,
                loads_own_streams: manifest.is_isolated,
                overwrites: manifest.overwrites,
                renumbers_events: manifest.agents.iter().any(|saved| saved.needs.is_some()),
            },
            first_id: id_after(manifest.first_id, id_at(groups.setup.incarnation, cx.now())),
            missing: addresses.collect(),
            manifest,
            stage: Stage::Checking {
                version: groups.directory.table.version,
            },
            agents: BTreeMap::new(),
            groups: BTreeMap::new(),
        };
        restore.check_groups(cx, groups, peers, round)?;
        Ok(restore)
    }

    /// Finds the groups to restore, and asks each whether it is empty.
    fn check_groups(
        &mut self,
        cx: &Cx<'_>,
        groups: &Groups,
        peers: &Peers,
        round: &mut Round,
    ) -> Result<(), Failure> {
        self.agents.clear();
        self.groups.clear();
        let mut sizes = BTreeMap::<u32, u64>::new();
        for saved in &self.manifest.agents {
            let agent = restored_agent(groups, &saved.name)?;
            check_fit(groups, agent, saved)?;
            let entry = &groups.directory.table.agents[agent];
            for (&bucket, used) in &saved.buckets {
                let agent = entry.id;
                let home = groups.directory.home_of(BucketAddress { agent, bucket });
                let Some(home) = home.filter(|home| groups.is_stored(*home)) else {
                    continue;
                };
                for server in groups.directory.group(home).hosts() {
                    let size = sizes.entry(server).or_default();
                    *size = size.saturating_add(*used);
                }
            }
            let is_taken = groups
                .directory
                .agent(saved.id)
                .is_some_and(|other| other != agent);
            if self.agents.insert(saved.id, entry.id).is_some() || is_taken {
                return Err(damaged());
            }
            self.groups
                .extend(entry.groups.iter().map(|group| (group.id, 0)));
        }
        groups
            .check_room(peers, "this restore", &sizes)
            .or_else(rejected)?;
        let table = &groups.directory.table;
        let can_change =
            groups.setup.file.has_table && !groups.setup.is_ephemeral && table.is_settled();
        if !self.manifest.is_isolated && !can_change && table.adopt_ids(&self.manifest).is_some() {
            return rejected(
                "this backup must change the table of agents: expected servers with --state, and no unfinished `chatroom grid apply`",
            );
        }
        let call = Call::Check {
            version: table.version,
            step: self.step(0, Action::Begin),
        };
        for group in self.groups.keys() {
            round.call(cx, *group, None, &call);
        }
        self.stage = Stage::Checking {
            version: table.version,
        };
        Ok(())
    }

    pub(super) const fn needed_version(&self) -> Option<u64> {
        match self.stage {
            Stage::Checking { version } => Some(version),
            Stage::Closing
            | Stage::Adopting { .. }
            | Stage::Ready
            | Stage::Loading
            | Stage::Opening => None,
        }
    }

    const fn step<'a>(&self, number: u64, action: Action<'a>) -> Step<'a> {
        Step {
            backup: self.manifest.id,
            first_id: self.first_id,
            mode: self.mode,
            number,
            action,
        }
    }

    fn send_step(
        &mut self,
        cx: &Cx<'_>,
        groups: &Groups,
        round: &mut Round,
        group: GroupId,
        action: Action<'_>,
    ) {
        let next = self.groups.entry(group).or_default();
        let number = core::mem::replace(next, *next + 1);
        let call = Call::Restore {
            version: groups.directory.table.version,
            step: self.step(number, action),
        };
        round.call(cx, group, None, &call);
    }

    /// Takes the next step towards the groups being ready for their data. If they have all of it
    /// already, a client that `resumes` is told that it is done, and any other gets an error.
    pub(super) fn prepare(
        &mut self,
        cx: &mut Cx<'_>,
        clients: &mut Clients<'_>,
        round: &mut Round,
        resumes: bool,
    ) -> Progress {
        let groups = &*clients.groups;
        let results = core::mem::take(&mut round.results);
        let table = &groups.directory.table;
        // A check's result says whether the group has completed this restore, and whether it has
        // not even begun it.
        let count = |flags: [u8; 2]| {
            results
                .iter()
                .filter(|(_, result)| *result == flags)
                .count()
        };
        let complete = count([1, 0]);
        let new = count([0, 1]);
        match self.stage {
            Stage::Checking { .. } if complete == results.len() && resumes => {
                return Ok(Some(DONE.into()));
            }
            Stage::Checking { .. } if complete == results.len() => {
                return rejected(ALREADY_RESTORED);
            }
            // No interruption leaves this, since all groups begin before any completes. The complete
            // ones have gone on, and would take the others' next messages for duplicates.
            Stage::Checking { .. } if complete > 0 && new > 0 && !self.manifest.is_isolated => {
                return rejected(
                    "this backup was restored here before, and only some agents are empty again: restore each of those with --agent NAME",
                );
            }
            Stage::Checking { .. } => {
                // For the same reason, a shard that has become empty since gets new streams to the
                // agent's other shards.
                self.mode.loads_own_streams &= complete == 0 || new == 0;
                for group in self.groups.keys().copied().collect::<Vec<_>>() {
                    self.send_step(cx, groups, round, group, Action::Begin);
                }
                self.stage = Stage::Closing;
            }
            // Adopting ids replaces groups, which is safe only now that no client can write to
            // them.
            Stage::Closing => {
                let next = table
                    .adopt_ids(&self.manifest)
                    .filter(|_| !self.manifest.is_isolated);
                let Some(next) = next else {
                    if !self.manifest.is_isolated
                        && self.agents.iter().any(|(saved, own)| saved != own)
                    {
                        // The proposal of an earlier attempt has replaced the groups meanwhile.
                        return self
                            .check_groups(cx, groups, clients.peers, round)
                            .map(|()| None);
                    }
                    self.stage = Stage::Ready;
                    return Ok(Some(b"ok".into()));
                };
                self.stage = Stage::Adopting {
                    version: table.version,
                    deadline: round.new_deadline(cx),
                };
                if table.is_settled() {
                    let messages = put(groups.setup.id, &next.to_bytes());
                    clients.ask_table(cx, None, messages);
                }
            }
            Stage::Adopting { version, .. } if table.version > version => {
                self.check_groups(cx, groups, clients.peers, round)?
            }
            Stage::Adopting { deadline, .. } if cx.now() < deadline => {
                round.earliest_end = cx.now() + TICK
            }
            Stage::Adopting { .. } => {
                let why = "the table of agents does not answer: expected a leader with a quorum";
                return Err((ErrorCode::Unavailable, why.into()));
            }
            Stage::Ready | Stage::Loading | Stage::Opening => return Err(out_of_order()),
        }
        Ok(None)
    }

    pub(super) fn load(
        &mut self,
        cx: &Cx<'_>,
        groups: &Groups,
        round: &mut Round,
        mut part: &[u8],
    ) -> Progress {
        if self.stage == Stage::Loading {
            round.results.clear();
            self.stage = Stage::Ready;
            return Ok(Some(b"ok".into()));
        }
        let mut loads: BTreeMap<GroupId, Vec<u8>> = BTreeMap::new();
        while !part.is_empty() {
            let record = Record::read(&mut part).ok_or_else(damaged)?;
            let Some(&agent) = self.agents.get(&record.address.agent) else {
                continue;
            };
            let is_expected = match record.section {
                Section::Packed | Section::Snapshot => self.missing.contains(&record.address),
                Section::End => self.missing.remove(&record.address),
                Section::Sent => true,
            };
            if !is_expected {
                return Err(damaged());
            }
            let group = groups.group_of(Endpoint::Agent(BucketAddress {
                agent,
                ..record.address
            }));
            let group = group.map(|group| groups.directory.group(group).id);
            let Some(group) = group.filter(|group| self.groups.contains_key(group)) else {
                return rejected("the agents have changed during the restore");
            };
            record.write(loads.entry(group).or_default());
        }
        for (group, records) in loads {
            self.send_step(cx, groups, round, group, Action::Load(&records));
        }
        self.stage = Stage::Loading;
        Ok(None)
    }

    pub(super) fn finish(&mut self, cx: &Cx<'_>, groups: &Groups, round: &mut Round) -> Progress {
        if self.stage == Stage::Opening {
            return Ok(Some(DONE.into()));
        }
        if !self.missing.is_empty() {
            return Err(damaged());
        }
        let may_wait = !self.mode.is_isolated;
        let agents = self.manifest.agents.iter();
        let missing = agents.filter(|saved| may_wait && saved.is_missing());
        let missing: BTreeSet<_> = missing.map(|saved| saved.id).collect();
        for group in self.groups.keys().copied().collect::<Vec<_>>() {
            let index = groups.directory.find_group(group);
            let agent = index.map(|index| groups.directory.agent_of(index).id);
            let action = if agent.is_some_and(|agent| missing.contains(&agent)) {
                Action::FinishVacant
            } else {
                Action::Finish
            };
            self.send_step(cx, groups, round, group, action);
        }
        self.stage = Stage::Opening;
        Ok(None)
    }
}

pub(super) fn restored_agent(groups: &Groups, name: &str) -> Result<usize, Failure> {
    groups.directory.find(name).ok_or_else(|| {
        let why = format!(
            "this grid has no agent {}: add it with `chatroom grid apply`",
            echo(name.as_bytes())
        );
        (ErrorCode::Rejected, why)
    })
}

fn check_fit(groups: &Groups, index: usize, saved: &SavedAgent) -> Result<(), Failure> {
    let agent = &groups.directory.agents[index];
    let entry = &groups.directory.table.agents[index];
    let name = &agent.name;
    if entry.spec.kind != saved.kind {
        let kind = &entry.spec.kind;
        let expected = echo(saved.kind.as_bytes());
        return rejected(format!(
            "{name} has the type {kind:?}: expected {expected}, as in the backup"
        ));
    }
    if agent.is_sharded != saved.is_sharded {
        let (has, expected) = if saved.is_sharded {
            ("no shards", "one or more")
        } else {
            ("shards", "none")
        };
        return rejected(format!(
            "{name} has {has}: expected {expected}, as in the backup"
        ));
    }
    let mut needed = alloc::vec![0_u64; entry.groups.len()];
    for (bucket, used) in &saved.buckets {
        let shard = usize::from(*entry.homes.get(usize::from(*bucket)).ok_or_else(damaged)?);
        needed[shard] = needed[shard].saturating_add(*used);
    }
    let quota = Store::quota(&agent.settings.attributes) as u64;
    match needed.into_iter().zip(0..).max() {
        Some((needed, shard)) if needed > quota => Err((
            ErrorCode::Full,
            format!(
                "{} has a quota of {quota} bytes: expected at least {needed} for this backup",
                entry.name_of(shard)
            ),
        )),
        _ => Ok(()),
    }
}
