//! Lets a server find the calls of entities that are ready for a worker.
//!
//! A *bucket* holds the entities whose keys hash to it.

use super::{Scope, State};
use crate::entities::Entities;
use crate::entities::quota::MESSAGE_LIMIT;
use crate::format::Format;
use crate::types::Store;
use alloc::collections::BTreeSet;

impl State {
    pub(crate) fn entities(&self, bucket: u16) -> Option<&Entities> {
        self.buckets.get(&bucket)?.agent_as()
    }

    /// Returns the buckets of entities that may have changed since the last call.
    pub(crate) fn take_changed(&mut self) -> BTreeSet<u16> {
        let changed = self.changed.replace(BTreeSet::new());
        changed.unwrap_or_else(|| self.buckets.keys().copied().collect())
    }

    /// Returns whether this is a shard of entities whose servers check each result against its
    /// limits. Holding off all work instead would refuse the results that drain the shard.
    pub(crate) fn limits_each_result(&self) -> bool {
        let any = self.buckets.values().next();
        self.format >= Format::V3
            && any.is_some_and(|bucket| bucket.agent_as::<Entities>().is_some())
    }

    /// Returns whether this is a shard of entities that is too full for calls from other agents.
    pub(crate) fn is_overdrawn(&self, scope: Scope<'_>) -> bool {
        scope.agent.kind.is_entity()
            && self.used() / MESSAGE_LIMIT > Store::quota(&self.settings.attributes)
    }
}
