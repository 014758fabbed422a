//! The options and the callback of a send or a task, which amend its encoded effect.
#![allow(
    clippy::must_use_candidate,
    reason = "an option takes effect without a further call"
)]

use crate::call::{Call, RESULT};
use crate::effect::{self, Amendment};
use crate::json::Json;
use crate::{Entity, Error, Result, Task};
use chatroom_entity_protocol::Invocation;
use chatroom_entity_protocol::limits::MAX_CONTEXT;
use std::marker::PhantomData;
use std::time::Duration;

/// A message from an entity of type `E`. Its result is discarded unless you call [`Sent::then`].
///
/// Setting a name, delay or timeout on a message to an agent fails the call.
pub struct Sent<'a, E> {
    effect: &'a mut Result<String>,
    entity: PhantomData<fn(E)>,
}

impl<'a, E: Entity> Sent<'a, E> {
    pub(crate) fn new(effect: &'a mut Result<String>) -> Self {
        let entity = PhantomData;
        Self { effect, entity }
    }

    /// Names the send for [`Context::cancel`](crate::Context::cancel), and cancels the timer, send
    /// or task that had this name.
    pub fn name(self, name: &str) -> Self {
        self.amend(effect::name("the name", name).map(Amendment::Name))
    }

    /// Delays the send by the given time.
    pub fn delay(self, delay: Duration) -> Self {
        self.amend(Ok(Amendment::Delay(effect::millis(delay))))
    }

    /// Gives the callback [`ErrorKind::Timeout`](crate::ErrorKind::Timeout) if no result arrives
    /// within this time of sending. The receiver may still handle the call. Setting a timeout
    /// without a callback fails the sender's call.
    pub fn timeout(self, timeout: Duration) -> Self {
        self.amend(Ok(Amendment::Timeout(effect::millis(timeout))))
    }

    /// Delivers the result to a handler of the sender: `.then(|result| Call::Paid { result, amount })`.
    ///
    /// The handler must be listed in [`Entity::INTERNAL`], and its variant of `E::Call` must have a
    /// field named `result`. The closure runs immediately with a placeholder, so it should only
    /// build the variant. The variant's other fields, up to 4 KiB of JSON, are stored until the
    /// result arrives.
    pub fn then<T>(self, callback: impl FnOnce(Result<T>) -> E::Call) {
        let call = callback(Err(Error::failed("the result has not arrived yet")));
        match encode_callback::<E>(&call) {
            Ok((handler, arguments)) => self.amend(Ok(Amendment::Callback(Invocation {
                handler: &handler,
                arguments: &arguments,
            }))),
            Err(error) => self.amend(Err(error)),
        };
    }

    fn amend(self, amendment: Result<Amendment<'_>>) -> Self {
        if let Ok(encoded) = self.effect {
            *self.effect = amendment.and_then(|amendment| effect::amend(encoded, amendment));
        }
        self
    }
}

/// A task of type `T` that an entity of type `E` has started. Unless you call [`Started::then`],
/// its result is discarded, and its failure becomes a dead letter of the entity, which is kept for
/// an operator to inspect.
pub struct Started<'a, E, T> {
    sent: Sent<'a, E>,
    id: String,
    task: PhantomData<fn(T)>,
}

impl<'a, E: Entity, T: Task> Started<'a, E, T> {
    pub(crate) fn new(sent: Sent<'a, E>, id: String) -> Self {
        let task = PhantomData;
        Self { sent, id, task }
    }

    /// Returns the task's [id](crate::TaskContext::id).
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Names the task for [`Context::cancel`](crate::Context::cancel), and cancels the timer, send
    /// or task that had this name.
    pub fn name(self, name: &str) -> Self {
        Self::new(self.sent.name(name), self.id)
    }

    /// Delays the first attempt by the given time.
    pub fn delay(self, delay: Duration) -> Self {
        Self::new(self.sent.delay(delay), self.id)
    }

    /// Delivers the result like [`Sent::then`], after all attempts have stopped.
    pub fn then(self, callback: impl FnOnce(Result<T::Output>) -> E::Call) {
        self.sent.then(callback);
    }
}

/// Returns the handler, and its arguments without the result.
fn encode_callback<E: Entity>(call: &E::Call) -> Result<(String, String)> {
    let mut call = Call::encode_exact::<E>(call)?;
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
        let handler = effect::name("the handler", &call.handler)?;
        return Ok((handler.to_owned(), effect::arguments(&call, MAX_CONTEXT)?));
    };
    Err(Error::failed(format!(
        "the callback {}.{} must {requirement}",
        E::NAME,
        call.handler
    )))
}
