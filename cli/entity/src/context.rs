//! What a handler can do besides changing its state.

use crate::background_task::{self, Function};
use crate::call::Call;
use crate::deletion::Rerun;
use crate::effect::{self, Due, Effects};
use crate::json::{Json, NULL, to_json};
use crate::reader::Reader;
use crate::state::{Changes, Original};
use crate::task::{Attempt, Registry};
use crate::testing::mocks::Mocks;
use crate::{Entity, Error, Reply, Result, Schedule, Sent, Started, names, schedule};
use chatroom_entity_protocol::{Effect, Task, is_name};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::type_name;
use std::fmt::Display;
use std::marker::PhantomData;
use std::panic::resume_unwind;
use std::time::{Duration, SystemTime};

/// The call that an entity of type `E` is handling, and the effects that it has requested.
///
/// Effects happen only if the handler returns `Ok`. An invalid effect, such as a send to an empty
/// key, fails the call when the handler returns.
pub struct Context<'a, E> {
    task: &'a Task<'a>,
    now: Duration,
    date: u64,
    registry: &'a Registry,
    reader: &'a Reader,
    mocks: Option<&'a mut Mocks>,
    /// Each is encoded, or says why it is invalid.
    effects: Vec<Result<String>>,
    exact_delays: Vec<Duration>,
    functions: Vec<Function>,
    /// The `traceparent` to pass on in place of the call's.
    trace: Option<String>,
    deferred: bool,
    /// How often the handler has called `delete`.
    pub(crate) deletions: usize,
    pub(crate) rerun: Option<Rerun>,
    entity: PhantomData<fn(E)>,
}

/// A request to something outside the application, which tests replace with a mock.
pub trait Service: 'static {
    /// The service's response.
    type Response;

    /// Makes the real request. Handlers reach it through [`Context::call`], and tasks through
    /// [`TaskContext::call`](crate::TaskContext::call).
    ///
    /// # Errors
    /// For a handler, return [`Error::retry`] if the service is unreachable or the outcome is
    /// unknown. For a task, return [`Error::failed`], which counts as an attempt.
    fn call(self) -> Result<Self::Response>;
}

impl<'a, E: Entity> Context<'a, E> {
    pub(crate) fn new(attempt: Attempt<'a>, mocks: Option<&'a mut Mocks>) -> Self {
        let Attempt {
            task,
            now,
            date,
            registry,
            reader,
        } = attempt;
        Self {
            task,
            now,
            date,
            registry,
            reader,
            mocks,
            effects: Vec::new(),
            exact_delays: Vec::new(),
            functions: Vec::new(),
            trace: None,
            deferred: false,
            deletions: 0,
            rerun: None,
            entity: PhantomData,
        }
    }

    /// Returns this entity's key.
    #[must_use]
    pub fn key(&self) -> &'a str {
        self.task.key
    }

    /// Returns the call's unique id. Unless [`Entity::IO`] is false, the id is the same each time
    /// the handler runs for this call, so external services can use it as an idempotency key.
    #[must_use]
    pub fn id(&self) -> &'a str {
        self.task.id
    }

    /// Returns the time at which the call was accepted, according to the clock of the replicated
    /// log. That clock stands still during an outage, so it does not tell the time of day.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.now
    }

    /// Returns the date at which this call's timer was due or, without a timer, at which this run
    /// of the handler began. Unlike the system clock, this date is simulated in tests.
    #[must_use]
    pub fn date(&self) -> SystemTime {
        schedule::from_millis(self.date)
    }

    /// Returns the user on whose behalf the call is made, or `""`. The caller comes from the client
    /// or from [the authorization hook](crate::App::authorize). Sends, timers, tasks and callbacks
    /// inherit it.
    #[must_use]
    pub fn caller(&self) -> &'a str {
        self.task.lineage.caller
    }

    /// Returns the call's W3C `traceparent`, or `""`. Make it the parent of the handler's span.
    ///
    /// This crate creates no spans itself. If the client supplied no trace, a server starts one,
    /// with a parent span that is never reported.
    #[must_use]
    pub fn traceparent(&self) -> &'a str {
        self.task.lineage.trace
    }

    /// Makes the handler's own span the parent of its sends, timers and tasks. This does nothing
    /// in a query, if the call has no trace, or if the value is invalid.
    pub fn set_traceparent(&mut self, traceparent: &str) {
        if !self.traceparent().is_empty() && is_name(traceparent) {
            self.trace = Some(Effect::Trace(traceparent).to_string());
        }
    }

    /// Calls an entity of type `To` exactly once, after this call has committed.
    ///
    /// If the application serves another Rust type under the name of `To`, the call fails,
    /// unless `To` has no fields and so only stands for that type.
    pub fn send<To: Entity>(&mut self, key: &str, call: To::Call) -> Sent<'_, E> {
        let effect = Call::encode_exact::<To>(&call).and_then(|call| {
            self.check_receiver::<To>(&call)?;
            effect::send(To::NAME, key, &call)
        });
        self.sent(effect)
    }

    /// A message names its receiver only by [`Entity::NAME`], which another type may have too.
    fn check_receiver<To: Entity>(&self, call: &Call) -> Result<()> {
        let served = self.registry.types.get(To::NAME);
        let Some(receiver) = served.filter(|served| !served.is::<To>()) else {
            return Ok(());
        };
        // A type without a state can only stand for the served one.
        if !names::of::<To>().fields.is_empty() {
            return Err(Error::failed(format!(
                "a send to {} would reach {}, which is also named {}: expected different names",
                type_name::<To>(),
                receiver.rust_name,
                To::NAME
            )));
        }
        (receiver.check)(call)
    }

    /// Sends one line of text to an agent, such as a key-value store, over a route defined in the
    /// grid file. A callback gets the agent's reply as a `Result<String>`.
    pub fn ask(&mut self, route: &str, message: &str) -> Sent<'_, E> {
        self.sent(effect::ask(route, message))
    }

    /// Starts a task after this call has committed. The entity keeps handling calls meanwhile.
    pub fn start<T: background_task::Task>(&mut self, task: T) -> Started<'_, E, T> {
        let effect = self.registry.function::<T>().and_then(|function| {
            self.functions.push(function);
            effect::start(function.policy, &background_task::encode(&task)?)
        });
        let id = format!("{}.{}", self.id(), self.functions.len());
        Started::new(self.sent(effect), id)
    }

    /// Calls this entity after `delay`, and returns a unique name for [`Context::cancel`].
    pub fn after(&mut self, delay: Duration, call: E::Call) -> String {
        let name = format!("{}/{}", self.id(), self.effects.len());
        self.set_timer(&name, delay, call);
        name
    }

    /// Calls this entity after `delay`, and cancels the timer, send or task that had this name.
    pub fn set_timer(&mut self, name: &str, delay: Duration, call: E::Call) {
        self.timer(name, Ok(Due::After(delay)), &call);
        self.exact_delays.push(delay);
    }

    /// Like [`Context::set_timer`], but fires at a date. Outages before then do not delay it.
    pub fn at(&mut self, name: &str, date: SystemTime, call: E::Call) {
        self.timer(name, Ok(Due::At(schedule::to_millis(date))), &call);
    }

    /// Like [`Context::at`], but fires on a schedule until cancelled. If dates are missed during an
    /// outage, the timer fires once for all of them. Setting the same schedule and call under the
    /// same name again has no effect.
    pub fn every(&mut self, name: &str, schedule: impl Into<Schedule>, call: E::Call) {
        self.timer(
            name,
            schedule.into().checked(self.date).map(Due::Every),
            &call,
        );
    }

    fn timer(&mut self, name: &str, due: Result<Due<'_>>, call: &E::Call) {
        if self.deletions > 0 {
            let problem = "expected no timer after ctx.delete(), which would discard it";
            return self.effects.push(Err(Error::failed(problem)));
        }
        let call = Call::encode_exact::<E>(call);
        self.effects
            .push(call.and_then(|call| effect::timer(name, due?, &call)));
    }

    /// Cancels the timer, send or task with this name, if there is one, even if it is already due.
    /// The callback of a cancelled send or task gets
    /// [`ErrorKind::Cancelled`](crate::ErrorKind::Cancelled).
    pub fn cancel(&mut self, name: &str) {
        self.effects.push(effect::cancel(name));
    }

    /// Appends an event to this entity's stream, to which clients can subscribe.
    pub fn publish(&mut self, event: impl Serialize) {
        let event = to_json("the event", event);
        self.effects
            .push(event.and_then(|event| effect::event(&event)));
    }

    /// Returns up to `limit` of this entity's retained events above the number `after`, each with
    /// its number. This excludes the current call's events, and any from before a deletion.
    ///
    /// # Errors
    /// Fails if the server does not answer, or an event is not a `T`.
    pub fn events<T: DeserializeOwned>(&self, after: u64, limit: usize) -> Result<Vec<(u64, T)>> {
        self.reader.events(after, limit)
    }

    /// Like [`Context::events`], but returns the most recent events, oldest first.
    pub fn last_events<T: DeserializeOwned>(&self, limit: usize) -> Result<Vec<(u64, T)>> {
        let after = self.reader.last_event()?.saturating_sub(limit as u64);
        self.events(after, limit)
    }

    /// Removes this entity's state, maps and timers when the call ends, and fails the deferred
    /// calls that have no reply by then. The entity's sends and tasks continue.
    ///
    /// Setting a timer or changing the state after `delete` fails the call, unless the field ends
    /// as the call found it, or at its default.
    ///
    /// `delete` can't see the state. So if a handler both deletes and leaves a field changed, **it
    /// is run again** to find out which came first. That run ends at `delete` or before the first
    /// [`Service`], but repeats any other I/O. If it can't get to the change, because that follows
    /// a `Service` or the program has `panic = "abort"`, the call fails too. To avoid all this, end
    /// the handler with `*self = Self::default()`.
    pub fn delete(&mut self) {
        self.deletions += 1;
        if self.rerun == Some(Rerun::UntilDelete(self.deletions)) {
            resume_unwind(Box::new(()));
        }
    }

    /// Keeps the caller waiting until a later call passes the returned token to
    /// [`Context::reply`] or [`Context::refuse`]. The handler must end with `reply(())`.
    #[must_use = "without the token, the caller never gets a reply"]
    pub fn defer(&mut self) -> String {
        self.deferred = true;
        self.id().to_owned()
    }

    /// Replies to a deferred call of this entity, unless it already has a reply.
    pub fn reply(&mut self, token: &str, value: impl Serialize) {
        let value = to_json("the reply", value);
        self.effects
            .push(value.and_then(|value| effect::reply(token, &value)));
    }

    /// Refuses a deferred call of this entity, unless it already has a reply.
    pub fn refuse(&mut self, token: &str, reason: impl Display) {
        self.effects
            .push(effect::refusal(token, &reason.to_string()));
    }

    /// Calls an external service immediately, or its mock in a test. Unlike an effect, the request
    /// happens each time the handler runs, and is not undone if the handler fails.
    ///
    /// # Errors
    /// Returns the service's error.
    ///
    /// # Panics
    /// In a test, panics if there is no mock for `S`, or if [`Entity::IO`] is false.
    #[track_caller]
    pub fn call<S: Service>(&mut self, request: S) -> Result<S::Response> {
        if self.rerun.is_some() {
            resume_unwind(Box::new(()));
        }
        match &mut self.mocks {
            Some(mocks) if !E::IO => mocks.forbid::<S>(self.task),
            Some(mocks) => mocks.call(self.task, request),
            None => request.call(),
        }
    }

    fn sent(&mut self, effect: Result<String>) -> Sent<'_, E> {
        let index = self.effects.len();
        self.effects.push(effect);
        Sent::new(&mut self.effects[index])
    }

    /// Returns the reply of a query as its only effect, or fails if it has done more.
    pub(crate) fn finish_query(
        self,
        reply: Reply,
        original: &Original,
        entity: &E,
    ) -> Result<Effects> {
        let reply = reply.0.into_output("the reply")?;
        let done = if !self.effects.is_empty() || self.deferred || self.deletions > 0 {
            "has an effect".to_owned()
        } else if let Some(field) = original.changed_field(entity)? {
            format!("has changed `{field}`")
        } else {
            return Effects::of_value(&reply);
        };
        Err(Error::failed(format!(
            "the query {}.{} {done}: expected it only to read",
            E::NAME,
            self.task.invocation.handler
        )))
    }

    /// Returns all effects of a successful handler.
    pub(crate) fn finish(self, reply: Reply, original: Original, entity: &E) -> Result<Effects> {
        let reply = reply.0.into_output("the reply")?;
        let ending = if !self.deferred {
            effect::ending(&reply)
        } else if reply == NULL || reply == Json::SomeNull {
            Ok(Effect::Defer.to_string())
        } else {
            return Err(Error::failed(
                "a handler that calls `defer` must end with `reply(())`",
            ));
        };
        let (maps, state) = if self.deletions > 0 {
            (Vec::new(), Some(Ok(Effect::Delete.to_string())))
        } else {
            let Changes { maps, state } = original.save(entity)?;
            (maps, state.map(|state| effect::state(&state)))
        };
        let effects = [ending]
            .into_iter()
            .chain(self.trace.map(Ok))
            .chain(
                self.effects
                    .into_iter()
                    .map(|effect| effect.and_then(effect::complete)),
            )
            .chain(maps.into_iter().map(Ok))
            .chain(state);
        Ok(Effects {
            text: effect::join(&effects.collect::<Result<Vec<_>>>()?)?,
            exact_delays: self.exact_delays,
            functions: self.functions,
        })
    }
}
