//! What a handler can do besides changing its state.

use crate::call::{Call, RESULT};
use crate::deletion::Rerun;
use crate::effect::Effect;
use crate::json::{Json, NULL, to_json};
use crate::task::{Task, Types};
use crate::testing::mocks::Mocks;
use crate::{Entity, Error, Reply, Result};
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
    types: &'a Types,
    mocks: Option<&'a mut Mocks>,
    effects: Vec<Result<Effect>>,
    deferred: bool,
    pub(crate) deleted: bool,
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
    pub(crate) fn new(task: &'a Task<'a>, types: &'a Types, mocks: Option<&'a mut Mocks>) -> Self {
        Self {
            task,
            types,
            mocks,
            effects: Vec::new(),
            deferred: false,
            deleted: false,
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
        self.task.time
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
        self.sent(call.map(|call| Effect::Send {
            route: To::NAME,
            key: key.to_owned(),
            call,
            callback: None,
        }))
    }

    /// Sends one line of text along a route of the grid's file to an agent, such as a key-value
    /// store. A callback gets the agent's reply as a `Result<String>`.
    pub fn ask(&mut self, route: &str, message: &str) -> Sent<'_, E> {
        self.sent(Ok(Effect::Ask {
            route: route.to_owned(),
            message: message.to_owned(),
            callback: None,
        }))
    }

    /// Calls this entity after `delay`, and returns a unique name for [`Context::cancel`].
    pub fn after(&mut self, delay: Duration, call: E::Call) -> String {
        let name = format!("{}/{}", self.id(), self.effects.len());
        self.set_timer(&name, delay, call);
        name
    }

    /// Calls this entity after `delay`, replacing any timer with this name.
    pub fn set_timer(&mut self, name: &str, delay: Duration, call: E::Call) {
        let name = name.to_owned();
        let call = if self.deleted {
            Err(Error::failed(
                "expected no timer after ctx.delete(), which would discard it",
            ))
        } else {
            Call::encode_checked::<E>(&call)
        };
        self.effects
            .push(call.map(|call| Effect::Timer { name, delay, call }));
    }

    /// Cancels the timer with this name, if there is one, even if it is already due.
    pub fn cancel(&mut self, name: &str) {
        self.effects.push(Ok(Effect::Cancel(name.to_owned())));
    }

    /// Appends an event to this entity's stream, to which clients can subscribe.
    pub fn publish(&mut self, event: impl Serialize) {
        self.effects
            .push(to_json("the event", event).map(Effect::Event));
    }

    /// Removes this entity's state and timers when the call ends, and fails the deferred calls
    /// that have no reply by then.
    ///
    /// Setting a timer afterwards fails the call. Changing the state afterwards fails it in tests,
    /// which find that by running the handler again. Under a server, the worker logs a warning.
    pub fn delete(&mut self) {
        self.deleted = true;
        if self.rerun == Some(Rerun::UntilDelete) {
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
        let token = token.to_owned();
        let result = to_json("the reply", value).map(Ok);
        self.effects
            .push(result.map(|result| Effect::Reply { token, result }));
    }

    /// Refuses a deferred call of this entity, unless it already has a reply.
    pub fn refuse(&mut self, token: &str, reason: impl Display) {
        let (token, result) = (token.to_owned(), Err(Error::refused(reason)));
        self.effects.push(Ok(Effect::Reply { token, result }));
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

    fn sent(&mut self, effect: Result<Effect>) -> Sent<'_, E> {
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
        reply: Reply,
        save: impl FnOnce() -> Result<Option<Json>>,
    ) -> Result<Vec<Effect>> {
        let ending = if !self.deferred {
            Effect::Return(Ok(reply.0))
        } else if reply.0 == NULL || reply.0 == Json::SomeNull {
            Effect::Defer
        } else {
            return Err(Error::failed(
                "a handler that calls `defer` must end with `reply(())`",
            ));
        };
        let state = if self.deleted {
            Some(Effect::Delete)
        } else {
            save()?.map(Effect::State)
        };
        [Ok(ending)]
            .into_iter()
            .chain(self.effects)
            .chain(state.map(Ok))
            .collect()
    }
}

/// A message from an entity of type `E`. Its result is discarded unless you call [`Sent::then`].
pub struct Sent<'a, E> {
    effect: &'a mut Result<Effect>,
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
        if let Ok(Effect::Send { callback, .. } | Effect::Ask { callback, .. }) = self.effect {
            match encode_callback::<E>(&call) {
                Ok(call) => *callback = Some(call),
                Err(error) => *self.effect = Err(error),
            }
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
