//! Runs one attempt at a call, in the same way for servers, simulations and unit tests.

use crate::call::Call;
use crate::effect::{Effects, plain};
use crate::error::from_outcome;
use crate::testing::mocks::Mocks;
use crate::{Context, Entity, Error, Result, deletion, panics, state};
use chatroom_entity_protocol::{Assignment, Code, Effect, FromWorker, Origin, Outcome, Task};
use std::any::{TypeId, type_name};
use std::backtrace::Backtrace;
use std::collections::BTreeMap;
use std::time::Duration;

/// An application's entity types, by name.
pub(crate) type Types = BTreeMap<&'static str, Type>;

type Run = fn(Attempt<'_>, Option<&mut Mocks>) -> Result<Effects>;

pub(crate) struct Type {
    id: TypeId,
    pub(crate) rust_name: &'static str,
    run: Run,
}

impl Type {
    pub(crate) fn of<E: Entity>() -> Self {
        Self {
            id: TypeId::of::<E>(),
            rust_name: type_name::<E>(),
            run: run::<E>,
        }
    }

    pub(crate) fn is<E: Entity>(&self) -> bool {
        self.id == TypeId::of::<E>()
    }
}

/// What a run of a handler is given.
#[derive(Clone, Copy)]
pub(crate) struct Attempt<'a> {
    pub(crate) task: &'a Task<'a>,
    /// The task's time, which a unit test may set more finely than in milliseconds.
    pub(crate) now: Duration,
    pub(crate) types: &'a Types,
}

/// A panic or unexpected error, which the application's developer needs to see.
pub(crate) struct Failure {
    pub(crate) summary: String,
    pub(crate) backtrace: Option<Backtrace>,
}

/// Runs a task's handler, and returns the `done` or `again` message.
///
/// # Errors
/// The task is malformed.
pub(crate) fn answer(
    assignment: Assignment<&str>,
    types: &Types,
    mocks: Option<&mut Mocks>,
) -> Result<(String, Option<Failure>)> {
    let task = &Task::parse(assignment.task)
        .map_err(|failure| Error::failed(format!("a task has the {}", failure.reason)))?;
    let Task {
        entity_type, key, ..
    } = task;
    let now = Duration::from_millis(task.time);
    let done = |effects: &str| {
        let task = assignment.id;
        FromWorker::Done { task, effects }.to_string()
    };
    let result = panics::catch(|| match types.get(entity_type) {
        Some(Type { run, .. }) => run(Attempt { task, now, types }, mocks),
        None => Err(Error::retry(format!(
            "this worker has no type {entity_type}"
        ))),
    });
    let (error, location, backtrace) = match result {
        Ok(Ok(effects)) => return Ok((done(&effects.text), None)),
        Ok(Err(error)) => (error, String::new(), None),
        Err(panic) => (
            Error::failed(format!("panic: {}", panic.message)),
            panic.location,
            Some(panic.backtrace),
        ),
    };
    let reason = &plain(error.reason());
    let Some(code) = error.kind().code() else {
        let task = assignment.id;
        return Ok((FromWorker::Again { task, reason }.to_string(), None));
    };
    let handler = task.invocation.handler;
    let failure = (code == Code::Failed).then(|| Failure {
        summary: format!("{entity_type}({key:?}).{handler} failed{location}: {reason}"),
        backtrace,
    });
    let ending = Effect::Return(Outcome::Error(code, reason));
    Ok((done(&ending.to_string()), failure))
}

/// Decodes a task's call, if its origin may make it.
pub(crate) fn call<E: Entity>(task: &Task<'_>) -> Result<E::Call> {
    let call = Call::parse(task.invocation)?;
    match task.origin {
        Origin::Entity | Origin::Timer => call.decode::<E>(),
        Origin::Callback(result) => call.decode_callback::<E>(&from_outcome(result)?),
        Origin::Query | Origin::Job(_) | Origin::Authorize => todo!(),
        Origin::Client | Origin::Unknown => call.decode_public::<E>(),
    }
}

pub(crate) fn run<E: Entity>(attempt: Attempt<'_>, mocks: Option<&mut Mocks>) -> Result<Effects> {
    let task = attempt.task;
    let call = call::<E>(task).map_err(|error| match task.origin {
        Origin::Client => error,
        Origin::Query | Origin::Job(_) | Origin::Authorize => todo!(),
        // Newer code may have sent this call, and nobody could repeat it.
        Origin::Entity | Origin::Timer | Origin::Callback(_) | Origin::Unknown => {
            Error::retry(error.reason())
        }
    })?;
    let (mut entity, original) = panics::catch(|| state::load::<E>(task.state))
        .unwrap_or_else(|panic| {
            Err(Error::failed(format!(
                "panic{}: {}",
                panic.location, panic.message
            )))
        })
        .map_err(|error| Error::retry(format!("can't read the state: {}", error.reason())))?;
    let is_test = mocks.is_some();
    let mut context = Context::new(attempt, mocks);
    let reply = entity.handle(&mut context, call)?;
    if context.deletions > 0 {
        deletion::check(attempt, context.deletions, &original, &entity, is_test)?;
    }
    context.finish(&reply, || original.save(&entity))
}
