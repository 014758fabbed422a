//! Where parcels go: to the server that leads the group which has their bucket.

use super::{Agents, Cx};
use crate::agent::Place;
use crate::frame::Item;
use crate::keys::GroupId;
use crate::letter::{Entry, Party};
use crate::parcel::{Content, MAX_HOPS, Parcel};
use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_machine::Instant;

impl Agents {
    /// Returns the server that decides what a group receives, as far as this one knows.
    pub(super) fn leader(&self, group: usize) -> Option<u32> {
        let it = self.directory.group(group);
        match &self.replicas[group] {
            Some(replica) if replica.leads() => Some(self.id),
            Some(replica) => Some(it.seats.get(replica.leader()? as usize)?.server),
            None => {
                self.routes[group].or_else(|| it.hosts().find(|id| self.peers[*id as usize].is_up))
            }
        }
    }

    /// Notes that a peer does not lead a group. Another one may still say that it does: a leader that was
    /// deposed can be heard after its successor.
    pub(super) fn forget_leader(&mut self, group: usize, peer: u32) {
        if self.routes[group] == Some(peer) {
            let id = self.directory.group(group).id;
            let other = self.peers.iter().position(|it| it.leading.contains(&id));
            self.routes[group] = other.map(|other| other as u32);
            self.reachable.extend(other.map(|_| Party::Group(id)));
        }
    }

    /// Returns whether a group has a leader, or enough replicas to elect one.
    pub(super) fn may_decide(&self, group: usize) -> bool {
        let id = self.directory.group(group).id;
        match &self.replicas[group] {
            Some(it) => it.leads() || it.leader().is_some() || it.elects(),
            None => {
                self.routes[group].is_some()
                    || self.peers.iter().any(|it| it.electing.contains(&id))
            }
        }
    }

    /// Returns the group that is a party or has it, as far as this server knows.
    pub(super) fn group_of(&self, party: Party) -> Option<usize> {
        match party {
            Party::Server(_) => None,
            Party::Group(id) => self.directory.find_group(id),
            Party::Agent(place) => match self.holders.get(&place) {
                Some((_, id)) => self.directory.find_group(*id),
                None => self.directory.home_of(place),
            },
        }
    }

    /// Returns the server to which parcels for a party go.
    pub(super) fn server_of(&self, party: Party) -> Option<u32> {
        match party {
            Party::Server(server) => Some(server),
            Party::Agent(_) | Party::Group(_) => self.leader(self.group_of(party)?),
        }
    }

    /// Hands a parcel to its receiver, or to a server that knows more.
    pub(super) fn route(&mut self, cx: &mut Cx<'_>, hops: u8, parcel: Parcel) {
        match self.server_of(parcel.to) {
            Some(server) if server == self.id => {}
            Some(server) if hops < MAX_HOPS && (server as usize) < self.peers.len() => {
                return self.push(cx, server, &Item::Parcel(hops + 1, parcel));
            }
            Some(_) => return,
            None => return self.bury(&parcel),
        }
        let Some(group) = self.group_of(parcel.to) else {
            return self.receive(cx, parcel.content);
        };
        let directory = Arc::clone(&self.directory);
        let here = self.here(cx, &directory, group);
        let Some(replica) = &mut self.replicas[group] else {
            return;
        };
        match (parcel.content, parcel.to) {
            (Content::Letter(entry), _) => replica.receive(here, entry, &mut self.wishes),
            (Content::Took(by, at), Party::Agent(place)) => {
                replica.handle_taken(cx.now(), place.bucket, by, at);
            }
            (Content::Arrived(moved, arrived), _) => {
                replica.handle_arrived(cx.now(), moved, arrived)
            }
            (Content::Took(..) | Content::Answer(..), _) => {}
        }
        self.dirty.insert(group);
    }

    /// Lets the sender of a letter forget it, if its agent was removed.
    fn bury(&mut self, parcel: &Parcel) {
        if let (Party::Agent(place), Content::Letter(entry)) = (parcel.to, &parcel.content)
            && self.directory.table.removed.contains(&place.agent)
            && let Some(Entry::Letter(letter)) = Entry::read(&mut &**entry)
        {
            let (to, content) = (letter.from, Content::Took(parcel.to, letter.at));
            self.parcels.push_back((0, Parcel { to, content }));
        }
    }

    /// Sends everything again that waits for some parties, because they can be reached again.
    pub(super) fn send_again(&mut self, now: Instant, concerns: impl Fn(&Self, Party) -> bool) {
        let mut parcels = Vec::new();
        for place in self.gateway.places() {
            if concerns(self, Party::Agent(place)) {
                self.gateway.send_all(now, place, &mut parcels);
            }
        }
        self.parcels.extend(parcels.into_iter().map(|it| (0, it)));
        for group in 0..self.replicas.len() {
            let replica = self.replicas[group].as_ref();
            let Some(replica) = replica.filter(|it| it.is_sending() && it.leads()) else {
                continue;
            };
            let parties: BTreeSet<_> = replica
                .addressees()
                .filter(|it| concerns(self, *it))
                .collect();
            if let Some(replica) = &mut self.replicas[group] {
                replica.send_again(|party| parties.contains(&party));
                self.dirty.insert(group);
            }
        }
    }

    /// Sends everything again that waits for groups that have a new leader, or for places that have moved.
    pub(super) fn send_again_to_reachable(&mut self, now: Instant) {
        if self.reachable.is_empty() {
            return;
        }
        let parties = core::mem::take(&mut self.reachable);
        self.send_again(now, |agents, party| {
            let group = agents
                .group_of(party)
                .map(|it| agents.directory.group(it).id);
            parties.contains(&party) || group.is_some_and(|it| parties.contains(&Party::Group(it)))
        });
    }

    /// Notes that a group has some buckets, each after so many moves.
    pub(super) fn note_holder(&mut self, id: GroupId, buckets: &[(u16, u64)]) {
        let listed = self
            .directory
            .find_group(id)
            .map(|it| self.directory.listed(it));
        let Some(agent) = listed.filter(|it| !it.owners.is_empty()).map(|it| it.id) else {
            return;
        };
        for &(bucket, count) in buckets {
            let place = Place { agent, bucket };
            if self
                .holders
                .get(&place)
                .is_none_or(|(known, _)| *known < count)
            {
                self.holders.insert(place, (count, id));
                self.reachable.insert(Party::Agent(place));
            }
        }
    }

    /// Tells everybody that a group which this server leads has some buckets.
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

    /// Tells a peer whether this server leads a group, and then which buckets that has taken.
    pub(super) fn announce(&mut self, cx: &mut Cx<'_>, peer: u32, group: usize) {
        let id = self.directory.group(group).id;
        let leads = self.routes[group] == Some(self.id);
        let Some(replica) = self.replicas[group].as_ref().filter(|_| leads) else {
            return self.push(cx, peer, &Item::Follows(id));
        };
        let (size, reshards) = (
            replica.size,
            !self.directory.listed(group).owners.is_empty(),
        );
        let moves = replica.state.moves.last.iter().take_while(|_| reshards);
        let taken = moves
            .filter(|(_, (_, came))| *came)
            .map(|(id, (count, _))| (*id, *count));
        let taken: Vec<_> = taken.collect();
        self.sizes.insert(id, size);
        self.push(cx, peer, &Item::Leads(id, size));
        if !taken.is_empty() {
            self.note_holder(id, &taken);
            self.push(cx, peer, &Item::Holds(id, taken));
        }
    }

    /// Tells the servers without a replica of a group when its election begins and ends. With slow disks
    /// it takes longer than their clients would wait for an agent that is down.
    pub(super) fn announce_election(&mut self, cx: &mut Cx<'_>, group: usize, elects: bool) {
        let id = self.directory.group(group).id;
        let own = &mut self.peers[self.id as usize].electing;
        let is_news = match elects {
            true => own.insert(id),
            false => own.remove(&id),
        };
        if is_news {
            for peer in 0..self.peers.len() as u32 {
                if self.directory.group(group).since(peer).is_none() {
                    self.push(cx, peer, &Item::Elects(id, elects));
                }
            }
        }
    }

    /// Tells a peer of all groups that this server leads, or whose leader it elects.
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
