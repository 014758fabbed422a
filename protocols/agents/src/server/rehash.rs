//! When a server begins to address its clients' requests by the canonical spelling of their keys.

use super::{Agents, Cx};
use crate::agent::BucketAddress;
use crate::format::Format;
use chatroom_machine::Conn;

impl Agents {
    /// Returns the bucket to which a client's message goes now instead of `place`, its canonical one. `None` if
    /// the message has to wait.
    pub(super) fn address_in_current_format(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        (agent, address): (usize, BucketAddress),
        message: &str,
    ) -> Option<BucketAddress> {
        if self.format == Format::V0
            && let Some(buckets) = self.directory.agents[agent].respelled(message.as_bytes())
        {
            // The grid may have moved on by the time it arrives, and forward it to the canonical bucket.
            let is_next = self.gateway.set_barrier(client, message);
            self.throttle(cx);
            return is_next.then_some(BucketAddress {
                bucket: buckets.verbatim,
                ..address
            });
        }
        Some(address)
    }
}
