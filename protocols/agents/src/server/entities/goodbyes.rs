//! Drops the results that are kept for a client's retries, once it has said goodbye.
//!
//! A client can't tell in which buckets it has results, so its server remembers that.

use crate::agent::BucketAddress;
use crate::format::Format;
use crate::server::{Agents, Cx};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use chatroom_machine::Conn;

/// How many client ids are remembered for a connection. The results of further ones expire with
/// time.
const MAX_IDS: usize = 64;

/// The buckets that each client id of each connection has called.
#[derive(Debug, Default)]
pub(super) struct Visits(BTreeMap<Conn, BTreeMap<String, BTreeSet<BucketAddress>>>);

impl Visits {
    pub(super) fn note(&mut self, client: Conn, id: &str, address: BucketAddress) {
        let ids = self.0.entry(client).or_default();
        if let Some(buckets) = ids.get_mut(id) {
            buckets.insert(address);
        } else if ids.len() < MAX_IDS {
            ids.insert(id.into(), [address].into());
        }
    }

    pub(super) fn take(&mut self, client: Conn) -> BTreeMap<String, BTreeSet<BucketAddress>> {
        self.0.remove(&client).unwrap_or_default()
    }
}

impl Agents {
    /// Handles the request `bye`. This server's requests to a bucket are applied in order, so none
    /// of the connection's calls can come after it.
    pub(super) fn say_goodbye(&mut self, cx: &mut Cx<'_>, client: Conn) {
        for (id, buckets) in self.entities.visits.take(client) {
            let message = format!("forget\t{id}");
            for address in buckets {
                if self.format >= Format::V3 && self.directory.agent(address.agent).is_some() {
                    self.submit_detached(cx, client, address, message.as_bytes());
                }
            }
        }
    }
}
