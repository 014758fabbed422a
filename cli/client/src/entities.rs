//! An untyped client of entities, which are small durable states with a type and a key. Arguments,
//! results, states and events are JSON, as text.
//!
//! ```no_run
//! use chatroom_client::{Config, entities::Entities};
//!
//! let bank = Entities::new(Config::new(["10000", "10001", "10002"])?);
//! let balance = bank.call("Account", "ann", "deposit", r#"{"amount":5}"#, None)?;
//! # Ok::<(), chatroom_client::entities::Error>(())
//! ```

mod error;
mod numbering;
mod position;
mod reply;
mod request;
mod session;
mod threads;

pub use error::{Code, Error};
pub use position::Position;
pub use reply::{DeadLetter, Event, Summary};
pub use request::Filter;

/// The client without its threads, for the HTTP gateway. This is not a stable interface.
#[doc(hidden)]
pub mod sans_io {
    pub use super::position::advance;
    pub use super::reply::parse_events;
    pub use super::request::{EVENTS_WAIT, MAX_ARGUMENTS, Request};
    pub use super::session::{Dial, MAX_OPEN, Outcome, Session, Step};
}

use crate::Config;
use chatroom_entity_protocol::{Numbers, Operation};
use request::{EVENTS_WAIT, NO_NUMBERS, Request};
use std::sync::Arc;
use std::time::Duration;
use threads::Threads;

/// A blocking client of entities. Threads and clones share one connection, on which a slow call
/// delays no other.
///
/// The client connects at its first request. It stays with a server until that server fails or
/// hangs, and then repeats its open requests at the next one; a repeated call takes effect once.
/// Each method returns within the [timeout](Config::timeout), except that [`Self::events`] may wait
/// 30 s longer. A request that returns an error had no effect, unless the code is
/// [`Code::Uncertain`], or a handler committed and deferred its reply.
#[derive(Clone, Debug)]
pub struct Entities {
    threads: Arc<Threads>,
    config: Config,
}

impl Entities {
    /// Creates a client, without connecting.
    #[must_use]
    pub fn new(config: Config) -> Self {
        let threads = Arc::new(Threads::new(config.clone()));
        Self { threads, config }
    }

    /// Returns a client with another timeout, which shares this client's connection.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            threads: Arc::clone(&self.threads),
            config: self.config.clone().timeout(timeout),
        }
    }

    /// Calls a handler, and returns its result. `arguments` is a JSON object without tabs and line
    /// breaks.
    ///
    /// Calls of one entity with the same `idempotency_key` take effect once and get the same
    /// result, even if different processes make them, for the type's retention after the last
    /// attempt: 24 hours by default.
    pub fn call(
        &self,
        entity_type: &str,
        key: &str,
        handler: &str,
        arguments: &str,
        idempotency_key: Option<&str>,
    ) -> Result<String, Error> {
        let request = Request::call(entity_type, key, handler, arguments, idempotency_key)?;
        self.ask(request)
    }

    /// Returns an entity's next events above the number `after`, where 0 begins at the oldest
    /// retained event. Waits up to 30 s for an event, and may return none.
    ///
    /// # Errors
    /// [`Code::Expired`] if the next event is no longer retained, or `after` is in the future.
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

    /// Like [`Self::events`], but continues at a position, and moves it past the events. Unlike a
    /// number, a position also shows a gap before an entity's first event, and a new grid.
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
        match self.threads.ask(request, limit) {
            // Some server has a release that knows only numbers.
            Err(error) if error.code == Code::Invalid => {
                let after = position.map(|position| position.number);
                self.threads
                    .ask(Request::events(entity_type, key, after)?, limit)
            }
            reply => reply,
        }
    }

    /// Returns the names of all entity types.
    pub fn types(&self) -> Result<Vec<String>, Error> {
        Ok(reply::parse_types(&self.ask(Request::types())?))
    }

    /// Returns the next page of keys above the key `after`, which is empty at first. Each key comes
    /// with its state or status, as `filter` says. An empty page is the end.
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

    /// Runs an entity's stuck call again at once. Needs the role `admin`.
    ///
    /// # Errors
    /// [`Code::Rejected`] unless the entity's status is `retrying` or `parked`.
    pub fn retry(&self, entity_type: &str, key: &str) -> Result<(), Error> {
        self.operate(entity_type, key, Operation::Retry).map(drop)
    }

    /// Fails an entity's stuck call, so that its next call runs. Needs the role `admin`.
    ///
    /// # Errors
    /// [`Code::Rejected`] unless the entity's status is `retrying` or `parked`.
    pub fn skip(&self, entity_type: &str, key: &str) -> Result<(), Error> {
        self.operate(entity_type, key, Operation::Skip).map(drop)
    }

    /// Fails all calls in an entity's mailbox, and returns their number. Clients and callbacks get
    /// an error, and the other calls become dead letters. Needs the role `admin`.
    pub fn purge(&self, entity_type: &str, key: &str) -> Result<u64, Error> {
        self.repair_in_bulk(Operation::Purge, entity_type, key, None)
    }

    /// Returns the next page of an entity's dead letters above the number `after`, which is 0 at
    /// first. An empty page is the end.
    pub fn dead_letters(
        &self,
        entity_type: &str,
        key: &str,
        after: u64,
    ) -> Result<Vec<DeadLetter>, Error> {
        reply::parse_dead_letters(&self.operate(entity_type, key, Operation::Dead { after })?)
    }

    /// Runs an entity's dead letter with this number again or, without one, all of them. Returns
    /// how many there were, without waiting for them to run. Needs the role `admin`.
    ///
    /// # Errors
    /// [`Code::Rejected`] if no dead letter of the entity has that number.
    pub fn redrive(&self, entity_type: &str, key: &str, number: Option<u64>) -> Result<u64, Error> {
        self.repair_in_bulk(Operation::Redrive, entity_type, key, number)
    }

    /// Deletes the dead letters that [`Self::redrive`] would run.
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

    fn ask(&self, request: Request) -> Result<String, Error> {
        self.threads.ask(request, self.config.timeout)
    }
}
