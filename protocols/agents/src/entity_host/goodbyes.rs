//! Drops the results that are kept for a client's retries, once it has said goodbye.
//!
//! A client can't tell in which buckets it has results, so its server remembers that.

use super::server::Server;
use crate::agent::BucketAddress;
use crate::event::Cx;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use chatroom_entity_protocol::Command;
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

    pub(super) fn forget(&mut self, client: Conn) {
        self.0.remove(&client);
    }

    /// Handles the request `bye`. This server's requests to a bucket are applied in order, so none
    /// of the connection's calls can come after it.
    pub(super) fn say_goodbye(&mut self, cx: &mut Cx<'_>, server: &mut impl Server, client: Conn) {
        for (id, buckets) in self.0.remove(&client).unwrap_or_default() {
            let command = Command::Forget { client: &id }.to_string();
            for address in buckets {
                if server.directory().agent(address.agent).is_some() {
                    server.submit(cx, client, address, command.as_bytes());
                }
            }
        }
    }
}
