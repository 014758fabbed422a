//! Passes clients' requests to the *gateway*, which tracks each request until its reply is ready,
//! and writes the replies to the clients' connections.

use super::denials::Asker;
use super::{Agents, COUNT_LINES, Command, Cx, TICK, entities, timeouts};
use crate::agent::BucketAddress;
use crate::envelope::Content;
use crate::event::AgentsEvent;
use crate::gateway::Replies;
use crate::message::Endpoint;
use crate::reply::{NO_LINES, Reply};
use crate::request::{Header, Request};
use crate::trace;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_machine::Conn;
use chatroom_replica::framing;

/// The prefix of the line that announces how many lines a reply has.
const LINE_COUNT: &str = "@lines ";

impl Agents {
    /// Handles a client's line: answers or refuses it here, or submits it to its agent.
    pub(super) fn handle_command(&mut self, cx: &mut Cx<'_>, client: Conn, command: Command<'_>) {
        match command {
            Command::Message(COUNT_LINES) => {
                self.flush_reads(cx, client);
                self.gateway.count_lines(client);
                let replies = self.gateway.reply(client, Reply::text("lines"));
                self.reply(cx, replies);
            }
            Command::Message(entities::GREETING) => {
                self.entities.connect(client);
                let replies = self.gateway.reply(client, Reply::text("entities"));
                self.reply(cx, replies);
            }
            Command::Message(line) => self.handle_request(cx, client, line.as_bytes()),
            Command::Order(order) => self.handle_order(cx, client, order),
            Command::Choose(name) => {
                // Select even an unknown name, so that the client's requests don't go to the
                // previous agent.
                self.gateway.choose(client, name);
                if self.directory.find(name).is_none() {
                    let names: Vec<_> = self.directory.names().take(20).collect();
                    let why = format!("there is no agent {name:?}: expected {}", names.join(", "));
                    self.deny_chosen(cx, client, Asker::Choice, why);
                }
            }
        }
    }

    /// Sends an error after the replies to the client's earlier requests.
    pub(super) fn refuse_request(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        code: ErrorCode,
        why: String,
    ) {
        let replies = self.gateway.refuse(client, code, why);
        self.reply(cx, replies);
    }

    /// Returns whether a client that selects no agent talks to a key-value store.
    pub(super) fn defaults_to_store(&self) -> bool {
        self.directory
            .agents
            .first()
            .is_some_and(|agent| agent.kind.is_store())
    }

    /// Returns the fields of the status for a client. A client of the standalone store
    /// (`--protocol kv`) sends length-prefixed frames and selects no agent. Such a client looks for
    /// the leader by the field `role`, and rejects a server whose status has the field `leads`, so
    /// it gets only `role`.
    pub(super) fn describe_for(&self, cx: &Cx<'_>, client: Conn) -> String {
        if !cx.is_framed(client)
            || self.gateway.agent_of(client).is_some()
            || !self.defaults_to_store()
        {
            return self.describe();
        }
        let shards = self.directory.table.agents[0].groups.len();
        let leads = self.replicas[..shards]
            .iter()
            .flatten()
            .any(|replica| replica.leads());
        format!("role={}", if leads { "leader" } else { "follower" })
    }

    /// Queues a message that belongs to no client session: see
    /// [`submit_request`](Self::submit_request).
    pub(super) fn submit(
        &mut self,
        cx: &mut Cx<'_>,
        (client, message): (Option<Conn>, &[u8]),
        address: BucketAddress,
    ) -> u64 {
        self.submit_request(cx, client, &Request::new(Header::None, message), address)
    }

    /// Queues a message whose reply does not wait for the client's earlier ones, but appears in
    /// the gateway's `detached_replies`. Returns its request number.
    pub(super) fn submit_detached(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        address: BucketAddress,
        message: &[u8],
    ) -> u64 {
        let request = self.submit(cx, (None, message), address);
        self.gateway.detached.insert(request, client);
        if trace::observes(cx)
            && let Some(agent) = self.directory.agent(address.agent)
        {
            let asked = AgentsEvent::Asked {
                client,
                sender: self.gateway.sender(request),
                agent: Arc::clone(&self.directory.agents[agent].name),
                message: message.into(),
            };
            trace::emit(cx, asked);
        }
        request
    }

    /// Queues a request from a client or from the server itself for a key bucket. Returns its
    /// request number.
    pub(super) fn submit_request(
        &mut self,
        cx: &mut Cx<'_>,
        client: Option<Conn>,
        request: &Request<'_>,
        address: BucketAddress,
    ) -> u64 {
        if let Some(client) = client {
            self.flush_reads(cx, client);
        }
        self.submit_next(cx, client, request, address)
    }

    /// Queues a request for the log, ahead of its client's open reads that bypass the log.
    pub(super) fn submit_next(
        &mut self,
        cx: &mut Cx<'_>,
        client: Option<Conn>,
        request: &Request<'_>,
        address: BucketAddress,
    ) -> u64 {
        self.ticks_at.get_or_insert(cx.now() + TICK);
        let agent = self.directory.agent(address.agent);
        let has_short_reply = agent.is_some_and(|agent| {
            self.directory.agents[agent]
                .kind
                .has_short_reply(&request.message)
        });
        let number = self
            .gateway
            .submit(cx.now(), client, request, address, has_short_reply);
        self.throttle(cx);
        number
    }

    /// Stops reading from a client whose latest request has exceeded a flow-control limit.
    pub(super) fn throttle(&mut self, cx: &mut Cx<'_>) {
        if let Some(client) = self.gateway.newly_throttled.take() {
            cx.throttle(client, true);
        }
    }

    /// Reads again from the clients that have room.
    pub(super) fn unthrottle(&mut self, cx: &mut Cx<'_>) {
        for client in self.gateway.unthrottle() {
            cx.throttle(client, false);
            if let Some(request) = self.gateway.lift_barrier(client) {
                self.resume_request(cx, client, request);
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
                self.gateway.handle_ack(address, at, &mut envelopes);
            }
            Content::Answer {
                from,
                at,
                after,
                outgoing,
            } => {
                if self.gateway.receive(from, (at, after), &mut envelopes)
                    && let Some((incarnation, request, reply)) = outgoing.into_answer()
                {
                    // The replica here may be about to apply the first answer to the same request.
                    if let Some(group) = self.group_of(Endpoint::Agent(from))
                        && self.dirty.remove(&group)
                    {
                        self.run(cx, group);
                        self.dispatch(cx);
                    }
                    if matches!(reply, Reply::Text(Some(_)))
                        && self.gateway.was_answered(incarnation, request)
                    {
                        self.warn_of_answer(cx, from.agent, timeouts::EXTRA_ANSWER);
                    }
                    let answer = (incarnation, request, reply);
                    let replies = self.gateway.handle_answers([answer].into());
                    self.reply(cx, replies);
                }
            }
            Content::Response(response) => self.handle_response(cx, response),
            Content::Ack { .. }
            | Content::Entry(_)
            | Content::Query { .. }
            | Content::ChunkAck { .. } => {}
        }
        self.envelopes
            .extend(envelopes.into_iter().map(|envelope| (0, envelope)));
    }

    pub(super) fn trace_reply(&self, cx: &mut Cx<'_>, client: Conn, request: u64, reply: &Reply) {
        if trace::observes(cx) {
            let answered = AgentsEvent::Answered {
                client,
                sender: self.gateway.sender(request),
                is_error: matches!(reply, Reply::Error(..)),
                text: match reply {
                    Reply::OneWay => Vec::new(),
                    Reply::Handled => NO_LINES.into(),
                    Reply::AgentError { reason, .. } => format!("error {reason}").into(),
                    Reply::Text(text) => text.as_deref().unwrap_or_default().into(),
                    Reply::Error(_, why) => why.clone().into(),
                },
            };
            trace::emit(cx, answered);
        }
    }

    pub(super) fn reply(&mut self, cx: &mut Cx<'_>, replies: Replies) {
        self.throttle(cx);
        // Answers in a row to one client are queued together.
        let mut lines = (None, Vec::new());
        let send = |cx: &mut Cx<'_>, (client, text): &mut (Option<Conn>, Vec<u8>)| {
            if let Some(client) = client.take() {
                cx.reply(client, text);
                text.clear();
            }
        };
        for (client, request, reply) in replies {
            self.trace_reply(cx, client, request, &reply);
            let text = match &reply {
                Reply::Text(Some(text)) => text,
                Reply::Handled => NO_LINES,
                Reply::Text(None) | Reply::OneWay => continue,
                Reply::Error(code, reason) | Reply::AgentError { code, reason } => {
                    send(cx, &mut lines);
                    cx.refuse_with(client, *code, reason);
                    continue;
                }
            };
            if lines.0 != Some(client) {
                send(cx, &mut lines);
            }
            lines.0 = Some(client);
            if cx.is_framed(client) {
                framing::push_frame(text, &mut lines.1);
                continue;
            }
            let needs_count = text.contains(&b'\n')
                || text.starts_with(LINE_COUNT.as_bytes()) && reply != Reply::Handled;
            if needs_count && self.gateway.counts_lines(client, request) {
                let count = text.split(|byte| *byte == b'\n').count();
                lines.1.extend(format!("{LINE_COUNT}{count}\n").bytes());
            }
            lines.1.extend_from_slice(text);
            lines.1.push(b'\n');
        }
        send(cx, &mut lines);
    }
}
