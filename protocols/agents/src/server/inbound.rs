//! Passes what arrives from peers and replicas to the part of the server that handles it.

use super::backup::{Call, read_outcome};
use super::clients::EXTRA_ANSWER;
use super::{Agents, balance};
use crate::codec::Read;
use crate::envelope::Content;
use crate::event::Cx;
use crate::frame::Item;
use crate::keys::GroupId;
use crate::message::Endpoint;
use crate::query::Response;
use crate::replica::ToReplica;
use crate::reply::Reply;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_core::Protocol;

impl Agents {
    /// Handles a frame from a link or a tunnel. Returns `None` if it is invalid.
    pub(super) fn receive_frame(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        mut frame: &[u8],
    ) -> Option<()> {
        let version = self.peers.version_of(cx, peer);
        // The node refuses such a peer's link, but does not see it at the end of a tunnel.
        if version < Self::OLDEST_VERSION {
            return Some(());
        }
        // A later release puts what it adds at the end of a frame.
        let is_valid = self.handle_frame(cx, peer, &mut frame).is_some() || version > Self::VERSION;
        is_valid.then_some(())
    }

    fn handle_frame(&mut self, cx: &mut Cx<'_>, peer: u32, from: &mut &[u8]) -> Option<()> {
        while !from.is_empty() && self.refusal.reason().is_none() {
            let session = &mut self.peers[peer];
            let table = &self.groups.directory.table;
            // For a group with a local replica, consensus knows the leader better than
            // announcements do.
            let elsewhere = |id| {
                self.groups
                    .directory
                    .find_group(id)
                    .filter(|group| self.groups.replicas[*group].is_none())
            };
            match Item::read(from)? {
                Item::Replica(id, message) => self.deliver(cx, peer, id, message)?,
                Item::Envelope { hops, envelope } => {
                    self.groups.envelopes.push_back((hops, envelope))
                }
                Item::BackupCall {
                    number,
                    group,
                    call,
                } => {
                    let (backups, mut server) = self.backups();
                    backups.handle_call(cx, &mut server, peer, number, group, &Call::read(call)?);
                }
                Item::BackupOutcome {
                    number,
                    status,
                    body,
                } => {
                    let outcome = read_outcome(status, body);
                    self.backups.handle_outcome(
                        cx.now(),
                        &self.groups.directory,
                        peer,
                        number,
                        outcome,
                    );
                }
                Item::Format(_) => {}
                Item::Scrub(id) => self.scrubber.handle_peer(cx, &mut self.peers, peer, id),
                Item::Scrubbed(id) => self.scrubber.confirm(peer, id),
                Item::Space(space) => session.space = Some(space),
                Item::Listed(servers) => session.listed = Some(servers),
                Item::Runnable(groups) => self.entities.note_runnable(peer, groups),
                Item::Reaches { server, hops } => {
                    session.hello.as_ref()?;
                    self.handle_reach(cx, peer, server, hops);
                }
                Item::Tunnel(packet) => self.handle_packet(cx, peer, packet),
                Item::Offer { group, links } => {
                    balance::handle_offer(cx, &mut self.groups, &self.peers, peer, group, links);
                }
                Item::Hello(hello) => {
                    self.tracker.last_hello_at = cx.now();
                    self.handle_hello(cx, peer, hello);
                }
                Item::Leads { group: id, size } => {
                    if self.groups.directory.find_group(id).is_some() {
                        self.groups.sizes.insert(id, size);
                    }
                    if let Some(group) = elsewhere(id) {
                        session.leading.insert(id);
                        if self.groups.leaders[group].replace(peer) != Some(peer) {
                            self.groups.reachable.insert(Endpoint::Group(id));
                            self.balancer.schedule(cx.now());
                        }
                    }
                }
                Item::Follows(id) => {
                    session.leading.remove(&id);
                    if let Some(group) = elsewhere(id) {
                        self.groups.forget_leader(&self.peers, group, peer);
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
                } => {
                    self.versions.has_news |=
                        self.losses
                            .note_stranded(&self.groups, peer, version, group, is_stranded);
                }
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
                        self.groups.note_holder(id, &buckets);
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
        let directory = Arc::clone(&self.groups.directory);
        let generation = message.number()?;
        let message = ToReplica::read(&mut message, self.peers.count())?;
        let Some(group) = directory.find_group(id) else {
            return Some(());
        };
        let replica = self.groups.replicas[group]
            .as_ref()
            .filter(|replica| replica.paired.contains_key(&peer));
        let Some((replica, replica_id)) = replica.zip(directory.group(group).replica_id(peer))
        else {
            return Some(());
        };
        if !replica.is_stored && replica.generation < generation {
            self.reset_group(cx, group, generation);
        }
        let request = self.peers.request_in(id, &message);
        let backlog = &mut self.peers[peer].backlog;
        if let Some(request) = request.filter(|request| !backlog.admits(*request, self.setup.lag)) {
            backlog.postpone(request, encoded.into());
            return Some(());
        }
        let env = self.groups.env(cx, &self.peers, &directory, group);
        if let Some(replica) = &mut self.groups.replicas[group]
            && replica.generation == generation
        {
            replica.handle(env, replica_id, message, &mut self.groups.outputs);
            self.groups.dirty.insert(group);
        }
        if let Some(request) = request {
            // The size of this answer decides whether the next request must wait.
            self.run(cx, group);
            self.dispatch(cx);
            self.peers[peer].backlog.note_answer(request);
        }
        Some(())
    }

    /// Answers the postponed requests for which links have room.
    pub(super) fn answer_postponed(&mut self, cx: &mut Cx<'_>) {
        for peer in self.peers.ids() {
            while let Some((group, message)) = self.peers[peer].backlog.next_request(self.setup.lag)
            {
                self.deliver(cx, peer, group, &message);
            }
        }
    }

    /// Handles a message that a replica has addressed to this server: a reply for a client, the
    /// result of a read, or an acknowledgement.
    pub(super) fn receive(&mut self, cx: &mut Cx<'_>, content: Content) {
        let mut envelopes = Vec::new();
        match content {
            Content::Ack {
                by: Endpoint::Agent(address),
                at,
            } => {
                self.tracker.handle_ack(address, at, &mut envelopes);
            }
            Content::Answer {
                from,
                at,
                after,
                outgoing,
            } => {
                if self.tracker.receive(from, (at, after), &mut envelopes)
                    && let Some((incarnation, request, reply)) = outgoing.into_answer()
                {
                    // The replica here may be about to apply the first answer to the same request.
                    if let Some(group) = self.groups.group_of(Endpoint::Agent(from))
                        && self.groups.dirty.remove(&group)
                    {
                        self.run(cx, group);
                        self.dispatch(cx);
                    }
                    if matches!(reply, Reply::Text(Some(_)))
                        && self.tracker.was_answered(incarnation, request)
                    {
                        self.answer_warnings.warn(
                            cx,
                            &self.groups.directory,
                            from.agent,
                            EXTRA_ANSWER,
                        );
                    }
                    let answer = (incarnation, request, reply);
                    let replies = self.tracker.handle_answers([answer].into());
                    self.clients().reply(cx, replies);
                }
            }
            Content::Response(response) => self.handle_response(cx, response),
            Content::Ack { .. }
            | Content::Entry(_)
            | Content::Query { .. }
            | Content::ChunkAck { .. } => {}
        }
        self.groups
            .envelopes
            .extend(envelopes.into_iter().map(|envelope| (0, envelope)));
    }

    /// Passes the result of a query to the part of the server that has asked.
    fn handle_response(&mut self, cx: &mut Cx<'_>, Response { id, group, result }: Response) {
        if id.incarnation != self.setup.incarnation {
            return;
        }
        if let Some(&client) = self.tracker.readers.by_batch.get(&id.batch) {
            return self.clients().handle_result(cx, client, group, result);
        }
        if self.groups.directory.find_group(group) == self.groups.directory.register_group() {
            let (mut clients, entities, denials) = self.split();
            denials.confirm(cx, &mut clients, entities, id.batch, &result);
        }
        self.scrubber
            .handle_result(&self.groups, id.batch, group, &result);
        self.entities.handle_page(cx, id.batch, &result);
    }
}
