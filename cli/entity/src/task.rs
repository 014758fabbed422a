//! Runs one attempt at a call, in the same way for servers, simulations and unit tests.

use crate::background_task::{self, Function};
use crate::call::Call;
use crate::effect::{Effects, plain};
use crate::error::from_outcome;
use crate::hook::{self, Hook};
use crate::json::NULL;
use crate::reader::{Reader, Source};
use crate::state::Original;
use crate::testing::mocks::Mocks;
use crate::worker::link::Link;
use crate::{Context, Entity, Error, Reply, Result, TaskContext, Value};
use crate::{deletion, manifest, panics, schedule, state};
use chatroom_entity_protocol::{Code, Effect, Origin, Outcome, Task, UPGRADE};
use std::any::{TypeId, type_name};
use std::backtrace::Backtrace;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// The code that an application has declared.
#[derive(Default)]
pub(crate) struct Registry {
    pub(crate) types: BTreeMap<&'static str, Type>,
    pub(crate) functions: BTreeMap<&'static str, Function>,
    pub(crate) hook: Option<Hook>,
    /// A harness has no list of functions, and runs whichever are started.
    pub(crate) takes_any_function: bool,
}

impl Registry {
    /// Fails for a task that would wait for a worker forever, or that another type would run.
    pub(crate) fn function<T: background_task::Task>(&self) -> Result<Function> {
        match self.functions.get(T::NAME) {
            Some(function) if function.id == TypeId::of::<T>() => Ok(*function),
            _ if self.takes_any_function => Function::of::<T>(),
            _ => Err(Error::failed(format!(
                "the application has no task {}: add it with `App::task`",
                type_name::<T>()
            ))),
        }
    }
}

type Run = fn(Attempt<'_>, Option<&mut Mocks>) -> Result<Effects>;

pub(crate) struct Type {
    id: TypeId,
    pub(crate) rust_name: &'static str,
    pub(crate) io: bool,
    pub(crate) check: fn(&Call) -> Result<()>,
    pub(crate) run: Run,
    pub(crate) describe: fn() -> Result<Value>,
}

impl Type {
    pub(crate) fn of<E: Entity>() -> Self {
        Self {
            id: TypeId::of::<E>(),
            rust_name: type_name::<E>(),
            io: E::IO,
            check: Call::check::<E>,
            run: run::<E>,
            describe: manifest::describe::<E>,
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
    pub(crate) date: u64,
    pub(crate) registry: &'a Registry,
    pub(crate) reader: &'a Arc<Reader>,
}

/// A panic or unexpected error, which the application's developer needs to see.
pub(crate) struct Failure {
    pub(crate) summary: String,
    pub(crate) backtrace: Option<Backtrace>,
}

/// What a worker answers for a call.
pub(crate) enum Ending {
    /// Its effects.
    Done(String),
    /// Why it can't run now.
    Again(String),
}

/// Runs the handler of one call, which reads from `source`.
pub(crate) fn attempt(
    task: &Task<'_>,
    registry: &Registry,
    link: &Link,
    source: Arc<dyn Source>,
    mocks: Option<&mut Mocks>,
) -> (Ending, Option<Failure>) {
    let Task {
        entity_type, key, ..
    } = task;
    let attempt = Attempt {
        task,
        now: Duration::from_millis(task.time),
        date: task
            .date
            .unwrap_or_else(|| schedule::to_millis(SystemTime::now())),
        registry,
        reader: &Reader::new(source),
    };
    let is_test = mocks.is_some();
    let result = panics::catch(|| dispatch(attempt, link, mocks));
    let result = attempt
        .reader
        .check()
        .map_or_else(|error| Ok(Err(error)), |()| result);
    let (error, location, backtrace) = match result {
        Ok(Ok(effects)) => return (Ending::Done(effects.text), None),
        Ok(Err(error)) => (error, String::new(), None),
        Err(panic) => (
            Error::failed(format!("panic: {}", panic.message)),
            panic.location,
            Some(panic.backtrace),
        ),
    };
    let reason = &plain(error.reason());
    let Some(code) = error.kind().code() else {
        return (Ending::Again(reason.clone()), None);
    };
    let handler = task.invocation.handler;
    let is_background_task = matches!(task.origin, Origin::Job(_));
    // A callback may pass on a code that no call can end with.
    let is_allowed = Code::OF_HANDLERS.contains(&code)
        || is_background_task && (code == Code::Cancelled || is_test && code == Code::Timeout);
    let code = if is_allowed { code } else { Code::Failed };
    // Background tasks have attempts because those fail, so only a panic is a test's finding.
    let is_expected = is_test && is_background_task && backtrace.is_none();
    let has_failed = code == Code::Failed || is_background_task && code == Code::Invalid;
    let failure = (has_failed && !is_expected).then(|| {
        let subject = if let Origin::Job(attempt) = task.origin {
            format!(
                "attempt {} of the task {handler} of {:?}",
                attempt.number, attempt.owner
            )
        } else if task.origin == Origin::Authorize {
            "the hook".to_owned()
        } else {
            format!("{entity_type}({key:?}).{handler}")
        };
        let summary = format!("{subject} failed{location}: {reason}");
        Failure { summary, backtrace }
    });
    let ending = Effect::Return(Outcome::Error(code, reason));
    (Ending::Done(ending.to_string()), failure)
}

fn dispatch(attempt: Attempt<'_>, link: &Link, mocks: Option<&mut Mocks>) -> Result<Effects> {
    let Attempt { task, registry, .. } = attempt;
    let lacks = |what, name| Error::retry(format!("this worker has no {what} {name}"));
    if let Origin::Job(background_task) = task.origin {
        let name = task.invocation.handler;
        let function = registry
            .functions
            .get(name)
            .ok_or_else(|| lacks("task", name))?;
        let mut context = TaskContext::new(task, background_task, link, mocks);
        let result = (function.run)(&mut context);
        context.check_simulated_timeout()?;
        Effects::of_value(&result?)
    } else if task.origin == Origin::Authorize {
        let hook = registry
            .hook
            .as_ref()
            .ok_or_else(|| lacks("hook", "to ask"))?;
        Effects::of_value(&hook::run(hook, task.invocation.arguments)?)
    } else {
        let name = task.entity_type;
        let entity_type = registry
            .types
            .get(name)
            .ok_or_else(|| lacks("type", name))?;
        (entity_type.run)(attempt, mocks)
    }
}

/// Decodes a task's call, if its origin may make it.
pub(crate) fn call<E: Entity>(task: &Task<'_>) -> Result<E::Call> {
    let call = Call::parse(task.invocation)?;
    match task.origin {
        Origin::Entity | Origin::Timer => call.decode_pending::<E>(),
        Origin::Callback(result) => call.decode_callback::<E>(&from_outcome(result)?),
        Origin::Client | Origin::Query | Origin::Job(_) | Origin::Authorize | Origin::Unknown => {
            call.decode_public::<E>()
        }
    }
}

fn run<E: Entity>(attempt: Attempt<'_>, mocks: Option<&mut Mocks>) -> Result<Effects> {
    let task = attempt.task;
    let handler = task.invocation.handler;
    let is_query = E::QUERIES.contains(&handler);
    if task.origin == Origin::Query && !is_query {
        return Err(Error::retry(format!(
            "{}.{handler} is no query in this worker's code",
            E::NAME
        )));
    }
    if handler == UPGRADE {
        return upgrade::<E>(attempt);
    }
    let call = call::<E>(task).map_err(|error| {
        if matches!(task.origin, Origin::Client | Origin::Query) {
            return error;
        }
        // Newer code may have sent this call, and nobody could repeat it.
        Error::retry(error.reason())
    })?;
    let (mut entity, original) = load::<E>(attempt)?;
    let mut context = Context::new(attempt, mocks);
    let reply = entity.handle(&mut context, call)?;
    if is_query {
        return context.finish_query(reply, &original, &entity);
    }
    if context.deletions > 0 {
        deletion::check(attempt, context.deletions, &original, &entity)?;
    }
    context.finish(reply, original, &entity)
}

/// Stores a state in this code's version, unless it has been deleted meanwhile.
fn upgrade<E: Entity>(attempt: Attempt<'_>) -> Result<Effects> {
    if attempt.task.state.is_empty() {
        return Effects::of_value(&NULL);
    }
    let (entity, original) = load::<E>(attempt)?;
    Context::new(attempt, None).finish(Reply(NULL.clone()), original, &entity)
}

fn load<E: Entity>(attempt: Attempt<'_>) -> Result<(E, Original)> {
    try_to_load(|| state::load::<E>(attempt.task.state, Some(attempt.reader)))
}

/// Reads a state. After an error or a panic, its calls wait for code that can read it.
pub(crate) fn try_to_load<T>(load: impl FnOnce() -> Result<T>) -> Result<T> {
    panics::as_error(load)
        .map_err(|error| Error::retry(format!("can't read the state: {}", error.reason())))
}
