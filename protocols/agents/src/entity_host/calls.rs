//! Logs clients' requests for single entities, and waits for the replies.
//!
//! A *poll* is a request for the next events of an entity. Equal polls share one logged request.

use super::Waiter;
use super::connections::Connections;
use super::executors::Executors;
use super::goodbyes::Visits;
use super::request::EntityRequest;
use super::server::{Server, Shard};
use super::space::check_call;
use crate::agent::BucketAddress;
use crate::bounds::Backpressure;
use crate::entities::POLL_LIFE;
use crate::event::Cx;
use crate::reply::Reply;
use crate::request_tracker::Availability;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_entity_protocol::limits::EVENTS_WAIT;
use chatroom_entity_protocol::reply::Events;
use chatroom_entity_protocol::{
    After, CallId, ClientCall, Code, Command, Failure, Operation, Outcome, Position, Syntax,
};
use chatroom_machine::Instant;

/// For how many sweeps a call and a poll wait before their client is told to ask again.
const CALL_SWEEPS: u64 = 10;
const POLL_SWEEPS: u64 = EVENTS_WAIT.as_secs();

#[derive(Debug, Default)]
pub(super) struct Calls {
    /// The open requests, by their numbers at this server.
    open: BTreeMap<u64, Open>,
    /// The number of the open request for each poll.
    polls: BTreeMap<Poll, u64>,
    pub(super) visits: Visits,
}

/// A client's call that is not in the log, and has no reply yet.
#[derive(Clone, Debug)]
pub(super) struct Unlogged {
    pub(super) waiter: Waiter,
    pub(super) address: BucketAddress,
    /// What would be logged for it.
    pub(super) command: String,
}

impl Unlogged {
    pub(super) fn key(&self) -> &str {
        str::from_utf8(Command::routing_key(self.command.as_bytes())).expect("the command is text")
    }

    /// Returns the key and the call.
    pub(super) fn parse(&self) -> (&str, ClientCall<'_>) {
        let command = Command::parse(self.command.as_bytes(), Syntax::V3);
        let call = command.ok().and_then(Command::call);
        call.expect("it was parsed as a call")
    }

    /// Returns the call as a request for the log, unless its type was removed.
    pub(super) fn request(&self, server: &impl Server) -> Result<EntityRequest<'_>, Failure> {
        let Some(agent) = server.directory().agent(self.address.agent) else {
            return Err(Failure::new(Code::Unavailable, "the type was removed"));
        };
        let (key, call) = self.parse();
        Ok(EntityRequest {
            agent,
            key,
            operation: Operation::Call(call),
            command: self.command.clone(),
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Poll {
    agent: u64,
    key: String,
    after: u64,
    history: Option<String>,
}

impl Poll {
    /// Returns `None` unless the request may have to wait for events.
    fn new(agent: u64, request: &EntityRequest<'_>) -> Option<Self> {
        let Operation::Events(Position {
            after: After::Event(after),
            history,
        }) = request.operation
        else {
            return None;
        };
        Some(Self {
            agent,
            key: request.key.into(),
            after,
            history: history.map(String::from),
        })
    }

    /// Events never change, so any replica that has them can serve them.
    fn read_locally(&self, server: &impl Server, address: BucketAddress) -> Option<String> {
        let Shard {
            state, entities, ..
        } = server.local_shard(address)?;
        if state.is_restoring() {
            return None;
        }
        let position = Position {
            after: After::Event(self.after),
            history: self.history.as_deref(),
        };
        entities.read_events(
            state.buckets.get(&address.bucket)?.epoch,
            &self.key,
            position,
        )
    }

    /// One connection may carry thousands of subscribers, so while it has no room they get no
    /// events, and ask again.
    fn answer(
        &self,
        cx: &mut Cx<'_>,
        connections: &mut Connections,
        waiter: &Waiter,
        result: &[u8],
    ) {
        if cx.is_backpressured(waiter.client) {
            connections.answer(cx, waiter, self.empty_reply());
        } else {
            connections.answer(cx, waiter, result);
        }
    }

    fn empty_reply(&self) -> String {
        Events::none(self.after).encode()
    }
}

#[derive(Debug)]
struct Open {
    address: BucketAddress,
    waiters: Vec<Waiter>,
    poll: Option<Poll>,
    opened_at: Instant,
    /// The sweeps since the request was applied without a reply. Until then, the timeouts of all
    /// agents' requests apply.
    sweeps: Option<u64>,
}

impl Open {
    /// Returns the reply if the request has waited long enough, or its shard is out of reach.
    fn expiry_reply(
        &self,
        now: Instant,
        server: &impl Server,
        executors: &Executors,
    ) -> Option<Reply> {
        let sweeps = self.sweeps?;
        let group = server.group_of(self.address)?;
        let availability = server.availability(group);
        if availability != Availability::Deciding {
            let reason = availability.timeout_reason();
            return Some(Reply::Error(ErrorCode::Uncertain, reason.into()));
        }
        let reason = match &self.poll {
            Some(poll) => {
                // During a pause this server counts no sweeps, but the shard may forget the poll.
                let is_over = sweeps >= POLL_SWEEPS || now.since(self.opened_at) >= POLL_LIFE;
                return is_over.then(|| Reply::text(poll.empty_reply()));
            }
            None if sweeps < CALL_SWEEPS => return None,
            None if executors.choose(server, group).is_none() => {
                "the call is accepted, but no worker runs its type: start one with `chatroom run`"
            }
            None => "the call is accepted, and has no result yet: `chatroom entity show` says why",
        };
        Some(Reply::text(Outcome::Error(Code::Pending, reason).encode()))
    }
}

impl Calls {
    /// Logs a request, unless it is a poll that can do without. Returns its number and its bucket if
    /// it has.
    pub(super) fn submit(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut impl Server,
        connections: &mut Connections,
        waiter: &Waiter,
        request: &EntityRequest<'_>,
    ) -> Result<Option<(u64, BucketAddress)>, Failure> {
        let command = request.command.as_bytes();
        let address = server
            .admit(request.agent, command)
            .map_err(|(code, reason)| server_failure(code, reason))?;
        let poll = Poll::new(address.agent, request);
        if let Some(poll) = &poll {
            if let Some(page) = poll.read_locally(server, address) {
                poll.answer(cx, connections, waiter, page.as_bytes());
                return Ok(None);
            }
            if let Some(shared) = self
                .polls
                .get(poll)
                .and_then(|number| self.open.get_mut(number))
            {
                shared.waiters.push(waiter.clone());
                return Ok(None);
            }
        }
        if let Some(reason) = server.obstacle(address) {
            return Err(Failure::new(Code::Unavailable, reason));
        }
        check_call(server, address, request)?;
        if matches!(request.operation, Operation::Emit(..))
            && let Some(Shard { agent, state, .. }) = server.local_shard(address)
            && let Some(bounds) = state.bounds
            && state.backlog.pressure(bounds.high_water) >= Backpressure::Clients
        {
            // A background task's events must not pile up while its owner's shard is down.
            return Err(Failure::new(
                Code::Unavailable,
                state.backlog.refusal(&agent.name),
            ));
        }
        if let Operation::Call(call) = request.operation
            && let CallId::Numbered { client, .. } = call.id
            && connections.contains(waiter.client)
        {
            self.visits.note(waiter.client, client, address);
        }
        let number = server.submit(cx, waiter.client, address, command);
        self.polls.extend(poll.clone().map(|poll| (poll, number)));
        let open = Open {
            address,
            waiters: [waiter.clone()].into(),
            poll,
            opened_at: cx.now(),
            sweeps: None,
        };
        self.open.insert(number, open);
        Ok(Some((number, address)))
    }

    pub(super) fn finish(
        &mut self,
        cx: &mut Cx<'_>,
        connections: &mut Connections,
        number: u64,
        reply: Reply,
    ) {
        let result = match reply {
            Reply::Text(Some(result)) => result,
            Reply::Error(code, reason) | Reply::AgentError { code, reason } => {
                server_failure(code, reason).to_result().into()
            }
            Reply::Text(None) | Reply::Handled | Reply::OneWay => {
                if let Some(open) = self.open.get_mut(&number) {
                    open.sweeps = Some(0);
                }
                return;
            }
        };
        let Some(Open { waiters, poll, .. }) = self.open.remove(&number) else {
            return;
        };
        if let Some(poll) = &poll {
            self.polls.remove(poll);
        }
        for waiter in &waiters {
            match &poll {
                Some(poll) => poll.answer(cx, connections, waiter, &result),
                None => connections.answer(cx, waiter, &result),
            }
        }
    }

    pub(super) fn sweep(
        &mut self,
        cx: &mut Cx<'_>,
        server: &mut impl Server,
        connections: &mut Connections,
        executors: &Executors,
    ) {
        let expired = self.open.iter_mut().filter_map(|(number, open)| {
            open.sweeps = open.sweeps.map(|sweeps| sweeps + 1);
            Some((*number, open.expiry_reply(cx.now(), server, executors)?))
        });
        for (number, reply) in expired.into_iter().collect::<Vec<_>>() {
            server.abandon(number);
            self.finish(cx, connections, number, reply);
        }
    }
}

/// Converts a refusal that did not come from the entity. Only the entity knows whether a call is a
/// retry, so only its own `full` may say that the call has had no effect.
fn server_failure(code: ErrorCode, reason: String) -> Failure {
    let code = Code::parse(code.name()).filter(|code| *code != Code::Full);
    Failure::new(code.unwrap_or(Code::Unavailable), reason)
}
