//! Serves the clients of agents: submits their requests, and writes the replies to their
//! connections.
//!
//! The state is in the [`RequestTracker`], which tracks each request until its reply is ready. [`Clients`]
//! borrows it together with what says where a request must go, and whether it can succeed.

mod queries;
mod reads;
mod requests;
mod timeouts;

pub(super) use timeouts::{AnswerWarnings, EXTRA_ANSWER, NO_ANSWER};

use super::groups::Groups;
use super::losses::Losses;
use super::peers::Peers;
use crate::agent::BucketAddress;
use crate::event::{AgentsEvent, Cx};
use crate::reply::{NO_LINES, Reply};
use crate::request::{Header, Request};
use crate::request_tracker::{Replies, RequestTracker};
use crate::trace;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_machine::Conn;
use chatroom_store::replica::framing;
use chatroom_store::replica::sessions::with_cause;

/// The prefix of the line that announces how many lines a reply has.
const LINE_COUNT: &str = "@lines ";

pub(super) struct Clients<'a> {
    pub(super) tracker: &'a mut RequestTracker,
    pub(super) groups: &'a mut Groups,
    pub(super) peers: &'a Peers,
    pub(super) losses: &'a Losses,
}

impl Clients<'_> {
    /// Sends an error after the replies to the client's earlier requests.
    pub(super) fn refuse_request(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        code: ErrorCode,
        why: String,
    ) {
        let replies = self.tracker.refuse(client, code, why);
        self.reply(cx, replies);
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
    /// the tracker's `detached_replies`. Returns its request number.
    pub(super) fn submit_detached(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        address: BucketAddress,
        message: &[u8],
    ) -> u64 {
        let request = self.submit(cx, (None, message), address);
        self.tracker.detached.insert(request, client);
        if trace::observes(cx)
            && let Some(agent) = self.groups.directory.agent(address.agent)
        {
            let asked = AgentsEvent::Asked {
                client,
                sender: self.tracker.sender(request),
                agent: Arc::clone(&self.groups.directory.agents[agent].name),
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
        self.groups.timers.request_tick(cx.now());
        let agent = self.groups.directory.agent(address.agent);
        let has_short_reply = agent.is_some_and(|agent| {
            self.groups.directory.agents[agent]
                .kind
                .has_short_reply(&request.message)
        });
        let number = self
            .tracker
            .submit(cx.now(), client, request, address, has_short_reply);
        self.throttle(cx);
        number
    }

    /// Sends requests to the metadata agent, and returns the last one's request number. If `client`
    /// is given, it receives the last reply.
    pub(super) fn ask_table(
        &mut self,
        cx: &mut Cx<'_>,
        client: Option<Conn>,
        messages: Vec<Vec<u8>>,
    ) -> Option<u64> {
        let agent = self.groups.directory.agents[self.groups.directory.register?].id;
        let address = BucketAddress { agent, bucket: 0 };
        let mut request = None;
        for (number, message) in (1..).zip(&messages) {
            let client = client.filter(|_| number == messages.len());
            request = Some(self.submit(cx, (client, message), address));
        }
        request
    }

    /// Gives the request `number`, which the server has reserved in order to answer it itself, its
    /// reply.
    pub(super) fn complete_reserved(&mut self, cx: &mut Cx<'_>, number: u64, reply: Reply) {
        let answer = (self.groups.setup.incarnation, number, reply);
        let replies = self.tracker.handle_answers([answer].into());
        self.reply(cx, replies);
    }

    /// Stops reading from a client whose latest request has exceeded a flow-control limit.
    pub(super) fn throttle(&mut self, cx: &mut Cx<'_>) {
        if let Some(client) = self.tracker.newly_throttled.take() {
            cx.throttle(client, true);
        }
    }

    pub(super) fn trace_reply(&self, cx: &mut Cx<'_>, client: Conn, request: u64, reply: &Reply) {
        if trace::observes(cx) {
            let answered = AgentsEvent::Answered {
                client,
                sender: self.tracker.sender(request),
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
                    cx.refuse_with(client, *code, &with_cause(reason));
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
            if needs_count && self.tracker.counts_lines(client, request) {
                let count = text.split(|byte| *byte == b'\n').count();
                lines.1.extend(format!("{LINE_COUNT}{count}\n").bytes());
            }
            lines.1.extend_from_slice(text);
            lines.1.push(b'\n');
        }
        send(cx, &mut lines);
    }
}
