//! Logs clients' requests for single entities, and waits for the replies.
//!
//! A *poll* is a request for the next events of an entity. Equal polls share one logged request. A
//! *sweep* is the check for timeouts, once a second.

use super::Waiter;
use crate::agent::BucketAddress;
use crate::gateway::Availability;
use crate::message::Endpoint;
use crate::reply::Reply;
use crate::server::{Agents, Cx};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_entity_protocol::{After, CallId, ClientCall, Code, Failure, Operation, Position};

/// For how many sweeps a call and a poll wait before their client is told to ask again.
const CALL_SWEEPS: u32 = 10;
const POLL_SWEEPS: u32 = 30;

#[derive(Debug, Default)]
pub(super) struct Calls {
    /// The open requests, by their numbers at this server.
    open: BTreeMap<u64, Open>,
    /// The number of the open request for each poll.
    polls: BTreeMap<Poll, u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Poll {
    agent: u64,
    key: String,
    after: u64,
    history: Option<String>,
}

impl Poll {
    fn empty_reply(&self) -> String {
        format!("ok\t{}", self.after)
    }
}

#[derive(Debug)]
struct Open {
    address: BucketAddress,
    waiters: Vec<Waiter>,
    poll: Option<Poll>,
    /// The sweeps since the request was applied without a reply. Until then, the timeouts of all
    /// agents' requests apply.
    sweeps: Option<u32>,
}

impl Agents {
    /// Events never change, so any replica that has them can serve them.
    fn local_events(&self, address: BucketAddress, poll: &Poll) -> Option<String> {
        let replica = self.replicas[self.group_of(Endpoint::Agent(address))?].as_ref()?;
        let state = Some(&replica.state).filter(|state| !state.is_restoring())?;
        let epoch = state.buckets.get(&address.bucket)?.epoch;
        let entities = state.entities(address.bucket)?;
        entities.read_events(
            epoch,
            &poll.key,
            Position {
                after: After::Event(poll.after),
                history: poll.history.as_deref(),
            },
        )
    }

    /// Validates and logs a request.
    pub(super) fn submit_call(
        &mut self,
        cx: &mut Cx<'_>,
        waiter: &Waiter,
        agent: usize,
        key: &str,
        operation: Operation<'_>,
        message: &str,
    ) -> Result<(), Failure> {
        let address = self.admit(agent, Some(message.as_bytes()));
        let address = address.map_err(|(code, reason)| server_failure(code, reason))?;
        let mut poll = None;
        if let Operation::Events(Position {
            after: After::Event(after),
            history,
        }) = operation
        {
            poll = Some(Poll {
                agent: address.agent,
                key: key.into(),
                after,
                history: history.map(String::from),
            });
        }
        if let Some(poll) = &poll {
            if let Some(page) = self.local_events(address, poll) {
                self.answer_poll(cx, waiter, poll, page.as_bytes());
                return Ok(());
            }
            let Calls { open, polls } = &mut self.entities.calls;
            if let Some(shared) = polls.get(poll).and_then(|request| open.get_mut(request)) {
                shared.waiters.push(waiter.clone());
                return Ok(());
            }
        }
        if let Some(reason) = self
            .loss_at(address)
            .or_else(|| self.gateway.overload(address.agent))
        {
            return Err(Failure::new(Code::Unavailable, reason));
        }
        if let Operation::Call(ClientCall {
            id: CallId::Numbered { client, .. },
            ..
        }) = operation
        {
            self.entities.visits.note(waiter.client, client, address);
        }
        let request = self.submit_detached(cx, waiter.client, address, message.as_bytes());
        let Calls { open, polls } = &mut self.entities.calls;
        polls.extend(poll.clone().map(|poll| (poll, request)));
        let waiters = [waiter.clone()].into();
        open.insert(
            request,
            Open {
                address,
                waiters,
                poll,
                sweeps: None,
            },
        );
        Ok(())
    }

    /// Answers a poll. One connection may carry thousands of subscribers, so while it has no room
    /// they get no events, and ask again.
    fn answer_poll(&mut self, cx: &mut Cx<'_>, waiter: &Waiter, poll: &Poll, result: &[u8]) {
        if cx.is_backpressured(waiter.client) {
            self.entities.answer(cx, waiter, poll.empty_reply());
        } else {
            self.entities.answer(cx, waiter, result);
        }
    }

    pub(super) fn finish_call(&mut self, cx: &mut Cx<'_>, request: u64, reply: Reply) {
        let calls = &mut self.entities.calls;
        let result = match reply {
            Reply::Text(Some(result)) => result,
            Reply::Error(code, reason) | Reply::AgentError { code, reason } => {
                server_failure(code, reason).to_result().into()
            }
            Reply::Text(None) | Reply::Handled | Reply::OneWay => {
                calls
                    .open
                    .entry(request)
                    .and_modify(|open| open.sweeps = Some(0));
                return;
            }
        };
        let Some(Open { waiters, poll, .. }) = calls.open.remove(&request) else {
            return;
        };
        if let Some(poll) = &poll {
            calls.polls.remove(poll);
        }
        for waiter in &waiters {
            match &poll {
                Some(poll) => self.answer_poll(cx, waiter, poll, &result),
                None => self.entities.answer(cx, waiter, &result),
            }
        }
    }

    /// Gives up on the requests that have waited long enough, or whose shard is out of reach.
    pub(super) fn expire_calls(&mut self, cx: &mut Cx<'_>) {
        for open in self.entities.calls.open.values_mut() {
            open.sweeps = open.sweeps.map(|sweeps| sweeps + 1);
        }
        let open = self.entities.calls.open.iter();
        let expired = open.filter_map(|(request, open)| Some((*request, self.expiry_reply(open)?)));
        for (request, reply) in Vec::from_iter(expired) {
            self.gateway.abandon(request);
            self.finish_call(cx, request, reply);
        }
    }

    fn expiry_reply(&self, open: &Open) -> Option<Reply> {
        let (sweeps, group) = (open.sweeps?, self.group_of(Endpoint::Agent(open.address))?);
        let availability = self.availability(group);
        if availability != Availability::Deciding {
            return Some(Reply::Error(
                ErrorCode::Uncertain,
                availability.timeout_reason().into(),
            ));
        }
        match &open.poll {
            Some(poll) => (sweeps >= POLL_SWEEPS).then(|| Reply::text(poll.empty_reply())),
            None if sweeps < CALL_SWEEPS => None,
            None if self.executor(group).is_none() => Some(Reply::text(
                "pending\tthe call is accepted, but no worker runs its type: start one with `chatroom run`",
            )),
            None => Some(Reply::text(
                "pending\tthe call is accepted, and has no result yet: `chatroom entity show` says why",
            )),
        }
    }
}

/// Converts a refusal that did not come from the entity. Only the entity knows whether a call is a
/// retry, so only its own `full` may say that the call has had no effect.
fn server_failure(code: ErrorCode, reason: String) -> Failure {
    let code = Code::parse(code.name()).filter(|code| *code != Code::Full);
    Failure::new(code.unwrap_or(Code::Unavailable), reason)
}
