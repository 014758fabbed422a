//! What an invariant over all entities can see.

use super::mocks::Mocks;
use crate::call::Call;
use crate::json::Json;
use crate::{Entity, Error, ErrorKind, Result, Value, state};
use chatroom_entity_protocol::Code;
use chatroom_entity_protocol::reply::OK;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// All entities and calls of a simulated run, once no call is pending.
///
/// Its methods panic, which counts as a violation, if a state does not fit the requested type.
pub struct World<'a> {
    end: Snapshot,
    start: Snapshot,
    mocks: &'a Mocks,
    readings: RefCell<Readings>,
}

/// The entities at one instant of a run. See [`World::start`].
pub struct Snapshot {
    /// An object with `entities` and `events`. That of the end is the whole `rest` message.
    json: Json,
    /// Its field `events`.
    events: Value,
}

/// What the current invariant has looked at.
#[derive(Default)]
struct Readings {
    start: bool,
    /// Calls or events, which begin with the run.
    history: bool,
    mocks: bool,
    types: BTreeSet<&'static str>,
    /// A call that has succeeded, and that [`World::calls`] had to leave out.
    unknown_call: Option<String>,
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
    /// The call's [caller](crate::Context::caller).
    pub caller: String,
}

impl Snapshot {
    fn new(json: Json) -> Self {
        let events = json.field("events").to_value();
        Self { json, events }
    }

    /// Returns the entities of type `E` that have a stored state, by key, as a handler would get
    /// them: with defaults, and upgraded.
    ///
    /// # Panics
    /// Panics if a state does not fit `E`.
    #[must_use]
    pub fn entities<E: Entity>(&self) -> BTreeMap<String, E> {
        self.map_states::<E, _>(|json| {
            let loaded = state::load(&json.to_string(), None);
            loaded.expect("unreadable state").0
        })
    }

    /// Returns the states of type `E` exactly as stored, so a faulty upgrade can't distort them.
    #[must_use]
    pub fn stored<E: Entity>(&self) -> BTreeMap<String, Value> {
        self.map_states::<E, _>(Json::to_value)
    }

    /// Returns an entity's events, oldest first.
    #[must_use]
    pub fn events<E: Entity>(&self, key: &str) -> &[Value] {
        self.events[E::NAME][key]
            .as_array()
            .map_or(&[], Vec::as_slice)
    }

    fn map_states<E: Entity, T>(&self, read: impl Fn(&Json) -> T) -> BTreeMap<String, T> {
        let states = self.json.field("entities").field(E::NAME).as_object();
        let states = states.into_iter().flatten();
        states
            .map(|(key, json)| (key.clone(), read(json)))
            .collect()
    }

    fn is_empty(&self) -> bool {
        let parts = ["entities", "events"].map(|name| self.json.field(name));
        let types = parts.into_iter().flat_map(Json::children);
        types.flat_map(Json::children).next().is_none()
    }
}

impl<'a> World<'a> {
    /// Takes the object of the `rest` message.
    pub(super) fn new(rest: Json, mocks: &'a Mocks) -> Self {
        Self {
            start: Snapshot::new(rest.field("start").clone()),
            end: Snapshot::new(rest),
            mocks,
            readings: RefCell::default(),
        }
    }

    /// Returns the entities of type `E` that have a stored state, by key.
    #[must_use]
    pub fn entities<E: Entity>(&self) -> BTreeMap<String, E> {
        self.readings.borrow_mut().types.insert(E::NAME);
        self.end.entities()
    }

    /// Returns an entity's events, oldest first.
    #[must_use]
    pub fn events<E: Entity>(&self, key: &str) -> &[Value] {
        self.readings.borrow_mut().history = true;
        self.end.events::<E>(key)
    }

    /// Returns the clients' calls to entities of type `E`, without those that only another version
    /// of the application understands.
    #[must_use]
    pub fn calls<E: Entity>(&self) -> Vec<Completed<E>> {
        self.readings.borrow_mut().history = true;
        let calls = self.end.json.field("calls").children();
        calls
            .filter(|call| call.field("type").to_value() == E::NAME)
            .filter_map(|call| self.completed(call))
            .collect()
    }

    /// Returns this run's state of the mocks whose memory has this type.
    #[must_use]
    #[track_caller]
    pub fn memory<Memory: 'static>(&self) -> &Memory {
        self.readings.borrow_mut().mocks = true;
        self.mocks.memory()
    }

    /// Returns the entities that the run started with. There are none unless the run started from a
    /// backup. [`World::calls`] and the mocks know nothing of what happened before the backup.
    #[must_use]
    pub fn start(&self) -> &Snapshot {
        self.readings.borrow_mut().start = true;
        &self.start
    }

    /// Returns why the invariant that has just run can't be checked by this world, if so, and makes
    /// way for the next one.
    pub(super) fn take_excuse(&self) -> Option<String> {
        let read = self.readings.take();
        let is_set = |flag| self.end.json.field(flag).to_value() == true;
        let spans_sample = is_set("sample") && read.types.len() > 1;
        let needs_past = read.history || read.mocks || spans_sample;
        if read.mocks && is_set("own_mocks") {
            Some("it reads a mock's memory, of which each executable has its own: check states and events instead".into())
        } else if needs_past && !read.start && !self.start.is_empty() {
            Some("it does not know how the backup's entities came about: compare the end with `world.start()`".into())
        } else {
            let call = read.unknown_call?;
            Some(format!(
                "`world.calls` lacks a call of {call} that only the other version can read: keep its variant and fields until after the deploy"
            ))
        }
    }

    fn completed<E: Entity>(&self, json: &Json) -> Option<Completed<E>> {
        let arguments = json.field("arguments").clone();
        let json = json.to_value();
        let text = |field| json[field].as_str().unwrap_or_default();
        let handler = text("handler").to_owned();
        let result = match text("code") {
            OK => Ok(json["value"].clone()),
            code => {
                let kind = Code::parse(code).map_or(ErrorKind::Failed, ErrorKind::from_code);
                Err(Error::new(kind, text("reason")))
            }
        };
        let Ok(call) = (Call { handler, arguments }).decode::<E>() else {
            if result.is_ok() {
                let name = format!("{}.{}", E::NAME, text("handler"));
                self.readings.borrow_mut().unknown_call.get_or_insert(name);
            }
            return None;
        };
        Some(Completed {
            key: text("key").to_owned(),
            caller: text("caller").to_owned(),
            call,
            result,
        })
    }
}
