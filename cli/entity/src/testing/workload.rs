//! The calls that simulated clients make.

use super::{Random, generator};
use crate::Entity;
use crate::call::{Call, public_handlers};
use crate::json::Json;
use serde::Serialize;

/// How often a call is generated anew if its type rejects the values, as `NonZeroU32` may.
const ATTEMPTS: usize = 200;

/// The calls that clients will make in one simulated run. They may overlap in time.
#[derive(Debug)]
pub struct Workload {
    pub(super) calls: Vec<Planned>,
    pub(super) caller: String,
}

/// An element of the `calls` message.
#[derive(Debug, Serialize)]
pub(super) struct Planned {
    arguments: Json,
    #[serde(skip_serializing_if = "String::is_empty")]
    caller: String,
    handler: String,
    key: String,
    r#type: &'static str,
}

impl Workload {
    /// Sets the [caller](crate::Context::caller) of the further calls of this step.
    pub fn set_caller(&mut self, caller: &str) {
        caller.clone_into(&mut self.caller);
    }

    /// Adds a call.
    ///
    /// # Panics
    /// Panics if the handler is internal, or the call has no JSON form.
    #[track_caller]
    pub fn call<E: Entity>(&mut self, key: &str, call: E::Call) {
        let call = Call::encode::<E>(&call).expect("invalid call");
        assert!(
            !call.is_internal::<E>(),
            "{}.{} is internal, so clients can't call it",
            E::NAME,
            call.handler
        );
        self.calls.push(Planned {
            arguments: call.arguments,
            caller: self.caller.clone(),
            handler: call.handler,
            key: key.to_owned(),
            r#type: E::NAME,
        });
    }

    /// Adds a call of a random public handler of `E`, if there is one. Numbers are at most 100 and
    /// sometimes negative, and the key and all strings come from [`Random::name`].
    ///
    /// # Panics
    /// Panics if an argument can't be generated, such as a string with a syntax of its own.
    pub fn generate<E: Entity>(&mut self, random: &mut Random) {
        let handlers = public_handlers::<E>();
        if handlers.is_empty() {
            return;
        }
        let handler = random.choose(&handlers);
        let mut attempt = || generator::variant::<E::Call>(handler, random);
        let call = (1..ATTEMPTS)
            .find_map(|_| attempt().ok())
            .map_or_else(attempt, Ok);
        let call = call.unwrap_or_else(|error| {
            panic!("can't generate the arguments of {}.{handler} ({error}): make its calls in `App::workload`", E::NAME)
        });
        // The chosen name may be an alias of an internal handler.
        if !Call::encode::<E>(&call).is_ok_and(|call| call.is_internal::<E>()) {
            self.call::<E>(random.name(), call);
        }
    }

    /// Returns the number of calls so far, from which unique keys can be made.
    #[must_use]
    pub fn count(&self) -> usize {
        self.calls.len()
    }
}
