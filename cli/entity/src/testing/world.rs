//! What an invariant over all entities can see.

use super::mocks::Mocks;
use crate::call::Call;
use crate::json::Json;
use crate::{Entity, Error, ErrorKind, Result, Value, state};
use chatroom_entity_protocol::Code;
use chatroom_entity_protocol::reply::OK;
use std::collections::BTreeMap;

/// All entities and calls of a simulated run, once no call is pending.
///
/// Its methods panic, which counts as a violation, if the data does not fit the requested type.
pub struct World<'a> {
    /// The object of the `rest` message.
    pub(super) json: Json,
    /// Its field `events`.
    pub(super) events: Value,
    pub(super) mocks: &'a Mocks,
}

/// A simulated client's call to an entity of type `E`, with its result.
#[non_exhaustive]
pub struct Completed<E: Entity> {
    /// The entity's key.
    pub key: String,
    /// The handler and its arguments.
    pub call: E::Call,
    /// What the client received.
    pub result: Result<Value>,
    /// Its [caller](crate::Context::caller).
    pub caller: String,
}

impl World<'_> {
    /// Returns the entities of type `E` that have a stored state, by key.
    #[must_use]
    pub fn entities<E: Entity>(&self) -> BTreeMap<String, E> {
        let read = |json: &Json| {
            state::load(&json.to_string(), None)
                .expect("unreadable state")
                .0
        };
        let states = self
            .json
            .field("entities")
            .field(E::NAME)
            .as_object()
            .into_iter()
            .flatten();
        states
            .map(|(key, json)| (key.clone(), read(json)))
            .collect()
    }

    /// Returns an entity's events, oldest first.
    #[must_use]
    pub fn events<E: Entity>(&self, key: &str) -> &[Value] {
        self.events[E::NAME][key]
            .as_array()
            .map_or(&[], Vec::as_slice)
    }

    /// Returns the clients' calls to entities of type `E`.
    #[must_use]
    pub fn calls<E: Entity>(&self) -> Vec<Completed<E>> {
        let calls = self.json.field("calls").children();
        calls
            .filter(|call| call.field("type").to_value() == E::NAME)
            .map(completed)
            .collect()
    }

    /// Returns what the mocks with a memory of this type have remembered in this run.
    #[must_use]
    #[track_caller]
    pub fn memory<Memory: 'static>(&self) -> &Memory {
        self.mocks.memory()
    }
}

fn completed<E: Entity>(json: &Json) -> Completed<E> {
    let arguments = json.field("arguments").clone();
    let json = json.to_value();
    let text = |field| json[field].as_str().unwrap_or_default();
    let call = Call {
        handler: text("handler").to_owned(),
        arguments,
    };
    Completed {
        key: text("key").to_owned(),
        caller: text("caller").to_owned(),
        call: call.decode::<E>().expect("unreadable call"),
        result: match text("code") {
            OK => Ok(json["value"].clone()),
            code => {
                let kind = Code::parse(code).map_or(ErrorKind::Failed, ErrorKind::from_code);
                Err(Error::new(kind, text("reason")))
            }
        },
    }
}
