//! Decodes the frames from peers, and passes each item to its handler.
//!
//! A *frame* is a batch of encoded messages, each of which is an *item*.

use super::backup::Call;
use super::{Agents, Cx};
use crate::codec::Read;
use crate::frame::Item;
use crate::keys::GroupId;
use crate::message::Endpoint;
use crate::replica::ToReplica;
use alloc::sync::Arc;
use chatroom_core::Protocol;

impl Agents {
    /// Handles a frame from a link or a tunnel. Returns `None` if it is invalid.
    pub(super) fn receive_frame(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        mut frame: &[u8],
    ) -> Option<()> {
        let is_valid = self.exclude_if_outdated(cx, peer)
            || self.handle_frame(cx, peer, &mut frame).is_some()
            // A later release puts what it adds at the end of a frame.
            || self.version_of(cx, peer) > Self::VERSION;
        is_valid.then_some(())
    }

    fn handle_frame(&mut self, cx: &mut Cx<'_>, peer: u32, from: &mut &[u8]) -> Option<()> {
        while !from.is_empty() && self.refusal.reason().is_none() {
            let (session, table) = (&mut self.peers[peer as usize], &self.directory.table);
            // For a group with a local replica, consensus knows the leader better than
            // announcements do.
            let elsewhere = |id| {
                self.directory
                    .find_group(id)
                    .filter(|group| self.replicas[*group].is_none())
            };
            match Item::read(from)? {
                Item::Replica(id, message) => self.deliver(cx, peer, id, message)?,
                Item::Envelope { hops, envelope } => self.envelopes.push_back((hops, envelope)),
                Item::BackupCall {
                    number,
                    group,
                    call,
                } => self.handle_call(cx, peer, number, group, &Call::read(call)?),
                Item::BackupOutcome {
                    number,
                    status,
                    body,
                } => self.handle_outcome(cx.now(), peer, number, status, body),
                Item::Format(format) => self.adopt_format(cx, format),
                Item::Listed(servers) => session.listed = Some(servers),
                Item::Runnable(groups) => session.runnable = groups,
                Item::Reaches { server, hops } => {
                    session.hello.as_ref()?;
                    self.handle_reach(cx, peer, server, hops);
                }
                Item::Tunnel(packet) => self.handle_packet(cx, peer, packet),
                Item::Offer { group, links } => self.handle_offer(cx, peer, group, links),
                Item::Hello(hello) => {
                    self.gateway.last_hello_at = cx.now();
                    self.handle_hello(cx, peer, hello);
                }
                Item::Leads { group: id, size } => {
                    if self.directory.find_group(id).is_some() {
                        self.sizes.insert(id, size);
                    }
                    if let Some(group) = elsewhere(id) {
                        session.leading.insert(id);
                        if self.routes[group].replace(peer) != Some(peer) {
                            self.reachable.insert(Endpoint::Group(id));
                            self.schedule_balancing(cx.now());
                        }
                    }
                }
                Item::Follows(id) => {
                    session.leading.remove(&id);
                    if let Some(group) = elsewhere(id) {
                        self.forget_leader(group, peer);
                    }
                }
                Item::Elects(id, elects) => {
                    if elects && elsewhere(id).is_some() {
                        session.electing.insert(id);
                    } else {
                        session.electing.remove(&id);
                    }
                }
                Item::Stranded {
                    version,
                    group,
                    is_stranded,
                } => self.note_stranded(peer, version, group, is_stranded),
                Item::Table { is_last, chunk } => {
                    session.table.extend_from_slice(chunk);
                    if is_last {
                        let table = core::mem::take(&mut session.table);
                        session.table_sent = session.table_sent.max((&*table).number()?);
                        self.install(cx, &table)?;
                    }
                }
                // A peer with an older placement table may be reporting the moves of an earlier
                // reconfiguration.
                Item::Holds(id, buckets) => {
                    if session.hello.as_ref()?.version > table.settled {
                        self.note_holder(id, &buckets);
                    }
                }
                Item::Done { version, groups } => {
                    if version == table.version {
                        session.done.extend(groups);
                        self.versions.has_news = true;
                    }
                }
            }
        }
        Some(())
    }

    /// Handles a message to a replica. Returns `None` if it is invalid.
    pub(super) fn deliver(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        id: GroupId,
        encoded: &[u8],
    ) -> Option<()> {
        let mut message = encoded;
        let directory = Arc::clone(&self.directory);
        let generation = message.number()?;
        let message = ToReplica::read(&mut message, self.peers.len() as u32)?;
        let Some(group) = directory.find_group(id) else {
            return Some(());
        };
        let replica = self.replicas[group]
            .as_ref()
            .filter(|replica| replica.paired.contains_key(&peer));
        let Some((replica, replica_id)) = replica.zip(directory.group(group).replica_id(peer))
        else {
            return Some(());
        };
        if !replica.is_stored && replica.generation < generation {
            self.reset_group(cx, group, generation);
        }
        let request = self.request_in(id, &message);
        let backlog = &mut self.peers[peer as usize].backlog;
        if let Some(request) = request.filter(|request| !backlog.admits(*request, self.lag)) {
            backlog.postpone(request, encoded.into());
            return Some(());
        }
        let env = self.env(cx, &directory, group);
        if let Some(replica) = &mut self.replicas[group]
            && replica.generation == generation
        {
            replica.handle(env, replica_id, message, &mut self.outputs);
            self.dirty.insert(group);
        }
        if let Some(request) = request {
            // The size of this answer decides whether the next request must wait.
            self.run(cx, group);
            self.dispatch(cx);
            self.peers[peer as usize].backlog.note_answer(request);
        }
        Some(())
    }
}
