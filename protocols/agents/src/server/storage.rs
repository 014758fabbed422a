//! Writes the replicas' records to the journal, and paces their checkpoints and snapshots.
//!
//! The *journal* is the write-ahead log that all replicas of a server share, and a *checkpoint* is
//! a snapshot in it. The journal also holds the *table of agents*, the cluster metadata.

use super::groups::{MAX_STEP, owner};
use super::setup::LOG;
use super::{Agents, DISK, SNAPSHOT_PAUSE, TABLE_RECORD};
use crate::event::Cx;
use crate::journal::{Owner, ToStore, is_full_chunk};
use crate::replica::{Replica, ReplicaEnv};
use alloc::sync::Arc;
use alloc::vec::Vec;

/// How much faster than the log a checkpoint should grow. Until the checkpoint is complete, each
/// overwritten value stays in memory.
const CHECKPOINT_PACE: u64 = 8;
/// The table of agents is stored again once the records since its last copy exceed this multiple of
/// its size, or of the configured byte limit `high_water` if that is larger. This bounds the memory
/// of a restart, which must buffer the records that precede the first table in the journal.
const TABLE_INTERVAL: u64 = 16;

/// What the background work remembers from its last round.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// [`Journal::logged`](crate::journal::Journal::logged) at the last step of a checkpoint.
    logged_at_step: u64,
    /// The same count when the table was last stored again.
    logged_at_table: u64,
    /// How many large snapshots are being sent to peers, and how many are being received. Each such
    /// transfer holds one of a limited number of permits.
    permits: [usize; 2],
}

/// Appends a record to the journal's volume. Checkpoints pace themselves, so the bulk of their
/// bytes must not pause clients.
fn append(cx: &mut Cx<'_>, record: Vec<u8>) -> u64 {
    if is_full_chunk(&record) {
        cx.store_aside(LOG, Arc::new(record))
    } else {
        cx.store(LOG, record)
    }
}

impl Agents {
    pub(super) fn store(&mut self, cx: &mut Cx<'_>, group: usize, what: ToStore) {
        if let Some(owner) = owner(&self.groups.directory, group, self.setup.id) {
            let is_chunk = matches!(what, ToStore::Chunk(_));
            self.journal.store(owner, what, |record| append(cx, record));
            if is_chunk
                && self.groups.replicas[group].as_ref().is_some_and(|replica| {
                    replica.has_work() || replica.snapshot_progress().is_some()
                })
            {
                self.working.insert(owner, self.journal.end());
            }
        }
    }

    /// Starts the checkpoints that are due, and schedules the other background work.
    pub(super) fn maintain_storage(&mut self, cx: &mut Cx<'_>) {
        for owner in self.journal.oldest() {
            self.store_again(cx, owner);
        }
        let (table, logged) = (self.versions.bytes.len(), self.journal.logged);
        if table > 0
            && logged - self.pacing.logged_at_table
                > TABLE_INTERVAL * table.max(self.setup.high_water) as u64
        {
            self.pacing.logged_at_table = logged;
            self.store_own(cx, TABLE_RECORD);
        }
        if !self.groups.garbage.is_empty() || self.pacing.permits != self.groups.transfers.in_use()
        {
            self.works_at.get_or_insert(cx.now() + SNAPSHOT_PAUSE);
        }
    }

    /// Lets each replica write its next snapshot chunk, if its previous chunk is durable.
    pub(super) fn work(&mut self, cx: &mut Cx<'_>) {
        self.groups.garbage.step();
        let permits = self.groups.transfers.in_use();
        if core::mem::replace(&mut self.pacing.permits, permits) != permits {
            // The replicas that wait for a permit are among those that need ticks.
            self.groups.dirty.extend(&self.groups.timers.ticking);
        }
        let (directory, durable) = (Arc::clone(&self.groups.directory), self.journal.durable);
        let ready = self.working.iter().filter(|(_, end)| **end <= durable);
        for owner in Vec::from_iter(ready.map(|(owner, _)| *owner)) {
            self.working.remove(&owner);
            let Some(&group) = self.groups.owners.get(&owner) else {
                continue;
            };
            let (env, end) = (
                self.groups.env(cx, &self.peers, &directory, group),
                self.journal.end(),
            );
            if let Some(replica) = &mut self.groups.replicas[group] {
                let logged = self.journal.logged
                    - core::mem::replace(&mut self.pacing.logged_at_step, self.journal.logged);
                let paced =
                    (CHECKPOINT_PACE * logged).min(MAX_STEP.min(3 * self.setup.high_water) as u64);
                let chunk_size = env.chunk_size.max(paced as usize);
                replica.work(ReplicaEnv { chunk_size, ..env }, &mut self.groups.outputs);
                self.groups.dirty.insert(group);
            }
            self.dispatch(cx);
            if self.journal.end() > end {
                self.working.insert(owner, self.journal.end());
            }
        }
    }

    /// Writes a checkpoint for `owner`, so that the journal can discard its older records.
    fn store_again(&mut self, cx: &mut Cx<'_>, owner: Owner) {
        if [DISK, TABLE_RECORD].contains(&owner) {
            self.store_own(cx, owner);
        } else if let Some(&group) = self.groups.owners.get(&owner) {
            self.checkpoint(cx, group);
        } else {
            self.groups.copy_parked(cx, &mut self.journal, owner);
        }
    }

    pub(super) fn checkpoint(&mut self, cx: &mut Cx<'_>, group: usize) {
        let directory = Arc::clone(&self.groups.directory);
        let env = self.groups.env(cx, &self.peers, &directory, group);
        if let Some(replica) = &mut self.groups.replicas[group] {
            replica.checkpoint(env, &mut self.groups.outputs);
        }
        self.dispatch(cx);
        self.note_work(cx, group);
    }

    /// Schedules a replica's next snapshot chunk, if it has an unfinished snapshot.
    pub(super) fn note_work(&mut self, cx: &Cx<'_>, group: usize) {
        if self.groups.replicas[group]
            .as_ref()
            .is_some_and(Replica::has_work)
            && let Some(owner) = owner(&self.groups.directory, group, self.setup.id)
            && *self.working.entry(owner).or_default() <= self.journal.durable
        {
            self.works_at.get_or_insert(cx.now() + SNAPSHOT_PAUSE);
        }
    }
}
