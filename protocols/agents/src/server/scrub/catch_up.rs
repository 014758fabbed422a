//! Waits until the local replicas of entities hold nothing that was erased before.
//!
//! A linearizable read shows that a replica has applied the erasure. Its state may then still have
//! copies that await an acknowledgement: messages in outboxes, and buckets that have moved away.

use crate::event::Cx;
use crate::keys::GroupId;
use crate::message::{Endpoint, Position};
use crate::query::{Query, QueryId, QueryResult};
use crate::server::groups::{Groups, owner};
use crate::server::peers::Peers;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_store::Scan;

#[derive(Debug)]
pub(super) struct CatchUp {
    /// The version of the table of agents, in which the groups have their indexes.
    version: u64,
    /// The number of all its reads.
    batch: u64,
    waiting: BTreeMap<usize, Awaits>,
}

#[derive(Debug)]
enum Awaits {
    Read,
    /// The acknowledgements of these messages, as (bucket, receiver, position).
    Acks(Vec<(u16, Endpoint, Position)>),
}

impl CatchUp {
    pub(super) fn new(groups: &Groups, batch: u64) -> Self {
        let directory = &groups.directory;
        let waiting = (0..groups.replicas.len())
            .filter(|group| {
                directory.agent_of(*group).kind.is_entity_type() && groups.is_stored(*group)
            })
            .filter(|group| owner(directory, *group, groups.setup.id).is_some())
            .map(|group| (group, Awaits::Read))
            .collect();
        Self {
            version: directory.table.version,
            batch,
            waiting,
        }
    }

    pub(super) fn is_outdated(&self, groups: &Groups) -> bool {
        self.version != groups.directory.table.version
    }

    /// Repeats the reads that have no result. Returns whether all replicas have caught up.
    pub(super) fn advance(&mut self, cx: &Cx<'_>, groups: &mut Groups, peers: &Peers) -> bool {
        let directory = Arc::clone(&groups.directory);
        let id = QueryId {
            server: groups.setup.id,
            incarnation: groups.setup.incarnation,
            batch: self.batch,
        };
        self.waiting.retain(|&group, awaits| {
            let env = groups.env(cx, peers, &directory, group);
            let Some(replica) = &mut groups.replicas[group] else {
                return true;
            };
            match awaits {
                Awaits::Read => {
                    let scan = Scan {
                        prefix: Vec::new(),
                        after: Vec::new(),
                    };
                    let buckets = Vec::new();
                    replica.handle_query(
                        env,
                        id,
                        Query::Scan { scan, buckets },
                        &mut groups.outputs,
                    );
                    groups.dirty.insert(group);
                    true
                }
                Awaits::Acks(sent) => {
                    sent.retain(|&(bucket, to, at)| replica.state.waits_for(bucket, to, at));
                    !sent.is_empty() || !replica.state.moves.leaving.is_empty()
                }
            }
        });
        self.waiting.is_empty() && groups.runs_agents()
    }

    pub(super) fn handle_result(
        &mut self,
        groups: &Groups,
        batch: u64,
        id: GroupId,
        result: &QueryResult,
    ) {
        if batch == self.batch
            && matches!(result, QueryResult::Pairs { .. })
            && let Some(group) = groups.directory.find_group(id)
            && let Some(awaits @ Awaits::Read) = self.waiting.get_mut(&group)
            && let Some(replica) = &groups.replicas[group]
        {
            let state = &replica.state;
            let sent = state
                .receivers()
                .filter(|(_, to)| to.is_agent() && groups.group_of(*to).is_some())
                .map(|(bucket, to)| (bucket, to, state.buckets[&bucket].outbox[&to].last));
            *awaits = Awaits::Acks(sent.collect());
        }
    }
}
