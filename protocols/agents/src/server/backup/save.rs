//! Coordinates a backup, which has the states of all replica groups at one instant. The coordinator
//! is the server whose client asked for the backup.
//!
//! 1. The coordinator locates a leader for every group, so that nobody pauses for one that is down.
//! 2. Each leader stops proposing, and copies its state once its proposals are applied.
//! 3. When all have done so, each proposes another value. If that is the next value in its log, the
//!    copy was still the group's state when this step began, even if another leader was elected.
//!
//! At that instant, every message in flight between agents was in its sender's outbox, and the
//! receiver's state recorded whether the message was applied. So a restore neither loses nor
//! repeats a message. The copies are then read one after the other, while the groups run.

use super::calls::{Call, Round, Source, can_call};
use super::requests::{DONE, Failure, Progress, out_of_order};
use crate::backup_format::{Manifest, SavedAgent};
use crate::directory::Directory;
use crate::epoch::id_at;
use crate::event::Cx;
use crate::keys::{GroupId, mix};
use crate::log_rules::LogRules;
use crate::server::groups::Groups;
use crate::server::peers::Peers;
use crate::state::{Holding, Inventory};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;

#[derive(Debug)]
pub(super) struct Save {
    directory: Arc<Directory>,
    stage: Stage,
    /// The calls that return the data. Each is repeated until it returns nothing.
    reads: VecDeque<(Source, Call<'static>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Locating,
    Pausing,
    Resuming,
    /// Replaces the three stages above in a backup without a quorum.
    Salvaging,
    Reading,
}

fn part(bytes: &[u8]) -> Vec<u8> {
    [b"part ", bytes].concat()
}

impl Save {
    pub(super) fn begin(
        cx: &Cx<'_>,
        groups: &Groups,
        peers: &Peers,
        round: &mut Round,
        is_alone: bool,
    ) -> Self {
        let directory = Arc::clone(&groups.directory);
        let agents = directory.names().filter_map(|name| directory.find(name));
        for group in agents
            .flat_map(|agent| &directory.table.agents[agent].groups)
            .filter(|group| !group.is_spare)
        {
            if !is_alone {
                round.call(
                    cx,
                    group.id,
                    None,
                    &Call::Locate {
                        version: directory.table.version,
                    },
                );
                continue;
            }
            for server in group.hosts() {
                if can_call(groups, peers, server) {
                    round.call(cx, group.id, Some(server), &Call::Salvage);
                }
            }
        }
        let stage = if is_alone {
            Stage::Salvaging
        } else {
            Stage::Locating
        };
        Self {
            directory,
            stage,
            reads: VecDeque::new(),
        }
    }

    pub(super) fn needed_version(&self) -> Option<u64> {
        (self.stage == Stage::Locating).then_some(self.directory.table.version)
    }

    /// Takes the next step towards the copies, and at the end returns the manifest, which lists the
    /// backup's contents.
    pub(super) fn capture(&mut self, cx: &Cx<'_>, groups: &Groups, round: &mut Round) -> Progress {
        let results = core::mem::take(&mut round.results);
        let (stage, call) = match self.stage {
            Stage::Locating => (
                Stage::Pausing,
                Call::Pause {
                    version: self.directory.table.version,
                },
            ),
            Stage::Pausing => (Stage::Resuming, Call::Resume),
            Stage::Resuming | Stage::Salvaging => {
                let mut manifest = self.plan(&results)?;
                manifest.id = mix(groups.setup.incarnation, cx.now().as_micros());
                manifest.first_id = manifest
                    .first_id
                    .max(id_at(groups.setup.incarnation, cx.now()));
                self.stage = Stage::Reading;
                return Ok(Some(part(&manifest.to_bytes())));
            }
            Stage::Reading => return Err(out_of_order()),
        };
        for ((group, server), _) in results {
            round.call(cx, group, Some(server), &call);
        }
        self.stage = stage;
        Ok(None)
    }

    pub(super) fn next_part(&mut self, cx: &Cx<'_>, round: &mut Round) -> Option<Vec<u8>> {
        if let Some((_, records)) = round.results.pop() {
            if !records.is_empty() {
                return Some(part(&records));
            }
            self.reads.pop_front();
        }
        let Some(((group, server), call)) = self.reads.front() else {
            return Some(DONE.into());
        };
        round.call(cx, *group, Some(*server), call);
        None
    }

    /// Chooses the newest copy of each key bucket, and queues the calls that read the chosen
    /// copies.
    fn plan(&mut self, results: &[(Source, Vec<u8>)]) -> Result<Manifest, Failure> {
        let directory = &self.directory;
        let is_alone = self.stage == Stage::Salvaging;
        let mut copies: BTreeMap<GroupId, Vec<(u32, Inventory)>> = BTreeMap::new();
        for ((group, server), bytes) in results {
            copies
                .entry(*group)
                .or_default()
                .extend(Inventory::read(bytes).map(|inventory| (*server, inventory)));
        }
        let mut manifest = Manifest {
            removed: directory.table.removed.iter().copied().collect(),
            ..Manifest::default()
        };
        let mut wanted: BTreeMap<Source, Vec<u16>> = BTreeMap::new();
        for index in directory.names().filter_map(|name| directory.find(name)) {
            let agent = &directory.agents[index];
            let entry = &directory.table.agents[index];
            let mut holdings: Vec<(Source, Holding)> = Vec::new();
            let mut has_data = false;
            for (shard, group) in entry.groups.iter().enumerate() {
                let copies = copies.remove(&group.id).unwrap_or_default();
                let Some((server, newest)) = copies.iter().max_by_key(|(_, copy)| copy.progress)
                else {
                    continue;
                };
                holdings.extend(
                    newest
                        .buckets
                        .iter()
                        .map(|holding| ((group.id, *server), *holding)),
                );
                manifest.first_id = manifest.first_id.max(newest.first_id);
                has_data |= newest.has_data;
                let name = entry.name_of(shard);
                if is_alone && copies.len() < group.hosts().count() {
                    manifest.notes.push(format!("may be missing: what {name} decided while server {server} was down, cut off or behind"));
                }
                if newest.undecided > 0 {
                    manifest.notes.push(format!(
                        "included: requests to {name} that may not have been acknowledged"
                    ));
                }
            }
            // Of the two copies of a moving bucket, the map keeps the later one.
            holdings.sort_by_key(|(_, holding)| holding.rank);
            let holdings: BTreeMap<_, _> = holdings
                .into_iter()
                .map(|(source, holding)| (holding.bucket, (source, holding.used)))
                .collect();
            if let missing @ 1.. = entry.homes.len().saturating_sub(holdings.len()) {
                let name = &agent.name;
                let all = entry.homes.len();
                let share = if missing == all {
                    "all".into()
                } else {
                    format!("{missing} of the {all} buckets")
                };
                let note = format!("missing: {share} of {name}, which no server that is up has");
                if !is_alone {
                    return Err((ErrorCode::Unavailable, note));
                }
                manifest.notes.push(note);
                manifest.has_gaps = true;
                has_data |= missing == all;
            }
            let mut buckets = BTreeMap::new();
            for (bucket, (source, used)) in holdings {
                if let Some(used) = used {
                    buckets.insert(bucket, used);
                    wanted.entry(source).or_default().push(bucket);
                }
            }
            manifest.agents.push(SavedAgent {
                name: (*agent.name).into(),
                id: agent.id,
                kind: entry.spec.kind.clone(),
                needs: agent.kind.is_entity_type().then_some(LogRules::LATEST),
                is_sharded: agent.is_sharded,
                has_data: agent.durable && has_data,
                buckets,
            });
        }
        self.reads.extend(wanted.iter().map(|(source, buckets)| {
            (
                *source,
                Call::Read {
                    buckets: buckets.clone(),
                },
            )
        }));
        if is_alone {
            self.reads
                .extend(wanted.keys().map(|source| (*source, Call::ReadSent)));
            manifest.notes.push(
                "not one point in time: the last messages between agents may be lost or repeated"
                    .into(),
            );
        }
        Ok(manifest)
    }
}
