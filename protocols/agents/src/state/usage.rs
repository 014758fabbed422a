//! Adds up the sizes of a key-value store's key buckets, which share the quota of their shard.

use super::{Bucket, Scope, State};
use crate::types::{Machine, Store};
use chatroom_paxos::OrderedChat;
use chatroom_replica::StateMachine;
use chatroom_replica::usage::Usage;

impl Bucket {
    /// Returns how many bytes count against the quota; 0 unless the agent is a store.
    pub(super) fn used(&self) -> usize {
        self.agent_as::<Store>()
            .map_or(0, |store| store.key_value().used())
    }
}

impl State {
    pub(crate) fn used(&self) -> usize {
        self.used
            .unwrap_or_else(|| self.buckets.values().map(Bucket::used).sum())
    }

    /// Must be called when buckets are added, removed or changed other than by the agent's handler,
    /// to reset the cached total.
    pub(crate) const fn forget_usage(&mut self) {
        self.used = None;
    }

    /// Returns how full the group is, if its agent has a quota.
    pub(crate) fn usage(&self, scope: Scope<'_>) -> Option<Usage> {
        if !self.kind(scope).is_store() {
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
