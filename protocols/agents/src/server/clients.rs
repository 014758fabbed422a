//! Takes clients' requests to the gateway, and writes the replies to their connections.

use super::{Agents, COUNT_LINES, Command, Cx, TICK, timeouts};
use crate::agent::BucketAddress;
use crate::envelope::Content;
use crate::event::AgentsEvent;
use crate::gateway::Replies;
use crate::message::Endpoint;
use crate::reply::Reply;
use crate::trace;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_machine::Conn;

/// The prefix of the line that announces how many lines a reply has.
const LINE_COUNT: &str = "@lines ";

impl Agents {
    /// Handles a client's line: answers or refuses it here, or submits it to its agent.
    pub(super) fn handle_command(&mut self, cx: &mut Cx<'_>, client: Conn, command: Command<'_>) {
        if !self.gateway.knows(client) {
            self.gateway.keep(|conn| cx.is_open(conn));
        }
        let message = match command {
            Command::Message(COUNT_LINES) => {
                self.gateway.count_lines(client);
                let replies = self.gateway.reply(client, Reply::text("lines"));
                return self.reply(cx, replies);
            }
            Command::Message(message) => message,
            Command::Order(order) => return self.handle_order(cx, client, order),
            Command::Choose(name) => {
                // Select even an unknown name, so that the client's requests don't go to the
                // previous agent.
                self.gateway.choose(client, name);
                if self.directory.find(name).is_some() {
                    return;
                }
                let names: Vec<_> = self.directory.names().take(20).collect();
                let why = format!("there is no agent {name:?}: expected {}", names.join(", "));
                let replies = self.gateway.refuse(client, ErrorCode::Invalid, why);
                return self.reply(cx, replies);
            }
        };
        let first = self.directory.agents.first().map(|agent| &*agent.name);
        let Some(name) = self.gateway.agent_of(client).or(first) else {
            let why = "the grid's file has no agents".into();
            let replies = self.gateway.refuse(client, ErrorCode::Unavailable, why);
            return self.reply(cx, replies);
        };
        let Some(agent) = self.directory.find(name) else {
            let why = "the agent that was chosen last does not exist".into();
            let replies = self.gateway.refuse(client, ErrorCode::Invalid, why);
            return self.reply(cx, replies);
        };
        let address = match self.admit(agent, message.as_bytes()) {
            Ok(address) => address,
            Err((code, why)) => {
                let replies = self.gateway.refuse(client, code, why);
                return self.reply(cx, replies);
            }
        };
        let Some(address) = self.address_in_current_format(cx, client, (agent, address), message)
        else {
            return;
        };
        if let Some(loss) = self.loss_at(address) {
            let replies = self.gateway.refuse(client, ErrorCode::Unavailable, loss);
            return self.reply(cx, replies);
        }
        if self.directory.agents[agent].local_reads
            && !self.gateway.owes(client)
            && !self.gateway.relays.contains(address.agent)
            && self
                .read_locally(cx, client, (agent, address), message.as_bytes())
                .is_some()
        {
            return;
        }
        if let Some(why) = self.gateway.overload(address.agent) {
            let replies = self.gateway.refuse(client, ErrorCode::Unavailable, why);
            return self.reply(cx, replies);
        }
        let request = self.submit(cx, (Some(client), message.as_bytes()), address);
        if trace::observes(cx) {
            let asked = AgentsEvent::Asked {
                client,
                sender: self.gateway.sender(request),
                agent: Arc::clone(&self.directory.agents[agent].name),
                message: message.into(),
            };
            trace::emit(cx, asked);
        }
    }

    /// Queues a request from a client or from the server itself for a key bucket. Returns its
    /// request number.
    pub(super) fn submit(
        &mut self,
        cx: &mut Cx<'_>,
        message: (Option<Conn>, &[u8]),
        address: BucketAddress,
    ) -> u64 {
        self.ticks_at.get_or_insert(cx.now() + TICK);
        let agent = self.directory.agent(address.agent);
        let has_short_reply =
            agent.is_some_and(|agent| self.directory.agents[agent].kind.has_short_reply(message.1));
        let request = self
            .gateway
            .submit(cx.now(), message, address, has_short_reply);
        self.throttle(cx);
        request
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
            if let Some(message) = self.gateway.lift_barrier(client) {
                self.handle_command(cx, client, Command::Message(&message));
            }
        }
    }

    /// Handles an envelope addressed to this server: a reply for a client, or an acknowledgement.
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
            Content::Ack { .. } | Content::Entry(_) | Content::ChunkAck { .. } => {}
        }
        self.envelopes
            .extend(envelopes.into_iter().map(|envelope| (0, envelope)));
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
            if trace::observes(cx) {
                let answered = AgentsEvent::Answered {
                    client,
                    sender: self.gateway.sender(request),
                    is_error: matches!(reply, Reply::Error(..)),
                    text: match &reply {
                        Reply::OneWay => Vec::new(),
                        Reply::Text(text) => text.as_deref().unwrap_or_default().into(),
                        Reply::Error(_, why) => why.clone().into(),
                    },
                };
                trace::emit(cx, answered);
            }
            match reply {
                Reply::Text(Some(text)) => {
                    if lines.0 != Some(client) {
                        send(cx, &mut lines);
                    }
                    lines.0 = Some(client);
                    let needs_count =
                        text.contains(&b'\n') || text.starts_with(LINE_COUNT.as_bytes());
                    if needs_count && self.gateway.counts_lines(client, request) {
                        let count = text.split(|byte| *byte == b'\n').count();
                        lines.1.extend(format!("{LINE_COUNT}{count}\n").bytes());
                    }
                    lines.1.extend_from_slice(&text);
                    lines.1.push(b'\n');
                }
                Reply::Text(None) | Reply::OneWay => {}
                Reply::Error(code, why) => {
                    send(cx, &mut lines);
                    cx.refuse_with(client, code, &why);
                }
            }
        }
        send(cx, &mut lines);
    }
}
