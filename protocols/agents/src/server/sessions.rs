//! Begins and ends the sessions with peers as links and tunnels come and go, and tells the parts of
//! the server that keep something for a session.

use super::Agents;
use super::entities::send_runnable;
use super::peers::Arrival;
use super::versions::report_done;
use crate::event::{AgentsEvent, Cx};
use crate::frame::{Hello, Item, OLDEST_VERSION, Packet};
use alloc::vec::Vec;

impl Agents {
    pub(super) fn begin_session(&mut self, cx: &mut Cx<'_>, peer: u32) {
        self.peers.begin_session(cx.now(), peer);
        self.balancer.forget_peer(peer);
        self.entities.forget_peer(peer);
        self.versions
            .send_hello(cx, &self.groups, &mut self.peers, peer);
    }

    pub(super) fn end_session(&mut self, cx: &mut Cx<'_>, peer: u32) {
        let session = self.peers.end_session(cx.now(), peer);
        self.versions.has_news = true;
        self.balancer.forget_peer(peer);
        self.entities.forget_peer(peer);
        self.backups.forget_peer(cx.now(), &mut self.groups, peer);
        self.groups.pair_all(&self.peers, peer);
        for group in 0..self.groups.leaders.len() {
            self.groups.forget_leader(&self.peers, group, peer);
        }
        for server in self.peers.stop_relaying(cx, peer, session) {
            self.handle_reach(cx, peer, server, 0);
        }
        self.peers.schedule_tunnel(cx.now(), peer);
    }

    /// Notes that a session of `relay` with `server` has begun or, with 0 `hops`, ended.
    pub(super) fn handle_reach(&mut self, cx: &mut Cx<'_>, relay: u32, server: u32, hops: u32) {
        if self.peers.note_reach(cx.now(), relay, server, hops) {
            self.close_tunnel(cx, server);
        }
    }

    pub(super) fn handle_packet(&mut self, cx: &mut Cx<'_>, sender: u32, packet: Packet<'_>) {
        let peer = packet.from;
        match self.peers.handle_packet(cx, sender, packet) {
            Some(Arrival::Opened) => self.begin_session(cx, peer),
            Some(Arrival::Frame(frame)) => {
                let is_valid = self.receive_frame(cx, peer, frame).is_some();
                if !is_valid {
                    self.close_tunnel(cx, peer);
                }
            }
            Some(Arrival::Closed) => self.close_tunnel(cx, peer),
            None => {}
        }
    }

    /// Ends the tunnel to a peer, if there is one, and moves their session to a link that is up.
    pub(super) fn close_tunnel(&mut self, cx: &mut Cx<'_>, peer: u32) {
        if self.peers.close_tunnel(cx, peer) {
            self.end_session(cx, peer);
            if self.peers.is_linked(peer) {
                self.begin_session(cx, peer);
            }
        }
    }

    /// Closes the tunnels whose peers have fallen too far behind, as the node does with links, and
    /// asks for those that are due.
    pub(super) fn maintain_tunnels(&mut self, cx: &mut Cx<'_>) {
        for peer in self.peers.tunneled() {
            if self.peers[peer].backlog.has_overflowed(self.setup.lag) {
                self.close_tunnel(cx, peer);
            }
        }
        self.peers.open_tunnels(cx);
    }

    /// Closes the tunnels to servers that a reloaded file lacks, and considers those that it adds.
    fn resize_tunnels(&mut self, cx: &mut Cx<'_>) {
        for peer in self.peers.ids() {
            if peer < cx.servers() {
                self.peers.schedule_tunnel(cx.now(), peer);
            } else {
                self.close_tunnel(cx, peer);
            }
        }
    }

    /// Adopts the number of servers of a reloaded file.
    pub(super) fn follow_file(&mut self, cx: &mut Cx<'_>) {
        if self.peers.listed != cx.servers() {
            self.peers.listed = cx.servers();
            self.groups
                .add_peers(&mut self.peers, cx.servers() as usize);
            for peer in 0..cx.servers() {
                self.peers.push(cx, peer, &Item::Listed(cx.servers()));
            }
            self.resize_tunnels(cx);
        }
    }

    /// Handles a peer's hello, and brings the peer up to date on the table and the
    /// leaders.
    pub(super) fn handle_hello(&mut self, cx: &mut Cx<'_>, peer: u32, hello: Hello) {
        let version = self.groups.directory.table.version;
        if hello.version == version && hello.checksum != self.versions.checksum {
            cx.emit(AgentsEvent::Differs { peer });
        }
        let is_first = self.peers[peer].hello.is_none();
        if is_first
            && self
                .losses
                .recall_earlier_disk(cx, &mut self.groups, peer, &hello)
        {
            self.storage.store_disk(cx, &self.groups.disk);
        }
        self.peers[peer].hello = Some(hello);
        if self.peers.version_of(cx, peer) > OLDEST_VERSION {
            self.peers.upgraded.insert(peer);
        } else {
            self.peers.upgraded.remove(&peer);
        }
        self.peers
            .push(cx, peer, &Item::Format(OLDEST_VERSION as u8));
        self.peers.push(cx, peer, &Item::Listed(cx.servers()));
        if is_first {
            self.peers.offer_relaying(cx, peer);
            self.scrubber.greet(cx, &mut self.peers, peer);
        }
        self.balancer.schedule(cx.now());
        // The peer repeats its announcements of leaders and elections after each hello.
        self.peers[peer].leading.clear();
        self.peers[peer].electing.clear();
        self.versions.has_news = true;
        self.versions
            .send_table(cx, &self.groups, &mut self.peers, peer);
        self.groups.pair_all(&self.peers, peer);
        self.groups.announce_all(cx, &mut self.peers, peer);
        self.losses
            .announce_all_stranded(cx, &self.groups, &mut self.peers, peer);
        if !self.entities.runnable().is_empty() {
            send_runnable(cx, &mut self.peers, peer, self.entities.runnable());
        }
        let done: Vec<_> = self.peers[self.setup.id].done.iter().copied().collect();
        report_done(cx, &self.groups, &mut self.peers, peer, &done);
        self.send_again(cx.now(), |agents, endpoint| {
            agents.groups.server_of(&agents.peers, endpoint) == Some(peer)
        });
    }
}
