//! Detects the end of a sharded store's key migration (`state/rehash.rs`).
//!
//! A bucket is clean once it has handed over all keys that belong elsewhere. A leader sends a
//! [`Probe`] that lists all buckets to the store's first bucket. Each leader that receives the
//! probe removes its own buckets if they are clean, and forwards it to the next bucket on the list.
//! The empty probe returns to its sender, which logs it to end the migration.
//!
//! Clean buckets stay clean. So probes may safely be lost, duplicated or handled by a deposed
//! leader, and buckets may move meanwhile.

use super::{Outputs, Replica, ReplicaEnv};
use crate::envelope::{Content, Envelope};
use crate::keys::BUCKETS;
use crate::message::{AgentMessage, Endpoint, Entry, Probe};
use crate::state::{Rehash, bucket_address};
use alloc::vec::Vec;

impl Replica {
    /// Starts a probe if this replica leads a migrating group that has handed over all its
    /// misplaced keys. Called on every tick.
    pub(super) fn send_probe(&self, env: ReplicaEnv<'_>, outputs: &mut Outputs) {
        if self.state.rehash.is_migrating() && self.leads() && self.state.is_clean(env.scope) {
            let probe = Probe {
                from: env.scope.group.id,
                unchecked: (0..BUCKETS).collect(),
            };
            pass_on(env, probe, outputs);
        }
    }

    pub(super) fn handle_probe(
        &mut self,
        env: ReplicaEnv<'_>,
        mut probe: Probe,
        outputs: &mut Outputs,
    ) {
        let state = &self.state;
        let scope = env.scope;
        let is_own = probe.from == scope.group.id;
        let is_migrating = state.rehash.is_migrating();
        let Some(&next) = probe.unchecked.first() else {
            let entry = encode(probe);
            if is_own && is_migrating && self.proposals.has_room(&entry) {
                self.proposals.push(entry);
            }
            return;
        };
        // The others wait for the result of the first bucket's group, so that only one probe visits
        // all groups.
        let is_redundant = next == 0 && is_migrating && !is_own;
        if is_redundant || !state.holds(scope, next) || !state.is_clean(scope) {
            return;
        }
        probe
            .unchecked
            .retain(|id| state.rehash != Rehash::Finished && !state.holds(scope, *id));
        pass_on(env, probe, outputs);
    }

    /// Returns whether to drop a message because a key migration is running or about to start. Its
    /// sender will retransmit it.
    pub(super) fn defers(&self, env: ReplicaEnv<'_>, message: &AgentMessage<'_>) -> bool {
        let is_imminent = self.state.rehash == Rehash::Verbatim
            && self.state.has_begun()
            && env.scope.agent.is_sharded_store();
        is_imminent || self.state.defers(env.scope, message)
    }

    /// Returns whether a store's bucket must delay acknowledging an agent's requests, because it
    /// may have forwarded them to their keys' new buckets. After an acknowledgement, the agent's
    /// next requests would go there directly, and could
    /// [overtake](crate::state::State::would_overtake) them.
    pub(super) fn is_forwarding(&self, env: ReplicaEnv<'_>, bucket: u16, sender: Endpoint) -> bool {
        env.scope.agent.is_sharded_store()
            && sender.is_agent()
            && !env.scope.is_sibling(sender)
            && self
                .state
                .buckets
                .get(&bucket)
                .is_some_and(|bucket| bucket.outgoing_to_siblings(env.scope).next().is_some())
    }
}

fn pass_on(env: ReplicaEnv<'_>, probe: Probe, outputs: &mut Outputs) {
    let next = probe.unchecked.first();
    let to = next.map_or(Endpoint::Group(probe.from), |id| {
        Endpoint::Agent(bucket_address(env.scope, *id))
    });
    outputs.envelopes.push(Envelope {
        to,
        content: Content::Entry(encode(probe)),
    });
}

fn encode(probe: Probe) -> Vec<u8> {
    let mut entry = Vec::new();
    Entry::Probe(probe).write(&mut entry);
    entry
}
