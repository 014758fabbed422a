//! What a handler can do besides changing its state.

use crate::call::{Call, RESULT};
use crate::deletion::Rerun;
use crate::effect::{self, Effects};
use crate::json::{Json, NULL, to_json};
use crate::task::{Attempt, Types};
use crate::testing::mocks::Mocks;
use crate::{Entity, Error, Reply, Result};
use chatroom_entity_protocol::{Effect, Task};
use serde::Serialize;
use std::any::type_name;
use std::fmt::Display;
use std::marker::PhantomData;
use std::panic::resume_unwind;
use std::time::Duration;

/// The call that an entity of type `E` is handling, and the effects that it has requested.
///
/// Effects happen only if the handler returns `Ok`. An invalid effect, such as a send to an empty
/// key, fails the call when the handler returns.
pub struct Context<'a, E> {
    task: &'a Task<'a>,
    now: Duration,
    types: &'a Types,
    mocks: Option<&'a mut Mocks>,
    /// Each is encoded, or says why it is invalid.
    effects: Vec<Result<String>>,
    exact_delays: Vec<Duration>,
    deferred: bool,
    /// How often the handler has called `delete`.
    pub(crate) deletions: usize,
    pub(crate) rerun: Option<Rerun>,
    entity: PhantomData<fn(E)>,
}

/// A request to something outside the application, which tests replace with a mock.
pub trait Service: 'static {
    /// What the service answers.
    type Response;

    /// Makes the real request. Handlers reach it through [`Context::call`].
    ///
    /// # Errors
    /// Return [`Error::retry`] if the service is unreachable or the outcome is unknown.
    fn call(self) -> Result<Self::Response>;
}

impl<'a, E: Entity> Context<'a, E> {
    pub(crate) fn new(attempt: Attempt<'a>, mocks: Option<&'a mut Mocks>) -> Self {
        let Attempt { task, now, types } = attempt;
        Self {
            task,
            now,
            types,
            mocks,
            effects: Vec::new(),
            exact_delays: Vec::new(),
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

    /// Returns the call's unique id. It is the same each time the handler runs for this call, so
    /// outside services can use it as an idempotency key.
    #[must_use]
    pub fn id(&self) -> &'a str {
        self.task.id
    }

    /// Returns the time at which the call was accepted, by the clock of the replicated log. That
    /// clock stands still during an outage, so it does not tell the time of day.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.now
    }

    /// Calls an entity of type `To` exactly once, after this call has committed.
    pub fn send<To: Entity>(&mut self, key: &str, call: To::Call) -> Sent<'_, E> {
        let call = match self.types.get(To::NAME) {
            Some(receiver) if !receiver.is::<To>() => Err(Error::failed(format!(
                "a send to {} would reach {}, which is also named {}: expected different names",
                type_name::<To>(),
                receiver.rust_name,
                To::NAME
            ))),
            _ => Call::encode_checked::<To>(&call),
        };
        self.sent(call.and_then(|call| effect::send(To::NAME, key, &call)))
    }

    /// Sends one line of text along a route of the grid's file to an agent, such as a key-value
    /// store. A callback gets the agent's reply as a `Result<String>`.
    pub fn ask(&mut self, route: &str, message: &str) -> Sent<'_, E> {
        self.sent(effect::ask(route, message))
    }

    /// Calls this entity after `delay`, and returns a unique name for [`Context::cancel`].
    pub fn after(&mut self, delay: Duration, call: E::Call) -> String {
        let name = format!("{}/{}", self.id(), self.effects.len());
        self.set_timer(&name, delay, call);
        name
    }

    /// Calls this entity after `delay`, replacing any timer with this name.
    pub fn set_timer(&mut self, name: &str, delay: Duration, call: E::Call) {
        let call = if self.deletions > 0 {
            Err(Error::failed(
                "expected no timer after ctx.delete(), which would discard it",
            ))
        } else {
            Call::encode_checked::<E>(&call)
        };
        self.effects
            .push(call.and_then(|call| effect::timer(name, delay, &call)));
        self.exact_delays.push(delay);
    }

    /// Cancels the timer with this name, if there is one, even if it is already due.
    pub fn cancel(&mut self, name: &str) {
        self.effects.push(effect::cancel(name));
    }

    /// Appends an event to this entity's stream, to which clients can subscribe.
    pub fn publish(&mut self, event: impl Serialize) {
        let event = to_json("the event", event);
        self.effects
            .push(event.and_then(|event| effect::event(&event)));
    }

    /// Removes this entity's state and timers when the call ends, and fails the deferred calls
    /// that have no reply by then.
    ///
    /// Setting a timer afterwards fails the call. Changing the state afterwards fails it in tests,
    /// which find that by running the handler again. Under a server, the worker logs a warning.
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

    /// Calls an outside service at once, or its mock in a test. Unlike an effect, the request
    /// happens each time the handler runs, and is not undone if the handler fails.
    ///
    /// # Errors
    /// Returns the service's error.
    ///
    /// # Panics
    /// Panics in a test that has no mock for `S`.
    #[track_caller]
    pub fn call<S: Service>(&mut self, request: S) -> Result<S::Response> {
        if self.rerun.is_some() {
            resume_unwind(Box::new(()));
        }
        match &mut self.mocks {
            Some(mocks) => mocks.call(self.task, request),
            None => request.call(),
        }
    }

    fn sent(&mut self, effect: Result<String>) -> Sent<'_, E> {
        let index = self.effects.len();
        self.effects.push(effect);
        Sent {
            effect: &mut self.effects[index],
            entity: PhantomData,
        }
    }

    /// Returns all effects of a successful handler. `save` gives the state if it has changed.
    pub(crate) fn finish(
        self,
        reply: &Reply,
        save: impl FnOnce() -> Result<Option<Json>>,
    ) -> Result<Effects> {
        let ending = if !self.deferred {
            effect::ending(&reply.0)
        } else if reply.0 == NULL || reply.0 == Json::SomeNull {
            Ok(Effect::Defer.to_string())
        } else {
            return Err(Error::failed(
                "a handler that calls `defer` must end with `reply(())`",
            ));
        };
        let state = if self.deletions > 0 {
            Some(Ok(Effect::Delete.to_string()))
        } else {
            save()?.map(|state| effect::state(&state))
        };
        let effects = [ending].into_iter().chain(self.effects).chain(state);
        Ok(Effects {
            text: effect::join(&effects.collect::<Result<Vec<_>>>()?)?,
            exact_delays: self.exact_delays,
        })
    }
}

/// A message from an entity of type `E`. Its result is discarded unless you call [`Sent::then`].
pub struct Sent<'a, E> {
    effect: &'a mut Result<String>,
    entity: PhantomData<fn(E)>,
}

impl<E: Entity> Sent<'_, E> {
    /// Delivers the result to a handler of the sender: `.then(|result| Call::Paid { result, amount })`.
    ///
    /// The handler must be listed in [`Entity::INTERNAL`] and have a field named `result`. The
    /// closure runs at once with a placeholder, so it should only build the variant. The variant's
    /// other fields, up to 4 KiB of JSON, are stored until the result arrives.
    pub fn then<T>(self, callback: impl FnOnce(Result<T>) -> E::Call) {
        let call = callback(Err(Error::failed("the result has not arrived yet")));
        if let Ok(message) = self.effect {
            *self.effect =
                encode_callback::<E>(&call).and_then(|call| effect::with_callback(message, &call));
        }
    }
}

fn encode_callback<E: Entity>(call: &E::Call) -> Result<Call> {
    let mut call = Call::encode_checked::<E>(call)?;
    let has_result = if let Json::Object(fields) = &mut call.arguments {
        fields.shift_remove(RESULT).is_some()
    } else {
        false
    };
    let requirement = if !has_result {
        "have a field named `result`"
    } else if !call.is_internal::<E>() {
        "be listed in INTERNAL, or clients could forge its result"
    } else {
        return Ok(call);
    };
    Err(Error::failed(format!(
        "the callback {}.{} must {requirement}",
        E::NAME,
        call.handler
    )))
}
