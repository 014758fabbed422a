//! Serves the connections that use the protocol of entities, which docs/entities/ENTITY-PROTOCOL.md
//! describes.
//!
//! Each request has a *tag* that its reply repeats. So replies leave in any order, and a slow
//! entity holds up no other on the same connection. A *supervisor* is a client that runs entities'
//! handlers in its worker processes.

mod calls;
mod dispatch;
mod goodbyes;
mod listings;
mod results;
mod supervisors;

use super::denials::Asker;
use super::{Agents, Cx};
use crate::entities::Entities;
use crate::format::Format;
use crate::reply::Reply;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use calls::Calls;
use chatroom_core::{ErrorCode, NamedGauge};
use chatroom_entity_protocol::{Access, Code, Failure, Inbound, RawRequest, Request};
use chatroom_machine::{Conn, Duration, Instant, Role};
use chatroom_replica::framing;
use dispatch::Dispatcher;
use goodbyes::Visits;
use listings::Listings;
use supervisors::Supervisors;

/// The command with which a connection switches to the protocol of entities.
pub(super) const GREETING: &str = "@grid entities";
/// How many requests one connection may have open, and all together, including those of closed
/// connections. Further ones get `unavailable`.
const MAX_OPEN: usize = 1 << 16;
const MAX_OPEN_IN_ALL: usize = 4 * MAX_OPEN;
/// The interval of the *sweep*, which looks for timeouts. Timeouts count sweeps instead of time, so
/// that a server which was paused does not blame others.
const SWEEP: Duration = Duration::from_millis(1_000);

/// What a server knows of its entities' clients and supervisors. None of it is replicated.
#[derive(Debug, Default)]
pub(super) struct EntityHost {
    /// The number of open requests of each connection.
    connections: BTreeMap<Conn, usize>,
    open: usize,
    calls: Calls,
    visits: Visits,
    listings: Listings,
    supervisors: Supervisors,
    dispatcher: Dispatcher,
    pub(super) sweeps_at: Option<Instant>,
}

/// A request that waits for its reply.
#[derive(Clone, Debug)]
pub(super) struct Waiter {
    client: Conn,
    tag: String,
}

/// Sends fields as one frame or line.
fn send(cx: &mut Cx<'_>, client: Conn, fields: &[&[u8]]) {
    let mut message = fields.join(&b'\t');
    if cx.is_framed(client) {
        let mut frame = Vec::with_capacity(message.len() + framing::SPARE);
        framing::push_frame(&message, &mut frame);
        message = frame;
    } else {
        message.push(b'\n');
    }
    cx.reply(client, &message);
}

impl EntityHost {
    pub(super) fn connect(&mut self, client: Conn) {
        self.connections.entry(client).or_default();
    }

    pub(super) fn serves(&self, client: Conn) -> bool {
        self.connections.contains_key(&client)
    }

    pub(super) fn owes(&self, client: Conn) -> bool {
        self.connections.get(&client).is_some_and(|open| *open > 0)
    }

    pub(super) fn disconnect(&mut self, client: Conn) {
        self.connections.remove(&client);
        self.visits.take(client);
        self.dismiss(client);
    }

    /// Counts a request as open until it is [answered](Self::answer), even if it exceeds a limit.
    fn open(&mut self, client: Conn) -> Result<(), Failure> {
        let own = self.connections.entry(client).or_default();
        *own += 1;
        self.open += 1;
        if *own > MAX_OPEN || self.open > MAX_OPEN_IN_ALL {
            let reason = format!(
                "{own} requests are open on this connection and {} on the server: expected at most {MAX_OPEN} and {MAX_OPEN_IN_ALL}",
                self.open
            );
            // This may be a retry, so the code must not say that the call had no effect for good.
            return Err(Failure::new(Code::Unavailable, reason));
        }
        Ok(())
    }

    pub(super) fn answer(&mut self, cx: &mut Cx<'_>, waiter: &Waiter, result: impl AsRef<[u8]>) {
        self.open -= 1;
        if let Some(open) = self.connections.get_mut(&waiter.client) {
            *open -= 1;
            send(cx, waiter.client, &[waiter.tag.as_bytes(), result.as_ref()]);
        }
    }
}

impl Agents {
    /// Handles a line or frame of a connection that has sent the [`GREETING`].
    pub(super) fn handle_entity_message(&mut self, cx: &mut Cx<'_>, client: Conn, input: &[u8]) {
        self.entities.sweeps_at.get_or_insert(cx.now() + SWEEP);
        self.entities.supervisors.hear(client);
        let (tag, request) = match Inbound::parse(input) {
            Ok(Inbound::Request { tag, request }) => (tag, request),
            Ok(Inbound::Report { task, report }) => {
                return self.handle_result(cx, client, task, report);
            }
            Err(failure) => return cx.refuse_with(client, ErrorCode::Invalid, &failure.reason),
        };
        let waiter = Waiter {
            client,
            tag: tag.into(),
        };
        let name = request
            .as_ref()
            .ok()
            .and_then(|request| request.entity_type())
            .unwrap_or_default();
        let handled = (self.entities.open(client))
            .and_then(|()| self.handle_entity_request(cx, &waiter, request?));
        match handled {
            Ok(()) => {}
            Err(failure) if failure.code == Code::NotFound && self.may_be_stale(cx) => {
                self.deny(cx, Asker::Entities(waiter), name, failure.reason);
            }
            Err(failure) => self.entities.answer(cx, &waiter, failure.to_result()),
        }
    }

    fn handle_entity_request(
        &mut self,
        cx: &mut Cx<'_>,
        waiter: &Waiter,
        raw: RawRequest<'_>,
    ) -> Result<(), Failure> {
        let role = match raw.verb.access() {
            Access::Read => Role::Read,
            Access::Write => Role::Speak,
            Access::Admin => Role::Admin,
        };
        if let Some(reason) = cx.refusal(waiter.client, role, raw.verb.name().as_bytes()) {
            return Err(Failure::new(Code::Forbidden, reason));
        }
        if raw.verb.since() > self.format.into() {
            let reason =
                "the grid is starting, or not all of its servers have version 0.1.1 or later";
            return Err(Failure::new(Code::Unavailable, reason));
        }
        if let Some(name) = raw.entity_type() {
            self.entity_agent(name)?;
        }
        match raw.parse(self.format.into())? {
            Request::Ping => self.entities.answer(cx, waiter, "ok"),
            Request::Bye => {
                self.say_goodbye(cx, waiter.client);
                self.entities.answer(cx, waiter, "ok");
            }
            Request::Types => {
                let reply =
                    Vec::from_iter(["ok"].into_iter().chain(self.entity_types())).join("\t");
                self.entities.answer(cx, waiter, reply);
            }
            Request::Work { window, types } => {
                self.entities
                    .supervisors
                    .enlist(waiter.client, window, &types);
                self.entities.answer(cx, waiter, "ok");
            }
            Request::Keys {
                entity_type,
                filter,
                after,
            } => self.start_listing(cx, waiter, self.entity_agent(entity_type)?, filter, after)?,
            Request::Entity {
                entity_type,
                key,
                operation,
            } => self.submit_call(
                cx,
                waiter,
                self.entity_agent(entity_type)?,
                key,
                operation,
                &raw.to_command(),
            )?,
        }
        Ok(())
    }

    fn entity_types(&self) -> impl Iterator<Item = &str> {
        self.directory
            .names()
            .filter(|name| self.directory.find_entity(name).is_some())
    }

    /// Returns the index of the agent that holds the entities of a type.
    fn entity_agent(&self, name: &str) -> Result<usize, Failure> {
        if self.format < Format::V2 || !self.runs_agents() {
            let reason = "the grid is starting, or not all of its servers support entities";
            return Err(Failure::new(Code::Unavailable, reason));
        }
        self.directory.find_entity(name).ok_or_else(|| {
            let known = Vec::from_iter(self.entity_types().take(20)).join(", ");
            let expected = if known.is_empty() {
                "an agent with type = \"entity\""
            } else {
                &known
            };
            Failure {
                code: Code::NotFound,
                ..Failure::unexpected("entity type", name, expected)
            }
        })
    }

    /// Passes on the replies that have arrived, and hands out the calls that are ready to run.
    pub(super) fn serve_entities(&mut self, cx: &mut Cx<'_>) {
        for (client, request, reply) in core::mem::take(&mut self.gateway.detached_replies) {
            if reply != Reply::Text(None) {
                self.trace_reply(cx, client, request, &reply);
            }
            if !self.finish_result(request) {
                self.finish_call(cx, request, reply);
            }
        }
        self.announce_supervisors(cx);
        self.dispatch_tasks(cx);
    }

    pub(super) fn sweep_entities(&mut self, cx: &mut Cx<'_>) {
        self.expire_calls(cx);
        let host = &mut self.entities;
        host.expire_listings(cx);
        host.expire_supervisors();
        host.dispatcher.release_unsettled();
        let is_needed = host.open > 0 || host.supervisors.are_present();
        host.sweeps_at = is_needed.then(|| cx.now() + SWEEP);
    }

    pub(super) fn entity_gauges(&self) -> impl Iterator<Item = NamedGauge> {
        let gauge = |name, help, count: fn(&Entities) -> usize| {
            let groups = (0..self.replicas.len())
                .filter(|group| self.directory.agent_of(*group).kind.is_entity());
            let values = groups.filter_map(|group| {
                let state = &self.replicas[group].as_ref()?.state;
                let buckets = state.buckets.keys().filter_map(|id| state.entities(*id));
                Some((
                    self.directory.name_of(group),
                    buckets.map(count).sum::<usize>() as u64,
                ))
            });
            NamedGauge {
                name,
                help,
                label: "agent",
                values: values.collect(),
            }
        };
        [
            gauge(
                "entity_keys",
                "Entities that have a state",
                Entities::count_keys,
            ),
            gauge(
                "entity_calls",
                "Calls that wait in mailboxes, or are running",
                Entities::count_calls,
            ),
            gauge(
                "entity_stuck",
                "Entities whose oldest call is parked or being retried",
                Entities::count_stuck,
            ),
            gauge(
                "entity_dead_letters",
                "Calls that have failed with nobody to tell, and wait for an operator",
                Entities::count_dead_letters,
            ),
            gauge(
                "entity_dead_letters_evicted",
                "Dead letters that were ever removed to make room for newer ones",
                Entities::count_evicted,
            ),
        ]
        .into_iter()
        .filter(|gauge| !gauge.values.is_empty())
    }
}
