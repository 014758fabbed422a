//! Checks a supervisor's report against the local replica, and decides what is logged for it.

use super::server::Shard;
use super::supervisors::{Run, Supervisor};
use crate::directory::Agent;
use crate::entities::quota::no_room;
use crate::event::{AgentsEvent, Cx};
use crate::types::Store;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use chatroom_entity_protocol::job::JOB_TYPE_PREFIX;
use chatroom_entity_protocol::limits::MAX_TYPE_NAME;
use chatroom_entity_protocol::{Code, Command, Effect, Failure, Outcome, Report, is_type_name};

/// Why a report is not logged as it is.
enum Objection {
    /// Running the handler again would not help, so the call fails.
    Invalid(Failure),
    /// A message has no route yet, or an effect is too new for some server. The call waits for the
    /// change of the grid that mends this.
    NotYet(Failure),
    /// The effects would grow a shard that is full.
    NoRoom(String),
}

impl From<Failure> for Objection {
    fn from(failure: Failure) -> Self {
        Self::Invalid(failure)
    }
}

/// What the report of one run is checked against.
pub(super) struct Checker<'a> {
    pub(super) shard: Shard<'a>,
    pub(super) supervisor: &'a Supervisor,
    pub(super) run: &'a Run,
    /// By how many bytes the reports that are on their way through the log will grow the shard.
    pub(super) coming: usize,
}

impl Checker<'_> {
    /// Returns the command to log, and by how many bytes it grows the shard.
    pub(super) fn command_for(
        &self,
        cx: &mut Cx<'_>,
        report: Result<Report<'_>, Failure>,
    ) -> (String, usize) {
        let Run {
            ref key, ticket, ..
        } = *self.run;
        let encode = |report: Report<'_>| {
            Command::Report {
                key,
                ticket,
                report,
            }
            .to_string()
        };
        let checked = report.map_err(Objection::Invalid).and_then(|report| {
            let growth = match report {
                Report::Done { effects } => self.check_effects(effects)?,
                Report::Again { .. } | Report::Crashed { .. } => 0,
            };
            Ok((encode(report), growth))
        });
        let command = match checked {
            Ok(accepted) => return accepted,
            Err(Objection::Invalid(failure)) => {
                self.warn(cx, "failed", &failure.reason);
                let reason = failure.plain_reason();
                let effects = Effect::Return(Outcome::Error(Code::Failed, &reason)).to_string();
                encode(Report::Done { effects: &effects })
            }
            Err(Objection::NotYet(Failure { ref reason, .. })) => {
                self.warn(cx, "waits", reason);
                encode(Report::Again { reason })
            }
            Err(Objection::NoRoom(ref reason)) => Command::NoRoom {
                key,
                ticket,
                reason,
            }
            .to_string(),
        };
        (command, 0)
    }

    /// The worker has seen no error, so only the server's log can tell.
    fn warn(&self, cx: &mut Cx<'_>, what: &str, reason: &str) {
        cx.emit(AgentsEvent::Warning {
            agent: Arc::clone(&self.shard.agent.name),
            text: format!("a call of the key {:?} {what}: {reason}", self.run.key),
        });
    }

    /// Returns by how many bytes the effects grow the shard.
    fn check_effects(&self, effects: &str) -> Result<usize, Objection> {
        let effects = Effect::parse_all(effects)?;
        let syntax = self.shard.state.format.into();
        if let Some(new) = effects.iter().find(|effect| effect.kind().since() > syntax) {
            let reason = format!(
                "the effect `{}` needs version 0.1.1 or later on all servers",
                new.kind()
            );
            return Err(Objection::NotYet(Failure::new(Code::Unavailable, reason)));
        }
        self.shard.entities.check_limits(&self.run.key, &effects)?;
        for effect in &effects {
            match *effect {
                Effect::Send { route, .. } | Effect::Post { route, .. } => {
                    self.check_route(route, Receiver::Entity)?
                }
                Effect::Start { invocation, .. } => self.check_function(invocation.handler)?,
                Effect::Ask { route, .. } => self.check_route(route, Receiver::Agent)?,
                Effect::Return(_)
                | Effect::Defer
                | Effect::Reply { .. }
                | Effect::State(_)
                | Effect::Delete
                | Effect::Timer { .. }
                | Effect::Cancel(_)
                | Effect::Event(_)
                | Effect::At { .. }
                | Effect::Every { .. }
                | Effect::Trace(_)
                | Effect::Put { .. }
                | Effect::Remove { .. }
                | Effect::Clear(_) => {}
            }
        }
        self.check_room(&effects)
    }

    /// Checks that the grid has the type that keeps the jobs of a function.
    fn check_function(&self, function: &str) -> Result<(), Objection> {
        let route = [JOB_TYPE_PREFIX, function].concat();
        if !is_type_name(&route) {
            let most = MAX_TYPE_NAME - JOB_TYPE_PREFIX.len();
            let expected = format!("at most {most} ASCII letters, digits, `_` and `-`");
            return Err(Failure::unexpected("task", function, &expected).into());
        }
        // The function's name comes from the code, so it is not misspelt.
        self.check_route(&route, Receiver::Entity)
            .map_err(|objection| match objection {
                Objection::Invalid(failure) => Objection::NotYet(failure),
                Objection::NotYet(_) | Objection::NoRoom(_) => objection,
            })
    }

    /// Checks that a route leads to the right kind of receiver. The sender's other effects rely on
    /// the delivery, so the table must have the route and the shard must have logged it.
    fn check_route(&self, route: &str, receiver: Receiver) -> Result<(), Objection> {
        let Shard {
            agent,
            state,
            entities,
            ..
        } = self.shard;
        let targets = agent.settings.routes.get(route);
        if let Some(targets) = targets
            && state.settings.routes.contains_key(route)
        {
            let wants_entity = receiver == Receiver::Entity;
            if targets
                .iter()
                .all(|target| (target.kind == agent.settings.kind) == wants_entity)
            {
                return Ok(());
            }
            return Err(Objection::Invalid(wrong_route(agent, route, receiver)));
        }
        // Only a client can be told of a misspelt name. It waits too if the name is right.
        let may_come = !entities.serves_client(&self.run.key)
            || self.supervisor.types.contains(route)
            || targets.is_some();
        let failure = wrong_route(agent, route, receiver);
        Err(if may_come {
            Objection::NotYet(failure)
        } else {
            Objection::Invalid(failure)
        })
    }

    fn check_room(&self, effects: &[Effect<'_>]) -> Result<usize, Objection> {
        let Shard {
            agent,
            state,
            entities,
            ..
        } = self.shard;
        if !state.limits_each_result() {
            return Ok(0);
        }
        let quota = Store::quota(&state.settings.attributes);
        let Some(growth) = entities.growth(&self.run.key, effects, quota) else {
            return Ok(0);
        };
        let used = state.used() + state.backlog.outboxes + self.coming;
        if used / growth.limit >= quota {
            return Err(Objection::NoRoom(no_room(used, quota)));
        }
        if let Some((held_at, bounds)) = growth.held_at.zip(state.bounds)
            && state.backlog.pressure(bounds.high_water) >= held_at
        {
            return Err(Objection::NoRoom(state.backlog.refusal(&agent.name)));
        }
        Ok(growth.bytes)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Receiver {
    Entity,
    Agent,
}

fn wrong_route(sender: &Agent, route: &str, receiver: Receiver) -> Failure {
    let expected = match receiver {
        Receiver::Entity => "an entity type of the grid's file; `chatroom run` adds those that its main file defines or imports by name".into(),
        Receiver::Agent => format!(
            "a route of agent.{} in the grid's file, to an agent that is no entity type",
            sender.name
        ),
    };
    Failure::unexpected("route", route, &expected)
}
