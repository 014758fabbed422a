//! Holds back the final error for a request to an unknown agent, until a linearizable read of the
//! metadata agent shows that this server has the latest table of agents.
//!
//! A server that was down or cut off may not have heard of a new agent. The request may be the retry
//! of one that the agent has applied, so that server must not say that it can have no effect.

use super::entities::Waiter;
use super::{Agents, Cx, TICK};
use crate::format::Format;
use crate::query::{Query, QueryResult};
use crate::reply::Reply;
use crate::table::{VERSION_QUERY, reported_version};
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_entity_protocol::{Code, Failure};
use chatroom_machine::{Conn, Duration, Instant};

/// How long a denial waits before its client gets `unavailable`. The value is scaled up if the
/// failure detector's timeout is above its default.
const TIMEOUT: Duration = Duration::from_millis(1_500);
/// How many characters of a name are kept. No agent's name is as long.
const MAX_NAME: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Denials {
    /// In order of arrival. Each counts as an open request of its client, which bounds their number.
    waiting: VecDeque<Denial>,
    /// When to read the table's version next, while denials wait.
    pub(super) asks_at: Option<Instant>,
    /// The table version in which the waiting names were last looked up.
    version: u64,
}

#[derive(Debug)]
struct Denial {
    asker: Asker,
    name: String,
    reason: String,
    /// Only queries with a higher batch number were sent after the request arrived.
    batch: u64,
    deadline: Instant,
}

/// The request that has named an unknown agent.
#[derive(Debug)]
pub(super) enum Asker {
    /// The command `agent NAME`, by its request number. It gets no reply if the agent exists.
    Choice(u64),
    /// A message to the chosen agent, by its request number.
    Message(u64),
    Entities(Waiter),
}

impl Agents {
    /// Denies a line or frame of `client` for the agent that it has chosen. `asker` is given the
    /// request's number.
    pub(super) fn deny_chosen(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        asker: fn(u64) -> Asker,
        reason: String,
    ) {
        if !self.may_be_stale(cx) {
            return self.refuse_request(cx, client, ErrorCode::Invalid, reason);
        }
        self.flush_reads(cx, client);
        let request = self.gateway.reserve(client, reason.len());
        self.throttle(cx);
        let name = String::from(self.gateway.agent_of(client).unwrap_or_default());
        self.deny(cx, asker(request), &name, reason);
    }

    /// Returns whether the grid can have agents that this server does not know.
    pub(super) fn may_be_stale(&self, cx: &Cx<'_>) -> bool {
        // The replay of an earlier release's recording must deny at once, as that release did.
        cx.own_version() >= Format::V3 as u32
            && !self.is_ephemeral
            && self.directory.register.is_some()
    }

    /// Tells `asker`, once that is certain, that there is no agent `name`.
    pub(super) fn deny(&mut self, cx: &Cx<'_>, asker: Asker, name: &str, reason: String) {
        self.denials.waiting.push_back(Denial {
            asker,
            name: name.chars().take(MAX_NAME).collect(),
            reason,
            batch: self.gateway.readers.next_batch(),
            deadline: cx.now() + self.times.patience(TIMEOUT),
        });
        self.denials.asks_at = Some(cx.now());
    }

    /// Ends the denials that a new table refutes or that have timed out, and asks about the others.
    pub(super) fn review_denials(&mut self, cx: &mut Cx<'_>) {
        let version = self.directory.table.version;
        if core::mem::replace(&mut self.denials.version, version) != version {
            for denial in core::mem::take(&mut self.denials.waiting) {
                if self.directory.find(&denial.name).is_some() {
                    self.refute(cx, denial);
                } else {
                    self.denials.waiting.push_back(denial);
                }
            }
        }
        let now = cx.now();
        while (self.denials.waiting.front()).is_some_and(|first| first.deadline <= now)
            && let Some(denial) = self.denials.waiting.pop_front()
        {
            let reason = format!(
                "{}, but this server can't check that it knows all agents",
                denial.reason
            );
            self.ask_to_retry(cx, denial.asker, reason);
        }
        if self.denials.asks_at.take_if(|at| *at <= now).is_some()
            && !self.denials.waiting.is_empty()
            && let Some(group) = self.directory.register_group()
        {
            self.denials.asks_at = Some(now + TICK);
            let batch = self.gateway.readers.next_batch();
            let query = Query::Messages([(0, VERSION_QUERY.into())].into());
            self.send_query(cx, group, batch, query);
        }
    }

    /// Handles the metadata agent's result for the query with the number `batch`.
    pub(super) fn confirm_denials(&mut self, cx: &mut Cx<'_>, batch: u64, result: &QueryResult) {
        // The version in which the names were looked up may be older than the installed one.
        if let QueryResult::Replies(replies) = result
            && let Some(latest) = replies
                .first()
                .and_then(|reply| reported_version(&reply.text))
            && latest <= self.denials.version
        {
            self.finish_denials(cx, batch);
        }
    }

    /// Gives the final error to the requests that arrived before the query `batch` was sent.
    pub(super) fn finish_denials(&mut self, cx: &mut Cx<'_>, batch: u64) {
        let waiting = &mut self.denials.waiting;
        let count = waiting.partition_point(|denial| denial.batch < batch);
        for Denial { asker, reason, .. } in Vec::from_iter(waiting.drain(..count)) {
            match asker {
                Asker::Choice(request) | Asker::Message(request) => {
                    self.complete_reserved(cx, request, Reply::Error(ErrorCode::Invalid, reason));
                }
                Asker::Entities(waiter) => {
                    let code = Code::NotFound;
                    self.entities
                        .answer(cx, &waiter, Failure { code, reason }.to_result());
                }
            }
        }
    }

    fn refute(&mut self, cx: &mut Cx<'_>, Denial { asker, name, .. }: Denial) {
        if let Asker::Choice(request) = asker {
            self.complete_reserved(cx, request, Reply::OneWay);
        } else {
            let reason = format!("this server has only just heard of {name}");
            self.ask_to_retry(cx, asker, reason);
        }
    }

    fn ask_to_retry(&mut self, cx: &mut Cx<'_>, asker: Asker, reason: String) {
        let code = ErrorCode::Unavailable;
        match asker {
            Asker::Choice(request) | Asker::Message(request) => {
                self.complete_reserved(cx, request, Reply::Error(code, reason));
            }
            Asker::Entities(waiter) => {
                self.entities.answer(
                    cx,
                    &waiter,
                    Failure::new(Code::Unavailable, reason).to_result(),
                );
            }
        }
    }

    fn complete_reserved(&mut self, cx: &mut Cx<'_>, request: u64, reply: Reply) {
        let replies = self
            .gateway
            .handle_answers([(self.incarnation, request, reply)].into());
        self.reply(cx, replies);
    }
}
