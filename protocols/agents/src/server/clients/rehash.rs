//! Routes clients' requests to a sharded store while the grid is still in format 0, which hashes
//! keys as they are written rather than in their canonical spelling.

use super::Clients;
use crate::agent::BucketAddress;
use crate::event::Cx;
use crate::request::Request;
use chatroom_machine::Conn;

impl Clients<'_> {
    /// Returns the bucket for a client's request in the grid's current format, given its `address`
    /// in the latest format. Returns `None` if the request is held back behind the client's earlier
    /// ones.
    pub(crate) fn address_in_current_format(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        (agent, address): (usize, BucketAddress),
        request: &Request<'_>,
    ) -> Option<BucketAddress> {
        if !self.groups.format.has_canonical_keys()
            && let Some(buckets) = self.groups.directory.agents[agent].respelled(&request.message)
        {
            // The grid may adopt format 1 before the request arrives, and then forwards it to the
            // canonical bucket.
            let is_next = self.tracker.set_barrier(client, request);
            self.throttle(cx);
            return is_next.then_some(BucketAddress {
                bucket: buckets.verbatim,
                ..address
            });
        }
        Some(address)
    }
}
