//! Decides how many calls of an entity without I/O go into one task.
//!
//! A batch takes what waits, unless the entity's last one was cut short. Then its size starts from
//! the number of calls that did end, and doubles, so slow calls are not sent again and again. The calls
//! of a batch that has failed run one by one, so one that crashes its worker does so only once more.

use super::connections::send;
use super::server::{Server, Shard};
use crate::agent::BucketAddress;
use crate::codec::to_text;
use crate::entities::traces::trace_of;
use crate::event::Cx;
use crate::keys::hash;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_entity_protocol::limits::MAX_BATCH;
use chatroom_entity_protocol::{Assignment, Batch, Origin, Task, TaskId};
use chatroom_machine::Conn;
use core::iter::once;

/// How many bytes of arguments and results the further calls of a batch may have.
const MAX_BYTES: usize = 128 << 10;

/// An entity, with a hash in place of its key. Two that share one only run a little later.
pub(super) type Entity = (BucketAddress, u64);

pub(super) fn entity_of(address: BucketAddress, key: &str) -> Entity {
    (address, hash(key.as_bytes()))
}

/// Sends a task to a supervisor, with a trace for each of its calls. Returns its size in bytes.
pub(super) fn send_task(
    cx: &mut Cx<'_>,
    (supervisor, id): (Conn, TaskId),
    batch: Batch<'_>,
) -> usize {
    let calls = || once(&batch.first).chain(&batch.further);
    let traces: Vec<_> = calls()
        .map(|call| trace_of(call.id, call.lineage.trace))
        .collect();
    let mut task = batch;
    for (call, trace) in once(&mut task.first).chain(&mut task.further).zip(&traces) {
        call.lineage.trace = trace;
    }
    let message = to_text(Assignment { id, task });
    let size = message.len();
    send(cx, supervisor, message.into());
    size
}

/// The busy entities whose batches are limited.
#[derive(Debug, Default)]
pub(super) struct BatchSizes(BTreeMap<Entity, Limit>);

#[derive(Debug)]
struct Limit {
    key: String,
    size: usize,
    /// How many calls must end before the size grows.
    suspects: usize,
}

impl BatchSizes {
    /// Returns the calls that join the oldest one of `key`.
    pub(super) fn further<'a>(
        &self,
        shard: Shard<'a>,
        address: BucketAddress,
        key: &'a str,
    ) -> Vec<Task<'a>> {
        let limit = self.0.get(&entity_of(address, key));
        let limit = limit.map_or(MAX_BATCH, |limit| limit.size);
        let mut bytes = 0;
        let fits = |task: &Task<'_>| {
            bytes += task.invocation.arguments.len();
            if let Origin::Callback(result) = task.origin {
                bytes += result.size();
            }
            bytes <= MAX_BYTES
        };
        let tasks = shard.entities.further_tasks(&shard.agent.name, key);
        tasks.take(limit - 1).take_while(fits).collect()
    }

    /// Notes that `ended` of the calls that were `sent` in one task have effects to log.
    pub(super) fn note(&mut self, address: BucketAddress, key: &str, sent: usize, ended: usize) {
        if ended < sent {
            let limit = Limit {
                key: key.into(),
                size: ended.max(1),
                suspects: if ended == 0 { sent } else { 0 },
            };
            self.0.insert(entity_of(address, key), limit);
        } else if !self.0.is_empty()
            && let Some(limit) = self.0.get_mut(&entity_of(address, key))
        {
            limit.suspects = limit.suspects.saturating_sub(ended);
            if limit.suspects == 0 {
                limit.size = MAX_BATCH.min(limit.size.max(2 * sent));
            }
        }
    }

    /// Forgets the entities that have no calls left.
    pub(super) fn sweep(&mut self, server: &impl Server) {
        self.0.retain(|(address, _), limit| {
            let shard = server.local_shard(*address);
            shard.is_some_and(|shard| !shard.entities.is_idle(&limit.key))
        });
    }
}
