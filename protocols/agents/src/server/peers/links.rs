//! Flow control towards peers: what goes onto a link at once, and what waits in its
//! [backlog](crate::backlog).
//!
//! The backlog has a queue, or *lane*, for each agent's envelopes.

use super::Peers;
use crate::backlog::{Lane, Request};
use crate::codec::Read;
use crate::envelope::{Content, Envelope};
use crate::event::Cx;
use crate::frame::Item;
use crate::keys::GroupId;
use crate::message::Endpoint;
use crate::replica::ToReplica;
use alloc::vec::Vec;
use chatroom_consensus::Message;

/// The size in bytes at which a frame to a peer is sent without waiting for more items.
pub(crate) const FRAME: usize = 32 << 10;

impl Peers {
    /// Returns how large the next item for a peer may be after `staged` bytes. An idle link takes
    /// any size.
    fn room(&self, cx: &Cx<'_>, peer: u32, staged: usize) -> usize {
        let tunnel = self.tunnel(peer);
        let queued = tunnel.map_or_else(|| cx.queued_for(peer), |tunnel| tunnel.unacknowledged);
        match queued + staged {
            0 => usize::MAX,
            used => self.setup.window().saturating_sub(used),
        }
    }

    /// Adds an item to the next frame for a peer, or to its backlog. Drops it if the peer has sent
    /// no hello yet.
    pub(crate) fn push(&mut self, cx: &mut Cx<'_>, peer: u32, item: &Item<'_>) {
        let staged = self[peer].frame.len();
        let room = self.room(cx, peer, staged);
        let session = &mut self.sessions[peer as usize];
        if session.hello.is_none() {
            return;
        }
        item.write(&mut session.frame);
        if !session.backlog.is_empty() || session.frame.len() - staged > room {
            let encoded = session.frame.split_off(staged);
            self.transmit(cx, peer);
            self.hold_back(peer, item, encoded);
        } else if session.frame.len() >= FRAME {
            self.transmit(cx, peer);
        }
    }

    fn hold_back(&mut self, peer: u32, item: &Item<'_>, encoded: Vec<u8>) {
        let lag = self.setup.lag;
        if let Item::Envelope { envelope, .. } = item {
            let agent = self.agent_of_envelope(envelope);
            self[peer]
                .backlog
                .offer(Lane::Envelopes { agent }, encoded, lag);
        } else if let Item::Replica(group, message) = item {
            let lane = Lane::Replicas {
                agent: self.agent_of_group(*group),
            };
            if self.is_proposal(message) {
                // A proposal may be dropped. The leader retransmits it if it needs this peer's
                // vote, and otherwise the peer catches up later.
                self[peer].backlog.offer(lane, encoded, lag);
            } else {
                self[peer].backlog.push(lane, encoded);
            }
        } else if let Item::Tunnel(_) = item {
            self[peer].backlog.push(Lane::Tunnels, encoded);
        } else if let Item::Table { .. } = item {
            self[peer].backlog.push_barrier(encoded);
        } else {
            self[peer].backlog.push_first(encoded);
        }
    }

    fn is_proposal(&self, mut message: &[u8]) -> bool {
        let generation = message.number();
        let message = generation.and_then(|_| ToReplica::read(&mut message, self.count()));
        matches!(message, Some(ToReplica::Consensus(Message::P2a(..))))
    }

    fn agent_of_group(&self, id: GroupId) -> u64 {
        let group = self.directory.find_group(id);
        group.map_or(id, |group| self.directory.agent_of(group).id)
    }

    /// Returns the id of the backlog lane for an envelope, which is usually an agent's id.
    fn agent_of_envelope(&self, envelope: &Envelope) -> u64 {
        match (envelope.to, &envelope.content) {
            (Endpoint::Agent(address), _) | (_, &Content::Answer { from: address, .. }) => {
                address.agent
            }
            (Endpoint::Group(group), Content::Query { .. }) => self.agent_of_group(group),
            (_, Content::Response(response)) => self.agent_of_group(response.group),
            // Moving key buckets have a lane of their own, so that the agent's clients are served
            // meanwhile.
            (Endpoint::Group(id), _) => !self.agent_of_group(id),
            (Endpoint::Server(_), _) => 0,
        }
    }

    /// Sends the frame for a peer, which may end with a hello, and as much of the backlog as there
    /// is room for.
    pub(crate) fn send(&mut self, cx: &mut Cx<'_>, peer: u32) {
        let room = self.room(cx, peer, 0);
        let session = &mut self.sessions[peer as usize];
        if session.backlog.is_empty() && session.frame.len() <= room {
            return self.transmit(cx, peer);
        }
        if !session.frame.is_empty() {
            session
                .backlog
                .push_barrier(core::mem::take(&mut session.frame));
        }
        // On overflow, send everything: the node then closes the link, and reports that the peer
        // fell too far behind. A tunnel must not pass its overflow on to the relay's link.
        let has_overflowed =
            session.backlog.has_overflowed(self.setup.lag) && self.tunnel(peer).is_none();
        loop {
            let staged = self[peer].frame.len();
            let room = if has_overflowed {
                usize::MAX
            } else {
                self.room(cx, peer, staged)
            };
            let session = &mut self.sessions[peer as usize];
            let Some(item) = session.backlog.pop(room) else {
                break;
            };
            session.frame.extend_from_slice(&item);
            if session.frame.len() >= FRAME {
                self.transmit(cx, peer);
            }
        }
        self.transmit(cx, peer);
        // Even if no item is left: postponed requests may have room now.
        cx.flush_when_sent();
    }

    fn transmit(&mut self, cx: &mut Cx<'_>, peer: u32) {
        if self[peer].frame.is_empty() {
            return;
        }
        if self.tunnel(peer).is_some() {
            self.transmit_in_tunnel(cx, peer);
        } else {
            let frame = &mut self[peer].frame;
            cx.send(peer, frame);
            frame.clear();
            frame.shrink_to(2 * FRAME);
        }
    }

    /// Returns a flow-control key for `message` if its response may be large, as for a Paxos
    /// prepare or a catch-up request.
    pub(crate) fn request_in(&self, group: GroupId, message: &ToReplica) -> Option<Request> {
        let is_prepare = matches!(message, ToReplica::Consensus(Message::P1a(..)));
        let catches_up = matches!(
            message,
            ToReplica::FetchSnapshot { .. } | ToReplica::Consensus(Message::Learn(_))
        );
        (is_prepare || catches_up).then(|| Request {
            agent: self.agent_of_group(group),
            group,
            is_prepare,
        })
    }
}
