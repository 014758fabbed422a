//! Gives the entities' host what it needs of this server.

use super::clients::Clients;
use super::peers::Peers;
use crate::agent::BucketAddress;
use crate::directory::Directory;
use crate::entity_host::Server;
use crate::event::Cx;
use crate::frame::Item;
use crate::keys::GroupId;
use crate::message::Endpoint;
use crate::query::Query;
use crate::replica::Replica;
use crate::request_tracker::Availability;
use alloc::collections::BTreeSet;
use alloc::string::String;
use chatroom_core::ErrorCode;
use chatroom_machine::Conn;
use chatroom_store::replica::budget::Allowance;
use core::ops::Range;

impl Server for Clients<'_> {
    fn id(&self) -> u32 {
        self.groups.setup.id
    }

    fn incarnation(&self) -> u64 {
        self.groups.setup.incarnation
    }

    fn runs_agents(&self) -> bool {
        self.groups.runs_agents()
    }

    fn is_stopping(&self) -> bool {
        self.groups.is_stopping
    }

    fn allowance(&self, group: usize) -> Allowance {
        self.groups.allowance(self.peers, group)
    }

    fn backlog(&self, agent: u64) -> usize {
        self.tracker.backlog(agent)
    }

    fn high_water(&self) -> usize {
        self.groups.setup.high_water
    }

    fn is_short_lately(&self) -> bool {
        self.groups.space.is_short_lately
    }

    fn check_room_for_import(&self, group: usize, needed: Allowance) -> Result<(), String> {
        self.groups.check_room_for_import(self.peers, group, needed)
    }

    fn directory(&self) -> &Directory {
        &self.groups.directory
    }

    fn group_of(&self, address: BucketAddress) -> Option<usize> {
        self.groups.group_of(Endpoint::Agent(address))
    }

    fn leader(&self, group: usize) -> Option<u32> {
        self.groups.leader(self.peers, group)
    }

    fn availability(&self, group: usize) -> Availability {
        self.groups.availability(self.peers, group)
    }

    fn replica(&self, group: usize) -> Option<&Replica> {
        self.groups.replicas[group].as_ref()
    }

    fn take_changed(&mut self, group: usize) -> BTreeSet<u16> {
        let replica = self.groups.replicas[group].as_mut();
        replica.map_or_else(BTreeSet::new, |replica| replica.state.take_changed())
    }

    fn mark_changed(&mut self, group: usize) {
        if let Some(replica) = &mut self.groups.replicas[group] {
            replica.state.changed = None;
        }
    }

    fn admit(&self, agent: usize, command: &[u8]) -> Result<BucketAddress, (ErrorCode, String)> {
        Clients::admit(self, agent, Some(command))
    }

    fn obstacle(&self, address: BucketAddress) -> Option<String> {
        let loss = self.losses.loss_at(self.groups, self.peers, address);
        loss.or_else(|| self.tracker.overload(address.agent))
    }

    fn submit(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        address: BucketAddress,
        command: &[u8],
    ) -> u64 {
        self.submit_detached(cx, client, address, command)
    }

    fn abandon(&mut self, request: u64) {
        self.tracker.abandon(request);
    }

    fn query(&mut self, cx: &mut Cx<'_>, groups: Range<usize>, query: &Query) -> u64 {
        let batch = self.tracker.readers.next_batch();
        for group in groups {
            self.send_query(cx, group, batch, query.clone());
        }
        batch
    }
}

/// Tells a peer the groups of entities whose calls this server can run.
pub(super) fn send_runnable(cx: &mut Cx<'_>, peers: &mut Peers, peer: u32, groups: &[GroupId]) {
    peers.push(cx, peer, &Item::Runnable(groups.into()));
}
