//! Runs each piece of an entity's pending work once against its stored state. It drops the effects,
//! except that it [tries the sends](super::sends).

use super::findings::{Concern, Failure};
use super::{Surveyor, verdict, version_of};
use crate::MS;
use crate::effect::{Answer, Effect};
use crate::history::{Version, maps_after};
use crate::message::{Reply, Task, tagged};
use crate::read::Read;
use crate::rollout::Code;
use crate::user::shapes::Shape;
use crate::user::tasks::{Cause, has_failed};
use crate::user::worker::{CHECK_NOTHING, NO_EXCEPTION, SERVABLE};
use chatroom_agents::backup::saved::{Due, SavedEntity, Waiter, Work};
use chatroom_entity_protocol::job::{Attempt, JOB_TYPE_PREFIX};
use chatroom_entity_protocol::{
    self as protocol, Assignment, Invocation, Lineage, Origin, Outcome, TaskId, Ticket,
};
use chatroom_sim::random::Choice;
use std::cell::LazyCell;
use std::io;
use std::mem::discriminant;
use std::time::Duration;

/// How often a run is tried that a failing mock may have spoilt.
const TRIES: usize = 3;
const TASK: u64 = 1;
/// Stands for a result that can't be foreseen, to show whether its callback exists.
const UNFORESEEN: Outcome<'_> = Outcome::Error(protocol::Code::Failed, "the result is not known");

/// A handler or a background task's function to run.
#[derive(Clone, Copy)]
pub(super) struct Trial<'a> {
    pub(super) kind: &'a str,
    pub(super) key: &'a str,
    pub(super) id: &'a str,
    pub(super) origin: Origin<'a>,
    pub(super) invocation: Invocation<'a>,
    pub(super) lineage: Lineage<'a>,
    /// How long after the backup it would run.
    pub(super) delay: Duration,
    /// What the trials that have led to this one have made of its entity.
    pub(super) written: Option<&'a Version>,
}

impl Trial<'_> {
    /// Returns how a warning names its handler or task.
    pub(super) fn subject(&self) -> String {
        let handler = self.invocation.handler;
        if matches!(self.origin, Origin::Job(_)) {
            handler.into()
        } else {
            format!("{}.{handler}", self.kind)
        }
    }
}

pub(super) enum Ending {
    Done(Answer),
    /// A background task's function has raised this exception, although no mock has failed.
    Raised(Answer, String),
    /// The handler has asked for a retry, or the worker has not told why it must wait.
    Postponed(String),
    /// The code lacks the handler, or can't read its arguments.
    Unservable(String),
    Failed(Failure),
}

impl Ending {
    pub(super) fn effects(&self) -> &[Effect] {
        match self {
            Self::Done(answer) | Self::Raised(answer, _) => answer.effects(),
            Self::Postponed(_) | Self::Unservable(_) | Self::Failed(_) => &[],
        }
    }

    fn reply(&self) -> Option<&Reply> {
        self.effects().iter().find_map(|effect| {
            let Effect::Return(reply) = effect else {
                return None;
            };
            Some(reply)
        })
    }

    /// Returns the state that it has written.
    pub(super) fn state(&self) -> Option<&str> {
        let Self::Done(answer) = self else {
            return None;
        };
        Some(answer.state_after("")).filter(|state| !state.is_empty())
    }

    /// Returns whether the old version's ending is as good or bad as that of the new one.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Failed(own), Self::Failed(other)) => own.property == other.property,
            (Self::Raised(..), Self::Raised(..)) => self.reply() == other.reply(),
            (Self::Postponed(_), Self::Unservable(_)) => true,
            _ => discriminant(self) == discriminant(other),
        }
    }
}

/// Returns what an effect does, without its data.
fn feature_of(at: Choice, effect: &Effect) -> Choice {
    match effect {
        Effect::Return(reply) => at.on("return").on(&reply.code),
        Effect::Reply { reply, .. } => at.on("reply").on(&reply.code),
        Effect::Send { call, .. } => at.on("send").on(&call.target.handler),
        Effect::PendingRequest(pending_request) => {
            at.on("errand").on(&pending_request.call.target.handler)
        }
        Effect::Timer { handler, .. } => at.on("timer").on(handler),
        Effect::Ask { route, .. } => at.on("ask").on(route),
        Effect::Map { map, .. } => at.on("map").on(map),
        Effect::Defer => at.on("defer"),
        Effect::Delete => at.on("delete"),
        Effect::Cancel(_) => at.on("cancel"),
        Effect::Event(_) => at.on("event"),
        Effect::State(_) | Effect::Trace(_) => at,
    }
}

fn version_before(trial: Trial<'_>, entity: Option<SavedEntity<'_>>) -> Version {
    let written = trial.written.cloned();
    written
        .or_else(|| entity.map(version_of))
        .unwrap_or_default()
}

/// Returns the version that a trial's effects leave, if they change anything.
pub(super) fn version_after(
    trial: Trial<'_>,
    entity: Option<SavedEntity<'_>>,
    answer: &Answer,
) -> Option<Version> {
    let changes = |effect: &Effect| {
        matches!(
            effect,
            Effect::State(_) | Effect::Map { .. } | Effect::Delete
        )
    };
    if !answer.effects().iter().any(changes) {
        return None;
    }
    let mut version = version_before(trial, entity);
    version.state = answer.state_after(&version.state).into();
    version.maps = maps_after(&version.maps, answer.effects());
    Some(version)
}

impl Surveyor<'_> {
    /// Tries the work of `owner`, and adds what that does to its shape.
    pub(super) fn try_work(
        &mut self,
        owner: SavedEntity<'_>,
        work: &Work<'_>,
        shape: &mut Shape,
    ) -> io::Result<()> {
        let own = |origin, invocation, lineage, delay| Trial {
            kind: owner.kind,
            key: owner.key,
            id: "0-0-0-0",
            origin,
            invocation,
            lineage,
            delay,
            written: None,
        };
        let callback = |invocation, lineage, delay| {
            own(Origin::Callback(UNFORESEEN), invocation, lineage, delay)
        };
        let of_waiter = |waiter| {
            let Waiter::Entity {
                kind,
                key,
                callback: waiting,
                ..
            } = waiter
            else {
                return None;
            };
            Some(Trial {
                kind,
                key,
                ..callback(waiting.invocation, waiting.lineage, Duration::ZERO)
            })
        };
        // Each run, if it can be foreseen, with the callback that gets its result.
        let mut pairs = Vec::new();
        for call in &work.calls {
            let trial = Trial {
                id: call.id,
                ..own(call.origin, call.invocation, call.lineage, Duration::ZERO)
            };
            pairs.push((Some(trial), of_waiter(call.waiter)));
        }
        for timer in &work.timers {
            let delay = match timer.due {
                Due::After(delay) => Duration::from_millis(delay),
                Due::At(date) | Due::Every(_, Some(date)) => {
                    Duration::from_millis(date.saturating_sub(self.backup.date()))
                }
                Due::Every(_, None) | _ => Duration::ZERO,
            };
            pairs.push((
                Some(own(Origin::Timer, timer.invocation, timer.lineage, delay)),
                None,
            ));
        }
        for send in &work.sends {
            let delay = Duration::from_millis(send.delay);
            let trial = Trial {
                kind: send.route,
                key: send.key,
                ..own(Origin::Entity, send.invocation, send.lineage, delay)
            };
            let is_to_type = self
                .backup
                .entities()
                .types()
                .any(|kind| kind == send.route);
            let then = send
                .callback
                .map(|then| callback(then, send.lineage, delay));
            pairs.push((is_to_type.then_some(trial), then));
        }
        for background_task in &work.jobs {
            let delay = Duration::from_millis(background_task.delay);
            let attempt = Attempt {
                ticket: Ticket {
                    epoch: 0,
                    number: TASK,
                },
                number: background_task.failures + 1,
                timeout: background_task.policy.timeout,
                owner: owner.key,
            };
            let trial = Trial {
                id: background_task.id,
                ..own(
                    Origin::Job(attempt),
                    background_task.invocation,
                    background_task.lineage,
                    delay,
                )
            };
            pairs.push((
                Some(trial),
                background_task
                    .callback
                    .map(|then| callback(then, background_task.lineage, delay)),
            ));
        }
        let asked = work.asks.iter().filter_map(|ask| ask.callback);
        pairs.extend(asked.map(|then| {
            (
                None,
                Some(callback(then.invocation, then.lineage, Duration::ZERO)),
            )
        }));
        pairs.extend(
            work.deferred
                .iter()
                .map(|deferred| (None, of_waiter(deferred.waiter))),
        );
        for (first, then) in pairs {
            if self.findings.is_conclusive() {
                break;
            }
            let ending = first
                .map(|trial| self.check_trial(owner, trial, shape))
                .transpose()?;
            let reply = ending.as_ref().and_then(Ending::reply);
            let result = reply.map(|Reply { code, value }| format!("{code}\t{value}"));
            if let Some(mut trial) = then {
                let result = result.as_deref().and_then(|text| Outcome::parse(text).ok());
                trial.origin = Origin::Callback(result.unwrap_or(UNFORESEEN));
                self.check_trial(owner, trial, shape)?;
            }
        }
        Ok(())
    }

    /// Runs a trial in both versions, and records against `owner` what goes wrong in the new one.
    fn check_trial(
        &mut self,
        owner: SavedEntity<'_>,
        trial: Trial<'_>,
        shape: &mut Shape,
    ) -> io::Result<Ending> {
        let handler = trial.invocation.handler;
        let entity = self.backup.entities().get(trial.kind, trial.key);
        let new = self.dry_run(Code::New, trial, entity)?;
        let at = Choice::seed(0).on(owner.kind).on("has run").on(handler);
        for effect in new.effects() {
            shape.add(feature_of(at, effect));
        }
        if let Some(state) = new.state() {
            self.backup
                .outline()
                .add_state(at, trial.kind, state, shape);
        }
        let mut is_old = false;
        if self.worker.has_old() {
            let old = self.dry_run(Code::Old, trial, entity)?;
            is_old = old.is_like(&new);
            // Where the versions differ is where a deploy can do harm.
            for effect in new
                .effects()
                .iter()
                .filter(|effect| !old.effects().contains(effect))
            {
                shape.add(feature_of(at.on("only new"), effect));
            }
            for effect in old
                .effects()
                .iter()
                .filter(|effect| !new.effects().contains(effect))
            {
                shape.add(feature_of(at.on("only old"), effect));
            }
        }
        let failure = match &new {
            Ending::Done(answer) => {
                if trial.origin != Origin::Callback(UNFORESEEN) {
                    self.try_sends(owner, trial, answer, shape)?;
                }
                return Ok(new);
            }
            Ending::Unservable(reason) if is_old => {
                self.findings
                    .excuse(owner, Concern::OldPostpones(handler.into()), reason);
                return Ok(new);
            }
            Ending::Postponed(reason) | Ending::Unservable(reason) => {
                Failure::new(SERVABLE, reason)
            }
            Ending::Raised(_, exception) => Failure::new(NO_EXCEPTION, exception),
            // The callback may never get such a result.
            Ending::Failed(_) if trial.origin == Origin::Callback(UNFORESEEN) => return Ok(new),
            Ending::Failed(failure) => failure.clone(),
        };
        self.blame(owner, trial, failure, is_old, shape);
        Ok(new)
    }

    /// Records a trial's failure against `owner`. `is_old` says that the old code fails alike.
    pub(super) fn blame(
        &mut self,
        owner: SavedEntity<'_>,
        trial: Trial<'_>,
        failure: Failure,
        is_old: bool,
        shape: &mut Shape,
    ) {
        let handler = trial.invocation.handler;
        let at = Choice::seed(0).on(owner.kind).on("has run").on(handler);
        shape.add(at.on("has failed").on(&failure.property));
        match (is_old, trial.delay > self.horizon) {
            // With that feature the entity is sampled, and its run warns of the old code's failure.
            (true, false) => {}
            (_, true) => {
                self.findings
                    .note(owner, Concern::FailsLater(handler.into()), &failure.reason)
            }
            (false, false) => self
                .findings
                .suspect(owner, Some(&trial.subject()), None, failure),
        }
    }

    /// Has a version run a trial against a stored entity, and check the state that this leaves.
    pub(super) fn dry_run(
        &mut self,
        code: Code,
        trial: Trial<'_>,
        entity: Option<SavedEntity<'_>>,
    ) -> io::Result<Ending> {
        let mut ending = self.try_once(code, trial, entity);
        for _ in 1..TRIES {
            let is_background_task = matches!(trial.origin, Origin::Job(_));
            let is_retried =
                |reply: &Reply| is_background_task && !reply.is_ok() && reply.code != "refused";
            if !matches!(ending, Ending::Postponed(_)) && !ending.reply().is_some_and(is_retried) {
                break;
            }
            ending = self.try_once(code, trial, entity);
        }
        if let Ending::Failed(failure) = &ending {
            self.findings.lost_workers += usize::from(failure.ends_worker);
        }
        if matches!(ending, Ending::Failed(_) | Ending::Unservable(_)) {
            // Until then, a worker may repeat its verdict.
            self.worker.reset_keeping_files(0)?;
        }
        Ok(ending)
    }

    fn try_once(
        &mut self,
        code: Code,
        trial: Trial<'_>,
        entity: Option<SavedEntity<'_>>,
    ) -> Ending {
        let delay_millis = u64::try_from(trial.delay.as_millis()).unwrap_or(u64::MAX);
        let log_time =
            entity.map_or_else(|| self.backup.entities().log_time(), SavedEntity::log_time);
        // The simulation's parser expects a timer's arguments as the simulation stores them.
        let arguments = match trial.origin == Origin::Timer {
            true => tagged(0, trial.invocation.arguments),
            false => trial.invocation.arguments.into(),
        };
        let mut task = protocol::Task {
            entity_type: trial.kind,
            key: trial.key,
            id: trial.id,
            time: log_time.saturating_add(delay_millis),
            crashes: 0,
            origin: trial.origin,
            invocation: Invocation {
                arguments: &arguments,
                ..trial.invocation
            },
            state: match trial.written {
                Some(version) => &version.state,
                None => entity.map_or("", |entity| entity.state),
            },
            lineage: trial.lineage,
            date: None,
        };
        let background_task_type;
        if let Origin::Job(_) = trial.origin {
            background_task_type = [JOB_TYPE_PREFIX, trial.invocation.handler].concat();
            task.entity_type = &background_task_type;
            task.key = trial.invocation.handler;
            task.state = "";
        }
        let line = Assignment {
            id: TaskId(TASK),
            task,
        }
        .to_string();
        let task = Task::parse(&line).expect("servers send such tasks");
        let date = self
            .backup
            .date()
            .saturating_add(delay_millis)
            .saturating_mul(MS);
        let stored = LazyCell::new(|| {
            let events = entity
                .into_iter()
                .flat_map(SavedEntity::history)
                .map(String::from);
            (
                version_before(trial, entity).maps,
                events.collect::<Vec<_>>(),
            )
        });
        let read = |read: &Read| read.data(&stored.0, &stored.1);
        let answer = match self.worker.converse(code, &task, date, &read) {
            Ok((_, answer)) => answer,
            Err(violation) => return Ending::Failed(violation.into()),
        };
        self.findings.runs.count(code, &task, &answer);
        let is_background_task = matches!(trial.origin, Origin::Job(_));
        let version = version_after(trial, entity, &answer).filter(|left| !left.state.is_empty());
        let request = match (version, answer.effects()) {
            (Some(version), _) => self
                .worker
                .check_request(code, trial.kind, trial.key, &version),
            (None, [Effect::Return(reply)]) if reply.code == "failed" => CHECK_NOTHING.into(),
            (None, [Effect::Return(reply)]) if is_background_task && has_failed(reply) => {
                CHECK_NOTHING.into()
            }
            (None, []) => CHECK_NOTHING.into(),
            (None, _) => return Ending::Done(answer),
        };
        let timeout = self.timeout_for(&request);
        let process = self.worker.process(code);
        let checked = match process.exchange(&request, timeout, "checking invariants") {
            Ok(checked) => checked,
            Err(violation) => return Ending::Failed(violation.into()),
        };
        self.keep_warnings(code, &checked);
        let failure = verdict(&checked);
        if let (Origin::Job(_), [Effect::Return(reply)], None) =
            (trial.origin, answer.effects(), &failure)
        {
            let cause = Cause::parse(&checked, reply);
            if cause.is_own() {
                return Ending::Raised(answer, cause.exception);
            }
        }
        match (answer, failure) {
            (Answer::Again(reason), None) => Ending::Postponed(reason),
            (Answer::Again(reason), Some(_)) => Ending::Unservable(reason),
            (_, Some(failure)) => Ending::Failed(failure),
            (answer, None) => Ending::Done(answer),
        }
    }
}
