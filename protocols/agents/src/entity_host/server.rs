//! All that the host needs of its server.

use crate::agent::BucketAddress;
use crate::bounds::Backpressure;
use crate::directory::{Agent, Directory};
use crate::entities::Entities;
use crate::event::Cx;
use crate::keys::GroupId;
use crate::query::Query;
use crate::replica::Replica;
use crate::request_tracker::Availability;
use crate::state::State;
use crate::types::Store;
use alloc::collections::BTreeSet;
use alloc::string::String;
use chatroom_core::ErrorCode;
use chatroom_machine::Conn;
use chatroom_store::replica::budget::Allowance;
use core::ops::Range;

/// A *group* is the replicas of one shard, and is given by its index in the [`Directory`], as is an
/// agent.
pub(crate) trait Server {
    fn id(&self) -> u32;

    /// Returns a number that no other run of this server's process has.
    fn incarnation(&self) -> u64;

    /// Returns whether the server has a table of agents that it may act on.
    fn runs_agents(&self) -> bool;

    /// Returns whether the server is handing over its work, in order to exit.
    fn is_stopping(&self) -> bool;

    fn directory(&self) -> &Directory;

    /// Returns which writes the disks of a group have room for.
    fn allowance(&self, group: usize) -> Allowance;

    /// Returns how many bytes of this server's commands for the agent with this id have no reply.
    fn backlog(&self, agent: u64) -> usize;

    /// Returns [`Limits::high_water`](chatroom_core::Limits::high_water).
    fn high_water(&self) -> usize;

    /// Returns whether the disks have only just run out of their reserve.
    fn is_short_lately(&self) -> bool;

    /// Checks that all disks of a group have the `needed` room for a part of an import.
    fn check_room_for_import(&self, group: usize, needed: Allowance) -> Result<(), String>;

    /// Returns the group that holds a bucket, as far as the server knows.
    fn group_of(&self, address: BucketAddress) -> Option<usize>;

    fn leader(&self, group: usize) -> Option<u32>;

    fn availability(&self, group: usize) -> Availability;

    /// Returns the local replica of a group. It may lag behind the leader.
    fn replica(&self, group: usize) -> Option<&Replica>;

    /// Returns the buckets of a local replica that may have changed since the last call.
    fn take_changed(&mut self, group: usize) -> BTreeSet<u16>;

    /// Lets all buckets of a local replica count as changed.
    fn mark_changed(&mut self, group: usize);

    /// Returns the bucket for a client's command, unless the agent has stopped or is congested.
    fn admit(&self, agent: usize, command: &[u8]) -> Result<BucketAddress, (ErrorCode, String)>;

    /// Returns why a bucket takes no further command: its state is lost, or too many wait for it.
    fn obstacle(&self, address: BucketAddress) -> Option<String>;

    /// Submits a command to the log of a bucket, and returns its request number. The reply goes to
    /// [`handle_reply`](super::EntityHost::handle_reply), after `Text(None)` if it is deferred.
    fn submit(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        address: BucketAddress,
        command: &[u8],
    ) -> u64;

    /// Stops waiting for a deferred reply.
    fn abandon(&mut self, request: u64);

    /// Asks each of `groups` for a linearizable read, and returns the number of this batch. The
    /// results go to [`handle_page`](super::EntityHost::handle_page).
    fn query(&mut self, cx: &mut Cx<'_>, groups: Range<usize>, query: &Query) -> u64;

    /// Returns the local replica of the shard that holds a bucket.
    fn local_shard(&self, address: BucketAddress) -> Option<Shard<'_>> {
        self.shard(self.group_of(address)?, address.bucket)
    }

    /// Returns the local replica of a group, if that has the bucket.
    fn shard(&self, group: usize, bucket: u16) -> Option<Shard<'_>> {
        let state = &self.replica(group)?.state;
        Some(Shard {
            agent: self.directory().agent_of(group),
            group: self.directory().group(group).id,
            state,
            entities: state.entities(bucket)?,
            voters: self.directory().group(group).voters.len(),
            allowance: self.allowance(group),
            is_short_lately: self.is_short_lately(),
            high_water: self.high_water(),
        })
    }
}

/// This server's replica of a shard, and the entities in one of its buckets.
#[derive(Clone, Copy)]
pub(crate) struct Shard<'a> {
    pub(super) agent: &'a Agent,
    pub(super) group: GroupId,
    pub(super) state: &'a State,
    pub(super) entities: &'a Entities,
    pub(super) voters: usize,
    pub(super) allowance: Allowance,
    pub(super) is_short_lately: bool,
    pub(super) high_water: usize,
}

impl Shard<'_> {
    /// Returns whether the shard can grow by `bytes` and still take any work, if its disks allow.
    pub(super) fn has_room_for(&self, bytes: usize) -> bool {
        let state = self.state;
        let pressure = state
            .bounds
            .map(|bounds| state.backlog.pressure(bounds.high_water));
        state.used() + state.backlog.outboxes + bytes < Store::quota(&state.settings.attributes)
            && pressure < Some(Backpressure::Clients)
    }
}

impl Directory {
    /// Returns the agent with the given name, if it is an entity type.
    pub(super) fn find_entity(&self, name: &str) -> Option<usize> {
        self.find(name)
            .filter(|agent| self.agents[*agent].kind.is::<Entities>())
    }
}

impl State {
    pub(super) fn entities(&self, bucket: u16) -> Option<&Entities> {
        self.buckets.get(&bucket)?.agent_as()
    }
}
