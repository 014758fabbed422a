//! A blocking client that takes an entity's own enum of calls.

pub use chatroom_client::entities::{Code, Error, Position};
pub use chatroom_client::{Config, Tls};

use crate::call::Call;
use crate::{Entity, state};
use chatroom_client::entities as untyped;
use serde::de::DeserializeOwned;
use std::any::type_name;
use std::marker::PhantomData;
use std::sync::Mutex;
use std::vec;

/// A client of entities. Threads and clones share one connection.
///
/// If a server fails, the client repeats its open calls at another until the [`Config`]'s timeout,
/// and each takes effect once.
#[derive(Clone, Debug)]
pub struct Entities(untyped::Entities);

impl Entities {
    /// Creates a client, which connects at its first request.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self(untyped::Entities::new(config))
    }

    /// Refers to the entity of type `E` with this key, without contacting a server.
    #[must_use]
    pub fn get<E: Entity>(&self, key: &str) -> Ref<E> {
        Ref {
            client: self.0.clone(),
            key: key.to_owned(),
            start: Mutex::default(),
            entity: PhantomData,
        }
    }

    /// Returns the underlying client, which can also list keys and repair stuck calls.
    #[must_use]
    pub fn untyped(&self) -> &untyped::Entities {
        &self.0
    }
}

impl From<untyped::Entities> for Entities {
    fn from(client: untyped::Entities) -> Self {
        Self(client)
    }
}

/// One entity of type `E`, as seen by a client.
#[derive(Debug)]
pub struct Ref<E> {
    client: untyped::Entities,
    key: String,
    /// The position that [`Self::last_event`] has read, until [`Self::events`] begins there. Its
    /// number alone would not do: 0 also means the oldest retained event.
    start: Mutex<Option<Position>>,
    entity: PhantomData<fn(E)>,
}

impl<E: Entity> Ref<E> {
    /// Calls a handler, and reads its reply as a `T`.
    ///
    /// # Errors
    /// The call had no effect, unless the code is [`Code::Uncertain`] or the handler had deferred
    /// its reply. A reply that is not a `T` also gives `Uncertain`.
    pub fn call<T: DeserializeOwned>(&self, call: E::Call) -> Result<T, Error> {
        self.request(&call, None)
    }

    /// Calls a handler so that any process can safely repeat the call. Calls of this entity with
    /// the same idempotency key take effect once, for 24 hours after the last attempt.
    ///
    /// # Errors
    /// Those of [`Ref::call`], and [`Code::Rejected`] if the key was used for a different call.
    pub fn call_idempotent<T: DeserializeOwned>(
        &self,
        idempotency_key: &str,
        call: E::Call,
    ) -> Result<T, Error> {
        self.request(&call, Some(idempotency_key))
    }

    /// Returns the stored state, if there is one, without running a handler.
    ///
    /// # Errors
    /// [`Code::Invalid`] if this code can't read the state.
    pub fn state(&self) -> Result<Option<E>, Error> {
        let stored = self.client.show(E::NAME, &self.key)?.state;
        match stored.as_deref().map(state::load).transpose() {
            Ok(loaded) => Ok(loaded.map(|(entity, _)| entity)),
            Err(error) => Err(Error::new(
                Code::Invalid,
                format!("can't read the state: {}", error.reason()),
            )),
        }
    }

    /// Follows the events above the number `after`, where 0 begins at the oldest retained event.
    #[must_use]
    pub fn events<T: DeserializeOwned>(&self, after: u64) -> Events<T> {
        let start = self.start.lock().ok().and_then(|mut start| start.take());
        let start = start.filter(|start| start.number == after);
        self.events_from(start.unwrap_or_else(|| after.into()))
    }

    /// Follows the events after a position, which [`Events::position`] has returned.
    #[must_use]
    pub fn events_from<T: DeserializeOwned>(&self, position: Position) -> Events<T> {
        Events {
            client: self.client.clone(),
            entity_type: E::NAME,
            key: self.key.clone(),
            position,
            batch: vec::IntoIter::default(),
            event: PhantomData,
        }
    }

    /// Returns the number to pass to [`Ref::events`] to get only the events from now on.
    pub fn last_event(&self) -> Result<u64, Error> {
        let now = self.client.position(E::NAME, &self.key)?;
        let number = now.number;
        if let Ok(mut start) = self.start.lock() {
            *start = Some(now);
        }
        Ok(number)
    }

    fn request<T: DeserializeOwned>(
        &self,
        call: &E::Call,
        idempotency_key: Option<&str>,
    ) -> Result<T, Error> {
        let call =
            Call::encode::<E>(call).map_err(|error| Error::new(Code::Invalid, error.reason()))?;
        let arguments = call.arguments.to_string();
        let reply = self.client.call(
            E::NAME,
            &self.key,
            &call.handler,
            &arguments,
            idempotency_key,
        )?;
        parse(&reply).map_err(|problem| {
            Error::new(
                Code::Uncertain,
                format!("the call took effect, but its reply {problem}"),
            )
        })
    }
}

/// An endless iterator over an entity's events, each with its number, in order and without gaps.
///
/// It waits for each event, and can be continued after an error. An event that is not a `T` yields
/// [`Code::Invalid`] in its place. [`Code::Expired`] is permanent: the next event is not retained,
/// or the type was restored or has lost its state.
#[derive(Debug)]
pub struct Events<T> {
    client: untyped::Entities,
    entity_type: &'static str,
    key: String,
    /// The position after the batch.
    position: Position,
    batch: vec::IntoIter<untyped::Event>,
    event: PhantomData<fn() -> T>,
}

impl<T> Events<T> {
    /// Returns the position after the events that were returned.
    #[must_use]
    pub fn position(&self) -> Position {
        let mut position = self.position.clone();
        position.number -= self.batch.len() as u64;
        position
    }
}

impl<T: DeserializeOwned> Iterator for Events<T> {
    type Item = Result<(u64, T), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(untyped::Event { number, json, .. }) = self.batch.next() {
                let invalid =
                    |problem| Error::new(Code::Invalid, format!("event {number} {problem}"));
                return Some(parse(&json).map(|event| (number, event)).map_err(invalid));
            }
            match self
                .client
                .events_from(self.entity_type, &self.key, &mut self.position)
            {
                Ok(batch) => self.batch = batch.into_iter(),
                Err(error) => return Some(Err(error)),
            }
        }
    }
}

fn parse<T: DeserializeOwned>(json: &str) -> Result<T, String> {
    serde_path_to_error::deserialize(&mut serde_json::Deserializer::from_str(json))
        .map_err(|error| format!("does not fit {}: {error}", type_name::<T>()))
}
