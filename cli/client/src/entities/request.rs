//! Validating and encoding requests.

use super::{Code, Error, Position};
use std::time::Duration;

/// How long a server holds a request for events while there are none.
pub const EVENTS_WAIT: Duration = Duration::from_secs(30);
/// The maximum size of a call's arguments, in bytes.
pub const MAX_ARGUMENTS: usize = 256 << 10;
/// The maximum size of a key, a name or an idempotency key, in bytes.
const MAX_NAME: usize = 256;

/// Which keys to list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Filter {
    /// The keys that have a state, each with that state.
    All,
    /// The keys that have a pending call, each with its status.
    Busy,
    /// The keys whose status is `retrying` or `parked`, each with that status.
    Stuck,
    /// The keys that have dead letters, each with their number.
    Dead,
}

/// Whether and why a request can be repeated safely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Read,
    /// Servers deduplicate it by a number that the session assigns.
    NumberedCall,
    /// Servers deduplicate it by the application's idempotency key.
    KeyedCall,
    /// A repetition has no further effect.
    Idempotent,
    /// Not safe to repeat, because it could then apply to the entity's next call.
    Repair,
}

/// A valid request that has no tag yet.
#[derive(Debug)]
pub struct Request {
    pub(super) verb: &'static str,
    pub(super) kind: Kind,
    /// The fields after the tag, each preceded by a tab.
    pub(super) fields: String,
}

impl Request {
    /// Creates a call of a handler.
    pub fn call(
        entity_type: &str,
        key: &str,
        handler: &str,
        arguments: &str,
        idempotency_key: Option<&str>,
    ) -> Result<Self, Error> {
        if arguments.len() > MAX_ARGUMENTS {
            let size = arguments.len();
            let message = format!("arguments of {size} bytes: expected at most {MAX_ARGUMENTS}");
            return Err(Error::new(Code::TooLong, message));
        }
        if !arguments.trim_start().starts_with('{') || arguments.contains(['\t', '\n', '\r']) {
            let begin: String = arguments.chars().take(40).collect();
            let message =
                format!("arguments {begin:?}: expected a JSON object without tabs and line breaks");
            return Err(Error::new(Code::Invalid, message));
        }
        let request = Self::new("call", Kind::NumberedCall).entity(entity_type, key)?;
        let mut request = request.name("handler", handler)?.field(arguments);
        if let Some(client) = idempotency_key {
            request = request.name("idempotency key", client)?.field("0\t0");
            request.kind = Kind::KeyedCall;
        }
        Ok(request)
    }

    /// Creates a request for the events above `after` or, without it, for the last event's number.
    pub fn events(entity_type: &str, key: &str, after: Option<u64>) -> Result<Self, Error> {
        let request = Self::new("events", Kind::Read).entity(entity_type, key)?;
        Ok(request.field(&after.map_or_else(|| "now".into(), |number| number.to_string())))
    }

    /// Like [`events`](Self::events), but the reply names the history. Servers before version 0.1.1
    /// answer with [`Code::Invalid`].
    pub fn events_from(
        entity_type: &str,
        key: &str,
        position: Option<&Position>,
    ) -> Result<Self, Error> {
        let request = Self::new("events", Kind::Read).entity(entity_type, key)?;
        Ok(request.field(&position.map_or_else(|| "now@".into(), Position::to_string)))
    }

    /// Creates a request for the names of the types.
    #[must_use]
    pub fn types() -> Self {
        Self::new("types", Kind::Read)
    }

    pub(super) fn keys(entity_type: &str, filter: Filter, after: &str) -> Result<Self, Error> {
        let request = Self::new("keys", Kind::Read).name("type", entity_type)?;
        let request = request.field(match filter {
            Filter::All => "all",
            Filter::Busy => "busy",
            Filter::Stuck => "stuck",
            Filter::Dead => "dead",
        });
        if after.is_empty() {
            return Ok(request);
        }
        request.name("key", after)
    }

    pub(super) fn show(entity_type: &str, key: &str) -> Result<Self, Error> {
        Self::new("show", Kind::Read).entity(entity_type, key)
    }

    pub(super) fn repair(verb: &'static str, entity_type: &str, key: &str) -> Result<Self, Error> {
        Self::new(verb, Kind::Repair).entity(entity_type, key)
    }

    pub(super) fn dead_letters(entity_type: &str, key: &str, after: u64) -> Result<Self, Error> {
        let request = Self::new("dead", Kind::Read).entity(entity_type, key)?;
        Ok(request.field(&after.to_string()))
    }

    /// Creates a repair of an empty range of records, whose reply has the newest number.
    pub(super) fn newest(verb: &'static str, entity_type: &str, key: &str) -> Result<Self, Error> {
        let request = Self::new(verb, Kind::Read).entity(entity_type, key)?;
        Ok(request.field(&u64::MAX.to_string()))
    }

    /// Creates a repair of the records with numbers from `first` to `last`.
    pub(super) fn bulk(
        verb: &'static str,
        entity_type: &str,
        key: &str,
        first: u64,
        last: u64,
    ) -> Result<Self, Error> {
        // A repetition can't tell whether a single record was taken by the first attempt.
        let kind = if first == last {
            Kind::Repair
        } else {
            Kind::Idempotent
        };
        let request = Self::new(verb, kind).entity(entity_type, key)?;
        Ok(request.field(&first.to_string()).field(&last.to_string()))
    }

    fn new(verb: &'static str, kind: Kind) -> Self {
        // Most requests then need one allocation.
        let fields = String::with_capacity(128);
        Self { verb, kind, fields }
    }

    fn entity(self, entity_type: &str, key: &str) -> Result<Self, Error> {
        self.name("type", entity_type)?.name("key", key)
    }

    fn name(self, what: &str, name: &str) -> Result<Self, Error> {
        if name.is_empty() || name.len() > MAX_NAME || name.contains(char::is_control) {
            let begin: String = name.chars().take(40).collect();
            let message = format!(
                "{what} {begin:?} of {} bytes: expected 1 to {MAX_NAME} bytes without control \
                 characters",
                name.len()
            );
            return Err(Error::new(Code::Invalid, message));
        }
        Ok(self.field(name))
    }

    fn field(mut self, text: &str) -> Self {
        self.fields.extend(["\t", text]);
        self
    }
}

#[test]
fn no_field_can_spill_into_the_next() {
    for (call, place) in [
        (Request::call("A\t", "k", "h", "{}", None), "type"),
        (Request::call("A", "", "h", "{}", None), "key"),
        (Request::call("A", "k", "h\n", "{}", None), "handler"),
        (Request::call("A", "k", "h", "{\t}", None), "arguments"),
        (Request::call("A", "k", "h", "{}", Some("a\t1")), "idem"),
    ] {
        let error = call.unwrap_err();
        assert!(error.message.starts_with(place), "{error}");
    }
}
