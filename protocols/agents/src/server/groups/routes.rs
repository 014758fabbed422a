//! Routes envelopes to the leader of the group that holds their key bucket, and announces leaders
//! and bucket moves to peers.

use super::Groups;
use crate::agent::BucketAddress;
use crate::envelope::{Content, Envelope, MAX_HOPS};
use crate::event::Cx;
use crate::frame::Item;
use crate::keys::GroupId;
use crate::message::{Endpoint, Entry};
use crate::query::Response;
use crate::request_tracker::Availability;
use crate::server::peers::Peers;
use crate::state::Scope;
use alloc::sync::Arc;
use alloc::vec::Vec;

impl Groups {
    /// Returns the server believed to lead a group. With neither a local replica nor a known
    /// leader, returns any connected server with a replica, which can forward.
    pub(crate) fn leader(&self, peers: &Peers, group: usize) -> Option<u32> {
        let placed = self.directory.group(group);
        match &self.replicas[group] {
            Some(replica) if replica.leads() => Some(self.setup.id),
            Some(replica) => Some(placed.replicas.get(replica.leader()? as usize)?.server),
            None => self.leaders[group].or_else(|| placed.hosts().find(|id| peers[*id].is_up)),
        }
    }

    /// Records that `peer` no longer leads a group, and falls back to another peer that claims to.
    /// There may be one, because a deposed leader's announcement can arrive after its successor's.
    pub(crate) fn forget_leader(&mut self, peers: &Peers, group: usize, peer: u32) {
        if self.leaders[group] == Some(peer) {
            let id = self.directory.group(group).id;
            let other = peers
                .iter()
                .position(|session| session.leading.contains(&id));
            self.leaders[group] = other.map(|other| other as u32);
            self.reachable.extend(other.map(|_| Endpoint::Group(id)));
        }
    }

    /// Returns whether a group has a leader, or enough replicas to elect one.
    pub(crate) fn may_decide(&self, peers: &Peers, group: usize) -> bool {
        let id = self.directory.group(group).id;
        match &self.replicas[group] {
            Some(replica) => replica.leads() || replica.leader().is_some() || replica.elects(),
            None => {
                self.leaders[group].is_some()
                    || peers.iter().any(|peer| peer.electing.contains(&id))
            }
        }
    }

    pub(crate) fn availability(&self, peers: &Peers, group: usize) -> Availability {
        if self.may_decide(peers, group) {
            return Availability::Deciding;
        }
        let placed = self.directory.group(group);
        let is_up = |server: &&u32| **server == self.setup.id || peers[**server].is_up;
        let up = placed.voters.iter().filter(is_up);
        let is_chain = placed.chain.is_some() && !self.setup.is_ephemeral;
        let needed = if is_chain {
            1
        } else {
            placed.voters.len() / 2 + 1
        };
        if up.clone().count() < needed {
            return Availability::NoQuorum;
        }
        // A new server votes once it has stored the id of its disk, and creates its replicas once
        // the metadata agent has answered it.
        let mut hellos = up.filter_map(|server| peers[*server].hello.as_ref());
        let awaits_disk = self.disk.storing.is_some()
            || hellos
                .clone()
                .any(|hello| hello.disk == 0 && !hello.is_ephemeral);
        let awaits_table = !self.runs_agents() || hellos.any(|hello| !hello.runs_agents);
        let table_decides =
            |table| table != group && self.availability(peers, table) == Availability::Deciding;
        let table = self.directory.register_group();
        if awaits_disk || awaits_table && table.is_some_and(table_decides) {
            Availability::Deciding
        } else {
            Availability::NoLeader
        }
    }

    /// Returns the index of the group that an endpoint belongs to, as far as this server knows.
    pub(crate) fn group_of(&self, endpoint: Endpoint) -> Option<usize> {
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
    pub(crate) fn server_of(&self, peers: &Peers, endpoint: Endpoint) -> Option<u32> {
        match endpoint {
            Endpoint::Server(server) => Some(server),
            Endpoint::Agent(_) | Endpoint::Group(_) => self.leader(peers, self.group_of(endpoint)?),
        }
    }

    /// Delivers an envelope to a local replica, or forwards it to the next hop. Drops it if there is
    /// no route or it has made too many hops. Returns its content if that is for the server itself.
    pub(crate) fn route(
        &mut self,
        cx: &mut Cx<'_>,
        peers: &mut Peers,
        hops: u8,
        envelope: Envelope,
    ) -> Option<Content> {
        match self.server_of(peers, envelope.to) {
            Some(server) if server == self.setup.id => {}
            Some(server) if hops < MAX_HOPS && server < peers.count() => {
                let hops = hops + 1;
                peers.push(cx, server, &Item::Envelope { hops, envelope });
                return None;
            }
            Some(_) => {
                self.decline_if_query(&envelope);
                return None;
            }
            None => {
                self.decline_if_query(&envelope);
                self.ack_if_removed(&envelope);
                return None;
            }
        }
        let Some(group) = self.group_of(envelope.to) else {
            return Some(envelope.content);
        };
        let directory = Arc::clone(&self.directory);
        let env = self.env(cx, peers, &directory, group);
        let replica = self.replicas[group].as_mut()?;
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
        None
    }

    /// Declines a query that can't reach a leader, as during an election. Queries are not
    /// retransmitted, so its client would otherwise wait for a timeout.
    fn decline_if_query(&mut self, envelope: &Envelope) {
        if let Endpoint::Group(group) = envelope.to
            && let Content::Query { id, ref query } = envelope.content
        {
            let result = query.declined();
            let response = Envelope {
                to: Endpoint::Server(id.server),
                content: Content::Response(Response { id, group, result }),
            };
            self.envelopes.push_back((0, response));
        }
    }

    /// Acknowledges a message to an agent that was removed, so that its sender stops
    /// retransmitting.
    fn ack_if_removed(&mut self, envelope: &Envelope) {
        if let (Endpoint::Agent(address), Content::Entry(entry)) = (envelope.to, &envelope.content)
            && self.directory.table.removed.contains(&address.agent)
            && let Some(Entry::Message(message)) = Entry::read(&mut &**entry)
        {
            let to = message.from;
            let content = Content::Ack {
                by: envelope.to,
                at: message.at,
            };
            self.envelopes.push_back((0, Envelope { to, content }));
        }
    }

    /// Records that a group holds `buckets`, given as (bucket, move number), unless a later move is
    /// known.
    pub(crate) fn note_holder(&mut self, id: GroupId, buckets: &[(u16, u64)]) {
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
    pub(crate) fn announce_buckets(
        &mut self,
        cx: &mut Cx<'_>,
        peers: &mut Peers,
        group: usize,
        buckets: Vec<(u16, u64)>,
    ) {
        let id = self.directory.group(group).id;
        self.note_holder(id, &buckets);
        let item = Item::Holds(id, buckets);
        for peer in peers.ids() {
            peers.push(cx, peer, &item);
        }
    }

    /// Tells a peer whether this server leads a group and, if so, which buckets have moved to the
    /// group.
    pub(crate) fn announce(&mut self, cx: &mut Cx<'_>, peers: &mut Peers, peer: u32, group: usize) {
        let id = self.directory.group(group).id;
        let leads = self.leaders[group] == Some(self.setup.id);
        let Some(replica) = self.replicas[group].as_ref().filter(|_| leads) else {
            return peers.push(cx, peer, &Item::Follows(id));
        };
        let size = replica.reported_size(Scope::new(&self.directory, group));
        let reshards = !self.directory.table_entry(group).owners.is_empty();
        let moves = replica.state.moves.last.iter().take_while(|_| reshards);
        let taken = moves
            .filter(|(_, (_, came))| *came)
            .map(|(id, (count, _))| (*id, *count));
        let taken: Vec<_> = taken.collect();
        self.sizes.insert(id, size);
        peers.push(cx, peer, &Item::Leads { group: id, size });
        if !taken.is_empty() {
            self.note_holder(id, &taken);
            peers.push(cx, peer, &Item::Holds(id, taken));
        }
    }

    /// Tells the servers without a replica of a group when its election starts and ends, so that
    /// they extend their request timeouts. With slow disks, an election outlasts the short timeout.
    pub(crate) fn announce_election(
        &mut self,
        cx: &mut Cx<'_>,
        peers: &mut Peers,
        group: usize,
        elects: bool,
    ) {
        let id = self.directory.group(group).id;
        let own = &mut peers[self.setup.id].electing;
        let is_news = if elects {
            own.insert(id)
        } else {
            own.remove(&id)
        };
        if is_news {
            for peer in peers.ids() {
                if self.directory.group(group).since(peer).is_none() {
                    peers.push(cx, peer, &Item::Elects(id, elects));
                }
            }
        }
    }

    /// Tells a peer which local replicas lead, and which are in an election.
    pub(crate) fn announce_all(&mut self, cx: &mut Cx<'_>, peers: &mut Peers, peer: u32) {
        for id in peers[self.setup.id].electing.clone() {
            peers.push(cx, peer, &Item::Elects(id, true));
        }
        for group in 0..self.replicas.len() {
            if self.leaders[group] == Some(self.setup.id) {
                self.announce(cx, peers, peer, group);
            }
        }
    }
}
