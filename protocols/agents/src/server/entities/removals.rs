//! Fails the callbacks that wait for a type or agent which has been removed, and will never reply.

use crate::agent::BucketAddress;
use crate::server::{Agents, Cx};
use alloc::format;
use alloc::vec::Vec;

impl Agents {
    /// Looks for such callbacks in the shards whose calls this server runs. Doing that periodically
    /// also finds those of buckets that were moving or in a backup at the time of the removal.
    pub(super) fn abandon_removed_routes(&mut self, cx: &mut Cx<'_>) {
        let Some(&supervisor) = self.entities.supervisors.by_client.keys().next() else {
            return;
        };
        let mut requests = Vec::new();
        for (group, replica) in self.replicas.iter().enumerate() {
            let agent = self.directory.agent_of(group);
            let Some(replica) = replica.as_ref().filter(|_| self.executes(group)) else {
                continue;
            };
            let state = &replica.state;
            let is_removed = |route: &str| {
                !state.settings.routes.contains_key(route)
                    && !agent.settings.routes.contains_key(route)
            };
            for &bucket in state.buckets.keys() {
                let address = BucketAddress {
                    agent: agent.id,
                    bucket,
                };
                let entities = state.entities(bucket).into_iter();
                for (route, last) in entities.flat_map(|entities| entities.awaited_routes()) {
                    if is_removed(route) {
                        requests.push((address, format!("abandon\t{route}\t{last}")));
                    }
                }
            }
        }
        for (address, message) in requests {
            self.submit_detached(cx, supervisor, address, message.as_bytes());
        }
    }
}
