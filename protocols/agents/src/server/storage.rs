//! Writes the replicas' records to the journal, and paces their checkpoints and snapshots.

use super::{Agents, Cx, DISK, LOG, SNAPSHOT_PAUSE, TABLE_RECORD, owner};
use crate::journal::{Owner, ToStore};
use crate::replica::Replica;
use alloc::sync::Arc;
use alloc::vec::Vec;

impl Agents {
    pub(super) fn is_stored(&self, group: usize) -> bool {
        self.directory.agent_of(group).durable && !self.is_ephemeral
    }

    pub(super) fn store(&mut self, cx: &mut Cx<'_>, group: usize, what: ToStore) {
        if let Some(owner) = owner(&self.directory, group, self.id) {
            self.journal
                .store(owner, what, |record| cx.store(LOG, record));
        }
    }

    /// Lets each replica write its next snapshot chunk, if its previous chunk is durable.
    pub(super) fn work(&mut self, cx: &mut Cx<'_>) {
        let (directory, durable) = (Arc::clone(&self.directory), self.journal.durable);
        let ready = self.working.iter().filter(|(_, end)| **end <= durable);
        for owner in Vec::from_iter(ready.map(|(owner, _)| *owner)) {
            self.working.remove(&owner);
            let Some(&group) = self.owners.get(&owner) else {
                continue;
            };
            let (env, end) = (self.env(cx, &directory, group), self.journal.end());
            if let Some(replica) = &mut self.replicas[group] {
                replica.work(env, &mut self.outputs);
                self.dirty.insert(group);
            }
            self.dispatch(cx);
            if self.journal.end() > end {
                self.working.insert(owner, self.journal.end());
            }
        }
    }

    /// Writes a checkpoint for `owner`, so that the journal can discard its older records.
    pub(super) fn store_again(&mut self, cx: &mut Cx<'_>, owner: Owner) {
        if [DISK, TABLE_RECORD].contains(&owner) {
            self.store_own(cx, owner);
        } else if let Some(&group) = self.owners.get(&owner) {
            self.checkpoint(cx, group);
        } else {
            self.copy_parked(cx, owner);
        }
    }

    pub(super) fn checkpoint(&mut self, cx: &mut Cx<'_>, group: usize) {
        let directory = Arc::clone(&self.directory);
        let env = self.env(cx, &directory, group);
        if let Some(replica) = &mut self.replicas[group] {
            replica.checkpoint(env, &mut self.outputs);
        }
        self.dispatch(cx);
        self.note_work(cx, group);
    }

    /// Schedules a replica's next snapshot chunk, if it has an unfinished snapshot.
    pub(super) fn note_work(&mut self, cx: &Cx<'_>, group: usize) {
        if self.replicas[group].as_ref().is_some_and(Replica::has_work)
            && let Some(owner) = owner(&self.directory, group, self.id)
            && *self.working.entry(owner).or_default() <= self.journal.durable
        {
            self.works_at.get_or_insert(cx.now() + SNAPSHOT_PAUSE);
        }
    }

    /// Returns the identity of the disk, or 0 until that is durable.
    pub(super) const fn durable_disk(&self) -> u64 {
        if self.disk_storing.is_none() {
            self.disk
        } else {
            0
        }
    }
}
