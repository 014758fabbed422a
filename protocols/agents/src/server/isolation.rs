//! Isolates an agent that can't run: the server keeps its data, and continues to serve the others.
//!
//! A replica that is not started is *parked*. Its records stay in the *journal*, the write-ahead
//! log that all replicas of the server share.

use super::{Agents, Cx, LOG};
use crate::agent::{BucketAddress, Key};
use crate::bounds::Backpressure;
use crate::event::AgentsEvent;
use crate::format::Format;
use crate::journal::{Owner, Recovered, ToStore};
use crate::message::Endpoint;
use crate::state::{ISSUING_BUCKET, Scope, Stop};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_replica::state_machine::OLD_RULES;

/// A replica that was not started, because its agent was disabled with `--suspend-agent`, or
/// panicked during recovery.
#[derive(Debug)]
pub(super) struct Parked {
    agent: Arc<str>,
    reason: Stop,
    /// The replica's recovered records. They are copied forward, so that the journal can still be
    /// truncated.
    records: Option<Recovered>,
}

impl Agents {
    pub(super) fn park(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope<'_>,
        owner: Owner,
        reason: Stop,
        records: Option<Recovered>,
    ) {
        let agent = Arc::clone(&scope.agent.name);
        cx.emit(AgentsEvent::Stopped {
            agent: Arc::clone(&agent),
            shard: scope.shard,
            reason: reason.to_string(),
        });
        self.parked.insert(
            owner,
            Parked {
                agent,
                reason,
                records,
            },
        );
    }

    /// Copies the records of a replica that was not started to the end of the journal, as a
    /// checkpoint.
    pub(super) fn copy_parked(&mut self, cx: &mut Cx<'_>, owner: Owner) {
        let Some(stored) = self
            .parked
            .get(&owner)
            .and_then(|parked| parked.records.as_ref())
        else {
            return;
        };
        let chunks = stored.chunks.iter().cloned().map(ToStore::Chunk);
        let records = stored.records.iter().cloned().map(ToStore::Note);
        for part in [ToStore::Begin]
            .into_iter()
            .chain(chunks)
            .chain(records)
            .chain([ToStore::End(stored.size)])
        {
            // No client waits for the copy, and it must not count as a backlog of the disk.
            self.journal
                .store(owner, part, |record| cx.store_aside(LOG, Arc::new(record)));
        }
    }

    /// Forgets the parked replicas that the cluster metadata no longer places on this server, and
    /// returns their journal ids.
    pub(super) fn delete_parked(&mut self) -> Vec<Owner> {
        let mut deleted = core::mem::take(&mut self.parked);
        let groups = 0..self.directory.groups.len();
        let owners = groups.filter_map(|group| super::owner(&self.directory, group, self.id));
        self.parked = owners
            .filter_map(|owner| deleted.remove_entry(&owner))
            .collect();
        deleted.into_keys().collect()
    }

    /// Returns the agents whose local replica failed to start, excluding those that the operator
    /// disabled with `--suspend-agent`.
    pub(super) fn parked_by_fault(&self) -> impl Iterator<Item = &str> {
        let faulty = self
            .parked
            .values()
            .filter(|parked| parked.reason != Stop::Suspended);
        faulty.map(|parked| &*parked.agent)
    }

    /// Returns the key bucket for a client's message to an agent, or the error with which it is
    /// refused.
    pub(super) fn admit(
        &self,
        agent: usize,
        message: Option<&[u8]>,
    ) -> Result<BucketAddress, (ErrorCode, String)> {
        let spec = &self.directory.agents[agent];
        let name = &spec.name;
        let stopped = |reason: &Stop| {
            Err((
                ErrorCode::Unavailable,
                format!("{name} has stopped on this server: {reason}"),
            ))
        };
        if spec.is_suspended {
            return stopped(&Stop::Suspended);
        }
        let address = match message {
            Some(message) => self
                .directory
                .address(agent, message)
                .ok_or_else(|| (ErrorCode::Invalid, spec.why_unroutable(message)))?,
            // Only a request that opens a session has no message.
            None => BucketAddress {
                agent: spec.id,
                bucket: ISSUING_BUCKET,
            },
        };
        // Before format 2, a sharded store routes only the commands for which `key` returns a
        // single key.
        if let Some(message) = message
            && self.format < Format::V2
            && spec.is_sharded_store()
            && (spec.kind.key)(message) == Key::All
        {
            return Err((ErrorCode::Unavailable, OLD_RULES.into()));
        }
        let Some(group) = self.group_of(Endpoint::Agent(address)) else {
            return Ok(address);
        };
        let Some(replica) = &self.replicas[group] else {
            let parked = super::owner(&self.directory, group, self.id)
                .and_then(|owner| self.parked.get(&owner));
            return parked.map_or(Ok(address), |parked| stopped(&parked.reason));
        };
        if replica.has_diverged(self.directory.group(group))
            && self.gateway.relays.contains(address.agent)
        {
            Ok(address)
        } else if let Some(reason) = replica.stopped() {
            stopped(reason)
        } else if replica.pressure >= Backpressure::Clients {
            Err((ErrorCode::Full, replica.state.backlog.refusal(name)))
        } else {
            Ok(address)
        }
    }
}
