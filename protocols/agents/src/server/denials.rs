//! Holds back the final error for a request to an unknown agent, until a linearizable read of the
//! metadata agent shows that this server has the latest table of agents.
//!
//! A server that was down or cut off may not have heard of a new agent. The request may be the retry
//! of one that the agent has applied, so that server must not say that it can have no effect.

use super::clients::Clients;
use super::groups::Groups;
use super::setup::TICK;
use crate::entity_host::{EntityHost, UnknownType, Waiter};
use crate::event::Cx;
use crate::query::{Query, QueryResult};
use crate::reply::Reply;
use crate::table::{VERSION_QUERY, reported_version};
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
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
    requester: Requester,
    name: String,
    reason: String,
    /// Only queries with a higher batch number were sent after the request arrived.
    batch: u64,
    deadline: Instant,
}

/// The request that has named an unknown agent.
#[derive(Debug)]
pub(super) enum Requester {
    /// The command `agent NAME`, by its request number. It gets no reply if the agent exists.
    Choice(u64),
    /// A message to the chosen agent, by its request number.
    Message(u64),
    Entities(Waiter),
}

impl Denials {
    /// Denies a line or frame of `client` for the agent that it has chosen. `requester` is given the
    /// request's number.
    pub(super) fn deny_chosen(
        &mut self,
        cx: &mut Cx<'_>,
        clients: &mut Clients<'_>,
        client: Conn,
        requester: fn(u64) -> Requester,
        reason: String,
    ) {
        if !may_be_stale(clients.groups) {
            return clients.refuse_request(cx, client, ErrorCode::Invalid, reason);
        }
        clients.flush_reads(cx, client);
        let request = clients.tracker.reserve(client, reason.len());
        clients.throttle(cx);
        let name = String::from(clients.tracker.agent_of(client).unwrap_or_default());
        self.deny(cx, clients, requester(request), &name, reason);
    }

    /// Denies a request that names an unknown entity type.
    pub(super) fn deny_type(
        &mut self,
        cx: &mut Cx<'_>,
        clients: &mut Clients<'_>,
        entities: &mut EntityHost,
        UnknownType {
            waiter,
            name,
            reason,
        }: UnknownType,
    ) {
        if may_be_stale(clients.groups) {
            self.deny(cx, clients, Requester::Entities(waiter), &name, reason);
        } else {
            entities.deny(cx, &waiter, reason);
        }
    }

    /// Tells `requester`, once that is certain, that there is no agent `name`.
    fn deny(
        &mut self,
        cx: &Cx<'_>,
        clients: &mut Clients<'_>,
        requester: Requester,
        name: &str,
        reason: String,
    ) {
        self.waiting.push_back(Denial {
            requester,
            name: name.chars().take(MAX_NAME).collect(),
            reason,
            batch: clients.tracker.readers.next_batch(),
            deadline: cx.now() + clients.groups.setup.times.patience(TIMEOUT),
        });
        self.asks_at = Some(cx.now());
    }

    /// Ends the denials that a new table refutes or that have timed out, and asks about the others.
    pub(super) fn review(
        &mut self,
        cx: &mut Cx<'_>,
        clients: &mut Clients<'_>,
        entities: &mut EntityHost,
    ) {
        let version = clients.groups.directory.table.version;
        if core::mem::replace(&mut self.version, version) != version {
            for denial in core::mem::take(&mut self.waiting) {
                if clients.groups.directory.find(&denial.name).is_some() {
                    refute(cx, clients, entities, denial);
                } else {
                    self.waiting.push_back(denial);
                }
            }
        }
        let now = cx.now();
        while self
            .waiting
            .front()
            .is_some_and(|first| first.deadline <= now)
            && let Some(denial) = self.waiting.pop_front()
        {
            let reason = format!(
                "{}, but this server can't check that it knows all agents",
                denial.reason
            );
            ask_to_retry(cx, clients, entities, denial.requester, reason);
        }
        if self.asks_at.take_if(|at| *at <= now).is_some()
            && !self.waiting.is_empty()
            && let Some(group) = clients.groups.directory.register_group()
        {
            self.asks_at = Some(now + TICK);
            let batch = clients.tracker.readers.next_batch();
            let query = Query::Messages([(0, VERSION_QUERY.into())].into());
            clients.send_query(cx, group, batch, query);
        }
    }

    /// Handles the metadata agent's result for the query with the number `batch`.
    pub(super) fn confirm(
        &mut self,
        cx: &mut Cx<'_>,
        clients: &mut Clients<'_>,
        entities: &mut EntityHost,
        batch: u64,
        result: &QueryResult,
    ) {
        // The version in which the names were looked up may be older than the installed one.
        if let QueryResult::Replies(replies) = result
            && let Some(latest) = replies
                .first()
                .and_then(|reply| reported_version(&reply.text))
            && latest <= self.version
        {
            self.finish(cx, clients, entities, batch);
        }
    }

    /// Gives the final error to the requests that arrived before the query `batch` was sent.
    pub(super) fn finish(
        &mut self,
        cx: &mut Cx<'_>,
        clients: &mut Clients<'_>,
        entities: &mut EntityHost,
        batch: u64,
    ) {
        let waiting = &mut self.waiting;
        let count = waiting.partition_point(|denial| denial.batch < batch);
        for Denial {
            requester, reason, ..
        } in waiting.drain(..count).collect::<Vec<_>>()
        {
            match requester {
                Requester::Choice(request) | Requester::Message(request) => {
                    clients.complete_reserved(
                        cx,
                        request,
                        Reply::Error(ErrorCode::Invalid, reason),
                    );
                }
                Requester::Entities(waiter) => entities.deny(cx, &waiter, reason),
            }
        }
    }
}

/// Returns whether the grid can have agents that this server does not know.
fn may_be_stale(groups: &Groups) -> bool {
    !groups.setup.is_ephemeral && groups.directory.register.is_some()
}

fn refute(
    cx: &mut Cx<'_>,
    clients: &mut Clients<'_>,
    entities: &mut EntityHost,
    Denial {
        requester, name, ..
    }: Denial,
) {
    if let Requester::Choice(request) = requester {
        clients.complete_reserved(cx, request, Reply::OneWay);
    } else {
        let reason = format!("this server has only just heard of {name}");
        ask_to_retry(cx, clients, entities, requester, reason);
    }
}

fn ask_to_retry(
    cx: &mut Cx<'_>,
    clients: &mut Clients<'_>,
    entities: &mut EntityHost,
    requester: Requester,
    reason: String,
) {
    match requester {
        Requester::Choice(request) | Requester::Message(request) => {
            clients.complete_reserved(cx, request, Reply::Error(ErrorCode::Unavailable, reason));
        }
        Requester::Entities(waiter) => entities.ask_to_retry(cx, &waiter, reason),
    }
}
