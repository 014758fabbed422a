//! Adds up the sizes of the key buckets that share a shard's quota, in a store or an entity type.

use super::{Bucket, Scope, State};
use crate::entities::extension::BucketExtension;
use crate::types::{Machine, Store};
use chatroom_store::OrderedChat;
use chatroom_store::replica::StateMachine;
use chatroom_store::replica::usage::Usage;

impl Bucket {
    /// Returns how many bytes count against the quota; 0 if the agent's type has none.
    pub(super) fn used(&self) -> usize {
        match self.agent_as::<Store>() {
            Some(store) => store.key_value().used(),
            None => self
                .agent
                .extension()
                .map_or(0, BucketExtension::quota_used),
        }
    }
}

impl State {
    pub(crate) fn used(&self) -> usize {
        self.used
            .unwrap_or_else(|| self.buckets.values().map(Bucket::used).sum())
    }

    /// Returns the bytes of a snapshot that are known without writing it.
    pub(crate) fn metered_size(&self) -> usize {
        self.used() + self.history_size()
    }

    /// Returns how many bytes of changes a store keeps for watches. A sharded one has none.
    pub(crate) fn history_size(&self) -> usize {
        let store = self.buckets.get(&0).and_then(Bucket::agent_as::<Store>);
        store.map_or(0, |store| store.key_value().history_size())
    }

    /// Forgets the oldest of those changes, until at most `size` bytes are left.
    pub(crate) fn shorten_history(&mut self, size: usize) {
        if self.history_size() > size
            && let Some(store) = self
                .buckets
                .get_mut(&0)
                .and_then(Bucket::agent_as_mut::<Store>)
        {
            store.key_value_mut().shorten_history(size);
        }
    }

    /// Must be called when buckets are added, removed or changed other than by the agent's handler,
    /// to reset what is cached about them.
    pub(crate) fn reset_caches(&mut self) {
        self.used = None;
        self.delayed = None;
        self.changed = None;
    }

    /// Returns how full the group is, if its agent has a quota.
    pub(crate) fn usage(&self, scope: Scope<'_>) -> Option<Usage> {
        if !self.kind(scope).has_quota() {
            return self
                .buckets
                .get(&0)?
                .agent_as::<Machine<OrderedChat>>()?
                .0
                .usage();
        }
        Some(Usage {
            used: self.used(),
            quota: Store::quota(&self.settings.attributes),
        })
    }
}
