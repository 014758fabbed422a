//! The trait that an application implements.

use crate::json::Json;
use crate::{Context, Index, Map, Result, Value};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The state of one key, and the code that handles its calls.
///
/// The type must be a struct with named fields. A key that has no state yet starts from
/// [`Default`], which also supplies the fields that a stored state lacks. Stored fields that the
/// struct lacks are kept, so old and new code can overlap during a deploy.
///
/// A new field of a nested struct needs `#[serde(default)]`.
///
/// # Unknown fields
///
/// A stored field that this code does not know stays with its owner, at any depth, and so does a
/// variant that is read as `serde(other)`. A Rust value has no identity, so its owner is recognized
/// from the state before and after the call:
///
/// - A field or a map's key keeps its owner, unless that gets another variant or another `id`.
/// - A list's element is recognized by its field `id`, or by its unchanged content. Without an `id`,
///   a changed element must keep its place among the others, and its first text.
/// - A value that moves elsewhere in the state or its maps is recognized by its `id`, or by its
///   unchanged content.
/// - A value that is not found has been removed, along with its unknown fields. So has an element
///   whose place is taken by one with another text and nothing in common, and one that
///   leaves one end of a list while one that differs in several fields joins the other end.
///
/// If the owner is uncertain, as when an element without an `id` is both changed and moved, the call
/// fails and names the field. To get rid of a field, remove it in [`Entity::upgrade`] or
/// [`Entity::upgrade_item`].
///
/// A send, timer, callback or task with an unknown field waits for code that knows the field. So
/// when you remove an argument, keep it as `#[serde(default, skip_serializing)] fax: Value` until
/// the old work has run. Inside a type with `serde(tag)` or `serde(flatten)`, leave out
/// `skip_serializing`.
///
/// # Values
///
/// States, arguments, replies and events are JSON. Each state and item, and the arguments of each
/// send, timer and task, are deserialized again before they are stored. The call fails, naming the
/// field, if a value would come back as another one. So a type that normalizes what it reads must
/// also do so in its constructor, and a cache needs `serde(skip)` instead of `skip_deserializing`.
/// Only a client's arguments may be changed by reading them.
///
/// **The round-trip check sees only what `Serialize` writes.** It misses a `serde(skip)` field, a
/// serializer that masks or rounds, untagged variants with the same content, and a part that
/// differs from one reading to the next.
///
/// - A map such as an `IndexMap` keeps its order. A `HashMap`, a `HashSet` and a `Value` are
///   sorted.
/// - An infinite float or a NaN fails the call, even inside an `Option`. Only `json!` escapes this
///   check, because it converts such a float to null itself.
/// - `Some(None)` or `Some(())` in a state or an argument would be read back as `None`, so the call
///   fails. Use an enum to tell "leave it" from "clear it".
/// - An `f32` is written in its shortest decimal form, so a `find` for `price=19.99` matches it.
/// - An integer must fit into 64 bits. An argument such as `5.0` is accepted as an integer if it is
///   below 2<sup>53</sup>.
/// - A default that varies, such as a random token, is stored by the first successful call other
///   than a query. A default is recognized as varying only once the worker has seen two different
///   values, so read a date or a process id in a handler, not in `Default`.
/// - Unknown fields in a client's arguments are rejected, except inside a type with
///   `serde(flatten)` or `serde(tag)`.
pub trait Entity: Default + Serialize + DeserializeOwned + 'static {
    /// The name under which clients call this type and servers store its states.
    const NAME: &'static str;

    /// The serialized names of the handlers that clients may not call. Every callback must be
    /// listed, since a client could otherwise forge its result.
    const INTERNAL: &'static [&'static str] = &[];

    /// The serialized names of the read-only handlers. A client's query bypasses the replicated
    /// log, and does not wait for the entity's other calls. Any change or effect fails the query.
    const QUERIES: &'static [&'static str] = &[];

    /// The fields by which clients can find entities of this type. With an index, the HTTP gateway
    /// also lists the type's keys.
    const INDEXES: &'static [Index] = &[];

    /// Whether handlers may do I/O, such as calling a [`Service`](crate::Service), using a file or
    /// sleeping. If false, servers run a key's calls in batches and speculatively, before the
    /// replicated log commits them, and may discard any run of a handler.
    ///
    /// `IO = false` also applies to [`Entity::upgrade`]. Tests check it only in part: a `ctx.call`
    /// of any `Service` violates `no-io` under `chatroom test`, and panics in a `Harness`. **Files,
    /// sockets, programs and sleeps that a handler uses directly are not detected.**
    const IO: bool = true;

    /// The version of the state's format. Increase it and implement [`Entity::upgrade`] when older
    /// code would misread the state. Calls to a state stored at the new version wait while only
    /// older code is running.
    const VERSION: u32 = 1;

    /// The item version of each [`LazyMap`](crate::LazyMap) above version 1, by the map's
    /// serialized name. Increase the version and implement [`Entity::upgrade_item`] when older code
    /// would misread an item. If older code reads such an item, its call waits.
    const ITEM_VERSIONS: &'static [(&'static str, u32)] = &[];

    /// An enum in serde's default representation. Each variant is a *handler*, and its named
    /// fields are the handler's arguments.
    type Call: Serialize + DeserializeOwned;

    /// Handles one call. The changed state, the reply and the effects requested through `ctx`
    /// commit together.
    ///
    /// A handler may block, which delays only this key. It may also run several times for one call.
    /// Only one run commits, so pass [`Context::id`] to external services as an idempotency key.
    ///
    /// Threads are reused, so a `thread_local!`, like a `static`, is shared between keys. A panic
    /// is logged with its key and backtrace. A stack overflow, or a panic under `panic = "abort"`,
    /// crashes the process, which `chatroom run` then restarts.
    ///
    /// # Errors
    /// After an error or a panic, the call has no effect.
    fn handle(&mut self, ctx: &mut Context<Self>, call: Self::Call) -> Result<Reply>;

    /// Converts a stored state from `version` to `version + 1`. It runs before a call, once for
    /// each version that the state is behind. By default it changes nothing.
    ///
    /// # Errors
    /// After an error or a panic, the call is retried until corrected code is deployed.
    fn upgrade(state: &mut Map<String, Value>, version: u32) -> Result<()> {
        let _ = (state, version);
        Ok(())
    }

    /// Converts an item of `map` from `version` to `version + 1`. It runs whenever a call reads an
    /// older item, until a call inserts that item again. By default it changes nothing.
    ///
    /// # Errors
    /// After an error or a panic, the call is retried until corrected code is deployed.
    fn upgrade_item(map: &str, item: &mut Value, version: u32) -> Result<()> {
        let _ = (map, item, version);
        Ok(())
    }
}

/// The value that a handler returns to its caller. [`reply`] makes one.
#[derive(Debug)]
pub struct Reply(pub(crate) Json);

/// Ends a handler with `value` as its result. Use `reply(())` if there is nothing to return, and
/// after [`Context::defer`].
///
/// # Errors
/// Fails if `value` can't be serialized to JSON, such as a map with tuples as keys.
pub fn reply(value: impl Serialize) -> Result<Reply> {
    Json::typed("the reply", value).map(Reply)
}
