//! External work that runs concurrently with its entity. The public API calls this a task, and the
//! protocol calls it a background task.

use crate::call::Call;
use crate::json::unknown::Unknown;
use crate::json::{Json, NULL, Object, loss, to_json};
use crate::testing::mocks::Mocks;
use crate::{Error, ErrorKind, Result, Service, effect};
use chatroom_entity_protocol as protocol;
use chatroom_entity_protocol::is_type_name;
use chatroom_entity_protocol::job::{Attempt, JOB_TYPE_PREFIX, Policy};
use chatroom_entity_protocol::limits::{MAX_TYPE_NAME, MAX_WINDOW};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::TypeId;
use std::cell::Cell;
use std::time::Duration;

/// External work that may take seconds or hours, while its entity keeps handling other calls.
///
/// The type is a struct whose named fields are the arguments. List it in
/// [`App::task`](crate::App::task), and start it with [`Context::start`](crate::Context::start).
pub trait Task: Serialize + DeserializeOwned + 'static {
    /// The name under which servers keep the tasks of this type.
    const NAME: &'static str;

    /// How many attempts a task gets.
    const ATTEMPTS: u32 = 5;

    /// How long an attempt may take before it is cancelled.
    const TIMEOUT: Duration = Duration::from_secs(600);

    /// The delay before the first retry. It doubles after each failure, up to ten minutes.
    const BACKOFF: Duration = Duration::from_secs(1);

    /// How many tasks of this type may run concurrently, across all servers.
    const CONCURRENCY: u32 = 100;

    /// The value that the callback receives. Unless it serializes to at most 256 KiB of JSON, the
    /// task fails immediately.
    type Output: Serialize;

    /// Runs one attempt. Pass [`TaskContext::id`] to external services as an idempotency key.
    ///
    /// # Errors
    /// [`Error::refused`] ends the task, and [`Error::retry`] retries without using up an attempt.
    /// Any other error, or a panic, ends the attempt.
    fn run(self, task: &mut TaskContext<'_>) -> Result<Self::Output>;
}

/// The supervisor of an attempt, or what stands in for it.
pub(crate) trait Supervisor {
    fn emit(&self, event: &str);

    /// Returns whether the attempt is cancelled within this time, which in a test does not pass.
    fn wait_for_cancel(&self, _: Duration) -> bool {
        false
    }
}

/// The running attempt of a [`Task`].
pub struct TaskContext<'a> {
    task: &'a protocol::Task<'a>,
    attempt: Attempt<'a>,
    supervisor: &'a dyn Supervisor,
    mocks: Option<&'a mut Mocks>,
    slept: Cell<Duration>,
}

impl<'a> TaskContext<'a> {
    pub(crate) fn new(
        task: &'a protocol::Task<'a>,
        attempt: Attempt<'a>,
        supervisor: &'a dyn Supervisor,
        mocks: Option<&'a mut Mocks>,
    ) -> Self {
        Self {
            task,
            attempt,
            supervisor,
            mocks,
            slept: Cell::default(),
        }
    }

    /// Fails if the attempt's sleeps, which take no time in a test, add up to its timeout.
    pub(crate) fn check_simulated_timeout(&self) -> Result<()> {
        let timeout = self.attempt.timeout;
        if self.mocks.is_some() && self.slept.get() >= Duration::from_millis(timeout) {
            let reason = format!("no result within {timeout} ms");
            return Err(Error::new(ErrorKind::Timeout, reason));
        }
        Ok(())
    }

    /// Returns the task's unique id, which is the same in all attempts.
    #[must_use]
    pub fn id(&self) -> &'a str {
        self.task.id
    }

    /// Returns the number of this attempt, starting at 1.
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.attempt.number.try_into().unwrap_or(u32::MAX)
    }

    /// Returns the key of the entity that started the task.
    #[must_use]
    pub fn key(&self) -> &'a str {
        self.attempt.owner
    }

    /// Returns the [caller](crate::Context::caller) of the call that started the task.
    #[must_use]
    pub fn caller(&self) -> &'a str {
        self.task.lineage.caller
    }

    /// Returns the W3C `traceparent` that the task has inherited, or `""`.
    #[must_use]
    pub fn traceparent(&self) -> &'a str {
        self.task.lineage.trace
    }

    /// Immediately publishes an event on the task's entity. The event remains if the attempt fails.
    ///
    /// # Errors
    /// Fails if the attempt is cancelled, or the event can't be serialized to at most 256 KiB of
    /// JSON.
    pub fn emit(&self, event: impl Serialize) -> Result<()> {
        self.sleep(Duration::ZERO)?;
        let event = effect::payload("the event", &to_json("the event", event)?)?;
        self.supervisor.emit(&event);
        Ok(())
    }

    /// Returns whether the attempt must stop because it was cancelled by its entity, timed out, or
    /// lost its server. Threads are never interrupted, so call this method between steps.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.supervisor.wait_for_cancel(Duration::ZERO)
    }

    /// Sleeps for the given time. In a test, returns without waiting.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Cancelled`] as soon as the attempt is cancelled.
    pub fn sleep(&self, time: Duration) -> Result<()> {
        self.slept.set(self.slept.get().saturating_add(time));
        if self.supervisor.wait_for_cancel(time) {
            return Err(Error::new(ErrorKind::Cancelled, "the attempt must stop"));
        }
        Ok(())
    }

    /// Calls an external service, or its mock in a test.
    ///
    /// # Errors
    /// Returns the service's error.
    ///
    /// # Panics
    /// Panics in a test that has no mock for `S`.
    #[track_caller]
    pub fn call<S: Service>(&mut self, request: S) -> Result<S::Response> {
        match &mut self.mocks {
            Some(mocks) => mocks.call(self.task, request),
            None => request.call(),
        }
    }
}

/// A [`Task`] without its type.
#[derive(Clone, Copy)]
pub(crate) struct Function {
    pub(crate) id: TypeId,
    pub(crate) policy: Policy,
    pub(crate) run: fn(&mut TaskContext<'_>) -> Result<Json>,
}

impl Function {
    /// Fails if the declaration is wrong.
    pub(crate) fn of<T: Task>() -> Result<Self> {
        let name = T::NAME;
        let policy = Policy {
            attempts: T::ATTEMPTS.into(),
            timeout: effect::millis(T::TIMEOUT),
            backoff: effect::millis(T::BACKOFF),
            concurrency: T::CONCURRENCY.into(),
        };
        let expected = if name.is_empty() || !is_type_name(&format!("{JOB_TYPE_PREFIX}{name}")) {
            let most = MAX_TYPE_NAME - JOB_TYPE_PREFIX.len();
            format!("a NAME of 1 to {most} letters, digits, `_` or `-`")
        } else if policy.attempts == 0 || policy.timeout == 0 {
            "ATTEMPTS and TIMEOUT above 0".to_owned()
        } else if !(1..=MAX_WINDOW as u64).contains(&policy.concurrency) {
            format!("a CONCURRENCY of 1 to {MAX_WINDOW}, got {}", T::CONCURRENCY)
        } else {
            return Ok(Self {
                id: TypeId::of::<T>(),
                policy,
                run: run::<T>,
            });
        };
        Err(Error::failed(format!("task {name:?}: expected {expected}")))
    }
}

/// Encodes a task's arguments, and checks that they can be read back.
pub(crate) fn encode<T: Task>(task: &T) -> Result<Call> {
    let what = format!("the task {}", T::NAME);
    let typed = Json::typed(&what, task)?;
    let losses = loss::of_stored(&typed, loss::round_trip::<T>);
    loss::refuse(format_args!("{what} could not be read back"), &losses)?;
    let mut arguments = typed.plain();
    if arguments == NULL {
        arguments = Json::Object(Object::new());
    }
    if arguments.as_object().is_none() {
        return Err(Error::failed(format!(
            "{what} must be a struct with named fields or none"
        )));
    }
    let handler = T::NAME.to_owned();
    Ok(Call { handler, arguments })
}

fn decode<T: Task>(arguments: &Json) -> Result<T> {
    // A unit struct is null to serde.
    if arguments.as_object().is_some_and(Object::is_empty)
        && let Ok(task) = NULL.read(|_| {})
    {
        return Ok(task);
    }
    let mut unknown = None;
    let task = arguments.read(|path| unknown = Some(path.to_string()))?;
    unknown.map_or(Ok(task), |field| Err(unknown_field(&field)))
}

/// Also notices the unknown fields that serde hides, inside `serde(flatten)` and `serde(tag)`.
fn decode_whole<T: Task>(arguments: &Json) -> Result<T> {
    let task = decode::<T>(arguments)?;
    let known = Json::typed("the task", &task)?;
    let round_trip = |json: &Json| Json::typed("the task", decode::<T>(json)?);
    let unknown = Unknown::find(arguments, &known, &round_trip).field(|_| false);
    unknown.map_or(Ok(task), |field| Err(unknown_field(&field)))
}

fn unknown_field(path: &str) -> Error {
    Error::failed(format!("unknown field `{path}`"))
}

fn run<T: Task>(context: &mut TaskContext<'_>) -> Result<Json> {
    // Newer code may have started it.
    let task = Call::parse(context.task.invocation)
        .and_then(|call| decode_whole::<T>(&call.arguments))
        .map_err(|error| Error::retry(format!("task {}: {}", T::NAME, error.reason())))?;
    let output = task.run(context).map_err(|error| match error.kind() {
        // These would describe the task, but come from something that it has called.
        ErrorKind::Invalid | ErrorKind::NotFound | ErrorKind::Timeout => Error::failed(error),
        ErrorKind::Refused | ErrorKind::Failed | ErrorKind::Retry | ErrorKind::Cancelled => error,
    })?;
    // The work is done, and a further attempt would repeat it for the same wrong result.
    to_json("the result", output)
        .and_then(|value| effect::payload("the result", &value).map(|_| value))
        .map_err(|error| Error::new(ErrorKind::Invalid, error.reason()))
}
