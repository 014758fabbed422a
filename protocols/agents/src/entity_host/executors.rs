//! Chooses the server whose supervisors run a shard's calls.
//!
//! That server, the *executor*, is the shard's leader if possible. Any replica will do, because it
//! sees only committed states and the log accepts one result for each call. So restarting a
//! supervisor needs no election, and servers that briefly disagree only run a handler twice.

use super::server::Server;
use crate::keys::GroupId;
use crate::replica::Replica;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

/// The groups whose calls each server can run: it has a supervisor for their type, and a replica
/// that follows their log.
#[derive(Debug, Default)]
pub(super) struct Executors {
    own: Vec<GroupId>,
    /// As each peer has announced them.
    by_peer: BTreeMap<u32, Vec<GroupId>>,
}

impl Executors {
    pub(super) fn own(&self) -> &[GroupId] {
        &self.own
    }

    pub(super) fn note(&mut self, peer: u32, groups: Vec<GroupId>) {
        self.by_peer.insert(peer, groups);
    }

    /// Finds this server's groups from the `types` of its supervisors, and returns whether they have
    /// changed.
    pub(super) fn review(&mut self, server: &impl Server, types: &BTreeSet<String>) -> bool {
        let directory = server.directory();
        let runnable = types
            .iter()
            .filter_map(|name| directory.find_entity(name))
            .flat_map(|agent| directory.groups_of(directory.agents[agent].id))
            .filter(|group| server.replica(*group).is_some_and(Replica::follows_log))
            .map(|group| directory.group(group).id);
        let is_news = !runnable.clone().eq(self.own.iter().copied());
        if is_news {
            self.own = runnable.collect();
        }
        is_news
    }

    /// Returns the executor of a group: its leader if that can run its calls, and otherwise the first
    /// voter that can.
    pub(super) fn choose(&self, server: &impl Server, index: usize) -> Option<u32> {
        let group = server.directory().group(index);
        let can_run = |id: &u32| {
            if *id == server.id() {
                self.own.contains(&group.id)
            } else {
                self.by_peer
                    .get(id)
                    .is_some_and(|groups| groups.contains(&group.id))
            }
        };
        let voters = group.voters.iter().copied();
        server.leader(index).into_iter().chain(voters).find(can_run)
    }

    /// Returns whether this server should hand out the calls of a group now.
    pub(super) fn is_local(&self, server: &impl Server, group: usize) -> bool {
        !server.is_stopping()
            && server.replica(group).is_some_and(Replica::takes_results)
            && self.choose(server, group) == Some(server.id())
    }
}
