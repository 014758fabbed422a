//! Handles servers joining or leaving the grid at run time. Only the servers with the highest ids
//! can join or leave.

use super::{Mesh, Peer};
use crate::direct::DirectLog;
use crate::event::{CloseReason, NodeEvent};
use crate::link::{Link, Role};
use crate::outputs::Outputs;
use crate::timers::Timer;

/// Returns the peer of a link, if it is known.
const fn known_peer(link: &Link) -> Option<u32> {
    match link.role {
        Role::Dialling(peer) | Role::Outbound(peer) | Role::Contender(peer) | Role::Peer(peer) => {
            Some(peer)
        }
        Role::Inbound => link.unconfirmed,
    }
}

impl Mesh {
    /// Changes the size of the grid to `servers`, including this server. Links with servers that
    /// are no longer part of it end, and nothing is retained for them; all other links continue.
    pub(crate) fn resize(&mut self, out: &mut Outputs, servers: u32) {
        let before = core::mem::replace(&mut self.servers, servers);
        if before == servers {
            return;
        }
        // Contenders first: the end of the link that they wait for would promote them.
        for contending in [true, false] {
            self.end_where(out, |_, link| {
                let gone = known_peer(link).is_some_and(|peer| peer >= servers);
                let now = matches!(link.role, Role::Contender(_)) == contending;
                (gone && now).then_some(CloseReason::Removed)
            });
        }
        for peer in servers..before {
            self.retain_from(peer, None);
        }
        let gone = self.peers.drain(servers.min(before) as usize..);
        for (id, mut peer) in (servers..).zip(gone) {
            peer.direct.shrink_to(0);
            self.removed.insert(id, peer.direct);
        }
        self.peers.extend((before..servers).map(|id| Peer {
            direct: self.removed.remove(&id).unwrap_or(DirectLog::EMPTY),
            ..Peer::new(&self.times)
        }));
        self.trim();
        self.update_message_limit();
        out.emit(NodeEvent::Resized { before, servers });
        // Peers that were incompatible because of their grid size may match now, so redial them
        // promptly.
        for peer in self.peers.iter_mut().filter(|peer| peer.incompatible) {
            peer.incompatible = false;
            if let Some(at) = &mut peer.redial {
                *at = out.now + self.times.backoff_min;
                out.timers.set_at_latest(Timer::Redial, *at);
            }
        }
    }
}
