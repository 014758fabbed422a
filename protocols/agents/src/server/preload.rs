//! Restores the replicas of built-in agent types while the journal is still being read at startup.
//!
//! The journal can be four times as large as the states, so buffering it would take much memory.
//! Instead, a replica is created as soon as its checkpoint and a table have been read, and applies
//! each later record immediately. A later checkpoint of a slot that the replica has reached adds
//! nothing, and is skipped.
//!
//! Users' agent types wait for the end of the journal. Their handlers may have changed, and must not
//! run on a log that a later checkpoint replaces.

use super::groups::{Groups, owner};
use super::peers::Peers;
use super::storage::{DISK, TABLE_RECORD};
use crate::directory::Directory;
use crate::event::AgentsEvent;
use crate::journal::{Journal, Owner, Progress, Recovered, Recovery};
use crate::replica::{Outputs, Replica, ReplicaEnv, slot_of_snapshot};
use crate::state::{Garbage, Stop};
use crate::table::Table;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_machine::Instant;

#[derive(Debug, Default)]
pub(super) struct Preload {
    /// What has been read of the journal, and is not applied yet.
    pub(super) recovery: Recovery,
    /// The last table that was read.
    directory: Arc<Directory>,
    /// The group index of each local replica in that table that can be restored early.
    eligible: BTreeMap<Owner, usize>,
    replicas: BTreeMap<Owner, Preloaded>,
}

#[derive(Debug)]
struct Preloaded {
    replica: Replica,
    /// Whether the checkpoint and all records so far were valid.
    is_valid: bool,
    /// Why the replica has stopped, if it has. A later checkpoint may still replace it.
    events: Vec<AgentsEvent>,
}

impl Preload {
    /// Acts on a record of `owner` that was just read from the journal.
    pub(super) fn handle(
        &mut self,
        groups: &mut Groups,
        peers: &mut Peers,
        journal: &mut Journal,
        owner: Owner,
        progress: Progress,
    ) {
        match progress {
            Progress::Checkpoint if owner == TABLE_RECORD => {
                self.preload_table(groups, peers);
                for owner in self.eligible.keys().copied().collect::<Vec<_>>() {
                    self.preload_replica(groups, peers, journal, owner);
                }
            }
            Progress::Checkpoint => {
                self.replicas.remove(&owner);
                self.preload_replica(groups, peers, journal, owner);
            }
            Progress::Record => self.preload_replica(groups, peers, journal, owner),
            Progress::FirstChunk => {
                if let Some(Preloaded {
                    replica,
                    is_valid: true,
                    ..
                }) = self.replicas.get(&owner)
                    && replica.stopped().is_none()
                    && self.eligible.contains_key(&owner)
                    && let Some(recovered) = self.recovery.groups.get_mut(&owner)
                {
                    recovered.skip_checkpoint_if(|chunk| {
                        slot_of_snapshot(chunk).is_some_and(|slot| slot <= replica.next)
                    });
                }
            }
            Progress::None => {}
        }
    }

    /// Brings a new `replica` to the end of the journal. Returns whether its records are valid.
    pub(super) fn recover_replica(
        &mut self,
        env: ReplicaEnv<'_>,
        owner: Owner,
        replica: &mut Replica,
        recovered: &mut Recovered,
        outputs: &mut Outputs,
    ) -> Result<bool, Stop> {
        let is_valid = if let Some(preloaded) = self.replicas.remove(&owner) {
            *replica = preloaded.replica;
            replica.follow_chain(env);
            outputs.events.extend(preloaded.events);
            preloaded.is_valid
        } else {
            replica.restore(env, &mut recovered.chunks, outputs)?
        };
        Ok(is_valid
            && recovered
                .records
                .drain(..)
                .all(|record| replica.recover(env, &record)))
    }

    fn preload_table(&mut self, groups: &mut Groups, peers: &mut Peers) {
        self.eligible.clear();
        // An unusable table is reported at the end of the journal, if it is the last.
        let Some(directory) = Table::read(&self.recovery.groups[&TABLE_RECORD].chunks.concat())
            .and_then(|table| Directory::new(table.into(), &groups.setup.file.types).ok())
        else {
            return;
        };
        groups.add_peers(peers, directory.table.zones.len());
        for preloaded in self.replicas.values_mut() {
            preloaded.replica.add_servers(peers.count());
        }
        let mut local: BTreeMap<_, _> = (0..directory.groups.len())
            .filter_map(|group| Some((owner(&directory, group, groups.setup.id)?, group)))
            .collect();
        // A table precedes the records of the replicas that it adds, so all others were deleted.
        self.replicas.retain(|owner, _| local.contains_key(owner));
        self.recovery
            .groups
            .retain(|owner, _| matches!(*owner, DISK | TABLE_RECORD) || local.contains_key(owner));
        local.retain(|_, group| {
            let agent = directory.agent_of(*group);
            agent.kind.has_built_in_handler() && agent.durable && !agent.is_suspended
        });
        self.eligible = local;
        self.directory = Arc::new(directory);
    }

    /// Restores and applies what has been read of a replica, if the replica is eligible.
    fn preload_replica(
        &mut self,
        groups: &Groups,
        peers: &Peers,
        journal: &mut Journal,
        owner: Owner,
    ) {
        let Some(&group) = self.eligible.get(&owner) else {
            return;
        };
        let directory = Arc::clone(&self.directory);
        let env = groups.offline_env(peers, Instant::ZERO, &directory, group);
        let new = (!self.replicas.contains_key(&owner)).then(|| groups.new_replica(env, true));
        let Some(recovered) = self
            .recovery
            .groups
            .get_mut(&owner)
            .filter(|recovered| recovered.is_whole)
        else {
            return;
        };
        // There are no peers and no clients yet, so only events matter.
        let mut outputs = Outputs::default();
        if let Some(mut replica) = new {
            let Ok(is_valid) = replica.restore(env, &mut recovered.chunks, &mut outputs) else {
                self.eligible.remove(&owner);
                return;
            };
            self.replicas.insert(
                owner,
                Preloaded {
                    replica,
                    is_valid,
                    events: Vec::new(),
                },
            );
        }
        let Some(Preloaded {
            replica,
            is_valid,
            events,
        }) = self.replicas.get_mut(&owner)
        else {
            return;
        };
        replica.follow_chain(env);
        for record in recovered.records.drain(..) {
            *is_valid = *is_valid && replica.recover(env, &record);
            replica.replay(env, &mut outputs);
            outputs.answers.clear();
        }
        // No client waits yet, so there is no need to free this in steps.
        *replica.garbage() = Garbage::default();
        journal.count_messages(replica.take_message_count());
        events.extend(
            outputs
                .events
                .into_iter()
                .filter(|event| matches!(event, AgentsEvent::Stopped { .. })),
        );
    }
}
