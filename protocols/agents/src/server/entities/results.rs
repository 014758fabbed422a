//! Validates the results that supervisors report for their tasks, and logs them.

use super::dispatch::{Task, Ticket};
use crate::agent::BucketAddress;
use crate::directory::Agent;
use crate::entities::Entities;
use crate::entities::quota::no_room;
use crate::event::AgentsEvent;
use crate::keys::GroupId;
use crate::message::Endpoint;
use crate::server::{Agents, Cx};
use crate::state::State;
use crate::types::Store;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use chatroom_entity_protocol::{Code, Effect, Failure, Report, TaskId};
use chatroom_machine::Conn;

/// Why a worker's result is not logged as it is.
enum Objection {
    /// Running the handler again would not help, so the call fails.
    Invalid(Failure),
    /// A message has no route yet. The call waits for the change of the grid that adds it.
    NoRoute(Failure),
    /// The result would grow a shard that is full.
    NoRoom(String),
}

impl From<Failure> for Objection {
    fn from(failure: Failure) -> Self {
        Self::Invalid(failure)
    }
}

/// This server's replica of a shard, and the entities in one of its buckets.
#[derive(Clone, Copy)]
struct Shard<'a> {
    agent: &'a Agent,
    group: GroupId,
    state: &'a State,
    entities: &'a Entities,
}

impl Agents {
    fn local_shard(&self, address: BucketAddress) -> Option<Shard<'_>> {
        let group = self.group_of(Endpoint::Agent(address))?;
        let state = &self.replicas[group].as_ref()?.state;
        Some(Shard {
            agent: self.directory.agent_of(group),
            group: self.directory.group(group).id,
            state,
            entities: state.entities(address.bucket)?,
        })
    }

    /// Returns the local replica's entities in a bucket. They may lag behind the leader's.
    pub(super) fn local_entities(&self, address: BucketAddress) -> Option<&Entities> {
        Some(self.local_shard(address)?.entities)
    }

    /// Handles a supervisor's `done`, `again` or `crashed`. Ignores it if the supervisor does not
    /// have the task, which may have been taken from it.
    pub(super) fn handle_result(
        &mut self,
        cx: &mut Cx<'_>,
        client: Conn,
        task: Option<TaskId>,
        result: Result<Report<'_>, Failure>,
    ) {
        let supervisor = self.entities.supervisors.by_client.get_mut(&client);
        let Some(task) = supervisor.and_then(|supervisor| supervisor.tasks.remove(&task?.0)) else {
            return;
        };
        let Ticket {
            address,
            epoch,
            number,
        } = task.ticket;
        // If the bucket has left this server, the result can't be checked, and the call runs again.
        let Some(shard) = self.local_shard(address) else {
            return self.entities.dispatcher.release([task]);
        };
        let key = &task.key;
        let report = |verb, fields: &str| format!("{verb}\t{key}\t{epoch}\t{number}\t{fields}");
        // The worker has seen no error, so only this log can tell.
        let mut warn = |what, reason: &str| {
            cx.emit(AgentsEvent::Warning {
                agent: Arc::clone(&shard.agent.name),
                text: format!("a call of the key {key:?} {what}: {reason}"),
            });
        };
        let (message, growth) = match self.check_result(shard, client, &task, result) {
            Ok((verb, fields, growth)) => (report(verb, fields), growth),
            Err(Objection::Invalid(mut failure)) => {
                warn("failed", &failure.reason);
                failure.code = Code::Failed;
                (
                    report("done", &format!("return\t{}", failure.to_result())),
                    0,
                )
            }
            Err(Objection::NoRoute(failure)) => {
                warn("waits", &failure.reason);
                (report("again", &failure.reason), 0)
            }
            Err(Objection::NoRoom(reason)) => (report("full", &reason), 0),
        };
        let group = shard.group;
        let request = self.submit_detached(cx, client, address, message.as_bytes());
        self.entities
            .dispatcher
            .begin_logging(request, task, group, growth);
    }

    /// Returns the fields of a result that may be logged, and by how many bytes it grows its shard.
    fn check_result<'a>(
        &self,
        shard: Shard<'_>,
        supervisor: Conn,
        task: &Task,
        result: Result<Report<'a>, Failure>,
    ) -> Result<(&'static str, &'a str, usize), Objection> {
        let report = result?;
        let verb = report.kind().name();
        let fields = match report {
            Report::Done { effects } => effects,
            Report::Again { reason } | Report::Crashed { reason } => return Ok((verb, reason, 0)),
        };
        let effects = Effect::parse_all(fields)?;
        let Shard {
            agent,
            state,
            entities,
            ..
        } = shard;
        entities.check_limits(&task.key, &effects)?;
        for effect in &effects {
            let (Effect::Send { route, .. } | Effect::Ask { route, .. }) = *effect else {
                continue;
            };
            let wants_entity = matches!(effect, Effect::Send { .. });
            let is_fit = route_fits(agent, state, route, wants_entity);
            if is_fit == Some(true) {
                continue;
            }
            // Only a client can be told of a misspelt name. It waits too if the name is right.
            let types = &self.entities.supervisors.by_client[&supervisor].types;
            let may_come = !entities.serves_client(&task.key)
                || types.contains(route)
                || agent.settings.routes.contains_key(route);
            let failure = wrong_route(agent, route, wants_entity);
            return Err(if is_fit.is_none() && may_come {
                Objection::NoRoute(failure)
            } else {
                Objection::Invalid(failure)
            });
        }
        let quota = Store::quota(&state.settings.attributes);
        let growth = entities.growth(&task.key, &effects, quota);
        let Some(growth) = growth.filter(|_| state.limits_each_result()) else {
            return Ok((verb, fields, 0));
        };
        let coming = self.entities.dispatcher.growth_of(shard.group);
        let used = state.used() + state.backlog.outboxes + coming;
        if used / growth.limit >= quota {
            return Err(Objection::NoRoom(no_room(used, quota)));
        }
        if let Some((held_at, bounds)) = growth.held_at.zip(state.bounds)
            && state.backlog.pressure(bounds.high_water) >= held_at
        {
            return Err(Objection::NoRoom(state.backlog.refusal(&agent.name)));
        }
        Ok((verb, fields, growth.bytes))
    }

    /// Handles the end of a logged request. Returns `false` if it did not carry a task's result.
    pub(super) fn finish_result(&mut self, request: u64) -> bool {
        let Some(task) = self.entities.dispatcher.end_logging(request) else {
            return false;
        };
        let local = self.local_entities(task.ticket.address);
        if local.is_none_or(|entities| entities.is_valid(task.ticket.number)) {
            self.entities.dispatcher.unsettled.push(task);
        } else {
            self.entities.dispatcher.taken.remove(&task.ticket);
        }
        true
    }
}

/// Returns whether a message's route leads to the right kind of receiver, or `None` if there is no
/// such route. The sender's other effects rely on the delivery, so the grid must have the route
/// and the shard must have logged it.
fn route_fits(sender: &Agent, state: &State, route: &str, wants_entity: bool) -> Option<bool> {
    state.settings.routes.get(route)?;
    let mut targets = sender.settings.routes.get(route)?.iter();
    Some(targets.all(|target| (target.kind == sender.settings.kind) == wants_entity))
}

fn wrong_route(sender: &Agent, route: &str, wants_entity: bool) -> Failure {
    let expected = match wants_entity {
        true => "an entity type of the grid's file".into(),
        false => format!(
            "a route of agent.{} in the grid's file, to an agent that is no entity type",
            sender.name
        ),
    };
    Failure::unexpected("route", route, &expected)
}
