//! Tells supervisors which types have states to upgrade.
//!
//! They ask all the time, so only local replicas are read: the read index of a `find` makes a
//! shard's leader log its time. A replica that lags delays an upgrade until the next request.
//!
//! Only the shards that this server [executes](super::executors) count. In the others, `$upgrade`
//! runs the code of another host, whose supervisor asks its own server.

use super::declarations::Declarations;
use super::executors::Executors;
use super::server::Server;
use crate::agent::BucketAddress;
use crate::entities::buckets::entity_buckets;
use alloc::collections::BTreeSet;

/// Returns the types in which a state below the declared version awaits its upgrade.
pub(super) fn outdated_types<'a>(
    server: &'a impl Server,
    executors: &Executors,
    declarations: &Declarations,
) -> BTreeSet<&'a str> {
    let directory = server.directory();
    let is_outdated = |&group: &usize| {
        let agent = directory.agent_of(group);
        let version = declarations.version(&agent.name);
        let awaits_upgrade = |bucket| {
            let address = BucketAddress {
                agent: agent.id,
                bucket,
            };
            server.group_of(address) == Some(group)
                && server
                    .shard(group, bucket)
                    .is_some_and(|shard| shard.entities.awaits_upgrade(version))
        };
        version > 1
            && executors.is_local(server, group)
            && entity_buckets(agent.is_sharded).any(awaits_upgrade)
    };
    let groups = executors.own().iter();
    groups
        .filter_map(|id| directory.find_group(*id))
        .filter(is_outdated)
        .map(|group| &*directory.agent_of(group).name)
        .collect()
}
