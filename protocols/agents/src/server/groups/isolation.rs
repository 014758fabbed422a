//! Isolates an agent that can't run: the server keeps its data, and continues to serve the others.
//!
//! A replica that is not started is *parked*. Its records stay in the journal.

use super::{Groups, owner};
use crate::event::{AgentsEvent, Cx};
use crate::journal::{Journal, Owner, Recovered, ToStore};
use crate::server::setup::LOG;
use crate::state::{Scope, Stop};
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// A replica that was not started, because its agent was disabled with `--suspend-agent`, or
/// panicked during recovery.
#[derive(Debug)]
pub(crate) struct Parked {
    agent: Arc<str>,
    reason: Stop,
    /// The replica's recovered records. They are copied forward, so that the journal can still be
    /// truncated.
    records: Option<Recovered>,
}

impl Parked {
    /// Returns how many bytes a copy of its records has.
    pub(super) fn size(&self) -> u64 {
        self.records.as_ref().map_or(0, |stored| {
            (stored.size + stored.records.iter().map(Vec::len).sum::<usize>()) as u64
        })
    }
}

impl Groups {
    pub(crate) fn park(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope<'_>,
        owner: Owner,
        reason: Stop,
        records: Option<Recovered>,
    ) {
        let agent = Arc::clone(&scope.agent.name);
        cx.emit(AgentsEvent::Stopped {
            agent: Arc::clone(&agent),
            shard: scope.shard,
            reason: reason.to_string(),
        });
        self.parked.insert(
            owner,
            Parked {
                agent,
                reason,
                records,
            },
        );
    }

    /// Copies the records of a replica that was not started to the end of the journal, as a
    /// checkpoint.
    pub(crate) fn copy_parked(&self, cx: &mut Cx<'_>, journal: &mut Journal, owner: Owner) {
        let Some(stored) = self
            .parked
            .get(&owner)
            .and_then(|parked| parked.records.as_ref())
        else {
            return;
        };
        let chunks = stored.chunks.iter().cloned().map(ToStore::Chunk);
        let records = stored.records.iter().cloned().map(ToStore::Note);
        for part in [ToStore::Begin]
            .into_iter()
            .chain(chunks)
            .chain(records)
            .chain([ToStore::End(stored.size)])
        {
            // No client waits for the copy, and it must not count as a backlog of the disk.
            journal.store(owner, part, |record| cx.store_aside(LOG, Arc::new(record)));
        }
    }

    /// Forgets the parked replicas that the cluster metadata no longer places on this server, and
    /// returns their journal ids.
    pub(crate) fn delete_parked(&mut self) -> Vec<Owner> {
        let mut deleted = core::mem::take(&mut self.parked);
        let groups = 0..self.directory.groups.len();
        let owners = groups.filter_map(|group| owner(&self.directory, group, self.setup.id));
        self.parked = owners
            .filter_map(|owner| deleted.remove_entry(&owner))
            .collect();
        deleted.into_keys().collect()
    }

    /// Returns the agents whose local replica failed to start, excluding those that the operator
    /// disabled with `--suspend-agent`.
    pub(crate) fn parked_by_fault(&self) -> impl Iterator<Item = &str> {
        let faulty = self
            .parked
            .values()
            .filter(|parked| parked.reason != Stop::Suspended);
        faulty.map(|parked| &*parked.agent)
    }

    /// Returns why the local replica of a group is parked, if it is.
    pub(crate) fn why_parked(&self, group: usize) -> Option<&Stop> {
        let parked = self
            .parked
            .get(&owner(&self.directory, group, self.setup.id)?)?;
        Some(&parked.reason)
    }
}
