//! Checks a supervisor's report against the local replica, and decides what is logged for it.

use super::recent::{Ended, Verdict};
use super::server::Shard;
use super::supervisors::{Run, Supervisor};
use crate::codec::to_text;
use crate::directory::Agent;
use crate::entities::OVERHEAD;
use crate::entities::quota::{Claim, Growth, no_room};
use crate::event::{AgentsEvent, Cx};
use crate::types::Store;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_entity_protocol::job::JOB_TYPE_PREFIX;
use chatroom_entity_protocol::limits::MAX_TYPE_NAME;
use chatroom_entity_protocol::{
    CallEffects, Code, Command, Effect, Failure, Outcome, Report, Ticket, is_type_name,
};
use chatroom_store::replica::budget::LOW_DISK;

/// Why a report is not logged as it is.
enum Rejection {
    /// Running the handler again would not help, so the call fails.
    Invalid(Failure),
    /// A message has no route yet, or an effect is too new for some server. The call waits for the
    /// change of the grid that mends this. A call that was accepted also waits for disk space.
    NotYet(Failure),
    /// The effects would grow a shard that is full, or whose disks are.
    NoRoom(String),
}

impl From<Failure> for Rejection {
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
    /// The same for all shards, which share the disks.
    pub(super) coming_to_disk: usize,
}

/// What is logged for a report.
pub(super) struct Entry {
    pub(super) command: String,
    /// By how many bytes it grows the shard.
    pub(super) growth: usize,
    /// The runs that it ends, for people to look at.
    pub(super) runs: Vec<Ended>,
}

impl Checker<'_> {
    /// Decides what to log for the report on the oldest `calls` of a mailbox.
    pub(super) fn entry_for(
        &self,
        cx: &mut Cx<'_>,
        (ticket, calls): (Ticket, usize),
        report: Result<Report<'_>, Failure>,
    ) -> Entry {
        let key = &self.run.key;
        let Shard {
            agent, entities, ..
        } = self.shard;
        let began = self.run.began;
        let now = cx.now();
        let first = entities
            .bare_task(&agent.name, key)
            .filter(|_| entities.is_valid(ticket.number));
        let first_run = |verdict: Verdict<'_>| {
            first
                .map(|task| Ended::new(&task, began, now, verdict))
                .into_iter()
                .collect::<Vec<_>>()
        };
        let encode = |report: Report<'_>| {
            to_text(Command::Report {
                key,
                ticket,
                report,
            })
        };
        let plain = |report: Report<'_>| Entry {
            command: encode(report),
            growth: 0,
            runs: first_run(Verdict::of_report(report)),
        };
        let checked = report.map_err(Rejection::Invalid).and_then(|report| {
            let Report::Done { effects } = report else {
                return Ok(plain(report));
            };
            let mut ended = CallEffects::parse_each(effects);
            let oldest = ended.next().expect("there is a first call")?;
            let mut growth = self.check_effects(&oldest.effects)?;
            self.check_disk_space(oldest.so_far.len(), growth)?;
            let mut runs = first_run(Verdict::of_effects(&oldest.effects));
            let mut effects = oldest.so_far;
            if calls > 1 && first.is_some() {
                let tasks = entities.further_tasks(&agent.name, key).take(calls - 1);
                for (task, call) in tasks.zip(ended.flatten()) {
                    let size = call.so_far.len() - effects.len();
                    let checked = self.check_tentative(&call.effects, size, growth);
                    let Some(bytes) = checked.filter(|_| call.id == task.id) else {
                        break;
                    };
                    growth += bytes;
                    effects = call.so_far;
                    runs.push(Ended::new(
                        &task,
                        began,
                        now,
                        Verdict::of_effects(&call.effects),
                    ));
                }
            }
            let command = encode(Report::Done { effects });
            Ok(Entry {
                command,
                growth,
                runs,
            })
        });
        checked.unwrap_or_else(|rejection| match rejection {
            Rejection::Invalid(failure) => {
                self.warn(cx, "failed", &failure.reason);
                let reason = failure.plain_reason();
                let effects = Effect::Return(Outcome::Error(Code::Failed, &reason)).to_string();
                plain(Report::Done { effects: &effects })
            }
            Rejection::NotYet(Failure { ref reason, .. }) => {
                self.warn(cx, "waits", reason);
                plain(Report::Again { reason })
            }
            Rejection::NoRoom(ref reason) => Entry {
                command: Command::NoRoom {
                    key,
                    ticket,
                    reason,
                }
                .to_string(),
                growth: 0,
                runs: first_run(Verdict::of_full_shard()),
            },
        })
    }

    /// Checks the effects of a call that has no ticket, whose text has `size` bytes, and which follows
    /// `earlier` bytes of growth. Returns a bound on its own growth, or `None` if there is any doubt.
    /// The call then runs again with a ticket, and is checked exactly.
    pub(super) fn check_tentative(
        &self,
        effects: &[Effect<'_>],
        size: usize,
        earlier: usize,
    ) -> Option<usize> {
        self.check_routes(effects).ok()?;
        let mut growth = size + 2 * OVERHEAD * effects.len();
        for effect in effects {
            if let Effect::State(state) = effect {
                growth -= state
                    .len()
                    .min(self.shard.entities.state(&self.run.key).len());
            }
        }
        let fits = self.shard.has_room_for(self.coming + earlier + growth)
            && self
                .shard
                .fits_on_disks(self.coming_to_disk, earlier + growth);
        fits.then_some(growth)
    }

    /// The worker has seen no error, so only the server's log can tell.
    fn warn(&self, cx: &mut Cx<'_>, what: &str, reason: &str) {
        cx.emit(AgentsEvent::Warning {
            agent: Arc::clone(&self.shard.agent.name),
            text: format!("a call of the key {:?} {what}: {reason}", self.run.key),
        });
    }

    /// Returns by how many bytes the effects grow the shard.
    fn check_effects(&self, effects: &[Effect<'_>]) -> Result<usize, Rejection> {
        self.shard.entities.check_limits(&self.run.key, effects)?;
        self.check_routes(effects)?;
        self.check_room(effects)
    }

    /// Checks that the disks have room for `size` bytes of effects, which cause `growth`.
    fn check_disk_space(&self, size: usize, growth: usize) -> Result<(), Rejection> {
        let room = self
            .shard
            .check_disk_space(&self.run.key, size, growth, self.coming_to_disk);
        room.map_err(|claim| match claim {
            Claim::Waiting | Claim::Internal => Rejection::NoRoom(LOW_DISK.into()),
            // The log would fail any client's call that has no room.
            Claim::Submitted => Rejection::NotYet(Failure::new(Code::Unavailable, LOW_DISK)),
        })
    }

    fn check_routes(&self, effects: &[Effect<'_>]) -> Result<(), Rejection> {
        for effect in effects {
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
        Ok(())
    }

    /// Checks that the grid has the type that keeps the background tasks of a function.
    fn check_function(&self, function: &str) -> Result<(), Rejection> {
        let route = [JOB_TYPE_PREFIX, function].concat();
        if !is_type_name(&route) {
            let most = MAX_TYPE_NAME - JOB_TYPE_PREFIX.len();
            let expected = format!("at most {most} ASCII letters, digits, `_` and `-`");
            return Err(Failure::unexpected("task", function, &expected).into());
        }
        // The function's name comes from the code, so it is not misspelt.
        self.check_route(&route, Receiver::Entity)
            .map_err(|rejection| match rejection {
                Rejection::Invalid(failure) => Rejection::NotYet(failure),
                Rejection::NotYet(_) | Rejection::NoRoom(_) => rejection,
            })
    }

    /// Checks that a route leads to the right kind of receiver. The sender's other effects rely on
    /// the delivery, so the table must have the route and the shard must have logged it.
    fn check_route(&self, route: &str, receiver: Receiver) -> Result<(), Rejection> {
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
            return Err(Rejection::Invalid(wrong_route(agent, route, receiver)));
        }
        // Only a client can be told of a misspelt name. It waits too if the name is right.
        let may_come = !entities.serves_client(&self.run.key)
            || self.supervisor.types.contains(route)
            || targets.is_some();
        let failure = wrong_route(agent, route, receiver);
        Err(if may_come {
            Rejection::NotYet(failure)
        } else {
            Rejection::Invalid(failure)
        })
    }

    fn check_room(&self, effects: &[Effect<'_>]) -> Result<usize, Rejection> {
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
        let admit = |growth: Growth| {
            if used / growth.limit >= quota {
                return Err(Rejection::NoRoom(no_room(used, quota)));
            }
            if let Some((held_at, bounds)) = growth.held_at.zip(state.bounds)
                && state.backlog.pressure(bounds.high_water) >= held_at
            {
                return Err(Rejection::NoRoom(state.backlog.refusal(&agent.name)));
            }
            Ok(growth.bytes)
        };
        // The mailbox may be long, so it is searched only for a call that would have to wait.
        admit(growth).or_else(|rejection| {
            let inherited = entities.inherit_limits(&self.run.key, growth);
            admit(inherited.ok_or(rejection)?)
        })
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
