//! What a server knows of the group: who votes, who is up, and who leads.
//!
//! A vote belongs to a server together with the id of its disk, so that a server that has lost its
//! disk, and with it its promises, does not count.

use crate::members::{Members, Memberships, Quorums, Votes};
use crate::output::Status;
use alloc::vec::Vec;

/// The state kept for one peer.
#[derive(Clone, Debug, Default, Hash)]
pub struct Peer {
    /// Whether the peer is connected.
    pub up: bool,
    /// The status that the peer last sent on the current connection.
    pub status: Status,
    /// The id of the peer's disk; 0 until it has been received.
    pub disk: u64,
}

/// The servers of a group, as one of them sees them.
#[derive(Clone, Debug, Hash)]
pub struct Group<Q> {
    pub(crate) id: u32,
    /// The identity of this server's disk; 0 until that is durable.
    pub(crate) disk: u64,
    pub(crate) quorums: Q,
    pub(crate) memberships: Memberships,
    /// All servers, indexed by id. This server's own entry is never `up`.
    pub(crate) peers: Vec<Peer>,
}

impl<Q: Quorums> Group<Q> {
    /// Returns the membership of the undecided slots, as determined by the decided prefix of the
    /// log.
    #[must_use]
    pub const fn memberships(&self) -> &Memberships {
        &self.memberships
    }

    /// Returns all servers, indexed by id. This server's own entry is never `up`.
    #[must_use]
    pub fn peers(&self) -> &[Peer] {
        &self.peers
    }

    /// Returns the peers that are up.
    pub fn up(&self) -> impl Iterator<Item = (u32, &Peer)> {
        (0..).zip(&self.peers).filter(|(_, peer)| peer.up)
    }

    /// Returns the identity of a server's current disk; 0 if it is not known yet.
    #[must_use]
    pub fn disk_of(&self, id: u32) -> u64 {
        if id == self.id {
            self.disk
        } else {
            self.peers[id as usize].disk
        }
    }

    /// Returns whether a server, with its current disk, votes as one of these members.
    #[must_use]
    pub fn votes(&self, members: &Members, id: u32) -> bool {
        let known = members.disk(id);
        known.is_some_and(|known| self.quorums.counts(known, self.disk_of(id)))
    }

    /// Returns the number of votes that make a quorum of these members.
    #[must_use]
    pub fn quorum(&self, members: &Members) -> usize {
        self.quorums.size(members)
    }

    /// Returns whether these votes are a quorum of these members.
    #[must_use]
    pub fn is_quorum(&self, members: &Members, votes: &Votes) -> bool {
        let counts = |(id, disk): &(&u32, &u64)| {
            let known = members.disk(**id);
            known.is_some_and(|known| self.quorums.counts(known, **disk))
        };
        votes.iter().filter(counts).count() >= self.quorum(members)
    }

    /// Returns how many of these members are up and can vote, this server included.
    #[must_use]
    pub fn voters_up(&self, members: &Members) -> usize {
        let is_up = |id: u32| id == self.id || self.peers[id as usize].up;
        let up = members.0.iter().filter(|(id, _)| is_up(*id));
        let votes = |(id, known): &&(u32, u64)| self.quorums.counts(*known, self.disk_of(*id));
        up.filter(votes).count()
    }

    /// Returns the leader among the peers that are up: the one with the highest ballot.
    #[must_use]
    pub fn leader(&self) -> Option<u32> {
        let leaders = self.up().filter(|(_, peer)| peer.status.quorate);
        let leaders = leaders.filter_map(|(id, peer)| Some((peer.status.leading?, id)));
        leaders.max().map(|(_, id)| id)
    }

    /// Returns the first peer that is up and knows more than `frontier` decided slots.
    pub(crate) fn ahead(&self, frontier: u64) -> Option<u32> {
        let mut ahead = self
            .up()
            .filter(|(_, peer)| peer.status.frontier > frontier);
        ahead.next().map(|(id, _)| id)
    }
}
