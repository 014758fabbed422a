//! A blocking client that takes an entity's own enum of calls.

mod search;

pub use chatroom_client::entities::{Code, Comparison, Error, Page, Position};
pub use chatroom_client::{Config, Tls};
pub use search::Search;

use crate::call::Call;
use crate::json::Json;
use crate::reader::{Reader, Source};
use crate::{Entity, state};
use chatroom_client::entities as untyped;
use chatroom_entity_protocol as protocol;
use serde::de::DeserializeOwned;
use std::any::type_name;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex};
use std::vec;

/// A client for entities. Threads and clones share one connection.
///
/// If a server fails, the client retries pending calls on another server until the [`Config`]'s
/// timeout expires. Each call takes effect only once.
#[derive(Clone, Debug)]
pub struct Entities(untyped::Entities);

impl Entities {
    /// Creates a client, which connects on its first request.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self(untyped::Entities::new(config))
    }

    /// Returns a client that calls on behalf of a user whom this program has authenticated.
    /// Handlers get the [caller](crate::Context::caller), and each caller has its own idempotency
    /// keys.
    #[must_use]
    pub fn with_caller(&self, caller: &str) -> Self {
        Self(self.0.with_caller(caller))
    }

    /// Returns a client whose calls continue the trace of a W3C `traceparent`.
    #[must_use]
    pub fn with_traceparent(&self, traceparent: &str) -> Self {
        Self(self.0.with_traceparent(traceparent))
    }

    /// Starts a search over the entities of type `E`.
    pub fn find<E: Entity>(&self) -> Search {
        Search::new(self.0.clone(), E::NAME)
    }

    /// Returns the keys of type `E` that have a state, in order. Iteration ends after an error.
    pub fn keys<E: Entity>(&self) -> impl Iterator<Item = Result<String, Error>> + use<E> {
        let client = self.0.clone();
        search::paged(move |after| {
            let page = client.keys(E::NAME, untyped::Filter::All, after)?;
            let keys: Vec<_> = page.into_iter().map(|(key, _)| key).collect();
            let last = keys.last().cloned();
            Ok((keys, last))
        })
    }

    /// Returns a handle to the entity of type `E` with this key, without contacting a server.
    #[must_use]
    pub fn get<E: Entity>(&self, key: &str) -> Ref<E> {
        Ref {
            client: self.0.clone(),
            key: key.to_owned(),
            start: Mutex::default(),
            entity: PhantomData,
        }
    }

    /// Returns the underlying client, which can also inspect keys and repair stuck calls.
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
    /// Calls a handler, and deserializes its reply as a `T`.
    ///
    /// # Errors
    /// The call had no effect, unless the code is [`Code::Uncertain`] or the handler had deferred
    /// its reply. A reply that is not a `T` also gives `Uncertain`.
    pub fn call<T: DeserializeOwned>(&self, call: E::Call) -> Result<T, Error> {
        self.request(&call, None)
    }

    /// Calls a handler so that any process can safely retry the call. Calls to this entity with the
    /// same idempotency key take effect only once. After the last attempt, the idempotency key is
    /// remembered for the type's retention period, which is 24 hours by default.
    ///
    /// # Errors
    /// The errors of [`Ref::call`], and [`Code::Rejected`] if the key was used for a different call.
    pub fn call_idempotent<T: DeserializeOwned>(
        &self,
        idempotency_key: &str,
        call: E::Call,
    ) -> Result<T, Error> {
        self.request(&call, Some(idempotency_key))
    }

    /// Starts a call, and returns an id for [`Ref::result`] as soon as the call is durable. If you
    /// pass an idempotency key, that key is the id.
    ///
    /// # Errors
    /// The call will not run, unless the code is [`Code::Uncertain`].
    pub fn start(&self, idempotency_key: Option<&str>, call: E::Call) -> Result<String, Error> {
        let Call { handler, arguments } = encode::<E>(&call)?;
        let arguments = arguments.to_string();
        self.client
            .submit(E::NAME, &self.key, &handler, &arguments, idempotency_key)
    }

    /// Waits for the reply to a call that any process has started for the same caller.
    ///
    /// # Errors
    /// The errors of [`Ref::call`], and [`Code::Expired`] if there is no such call, or the type's
    /// retention period has passed.
    pub fn result<T: DeserializeOwned>(&self, id: &str) -> Result<T, Error> {
        parse_reply(&self.client.result(E::NAME, &self.key, id)?)
    }

    /// Like [`Ref::result`], but returns `None` instead of waiting.
    pub fn try_result<T: DeserializeOwned>(&self, id: &str) -> Result<Option<T>, Error> {
        let reply = self.client.try_result(E::NAME, &self.key, id)?;
        reply.as_deref().map(parse_reply).transpose()
    }

    /// Returns the stored state, if there is one, without running a handler. The returned state's
    /// maps can't be read; use a query instead.
    ///
    /// # Errors
    /// [`Code::Invalid`] if this code can't read the state.
    pub fn state(&self) -> Result<Option<E>, Error> {
        let stored = self.client.show(E::NAME, &self.key)?.state;
        let reader = Reader::new(Arc::new(NoItems));
        match stored
            .map(|text| state::load(&text, Some(&reader)))
            .transpose()
        {
            Ok(loaded) => Ok(loaded.map(|(entity, _)| entity)),
            Err(error) => Err(Error::new(
                Code::Invalid,
                format!("can't read the state: {}", error.reason()),
            )),
        }
    }

    /// Subscribes to the events after number `after`. Pass 0 to start at the oldest retained event.
    #[must_use]
    pub fn events<T: DeserializeOwned>(&self, after: u64) -> Events<T> {
        let start = self.start.lock().ok().and_then(|mut start| start.take());
        let start = start.filter(|start| start.number == after);
        self.events_from(start.unwrap_or_else(|| after.into()))
    }

    /// Subscribes to the events after a position returned by [`Events::position`].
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
        let call = encode::<E>(call)?;
        let reply = self.client.call(
            E::NAME,
            &self.key,
            &call.handler,
            &call.arguments.to_string(),
            idempotency_key,
        )?;
        parse_reply(&reply)
    }
}

/// Keeps the maps of a client's copy of a state from looking empty.
struct NoItems;

impl Source for NoItems {
    fn read(&self, _: protocol::read::Read<'_>) -> String {
        protocol::Outcome::Error(protocol::Code::Invalid, "only a handler has them").to_string()
    }
}

fn encode<E: Entity>(call: &E::Call) -> Result<Call, Error> {
    // A server must recognize the retry of a call that an older client has made.
    Call::encode_with::<E>(call, Json::widened)
        .map_err(|error| Error::new(Code::Invalid, error.reason()))
}

fn parse_reply<T: DeserializeOwned>(reply: &str) -> Result<T, Error> {
    parse(reply).map_err(|problem| {
        Error::new(
            Code::Uncertain,
            format!("the call took effect, but its reply {problem}"),
        )
    })
}

/// An endless iterator over an entity's events, each with its number, in order and without gaps.
///
/// Iterating blocks until the next event, and can continue after an error. An event that is not a
/// `T` yields [`Code::Invalid`] in its place. [`Code::Expired`] is permanent: the next event is not
/// retained, or the type was restored from a backup or has lost its state.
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
    /// Returns the position just after the events returned so far.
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
