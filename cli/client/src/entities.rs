//! An untyped client for entities. An entity is a small piece of durable state, identified by a
//! type and a key. Arguments, results, states and events are passed as JSON text.
//!
//! ```no_run
//! use chatroom_client::{Config, entities::Entities};
//!
//! let bank = Entities::new(Config::new(["10000", "10001", "10002"])?);
//! let balance = bank.call("Account", "ann", "deposit", r#"{"amount":5}"#, None)?;
//! # Ok::<(), chatroom_client::entities::Error>(())
//! ```

mod activity;
mod erase;
mod error;
mod find;
mod import;
mod numbering;
mod position;
mod reply;
mod request;
mod session;
mod threads;

pub use activity::{Pending, Run};
pub use error::{Code, Error};
pub use find::{Comparison, Find, Page};
#[doc(hidden)]
pub use import::Importing;
pub use position::Position;
pub use reply::{DeadLetter, Event, Summary};
pub use request::Filter;

/// The client's sans-IO core, for the HTTP gateway and the supervisor. This is not a stable interface.
#[doc(hidden)]
pub mod sans_io {
    pub use super::find::parse_found;
    pub use super::numbering::random_id;
    pub use super::position::advance;
    pub use super::request::{EVENTS_WAIT, MAX_ARGUMENTS, Request};
    pub use super::session::{Dial, GREETING_FRAMES, MAX_OPEN, Outcome, Session, Step, notice};
}

use crate::Config;
use chatroom_entity_protocol::descriptions::Description;
use chatroom_entity_protocol::{Fields, Numbers, Operation};
use request::{EVENTS_WAIT, NO_NUMBERS, Request};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use threads::Threads;

/// How many requests one method has open at a time. Further ones wait.
const MAX_CONCURRENT: usize = 64;

/// A blocking client for entities. Threads and clones share one connection, but a slow call does
/// not delay other calls.
///
/// The client connects on its first request. If a server fails or hangs, the client retries
/// outstanding requests on the next server. A retried call takes effect only once. The client
/// switches back to the first configured server once that server has recovered.
///
/// Each method returns within the [timeout](Config::timeout), except that [`Self::events`] may wait
/// 30 s longer. A request that returns an error had no effect, unless the code is
/// [`Code::Uncertain`], or a handler committed and deferred its reply.
#[derive(Clone, Debug)]
pub struct Entities {
    threads: Arc<Threads>,
    config: Config,
    caller: String,
    traceparent: String,
}

impl Entities {
    /// Creates a client, without connecting.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self {
            threads: Arc::new(Threads::new(config.clone())),
            config,
            caller: String::new(),
            traceparent: String::new(),
        }
    }

    /// Returns a client that shares this client's connection but has a different timeout.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            config: self.config.clone().timeout(timeout),
            ..self.clone()
        }
    }

    /// Returns a client that makes calls on behalf of a user whom your program has authenticated.
    /// It shares this client's connection. Handlers receive `caller`, which has the same limits as
    /// an entity key; an empty string means no caller. Idempotency keys are scoped to the caller.
    #[must_use]
    pub fn with_caller(&self, caller: &str) -> Self {
        Self {
            caller: caller.into(),
            ..self.clone()
        }
    }

    /// Returns a client whose calls continue the trace of a W3C `traceparent`. It shares this
    /// client's connection. An invalid value is ignored.
    #[must_use]
    pub fn with_traceparent(&self, traceparent: &str) -> Self {
        Self {
            traceparent: traceparent.into(),
            ..self.clone()
        }
    }

    /// Calls a handler, and returns its result. `arguments` is a JSON object without tabs or line
    /// breaks.
    ///
    /// Calls to the same entity with the same `idempotency_key` take effect once and return the
    /// same result, even if they come from different processes. Deduplication lasts for the
    /// type's retention period (24 hours by default), counted from the last attempt.
    pub fn call(
        &self,
        entity_type: &str,
        key: &str,
        handler: &str,
        arguments: &str,
        idempotency_key: Option<&str>,
    ) -> Result<String, Error> {
        let request = Request::call(entity_type, key, handler, arguments, idempotency_key)?;
        self.ask_for_caller(request)
    }

    /// Like [`Self::call`], but returns as soon as the call is durable. Returns the id to pass to
    /// [`Self::result`]: the idempotency key if you gave one, and a random id otherwise.
    pub fn submit(
        &self,
        entity_type: &str,
        key: &str,
        handler: &str,
        arguments: &str,
        idempotency_key: Option<&str>,
    ) -> Result<String, Error> {
        let id = idempotency_key.map_or_else(numbering::random_id, String::from);
        self.ask_for_caller(Request::submit(entity_type, key, handler, arguments, &id)?)?;
        Ok(id)
    }

    /// Waits for the result of this caller's call with the idempotency key `id`. The call may have
    /// been made by any process.
    ///
    /// # Errors
    /// Returns the call's own error if it failed, and [`Code::Uncertain`] if no result arrives
    /// before the timeout. Returns [`Code::Expired`] if there is no such call, or if the type's
    /// retention period has passed.
    pub fn result(&self, entity_type: &str, key: &str, id: &str) -> Result<String, Error> {
        self.ask_for_caller(Request::result(entity_type, key, id, true)?)
    }

    /// Like [`Self::result`], but returns `None` instead of waiting for the call to end.
    pub fn try_result(
        &self,
        entity_type: &str,
        key: &str,
        id: &str,
    ) -> Result<Option<String>, Error> {
        let value = self.ask_for_caller(Request::result(entity_type, key, id, false)?)?;
        Ok(Some(value).filter(|value| !value.is_empty()))
    }

    /// Returns a page of the keys whose states match the query. If an index is still being built,
    /// waits until it is ready.
    ///
    /// # Errors
    /// [`Code::Invalid`] if a field has no index.
    pub fn find(&self, entity_type: &str, find: &Find) -> Result<Page, Error> {
        let reply = self.ask(Request::find(entity_type, find.clone())?)?;
        Ok(find::parse_found(&reply))
    }

    /// Returns the descriptions of a type's indexes from its shards. This is for Chatroom's own
    /// commands, and is not a stable interface.
    #[doc(hidden)]
    pub fn indexes(&self, entity_type: &str) -> Result<Vec<Description>, Error> {
        let reply = self.ask(Request::indexes(entity_type)?)?;
        Description::parse_all(Fields::new(&reply)).map_err(|_| Error::unexpected(&reply))
    }

    /// Returns an entity's next events with numbers above `after`. Pass 0 to start at the oldest
    /// retained event. Waits up to 30 s for an event, and may return an empty list.
    ///
    /// # Errors
    /// [`Code::Expired`] if the next event is not retained, or `after` is beyond the last event.
    pub fn events(&self, entity_type: &str, key: &str, after: u64) -> Result<Vec<Event>, Error> {
        let request = Request::events(entity_type, key, Some(after))?;
        let limit = self.config.timeout + EVENTS_WAIT;
        let (_, events) = reply::parse_events(&self.threads.ask(request, limit)?)?;
        Ok(events)
    }

    /// Returns the number to pass to [`Self::events`] to get only the events from now on.
    pub fn last_event(&self, entity_type: &str, key: &str) -> Result<u64, Error> {
        let request = Request::events(entity_type, key, None)?;
        let (last, _) = reply::parse_events(&self.ask(request)?)?;
        Ok(last)
    }

    /// Like [`Self::events`], but resumes from a position, and advances the position past the
    /// returned events. Unlike an event number, a position also detects that the entity's first
    /// events were missed, or that the grid has been replaced.
    pub fn events_from(
        &self,
        entity_type: &str,
        key: &str,
        position: &mut Position,
    ) -> Result<Vec<Event>, Error> {
        let reply = self.ask_events(entity_type, key, Some(position))?;
        position::advance(position, &reply)
    }

    /// Returns the position to pass to [`Self::events_from`] to get only the events from now on.
    pub fn position(&self, entity_type: &str, key: &str) -> Result<Position, Error> {
        let mut position = Position::from(0);
        position::advance(&mut position, &self.ask_events(entity_type, key, None)?)?;
        Ok(position)
    }

    fn ask_events(
        &self,
        entity_type: &str,
        key: &str,
        position: Option<&Position>,
    ) -> Result<String, Error> {
        let limit = self.config.timeout + position.map_or(Duration::ZERO, |_| EVENTS_WAIT);
        let request = Request::events_from(entity_type, key, position)?;
        self.threads.ask(request, limit)
    }

    /// Returns the names of all entity types.
    pub fn types(&self) -> Result<Vec<String>, Error> {
        Ok(reply::parse_types(&self.ask(Request::types())?))
    }

    /// Returns the page of keys that follows the key `after`; pass an empty string for the first
    /// page. Each key comes with its state or status, depending on `filter`. An empty page marks
    /// the end.
    pub fn keys(
        &self,
        entity_type: &str,
        filter: Filter,
        after: &str,
    ) -> Result<Vec<(String, String)>, Error> {
        let reply = self.ask(Request::keys(entity_type, filter, after)?)?;
        Ok(reply::parse_keys(&reply))
    }

    /// Returns an entity's state, and a summary of its pending work.
    pub fn show(&self, entity_type: &str, key: &str) -> Result<Summary, Error> {
        reply::parse_summary(&self.operate(entity_type, key, Operation::Show)?)
    }

    /// Returns the page of an entity's timers, sends and tasks that follows the
    /// [cursor](Pending::cursor) `after`; pass an empty string for the first page. An empty page
    /// marks the end.
    pub fn pending(
        &self,
        entity_type: &str,
        key: &str,
        after: &str,
    ) -> Result<Vec<Pending>, Error> {
        let reply = self.ask(Request::pending(entity_type, key, after)?)?;
        Ok(activity::parse_pending(&reply))
    }

    /// Returns the latest runs of handlers and tasks, newest first. An empty argument matches
    /// everything. A server knows only the runs of the `chatroom run` processes connected to it, so
    /// query each server with a separate client.
    pub fn recent(&self, entity_type: &str, key: &str, trace_id: &str) -> Result<Vec<Run>, Error> {
        activity::parse_recent(&self.ask(Request::recent(entity_type, key, trace_id)?)?)
    }

    /// Retries an entity's stuck call immediately. Requires the `admin` role.
    ///
    /// # Errors
    /// [`Code::Rejected`] unless the entity's status is `retrying` or `parked`.
    pub fn retry(&self, entity_type: &str, key: &str) -> Result<(), Error> {
        self.operate(entity_type, key, Operation::Retry).map(drop)
    }

    /// Fails an entity's stuck call, so that its next call runs. Requires the `admin` role.
    ///
    /// # Errors
    /// [`Code::Rejected`] unless the entity's status is `retrying` or `parked`.
    pub fn skip(&self, entity_type: &str, key: &str) -> Result<(), Error> {
        self.operate(entity_type, key, Operation::Skip).map(drop)
    }

    /// Cancels an entity's timer, schedule, send or task, as its handlers can. Requires the `admin`
    /// role.
    ///
    /// # Errors
    /// [`Code::Rejected`] if the entity has nothing pending with that name.
    pub fn cancel(&self, entity_type: &str, key: &str, name: &str) -> Result<(), Error> {
        self.ask(Request::cancel(entity_type, key, name)?).map(drop)
    }

    /// Fails all calls in an entity's mailbox, and returns how many there were. A call's client or
    /// callback gets the error; a call with neither becomes a [`DeadLetter`]. Requires the `admin`
    /// role.
    pub fn purge(&self, entity_type: &str, key: &str) -> Result<u64, Error> {
        self.repair_in_bulk(Operation::Purge, entity_type, key, None)
    }

    /// Returns the next page of an entity's dead letters with numbers above `after`; pass 0 for the
    /// first page. An empty page marks the end.
    pub fn dead_letters(
        &self,
        entity_type: &str,
        key: &str,
        after: u64,
    ) -> Result<Vec<DeadLetter>, Error> {
        reply::parse_dead_letters(&self.operate(entity_type, key, Operation::Dead { after })?)
    }

    /// Retries the entity's dead letter with the given number, or all of its dead letters if no
    /// number is given. Returns how many there were, without waiting for them to run. Requires the
    /// `admin` role.
    ///
    /// # Errors
    /// [`Code::Rejected`] if no dead letter of the entity has that number.
    pub fn redrive(&self, entity_type: &str, key: &str, number: Option<u64>) -> Result<u64, Error> {
        self.repair_in_bulk(Operation::Redrive, entity_type, key, number)
    }

    /// Like [`Self::redrive`], but deletes the dead letters instead of retrying them.
    pub fn drop_dead_letters(
        &self,
        entity_type: &str,
        key: &str,
        number: Option<u64>,
    ) -> Result<u64, Error> {
        self.repair_in_bulk(Operation::Drop, entity_type, key, number)
    }

    /// Repeats a request, which takes a batch of records at a time, until none is left.
    fn repair_in_bulk(
        &self,
        repair: fn(Numbers) -> Operation<'static>,
        entity_type: &str,
        key: &str,
        number: Option<u64>,
    ) -> Result<u64, Error> {
        // With a fixed range, a request can be repeated at another server.
        let last = match number {
            Some(number) => number,
            None => reply::parse_batch(&self.operate(entity_type, key, repair(NO_NUMBERS))?)?.last,
        };
        let operation = repair(Numbers {
            first: number.unwrap_or(0),
            last: Some(last),
        });
        let mut total = 0;
        loop {
            let reply = self
                .operate(entity_type, key, operation)
                .map_err(|mut error| {
                    if total > 0 {
                        error.code = Code::Uncertain;
                    }
                    error
                })?;
            let count = reply::parse_batch(&reply)?.count;
            if count == 0
                && let Some(number) = number
            {
                let message =
                    format!("the key {key:?} has no dead letter with the number {number}");
                return Err(Error::new(Code::Rejected, message));
            }
            total += count;
            if count == 0 || number.is_some() {
                return Ok(total);
            }
        }
    }

    fn operate(
        &self,
        entity_type: &str,
        key: &str,
        operation: Operation<'static>,
    ) -> Result<String, Error> {
        self.ask(Request::operation(entity_type, key, operation)?)
    }

    fn ask_for_caller(&self, request: Request) -> Result<String, Error> {
        self.ask(request.with_lineage(&self.caller, &self.traceparent)?)
    }

    /// Makes many requests concurrently, and returns their replies in order, or the first error.
    fn ask_all(&self, requests: Vec<Request>) -> Result<Vec<String>, Error> {
        let mut requests = requests.into_iter();
        let mut open = VecDeque::new();
        let mut replies = Vec::new();
        loop {
            for request in requests.by_ref().take(MAX_CONCURRENT - open.len()) {
                open.push_back(self.threads.start(request)?);
            }
            let Some(oldest) = open.pop_front() else {
                return Ok(replies);
            };
            replies.push(self.threads.wait(oldest, self.config.timeout)?);
        }
    }

    fn ask(&self, request: Request) -> Result<String, Error> {
        self.threads.ask(request, self.config.timeout)
    }
}
