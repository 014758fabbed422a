//! The calls that simulated clients make.

use super::{Random, generator};
use crate::Entity;
use crate::call::{Call, public_handlers};
use crate::json::Json;
use serde::Serialize;
use std::time::Duration;

/// How often a call is generated anew if its type rejects the values, as `NonZeroU32` may.
const ATTEMPTS: usize = 200;
/// For how many calls a session counts.
const SESSION_CALLS: usize = 4;

/// The calls that clients will make in one simulated run. They may overlap in time.
#[derive(Debug)]
pub struct Workload {
    pub(super) steps: Vec<Step>,
    pub(super) caller: String,
    count: usize,
}

/// An element of the messages `calls` and `steps`.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(super) enum Step {
    Call {
        arguments: Json,
        #[serde(skip_serializing_if = "String::is_empty")]
        caller: String,
        handler: String,
        key: String,
        r#type: &'static str,
    },
    Wait {
        /// In milliseconds.
        wait: u64,
    },
    Session {
        session: String,
    },
}

impl Step {
    #[track_caller]
    pub(super) fn call<E: Entity>(key: &str, call: &E::Call, caller: &str) -> Self {
        let call = Call::encode::<E>(call).expect("invalid call");
        assert!(
            !call.is_internal::<E>(),
            "{}.{} is internal, so clients can't call it",
            E::NAME,
            call.handler
        );
        Self::Call {
            arguments: call.arguments,
            caller: caller.to_owned(),
            handler: call.handler,
            key: key.to_owned(),
            r#type: E::NAME,
        }
    }

    pub(super) fn wait(time: Duration) -> Self {
        let wait = u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
        Self::Wait { wait }
    }
}

impl Workload {
    pub(super) const fn new() -> Self {
        Self {
            steps: Vec::new(),
            caller: String::new(),
            count: 0,
        }
    }

    pub(super) fn add_session(&mut self, name: &str) {
        let session = name.to_owned();
        self.steps.push(Step::Session { session });
        self.count += SESSION_CALLS;
    }

    /// Sets the [caller](crate::Context::caller) for the remaining calls of this workload step.
    pub fn set_caller(&mut self, caller: &str) {
        caller.clone_into(&mut self.caller);
    }

    /// Adds a call.
    ///
    /// # Panics
    /// Panics if the handler is internal, or the call can't be serialized to JSON.
    #[track_caller]
    pub fn call<E: Entity>(&mut self, key: &str, call: E::Call) {
        self.steps.push(Step::call::<E>(key, &call, &self.caller));
        self.count += 1;
    }

    /// Lets this much simulated time pass before subsequent calls. Timers fire in the meantime.
    pub fn wait(&mut self, time: Duration) {
        self.steps.push(Step::wait(time));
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

    /// Returns the number of calls so far, which is useful for making unique keys. A session counts
    /// as several calls.
    #[must_use]
    pub fn count(&self) -> usize {
        self.count
    }
}
