//! Validating and encoding requests.

use super::find::{Find, one_field};
use super::numbering::{Numbering, Slot};
use super::{Code, Error, Position};
use chatroom_entity_protocol::admin::{AdminCommand, AdminRequest};
use chatroom_entity_protocol::descriptions::IndexRequest;
use chatroom_entity_protocol::import::Part;
use chatroom_entity_protocol::limits::{self, MAX_NAME, MAX_PAYLOAD};
use chatroom_entity_protocol::{
    self as protocol, After, CallId, ClientCall, Invocation, Lineage, Numbers, Operation,
};
use std::time::Duration;

/// How long a server waits for new events before it answers a long poll.
pub const EVENTS_WAIT: Duration = limits::EVENTS_WAIT;
/// The maximum size of a call's arguments, in bytes.
pub const MAX_ARGUMENTS: usize = MAX_PAYLOAD;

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
    /// The keys that have dead letters, each with its count of dead letters.
    Dead,
}

/// Whether a request can be repeated safely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// It has no effect.
    Read,
    /// A repetition has no further effect.
    Idempotent,
    /// Not safe to repeat, because it could then apply to the entity's next call.
    Repair,
    /// It asks for the result of an earlier call.
    Result {
        /// Whether it is repeated while that call is pending.
        waits: bool,
    },
}

impl Kind {
    fn of(operation: Operation<'_>) -> Self {
        match operation {
            Operation::Events(_)
            | Operation::Show
            | Operation::Dead { .. }
            | Operation::Pending { .. } => Self::Read,
            Operation::Call(_)
            | Operation::Submit(_)
            | Operation::Hold(_)
            | Operation::Emit(..)
            | Operation::End(..) => Self::Idempotent,
            Operation::Result { waits, .. } => Self::Result { waits },
            Operation::Retry | Operation::Skip => Self::Repair,
            Operation::Redrive(range) | Operation::Drop(range) | Operation::Purge(range) => {
                if range == NO_NUMBERS {
                    Self::Read
                } else if range.last == Some(range.first) {
                    // A repetition can't tell whether the first attempt has taken the one record.
                    Self::Repair
                } else {
                    Self::Idempotent
                }
            }
        }
    }
}

/// An empty range. The reply to its repair has the newest number.
pub(super) const NO_NUMBERS: Numbers = Numbers {
    first: u64::MAX,
    last: None,
};

/// A valid request that has no tag yet. This is the owned form of a [`protocol::Request`].
#[derive(Debug)]
pub struct Request {
    pub(super) kind: Kind,
    body: Body,
    pub(super) caller: String,
    traceparent: String,
}

#[derive(Debug)]
enum Body {
    Types,
    Indexes(String),
    Cancel {
        entity_type: String,
        key: String,
        name: String,
    },
    Erase {
        entity_type: String,
        key: String,
    },
    Import {
        entity_type: String,
        key: String,
        /// Its state and items are the next two fields.
        part: Part<'static>,
        state: String,
        items: String,
    },
    Scrub(u64),
    Keys {
        entity_type: String,
        filter: protocol::Filter,
        after: String,
    },
    Entity {
        entity_type: String,
        key: String,
        operation: OwnedOperation,
    },
    Find {
        entity_type: String,
        find: Find,
    },
    Recent {
        entity_type: String,
        key: String,
        trace: String,
    },
}

#[derive(Debug)]
enum OwnedOperation {
    Call {
        handler: String,
        arguments: String,
        idempotency_key: Option<String>,
        /// Whether the reply is the result. If not, there is an idempotency key.
        waits: bool,
    },
    Result {
        id: String,
        waits: bool,
    },
    Pending {
        after: String,
    },
    Events {
        after: After,
        history: Option<String>,
    },
    WithoutText(Operation<'static>),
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
        let operation = OwnedOperation::call(handler, arguments, idempotency_key, true)?;
        Self::entity(Kind::Idempotent, entity_type, key, operation)
    }

    /// Creates a call that is acknowledged as soon as it is in the entity's mailbox. `id` is the
    /// call's idempotency key.
    pub fn submit(
        entity_type: &str,
        key: &str,
        handler: &str,
        arguments: &str,
        id: &str,
    ) -> Result<Self, Error> {
        let operation = OwnedOperation::call(handler, arguments, Some(id), false)?;
        Self::entity(Kind::Idempotent, entity_type, key, operation)
    }

    /// Creates a request for the result of the call with the idempotency key `id`. If `waits` is
    /// false, the outcome is empty while that call is pending.
    pub fn result(entity_type: &str, key: &str, id: &str, waits: bool) -> Result<Self, Error> {
        let id = name("idempotency key", id)?;
        let operation = OwnedOperation::Result { id, waits };
        Self::entity(Kind::Result { waits }, entity_type, key, operation)
    }

    /// Adds a caller and a W3C `traceparent` to a call, or to a request for its result. Either may
    /// be empty.
    pub fn with_lineage(mut self, caller: &str, traceparent: &str) -> Result<Self, Error> {
        if !caller.is_empty() {
            self.caller = name("caller", caller)?;
        }
        if protocol::is_name(traceparent) {
            self.traceparent = traceparent.into();
        }
        Ok(self)
    }

    /// Creates a request for a page of the keys whose states match the query.
    pub fn find(entity_type: &str, find: Find) -> Result<Self, Error> {
        find.check()?;
        let entity_type = name("type", entity_type)?;
        Ok(Self::new(Kind::Read, Body::Find { entity_type, find }))
    }

    pub(super) fn indexes(entity_type: &str) -> Result<Self, Error> {
        Ok(Self::new(
            Kind::Read,
            Body::Indexes(name("type", entity_type)?),
        ))
    }

    pub(super) fn pending(entity_type: &str, key: &str, after: &str) -> Result<Self, Error> {
        one_field("cursor", after)?;
        let after = after.into();
        Self::entity(
            Kind::Read,
            entity_type,
            key,
            OwnedOperation::Pending { after },
        )
    }

    pub(super) fn cancel(entity_type: &str, key: &str, work: &str) -> Result<Self, Error> {
        let body = Body::Cancel {
            entity_type: name("type", entity_type)?,
            key: name("key", key)?,
            name: name("name", work)?,
        };
        Ok(Self::new(Kind::Repair, body))
    }

    pub(super) fn erase(entity_type: &str, key: &str) -> Result<Self, Error> {
        let body = Body::Erase {
            entity_type: name("type", entity_type)?,
            key: name("key", key)?,
        };
        Ok(Self::new(Kind::Idempotent, body))
    }

    pub(super) fn import(entity_type: &str, key: &str, part: Part<'_>) -> Result<Self, Error> {
        let body = Body::Import {
            entity_type: name("type", entity_type)?,
            key: name("key", key)?,
            part: Part {
                id: part.id,
                earlier: part.earlier,
                is_last: part.is_last,
                overwrites: part.overwrites,
                state: "",
                items: "",
            },
            state: part.state.into(),
            items: part.items.into(),
        };
        Ok(Self::new(Kind::Idempotent, body))
    }

    pub(super) const fn scrub(id: u64) -> Self {
        Self::new(Kind::Idempotent, Body::Scrub(id))
    }

    pub(super) fn recent(entity_type: &str, key: &str, trace: &str) -> Result<Self, Error> {
        for (what, text) in [("type", entity_type), ("key", key), ("trace", trace)] {
            one_field(what, text)?;
        }
        let body = Body::Recent {
            entity_type: entity_type.into(),
            key: key.into(),
            trace: trace.into(),
        };
        Ok(Self::new(Kind::Read, body))
    }

    /// Creates a request for the events with numbers above `after`. If `after` is not given,
    /// requests the last event's number instead.
    pub fn events(entity_type: &str, key: &str, after: Option<u64>) -> Result<Self, Error> {
        let operation = OwnedOperation::Events {
            after: after.map_or(After::Now, After::Event),
            history: None,
        };
        Self::entity(Kind::Read, entity_type, key, operation)
    }

    /// Like [`events`](Self::events), but the reply names the history.
    pub fn events_from(
        entity_type: &str,
        key: &str,
        position: Option<&Position>,
    ) -> Result<Self, Error> {
        let operation = OwnedOperation::Events {
            after: position.map_or(After::Now, |position| After::Event(position.number)),
            history: Some(position.map_or("", Position::history).into()),
        };
        Self::entity(Kind::Read, entity_type, key, operation)
    }

    /// Creates a request for the names of the types.
    #[must_use]
    pub fn types() -> Self {
        Self::new(Kind::Read, Body::Types)
    }

    pub(super) fn keys(entity_type: &str, filter: Filter, after: &str) -> Result<Self, Error> {
        let body = Body::Keys {
            entity_type: name("type", entity_type)?,
            filter: match filter {
                Filter::All => protocol::Filter::All,
                Filter::Busy => protocol::Filter::Busy,
                Filter::Stuck => protocol::Filter::Stuck,
                Filter::Dead => protocol::Filter::Dead,
            },
            after: match after {
                "" => String::new(),
                key => name("key", key)?,
            },
        };
        Ok(Self::new(Kind::Read, body))
    }

    /// Creates a request whose operation has no text to validate.
    pub(super) fn operation(
        entity_type: &str,
        key: &str,
        operation: Operation<'static>,
    ) -> Result<Self, Error> {
        let kind = Kind::of(operation);
        Self::entity(
            kind,
            entity_type,
            key,
            OwnedOperation::WithoutText(operation),
        )
    }

    fn entity(
        kind: Kind,
        entity_type: &str,
        key: &str,
        operation: OwnedOperation,
    ) -> Result<Self, Error> {
        let body = Body::Entity {
            entity_type: name("type", entity_type)?,
            key: name("key", key)?,
            operation,
        };
        Ok(Self::new(kind, body))
    }

    const fn new(kind: Kind, body: Body) -> Self {
        Self {
            kind,
            body,
            caller: String::new(),
            traceparent: String::new(),
        }
    }

    /// Returns the message. A call without an idempotency key takes a slot of `numbering`.
    pub(super) fn encode(&self, tag: u64, numbering: &mut Numbering) -> (String, Option<Slot>) {
        let (request, slot) = match &self.body {
            Body::Indexes(entity_type) => {
                return (IndexRequest::Indexes(entity_type).encode(tag), None);
            }
            Body::Cancel {
                entity_type,
                key,
                name,
            } => {
                let command = AdminCommand::Abort { key, name };
                return (AdminRequest::Entity(entity_type, command).encode(tag), None);
            }
            Body::Erase { entity_type, key } => {
                let command = AdminCommand::Erase { key };
                return (AdminRequest::Entity(entity_type, command).encode(tag), None);
            }
            Body::Import {
                entity_type,
                key,
                part,
                state,
                items,
            } => {
                let part = Part {
                    state,
                    items,
                    ..*part
                };
                let command = AdminCommand::Import { key, part };
                return (AdminRequest::Entity(entity_type, command).encode(tag), None);
            }
            Body::Scrub(id) => return (AdminRequest::Scrub(*id).encode(tag), None),
            Body::Types => (protocol::Request::Types, None),
            Body::Keys {
                entity_type,
                filter,
                after,
            } => {
                let request = protocol::Request::Keys {
                    entity_type,
                    filter: *filter,
                    after,
                };
                (request, None)
            }
            Body::Entity {
                entity_type,
                key,
                operation,
            } => {
                let lineage = Lineage {
                    caller: &self.caller,
                    trace: &self.traceparent,
                };
                let (borrowed, slot) = operation.borrow(lineage, numbering);
                let request = protocol::Request::Entity {
                    entity_type,
                    key,
                    operation: borrowed,
                };
                (request, slot)
            }
            Body::Find { entity_type, find } => {
                let find = find.borrow();
                (protocol::Request::Find { entity_type, find }, None)
            }
            Body::Recent {
                entity_type,
                key,
                trace,
            } => (
                protocol::Request::Recent {
                    entity_type,
                    key,
                    trace,
                },
                None,
            ),
        };
        (request.encode(tag), slot)
    }
}

impl OwnedOperation {
    fn call(
        handler: &str,
        arguments: &str,
        idempotency_key: Option<&str>,
        waits: bool,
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
        Ok(Self::Call {
            handler: name("handler", handler)?,
            arguments: arguments.into(),
            idempotency_key: idempotency_key
                .map(|key| name("idempotency key", key))
                .transpose()?,
            waits,
        })
    }

    fn borrow<'a>(
        &'a self,
        lineage: Lineage<'a>,
        numbering: &'a mut Numbering,
    ) -> (Operation<'a>, Option<Slot>) {
        match self {
            Self::Call {
                handler,
                arguments,
                idempotency_key,
                waits,
            } => {
                let invocation = Invocation { handler, arguments };
                let Some(key) = idempotency_key else {
                    let (call, slot) = numbering.assign(invocation);
                    return (Operation::Call(ClientCall { lineage, ..call }), Some(slot));
                };
                let call = ClientCall {
                    lineage,
                    invocation,
                    id: CallId::Idempotent(key),
                    oldest: 0,
                };
                let operation = if *waits {
                    Operation::Call
                } else {
                    Operation::Submit
                };
                (operation(call), None)
            }
            Self::Result { id, waits } => {
                let operation = Operation::Result {
                    id,
                    waits: *waits,
                    caller: lineage.caller,
                };
                (operation, None)
            }
            Self::Pending { after } => (Operation::Pending { after }, None),
            Self::Events { after, history } => {
                let position = protocol::Position {
                    after: *after,
                    history: history.as_deref(),
                };
                (Operation::Events(position), None)
            }
            Self::WithoutText(operation) => (*operation, None),
        }
    }
}

pub(super) fn name(what: &str, name: &str) -> Result<String, Error> {
    if !protocol::is_name(name) {
        let begin: String = name.chars().take(40).collect();
        let message = format!(
            "{what} {begin:?} of {} bytes: expected 1 to {MAX_NAME} bytes without control \
             characters",
            name.len()
        );
        return Err(Error::new(Code::Invalid, message));
    }
    Ok(name.into())
}

#[test]
fn no_field_can_spill_into_the_next() {
    for (call, place) in [
        (Request::call("A\t", "k", "h", "{}", None), "type"),
        (Request::call("A", "", "h", "{}", None), "key"),
        (Request::call("A", "k", "h\n", "{}", None), "handler"),
        (Request::call("A", "k", "h", "{\t}", None), "arguments"),
        (Request::call("A", "k", "h", "{}", Some("a\t1")), "idem"),
        (Request::types().with_lineage("a\tb", ""), "caller"),
        (Request::find("A", Find::new().after("\t")), "cursor"),
        (
            Request::find(
                "A",
                Find::new().filter("f", super::Comparison::Equal, "1\t"),
            ),
            "value",
        ),
    ] {
        let error = call.unwrap_err();
        assert!(error.message.starts_with(place), "{error}");
    }
}
