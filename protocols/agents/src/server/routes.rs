//! Routes envelopes to the leader of the group that holds their key bucket, and announces leaders
//! and bucket moves to peers.
//!
//! An *envelope* is a message with its destination, an *endpoint*: a server, a replica group, or a
//! bucket. A *bucket* is one instance of an agent's state, and its *move number* grows each time
//! that it moves to another group.

use super::{Agents, Cx};
use crate::agent::BucketAddress;
use crate::envelope::{Content, Envelope, MAX_HOPS};
use crate::frame::Item;
use crate::keys::GroupId;
use crate::message::{Endpoint, Entry};
use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_machine::Instant;

impl Agents {
    /// Returns the server believed to lead a group. With neither a local replica nor a known
    /// leader, returns any connected server with a replica, which can forward.
    pub(super) fn leader(&self, group: usize) -> Option<u32> {
        let placed = self.directory.group(group);
        match &self.replicas[group] {
            Some(replica) if replica.leads() => Some(self.id),
            Some(replica) => Some(placed.replicas.get(replica.leader()? as usize)?.server),
            None => self.routes[group]
                .or_else(|| placed.hosts().find(|id| self.peers[*id as usize].is_up)),
        }
    }

    /// Records that `peer` no longer leads a group, and falls back to another peer that claims to.
    /// There may be one, because a deposed leader's announcement can arrive after its successor's.
    pub(super) fn forget_leader(&mut self, group: usize, peer: u32) {
        if self.routes[group] == Some(peer) {
            let id = self.directory.group(group).id;
            let other = self
                .peers
                .iter()
                .position(|session| session.leading.contains(&id));
            self.routes[group] = other.map(|other| other as u32);
            self.reachable.extend(other.map(|_| Endpoint::Group(id)));
        }
    }

    /// Returns whether a group has a leader, or enough replicas to elect one.
    pub(super) fn may_decide(&self, group: usize) -> bool {
        let id = self.directory.group(group).id;
        match &self.replicas[group] {
            Some(replica) => replica.leads() || replica.leader().is_some() || replica.elects(),
            None => {
                self.routes[group].is_some()
                    || self.peers.iter().any(|peer| peer.electing.contains(&id))
            }
        }
    }

    /// Returns the index of the group that an endpoint belongs to, as far as this server knows.
    pub(super) fn group_of(&self, endpoint: Endpoint) -> Option<usize> {
        match endpoint {
            Endpoint::Server(_) => None,
            Endpoint::Group(id) => self.directory.find_group(id),
            Endpoint::Agent(address) => match self.holders.get(&address) {
                Some((_, id)) => self.directory.find_group(*id),
                None => self.directory.home_of(address),
            },
        }
    }

    /// Returns the next hop for envelopes to an endpoint.
    pub(super) fn server_of(&self, endpoint: Endpoint) -> Option<u32> {
        match endpoint {
            Endpoint::Server(server) => Some(server),
            Endpoint::Agent(_) | Endpoint::Group(_) => self.leader(self.group_of(endpoint)?),
        }
    }

    /// Delivers an envelope locally, or forwards it to the next hop. Drops it if there is no route
    /// or it has made too many hops.
    pub(super) fn route(&mut self, cx: &mut Cx<'_>, hops: u8, envelope: Envelope) {
        match self.server_of(envelope.to) {
            Some(server) if server == self.id => {}
            Some(server) if hops < MAX_HOPS && (server as usize) < self.peers.len() => {
                return self.push(
                    cx,
                    server,
                    &Item::Envelope {
                        hops: hops + 1,
                        envelope,
                    },
                );
            }
            Some(_) => return,
            None => return self.ack_if_removed(&envelope),
        }
        let Some(group) = self.group_of(envelope.to) else {
            return self.receive(cx, envelope.content);
        };
        let directory = Arc::clone(&self.directory);
        let env = self.env(cx, &directory, group);
        let Some(replica) = &mut self.replicas[group] else {
            return;
        };
        match (envelope.content, envelope.to) {
            (Content::Entry(entry), _) => replica.receive(env, entry, &mut self.outputs),
            (Content::Ack { by, at }, Endpoint::Agent(address)) => {
                replica.handle_ack(cx.now(), address.bucket, by, at);
            }
            (Content::ChunkAck { moved, arrived }, _) => {
                replica.handle_chunk_ack(cx.now(), moved, arrived)
            }
            (Content::Query { id, query }, _) => {
                replica.handle_query(env, id, query, &mut self.outputs)
            }
            (Content::Ack { .. } | Content::Answer { .. } | Content::Response(_), _) => {}
        }
        self.dirty.insert(group);
    }

    /// Acknowledges a message to an agent that was removed, so that its sender stops
    /// retransmitting.
    fn ack_if_removed(&mut self, envelope: &Envelope) {
        if let (Endpoint::Agent(address), Content::Entry(entry)) = (envelope.to, &envelope.content)
            && self.directory.table.removed.contains(&address.agent)
            && let Some(Entry::Message(message)) = Entry::read(&mut &**entry)
        {
            let (to, content) = (
                message.from,
                Content::Ack {
                    by: envelope.to,
                    at: message.at,
                },
            );
            self.envelopes.push_back((0, Envelope { to, content }));
        }
    }

    /// Retransmits all unacknowledged messages to the endpoints that `concerns` selects.
    pub(super) fn send_again(&mut self, now: Instant, concerns: impl Fn(&Self, Endpoint) -> bool) {
        let mut envelopes = Vec::new();
        for address in self.gateway.addresses() {
            if concerns(self, Endpoint::Agent(address)) {
                self.gateway.send_all(now, address, &mut envelopes);
            }
        }
        self.envelopes
            .extend(envelopes.into_iter().map(|envelope| (0, envelope)));
        for group in 0..self.replicas.len() {
            let replica = self.replicas[group].as_ref();
            let Some(replica) = replica.filter(|replica| replica.is_sending() && replica.leads())
            else {
                continue;
            };
            let endpoints: BTreeSet<_> = replica
                .receivers()
                .filter(|endpoint| concerns(self, *endpoint))
                .collect();
            if let Some(replica) = &mut self.replicas[group] {
                replica.send_again(|endpoint| endpoints.contains(&endpoint));
                self.dirty.insert(group);
            }
        }
    }

    /// Retransmits to the groups that have a new leader, and to the buckets that have moved.
    pub(super) fn send_again_to_reachable(&mut self, now: Instant) {
        if self.reachable.is_empty() {
            return;
        }
        let endpoints = core::mem::take(&mut self.reachable);
        self.send_again(now, |agents, endpoint| {
            let group = agents
                .group_of(endpoint)
                .map(|group| agents.directory.group(group).id);
            endpoints.contains(&endpoint)
                || group.is_some_and(|id| endpoints.contains(&Endpoint::Group(id)))
        });
    }

    /// Records that a group holds `buckets`, given as (bucket, move number), unless a later move is
    /// known.
    pub(super) fn note_holder(&mut self, id: GroupId, buckets: &[(u16, u64)]) {
        let table_entry = self
            .directory
            .find_group(id)
            .map(|group| self.directory.table_entry(group));
        let Some(agent) = table_entry
            .filter(|agent| !agent.owners.is_empty())
            .map(|agent| agent.id)
        else {
            return;
        };
        for &(bucket, count) in buckets {
            let address = BucketAddress { agent, bucket };
            if self
                .holders
                .get(&address)
                .is_none_or(|(known, _)| *known < count)
            {
                self.holders.insert(address, (count, id));
                self.reachable.insert(Endpoint::Agent(address));
            }
        }
    }

    /// Tells all peers that `buckets` have moved to a group which this server leads.
    pub(super) fn announce_buckets(
        &mut self,
        cx: &mut Cx<'_>,
        group: usize,
        buckets: Vec<(u16, u64)>,
    ) {
        let id = self.directory.group(group).id;
        self.note_holder(id, &buckets);
        let item = Item::Holds(id, buckets);
        for peer in 0..self.peers.len() as u32 {
            self.push(cx, peer, &item);
        }
    }

    /// Tells a peer whether this server leads a group and, if so, which buckets have moved to the
    /// group.
    pub(super) fn announce(&mut self, cx: &mut Cx<'_>, peer: u32, group: usize) {
        let id = self.directory.group(group).id;
        let leads = self.routes[group] == Some(self.id);
        let Some(replica) = self.replicas[group].as_ref().filter(|_| leads) else {
            return self.push(cx, peer, &Item::Follows(id));
        };
        let (size, reshards) = (
            replica.size,
            !self.directory.table_entry(group).owners.is_empty(),
        );
        let moves = replica.state.moves.last.iter().take_while(|_| reshards);
        let taken = moves
            .filter(|(_, (_, came))| *came)
            .map(|(id, (count, _))| (*id, *count));
        let taken: Vec<_> = taken.collect();
        self.sizes.insert(id, size);
        self.push(cx, peer, &Item::Leads { group: id, size });
        if !taken.is_empty() {
            self.note_holder(id, &taken);
            self.push(cx, peer, &Item::Holds(id, taken));
        }
    }

    /// Tells the servers without a replica of a group when its election starts and ends, so that
    /// they extend their request timeouts. With slow disks, an election outlasts the short timeout.
    pub(super) fn announce_election(&mut self, cx: &mut Cx<'_>, group: usize, elects: bool) {
        let id = self.directory.group(group).id;
        let own = &mut self.peers[self.id as usize].electing;
        let is_news = if elects {
            own.insert(id)
        } else {
            own.remove(&id)
        };
        if is_news {
            for peer in 0..self.peers.len() as u32 {
                if self.directory.group(group).since(peer).is_none() {
                    self.push(cx, peer, &Item::Elects(id, elects));
                }
            }
        }
    }

    /// Tells a peer which local replicas lead, and which are in an election.
    pub(super) fn announce_all(&mut self, cx: &mut Cx<'_>, peer: u32) {
        for id in self.peers[self.id as usize].electing.clone() {
            self.push(cx, peer, &Item::Elects(id, true));
        }
        for group in 0..self.replicas.len() {
            if self.routes[group] == Some(self.id) {
                self.announce(cx, peer, group);
            }
        }
    }
}
