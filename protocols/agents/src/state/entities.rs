//! Lets a server find the calls of entities that are ready for a worker.
//!
//! A *bucket* holds the entities whose keys hash to it.

use super::{Scope, State};
use crate::entities::Entities;
use crate::types::Store;
use alloc::collections::BTreeSet;

/// The multiple of its quota at which a shard of entities also delays the messages of other agents.
/// Clients are refused at the quota, so the calls that were accepted have room to finish.
const OVERDRAFT: usize = 2;

impl State {
    pub(crate) fn entities(&self, bucket: u16) -> Option<&Entities> {
        self.buckets.get(&bucket)?.agent_as()
    }

    /// Returns the buckets of entities that may have changed since the last call.
    pub(crate) fn take_changed(&mut self) -> BTreeSet<u16> {
        let changed = self.changed.replace(BTreeSet::new());
        changed.unwrap_or_else(|| self.buckets.keys().copied().collect())
    }

    /// Returns whether this is a shard of entities that is too full for calls from other agents.
    pub(crate) fn is_overdrawn(&self, scope: Scope<'_>) -> bool {
        scope.agent.kind.is_entity()
            && self.used() / OVERDRAFT > Store::quota(&self.settings.attributes)
    }
}
