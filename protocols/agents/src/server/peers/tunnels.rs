//! Masks partial partitions: two servers without a link carry their session in a *tunnel*, through
//! a *relay* that has a session with both. The rest of the server sees a full mesh among the
//! servers that any path connects.
//!
//! Servers tell their peers with whom they have a session. Of two servers that have none, the one
//! with the lower id opens the tunnel, through the relay with the shortest path. The relay's
//! sessions may be tunnels too. Each tunnel rests on older sessions, and only completed handshakes
//! are announced, so there are no loops, and nobody claims to reach a dead server for long.
//!
//! Like a link, a tunnel delivers its frames in order and without gaps, or ends. It ends with
//! either of the relay's two sessions, which the relay announces before anything that it passes on
//! later. So a tunnel needs no heartbeats, and its relay keeps no state. The ends acknowledge each
//! frame, which bounds what the relay has to queue.
//!
//! A tunnel gives way to a link once a frame has arrived on that link. Until then, the link may
//! work in one direction only.

use super::{Peer, Peers};
use crate::event::{AgentsEvent, Cx};
use crate::frame::{Item, Packet, Payload, VERSION};
use crate::keys::mix;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use chatroom_core::MAX_SERVERS;
use chatroom_machine::{Duration, Instant};

/// How long a link gets to come up before a tunnel is opened, and the pause after a tunnel was
/// refused. The value is scaled up if the failure detector's timeout is above its default.
const DELAY: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct Tunnels {
    /// The peers to which the node has a link.
    linked: BTreeSet<u32>,
    by_peer: BTreeMap<u32, Tunnel>,
    /// When to look for a relay to each peer that may need one.
    due: BTreeMap<u32, Instant>,
    /// How many tunnels this server has asked for.
    count: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Tunnel {
    relay: u32,
    id: u64,
    /// How many links it crosses.
    hops: u32,
    /// The version of the peer's messages. `None` until the peer has accepted the tunnel.
    version: Option<u32>,
    /// How many bytes of this server's frames the peer has yet to acknowledge.
    pub(super) unacknowledged: usize,
}

/// What a packet means for the session with its origin.
#[derive(Debug)]
pub(crate) enum Arrival<'a> {
    /// A tunnel has opened, and the session begins.
    Opened,
    Frame(&'a [u8]),
    /// The peer has closed the tunnel.
    Closed,
}

impl Peers {
    /// Returns the tunnel that carries the session with a peer, if one does.
    pub(crate) fn tunnel(&self, peer: u32) -> Option<&Tunnel> {
        let tunnel = self.tunnels.by_peer.get(&peer);
        tunnel.filter(|tunnel| tunnel.version.is_some())
    }

    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        self.tunnels.due.values().copied().min()
    }

    /// Returns the version of a peer's messages, or 0 if it is unknown. Unlike the node, this also
    /// knows the peers behind tunnels.
    pub(crate) fn version_of(&self, cx: &Cx<'_>, peer: u32) -> u32 {
        let tunnel = self.tunnel(peer);
        tunnel
            .and_then(|tunnel| tunnel.version)
            .unwrap_or_else(|| cx.version_of(peer))
    }

    /// Notes a new link, and returns whether a session begins with it.
    pub(crate) fn link_up(&mut self, cx: &mut Cx<'_>, peer: u32) -> bool {
        self.tunnels.linked.insert(peer);
        if self.tunnel(peer).is_none() {
            return true;
        }
        // Any frame shows the peer that the link works.
        let mut probe = Vec::new();
        Item::Listed(cx.servers()).write(&mut probe);
        cx.send(peer, &probe);
        false
    }

    /// Notes the loss of a link, and returns whether a session ends with it.
    pub(crate) fn link_down(&mut self, peer: u32) -> bool {
        self.tunnels.linked.remove(&peer);
        self.tunnel(peer).is_none()
    }

    pub(crate) fn is_linked(&self, peer: u32) -> bool {
        self.tunnels.linked.contains(&peer)
    }

    fn has_hello(&self, peer: u32) -> bool {
        self.get(peer)
            .is_some_and(|session| session.hello.is_some())
    }

    fn hops_to(&self, peer: u32) -> u32 {
        self.tunnel(peer).map_or(1, |tunnel| tunnel.hops)
    }

    /// Returns the length of the path to `peer` through `relay`, if there is one.
    fn hops_through(&self, relay: u32, peer: u32) -> Option<u32> {
        let further = self[relay].reaches.get(&peer)?;
        Some(self.hops_to(relay).saturating_add(*further))
    }

    /// Offers to relay between a peer whose first hello has just arrived and all others.
    pub(crate) fn offer_relaying(&mut self, cx: &mut Cx<'_>, peer: u32) {
        for other in self.ids() {
            if other != peer && self.has_hello(other) {
                self.announce_reach(cx, other, peer, self.hops_to(peer));
                self.announce_reach(cx, peer, other, self.hops_to(other));
            }
        }
    }

    /// Withdraws the offers to relay to a peer whose `session` has ended. Returns the servers that
    /// the peer had offered to relay to.
    pub(crate) fn stop_relaying(&mut self, cx: &mut Cx<'_>, peer: u32, session: Peer) -> Vec<u32> {
        if session.hello.is_some() {
            for other in self.ids() {
                self.announce_reach(cx, other, peer, 0);
            }
        }
        session.reaches.into_keys().collect()
    }

    fn announce_reach(&mut self, cx: &mut Cx<'_>, to: u32, server: u32, hops: u32) {
        self.push(cx, to, &Item::Reaches { server, hops });
    }

    /// Notes that a session of `relay` with `server` has begun or, with 0 `hops`, ended. Returns
    /// whether that has broken this server's tunnel to `server`.
    pub(crate) fn note_reach(&mut self, now: Instant, relay: u32, server: u32, hops: u32) -> bool {
        if hops == 0 {
            self[relay].reaches.remove(&server);
            let tunnel = self.tunnels.by_peer.get(&server);
            return tunnel.is_some_and(|tunnel| tunnel.relay == relay);
        }
        if server < MAX_SERVERS && server != relay && server != self.setup.id {
            self[relay].reaches.insert(server, hops);
            self.schedule_tunnel(now, server);
        }
        false
    }

    fn needs_tunnel(&self, peer: u32) -> bool {
        peer < self.listed
            && self[peer].hello.is_none()
            && !self.tunnels.by_peer.contains_key(&peer)
    }

    fn best_relay(&self, peer: u32) -> Option<(u32, u32)> {
        let relays = self.ids();
        relays
            .filter_map(|relay| Some((self.hops_through(relay, peer)?, relay)))
            .min()
    }

    pub(crate) fn schedule_tunnel(&mut self, now: Instant, peer: u32) {
        if peer > self.setup.id && self.needs_tunnel(peer) && self.best_relay(peer).is_some() {
            let due = now + self.setup.times.patience(DELAY);
            self.tunnels.due.entry(peer).or_insert(due);
        }
    }

    /// Returns the peers to which a tunnel is open or asked for.
    pub(crate) fn tunneled(&self) -> Vec<u32> {
        self.tunnels.by_peer.keys().copied().collect()
    }

    /// Asks for the tunnels that are due and still needed.
    pub(crate) fn open_tunnels(&mut self, cx: &mut Cx<'_>) {
        let due = self.tunnels.due.iter().filter(|(_, at)| **at <= cx.now());
        for peer in due.map(|(peer, _)| *peer).collect::<Vec<_>>() {
            self.tunnels.due.remove(&peer);
            if self.needs_tunnel(peer)
                && let Some((hops, relay)) = self.best_relay(peer)
            {
                self.tunnels.count += 1;
                let tunnel = Tunnel {
                    relay,
                    // Packets for an earlier process may still be under way.
                    id: mix(self.setup.incarnation, self.tunnels.count),
                    hops,
                    version: None,
                    unacknowledged: 0,
                };
                self.tunnels.by_peer.insert(peer, tunnel);
                self.send_packet(cx, peer, tunnel, Payload::Open { version: VERSION });
            }
        }
    }

    /// Ends the tunnel to a peer, if there is one. Returns whether a session ends with it.
    pub(crate) fn close_tunnel(&mut self, cx: &mut Cx<'_>, peer: u32) -> bool {
        let Some(tunnel) = self.tunnels.by_peer.remove(&peer) else {
            return false;
        };
        self.send_packet(cx, peer, tunnel, Payload::Close);
        if tunnel.version.is_none() {
            self.schedule_tunnel(cx.now(), peer);
        }
        tunnel.version.is_some()
    }

    fn send_packet(&mut self, cx: &mut Cx<'_>, to: u32, tunnel: Tunnel, payload: Payload<'_>) {
        let packet = Packet {
            from: self.setup.id,
            to,
            id: tunnel.id,
            payload,
        };
        self.push(cx, tunnel.relay, &Item::Tunnel(packet));
    }

    /// Sends the staged frame for a peer into their tunnel.
    pub(super) fn transmit_in_tunnel(&mut self, cx: &mut Cx<'_>, peer: u32) {
        let frame = core::mem::take(&mut self[peer].frame);
        if let Some(tunnel) = self.tunnels.by_peer.get_mut(&peer) {
            tunnel.unacknowledged += frame.len();
            let tunnel = *tunnel;
            self.send_packet(cx, peer, tunnel, Payload::Frame(&frame));
            // The current flush may have served the relay already.
            self.send(cx, tunnel.relay);
        }
    }

    /// Handles a packet that has arrived in the session with `sender`, as its relay or its receiver.
    pub(crate) fn handle_packet<'a>(
        &mut self,
        cx: &mut Cx<'_>,
        sender: u32,
        packet: Packet<'a>,
    ) -> Option<Arrival<'a>> {
        if packet.to != self.setup.id {
            if packet.from == sender && self.has_hello(packet.to) {
                self.push(cx, packet.to, &Item::Tunnel(packet));
            }
            return None;
        }
        let peer = packet.from;
        let tunnel = self.tunnels.by_peer.get_mut(&peer);
        let tunnel = tunnel.filter(|tunnel| (tunnel.relay, tunnel.id) == (sender, packet.id));
        match (packet.payload, tunnel) {
            (Payload::Open { version } | Payload::Accept { version }, _) => {
                self.handle_handshake(cx, sender, packet, version)
            }
            (Payload::Close, Some(_)) => Some(Arrival::Closed),
            (Payload::Ack(length), Some(tunnel)) => {
                tunnel.unacknowledged = tunnel.unacknowledged.saturating_sub(length);
                None
            }
            (Payload::Frame(frame), Some(&mut tunnel)) if tunnel.version.is_some() => {
                self.send_packet(cx, peer, tunnel, Payload::Ack(frame.len()));
                Some(Arrival::Frame(frame))
            }
            // The rest of a tunnel that has ended.
            (Payload::Close | Payload::Ack(_) | Payload::Frame(_), _) => None,
        }
    }

    /// Handles an `Open` or `Accept`: opens the tunnel, or refuses it.
    fn handle_handshake(
        &mut self,
        cx: &mut Cx<'_>,
        relay: u32,
        packet: Packet<'_>,
        version: u32,
    ) -> Option<Arrival<'static>> {
        let peer = packet.from;
        let hops = self.hops_through(relay, peer);
        let tunnel = Tunnel {
            relay,
            id: packet.id,
            hops: hops.unwrap_or_default(),
            version: Some(version),
            unacknowledged: 0,
        };
        let is_request = matches!(packet.payload, Payload::Open { .. });
        if !is_request {
            let own = self.tunnels.by_peer.get(&peer);
            if own.is_none_or(|own| (own.relay, own.id, own.version) != (relay, packet.id, None)) {
                self.send_packet(cx, peer, tunnel, Payload::Close);
                return None;
            }
            self.tunnels.by_peer.remove(&peer);
        }
        // The packet may be older than the end of the relay's session, or than a link.
        if hops.is_none() || !self.needs_tunnel(peer) {
            self.send_packet(cx, peer, tunnel, Payload::Close);
            return None;
        }
        if is_request {
            self.send_packet(cx, peer, tunnel, Payload::Accept { version: VERSION });
        }
        self.tunnels.by_peer.insert(peer, tunnel);
        cx.emit(AgentsEvent::Tunnel { peer, relay });
        Some(Arrival::Opened)
    }
}
