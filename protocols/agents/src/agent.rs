//! The [`Agent`] trait, which developers implement, and the types that its methods use.

use crate::codec::{Read, Write};
use crate::entities::Entities;
use crate::format::Format;
use crate::probe::Probe;
use crate::settings::Target;
use crate::supervisor::Supervisor;
use crate::types::{Locks, Store};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_core::{Node, Protocol, ServiceList};
use chatroom_machine::Duration;
use core::any::{Any, TypeId};
use core::fmt;
use core::hash::{Hash, Hasher};

/// The maximum size in bytes of a message, reply or timer payload that an agent sends.
pub const MAX_MESSAGE: usize = 1 << 20;

/// A deterministic state machine that handles one message at a time.
///
/// The configuration file of the grid says whether an agent is replicated, sharded or durable, and
/// which agents its routes lead to. The agent's code is the same in every case. Every replica
/// handles each message independently, so the result must depend only on the agent's state, the
/// message and the [`Turn`].
///
/// This agent hands out ticket numbers:
/// ```
/// use chatroom_agents::{Agent, Turn, harness};
///
/// #[derive(Clone, Debug, Default, Hash)]
/// struct Tickets(u64);
///
/// impl Agent for Tickets {
///     const MESSAGES: &'static [&'static str] = &["next"];
///
///     fn handle(&mut self, turn: &mut Turn<'_>, _message: &[u8]) {
///         self.0 += 1;
///         turn.reply(format!("ticket {}", self.0));
///     }
///
///     fn snapshot(&self, out: &mut Vec<u8>) {
///         out.extend(self.0.to_le_bytes());
///     }
///
///     fn restore(snapshot: &[u8]) -> Option<Self> {
///         Some(Self(u64::from_le_bytes(snapshot.try_into().ok()?)))
///     }
/// }
///
/// harness::check::<Tickets>(1_000);
/// ```
pub trait Agent: Clone + fmt::Debug + Default + Hash + Send + Sync + 'static {
    /// An example of each kind of message that the agent accepts. The examples are used to validate
    /// the grid's file, to generate requests in tests and simulations, and in help texts.
    ///
    /// Examples may contain placeholders. A word in capitals becomes one of a few random words, so
    /// that messages often share a key. `A..B` becomes a number from `A` to `B`, and `REPLY` the
    /// last word of an earlier reply. All other words are literal. Placeholders also work between
    /// punctuation, as in `{"name":"NAME","amount":1..9}`.
    const MESSAGES: &'static [&'static str];

    /// The names of the routes on which the agent [sends](Turn::send) messages. The grid's file
    /// connects each route to its receiving agents. The name `*` allows undeclared routes too.
    const ROUTES: &'static [&'static str] = &[];

    /// The names of the configuration values that the agent [reads](Turn::attribute). The grid's
    /// file may set only these.
    const ATTRIBUTES: &'static [&'static str] = &[];

    /// Handles one message. Use `turn` to reply, to send messages and to set timers.
    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]);

    /// Serializes the agent's whole state, and appends it to `out`.
    fn snapshot(&self, out: &mut Vec<u8>);

    /// Appends the next chunk of the [snapshot](Self::snapshot), of about `size` bytes, to `out`.
    /// Returns whether the snapshot is complete. `from` is the agent's own cursor: it is empty on
    /// the first call, and is passed unchanged to the next call.
    ///
    /// The default writes the whole snapshot at once, which blocks the server meanwhile. An agent
    /// with many MiB of state should override it, and should be cheap to clone: the server clones
    /// an agent that must handle a message while its snapshot is being written.
    fn snapshot_part(&self, from: &mut Vec<u8>, size: usize, out: &mut Vec<u8>) -> bool {
        let _ = (from, size);
        self.snapshot(out);
        true
    }

    /// Restores the output of [`snapshot`](Self::snapshot), or returns `None` if it is invalid.
    fn restore(snapshot: &[u8]) -> Option<Self>;

    /// Restores about `size` bytes of `snapshot`, starting at the offset `at`. The first call is on
    /// a default state, with offset 0.
    ///
    /// Returns the offset for the next call, `snapshot.len()` when done, or `None` if the snapshot
    /// is invalid. The default restores the whole snapshot at once.
    fn restore_part(&mut self, snapshot: &[u8], at: usize, size: usize) -> Option<usize> {
        let _ = (at, size);
        *self = Self::restore(snapshot)?;
        Some(snapshot.len())
    }

    /// Returns the key that `message` reads or writes, which selects the shard that handles it.
    /// Shards share no state, so a sharded agent can't handle a message with [`Key::All`], the
    /// default.
    #[must_use]
    fn key(message: &[u8]) -> Key<'_> {
        let _ = message;
        Key::All
    }

    /// Returns whether handling `message` may do more than read the state and reply. The default is
    /// `true`. One replica answers a read-only message without the log: linearizably, or from
    /// whatever state it has if the grid's file has `reads = "local"`. The handler may run more
    /// than once for it, and must not change the state. A linearizable read still goes through the
    /// log if it sends, sets a timer, or its reply depends on the turn's time, id or sender.
    #[must_use]
    fn changes(message: &[u8]) -> bool {
        let _ = message;
        true
    }
}

/// The part of an agent's state that a message reads or writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Key<'a> {
    /// The whole state.
    All,
    /// Only the state that belongs to this key.
    One(&'a [u8]),
}

/// The sender of a message, to which an agent can reply now or in a later turn. An agent can keep
/// an address in its state, or send it to other agents as [bytes](Self::to_bytes).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address(pub(crate) Origin, pub(crate) Probe);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Origin {
    /// A timer that the agent set for itself.
    Timer,
    /// A client's request, identified by the server that received it, that server's incarnation
    /// (which differs after each restart), and the request's number there.
    Client {
        server: u32,
        incarnation: u64,
        request: u64,
    },
    /// A bucket of an agent, and the port at which it receives the reply.
    Agent(BucketAddress, Box<str>),
}

/// Identifies a bucket: one independent instance of an agent's state. A sharded agent has
/// [`BUCKETS`](crate::BUCKETS) of them, and any other agent has only bucket 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct BucketAddress {
    /// The agent's id in the cluster metadata.
    pub(crate) agent: u64,
    pub(crate) bucket: u16,
}

impl Address {
    pub(crate) const fn new(origin: Origin) -> Self {
        Self(origin, Probe::OFF)
    }

    /// Returns the address as bytes.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.1.note_copy();
        let mut bytes = Vec::new();
        self.write(&mut bytes);
        bytes
    }

    /// Restores the output of [`to_bytes`](Self::to_bytes), or returns `None` if it is invalid.
    #[must_use]
    pub fn from_bytes(mut bytes: &[u8]) -> Option<Self> {
        Self::read(&mut bytes).filter(|_| bytes.is_empty())
    }

    /// Describes the sender in words, for log lines.
    pub(crate) fn describe(&self) -> String {
        match &self.0 {
            Origin::Timer => "a timer".into(),
            Origin::Client {
                server, request, ..
            } => format!("request {request} at server {server}"),
            Origin::Agent(address, _) => {
                format!("agent {:x}, bucket {}", address.agent, address.bucket)
            }
        }
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match &self.0 {
            Origin::Timer => out.push(0),
            Origin::Client {
                server,
                incarnation,
                request,
            } => {
                out.push(1);
                out.number((*server).into());
                out.number(*incarnation);
                out.number(*request);
            }
            Origin::Agent(address, port) => {
                out.push(2);
                address.write(out);
                out.bytes(port.as_bytes());
            }
        }
    }

    pub(crate) fn read(from: &mut &[u8]) -> Option<Self> {
        Some(Self::new(match from.byte()? {
            0 => Origin::Timer,
            1 => Origin::Client {
                server: from.small()?,
                incarnation: from.number()?,
                request: from.number()?,
            },
            2 => Origin::Agent(BucketAddress::read(from)?, from.text()?.into()),
            _ => return None,
        }))
    }
}

/// Prints `Place`, the name that this type had in earlier releases. An agent may put the `Debug`
/// text of an [`Address`] or a [`TurnId`] into its outputs, and a replay of its log must produce
/// the same bytes.
impl fmt::Debug for BucketAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Place")
            .field("agent", &self.agent)
            .field("bucket", &self.bucket)
            .finish()
    }
}

impl BucketAddress {
    pub(crate) fn write(self, out: &mut Vec<u8>) {
        out.number(self.agent);
        out.number(self.bucket.into());
    }

    pub(crate) fn read(from: &mut &[u8]) -> Option<Self> {
        Some(Self {
            agent: from.number()?,
            bucket: from.small()?,
        })
    }
}

/// The context in which an agent handles one message. It provides the sender, the time and the
/// attributes, and collects the agent's replies, messages and timers. The server sends these
/// outputs only after the message is committed and, for a durable agent, on disk.
#[derive(Debug)]
pub struct Turn<'a> {
    /// The version of the rules for applying entries that is in force at this position of the log.
    pub(crate) format: Format,
    /// The bucket that handles the message, and the epoch in which its state began. An agent starts
    /// a new epoch whenever it loses its state.
    pub(crate) address: BucketAddress,
    pub(crate) epoch: u64,
    pub(crate) index: u64,
    pub(crate) now: Duration,
    /// For a type with a quota, how many bytes of the shard's quota its other buckets use.
    pub(crate) used_by_others: usize,
    pub(crate) port: &'a str,
    pub(crate) sender: &'a Address,
    pub(crate) attributes: &'a BTreeMap<Arc<str>, Arc<str>>,
    pub(crate) routes: &'a BTreeMap<Arc<str>, Vec<Target>>,
    /// The attributes that the agent declares. Only the test harness sets this, to make reading any
    /// other attribute panic.
    pub(crate) declared: Option<&'a [&'a str]>,
    pub(crate) outputs: &'a mut Vec<Output>,
    /// A line for the server's log, which only built-in types write.
    pub(crate) warning: Option<String>,
}

/// The unique [id](Turn::id) of a message. It prints as one word of at most 64 characters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TurnId {
    address: BucketAddress,
    epoch: u64,
    index: u64,
}

// Keeps the released field name `place`, since an agent's logged outputs may contain this text.
impl fmt::Debug for TurnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TurnId")
            .field("place", &self.address)
            .field("epoch", &self.epoch)
            .field("index", &self.index)
            .finish()
    }
}

impl fmt::Display for TurnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            address,
            epoch,
            index,
        } = self;
        write!(
            f,
            "{:x}-{epoch:x}-{}-{index}",
            address.agent, address.bucket
        )
    }
}

/// An effect that an agent requests while it handles a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// A reply: its receiver and its payload.
    Answer(Address, Vec<u8>),
    /// A message to other agents: the name of the route, and the payload.
    Send(String, Vec<u8>),
    /// A timer: its delay, and the message that the agent then receives.
    Wake(Duration, Vec<u8>),
}

impl Turn<'_> {
    /// The [port](Self::port) at which an agent receives the timers that it set with
    /// [`wake`](Self::wake).
    pub const TIMER: &'static str = "timer";

    /// Returns how many messages this agent, or this bucket of a sharded agent, has handled before
    /// the current one. The count is the same on all replicas.
    ///
    /// The number is not unique: each bucket of a sharded agent counts from 0, and so does an agent
    /// that has lost its state. Use [`id`](Self::id) to name orders, receipts or idempotency keys.
    #[must_use]
    pub const fn index(&self) -> u64 {
        self.index
    }

    /// Returns an id that is the same on all replicas, and that no other message in the grid has:
    /// not in another agent or bucket, nor after the agent has lost its state or was deleted and
    /// added again.
    ///
    /// A [local read](Agent::changes) is not in the log, and sees the id of the bucket's next
    /// message.
    #[must_use]
    pub const fn id(&self) -> TurnId {
        TurnId {
            address: self.address,
            epoch: self.epoch,
            index: self.index,
        }
    }

    /// Returns the number from which lock tokens, lease ids and revisions count. It changes when
    /// the agent loses its state, so that old ids are not reused.
    pub(crate) const fn first_id(&self) -> u64 {
        crate::state::first_id(self.epoch)
    }

    /// Returns the time since the agent was created, as recorded in its replicated log. This time
    /// never goes back, and pauses while the replicas have no quorum. So a lease measured by it
    /// never expires early, whatever the servers' wall clocks say.
    #[must_use]
    pub const fn now(&self) -> Duration {
        self.now
    }

    /// Returns the port at which the message arrived, a label by which an agent tells its inputs
    /// apart.
    ///
    /// - A message on a route that leads to `AGENT.PORT` arrives at `PORT`.
    /// - A reply arrives at the name of the route on which this agent sent the request.
    /// - A timer arrives at [`TIMER`](Self::TIMER).
    /// - The port is empty for a client's request, and for a route that names no port.
    #[must_use]
    pub const fn port(&self) -> &str {
        self.port
    }

    /// Returns the sender.
    #[must_use]
    pub const fn sender(&self) -> &Address {
        self.sender
    }

    /// Returns an attribute, if the grid's file sets it.
    #[must_use]
    pub fn attribute(&self, name: &str) -> Option<&str> {
        if let Some(declared) = self.declared {
            assert!(
                declared.contains(&name),
                "it reads the attribute {name:?}, which is not among its ATTRIBUTES {declared:?}"
            );
        }
        self.attributes.get(name).map(|value| &**value)
    }

    /// Replies to the sender of the current message. A client receives the reply as a line, or as a
    /// length-prefixed frame if it sends such frames.
    ///
    /// If the agent does not reply to a client, the client receives nothing. But if the agent
    /// clones or serializes the [sender](Self::sender)'s address without replying, it owes one
    /// [`answer`](Self::answer) in a later turn, and the client's further replies wait for that.
    ///
    /// # Panics
    /// If the message has more than [`MAX_MESSAGE`] bytes. So do `answer`, `send` and `wake`.
    pub fn reply(&mut self, message: impl Into<Vec<u8>>) {
        self.answer(self.sender, message);
    }

    /// Sends a reply to `to`, the sender of the current message or of an earlier one.
    pub fn answer(&mut self, to: &Address, message: impl Into<Vec<u8>>) {
        self.push(message.into(), |message| {
            Output::Answer(to.clone(), message)
        });
    }

    /// Sends a message to every agent that the grid's file connects to `route`. Each receiver gets
    /// it exactly once, unless either agent loses its state or is removed. Messages from one bucket
    /// to another arrive in order; an unsharded agent is one bucket.
    pub fn send(&mut self, route: &str, message: impl Into<Vec<u8>>) {
        self.push(message.into(), |message| {
            Output::Send(route.into(), message)
        });
    }

    /// Sends a message to the agent itself after some time, at the port [`TIMER`](Self::TIMER).
    pub fn wake(&mut self, after: Duration, message: impl Into<Vec<u8>>) {
        self.push(message.into(), |message| Output::Wake(after, message));
    }

    fn push(&mut self, message: Vec<u8>, output: impl FnOnce(Vec<u8>) -> Output) {
        let length = message.len();
        assert!(
            length <= MAX_MESSAGE,
            "an agent sent {length} bytes: expected at most {MAX_MESSAGE}"
        );
        self.outputs.push(output(message));
    }
}

/// The object-safe form of [`Agent`], so that a server can host agents of different types.
pub(crate) trait AnyAgent: Any + fmt::Debug + Send + Sync {
    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]);
    fn snapshot(&self, out: &mut Vec<u8>);
    fn snapshot_part(&self, from: &mut Vec<u8>, size: usize, out: &mut Vec<u8>) -> bool;
    fn restore_part(&mut self, snapshot: &[u8], at: usize, size: usize) -> Option<usize>;
    fn duplicate(&self) -> Arc<dyn AnyAgent>;
    fn hash_state(&self, hasher: &mut dyn Hasher);
}

impl<A: Agent> AnyAgent for A {
    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        Agent::handle(self, turn, message);
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        Agent::snapshot(self, out);
    }

    fn snapshot_part(&self, from: &mut Vec<u8>, size: usize, out: &mut Vec<u8>) -> bool {
        Agent::snapshot_part(self, from, size, out)
    }

    fn restore_part(&mut self, snapshot: &[u8], at: usize, size: usize) -> Option<usize> {
        Agent::restore_part(self, snapshot, at, size)
    }

    fn duplicate(&self) -> Arc<dyn AnyAgent> {
        Arc::new(self.clone())
    }

    fn hash_state(&self, mut hasher: &mut dyn Hasher) {
        self.hash(&mut hasher);
    }
}

/// A function that calls its argument, catches any panic, and returns `true` if there was none.
/// Catching a panic needs `std`, so the program supplies this function.
pub type Guard = fn(&mut dyn FnMut()) -> bool;

/// How a call of an agent's handler ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    Panicked,
    /// The agent replied to an error reply with another error, which was dropped.
    EchoedError,
}

/// The reply to a request on which its agent panicked.
pub(crate) const PANICKED: &str = "error the agent has failed on this message";

/// An implementation of [`Agent`], registered under the name that the grid's file uses in
/// `type = "NAME"`.
#[derive(Clone, Copy)]
pub struct AgentType {
    /// The name by which the grid's file refers to this type.
    pub name: &'static str,
    /// See [`Agent::MESSAGES`].
    pub messages: &'static [&'static str],
    /// See [`Agent::ROUTES`].
    pub routes: &'static [&'static str],
    /// See [`Agent::ATTRIBUTES`].
    pub attributes: &'static [&'static str],
    /// Whether this crate provides the type. Built-in types are deterministic and change their
    /// behaviour only with the [`Format`], so their outputs need no checksums.
    pub(crate) is_built_in: bool,
    pub(crate) counts_ids_from_zero: bool,
    pub(crate) guard: Option<Guard>,
    pub(crate) supervisor: Option<&'static dyn Supervisor>,
    /// For a [group agent](Self::group): adds its protocol to a list of services, under a given
    /// name.
    pub(crate) service: Option<fn(ServiceList, &str) -> ServiceList>,
    pub(crate) type_id: fn() -> TypeId,
    pub(crate) key: fn(&[u8]) -> Key<'_>,
    pub(crate) changes: fn(&[u8]) -> bool,
    pub(crate) new: fn() -> Box<dyn AnyAgent>,
    /// Converts the state of the type that this one upgrades. Returns `None` for any other state.
    pub(crate) convert: fn(&dyn Any) -> Option<Box<dyn AnyAgent>>,
}

impl AgentType {
    /// Registers the agent `A` under the type name `name`.
    #[must_use]
    pub const fn of<A: Agent>(name: &'static str) -> Self {
        Self {
            name,
            messages: A::MESSAGES,
            routes: A::ROUTES,
            attributes: A::ATTRIBUTES,
            is_built_in: false,
            counts_ids_from_zero: false,
            guard: None,
            supervisor: None,
            service: None,
            type_id: TypeId::of::<A>,
            key: A::key,
            changes: A::changes,
            new: || Box::new(A::default()),
            convert: |_| None,
        }
    }

    /// Registers the agent `A` as an upgrade of `Old`. When a running agent changes to this type,
    /// all its replicas convert their states with `From` at the same log position.
    ///
    /// The program must register both types, and both must return the same [key](Agent::key) for a
    /// message. To allow a rollback, also register `Old` as an upgrade of `A`.
    #[must_use]
    pub const fn upgrading<Old: Agent, A: Agent + From<Old>>(name: &'static str) -> Self {
        Self {
            convert: |old| Some(Box::new(A::from(old.downcast_ref::<Old>()?.clone()))),
            ..Self::of::<A>(name)
        }
    }

    /// Registers a *group agent*: the protocol `P` with its default options, which runs on each of
    /// the agent's servers and does its own replication. It runs as a separate
    /// [service](crate::Composition::services), so other agents can't send to it. Clients select it
    /// by name in the first line of their connection.
    #[must_use]
    pub const fn group<P: Protocol + 'static>(name: &'static str) -> Self
    where
        Node<P>: Send,
        P::Event: Send + Sync,
        P::Options: Send + Sync,
    {
        Self {
            service: Some(|list, name| list.with::<P>(name, P::Options::default())),
            ..Self::of::<GroupPlaceholder>(name)
        }
    }

    pub(crate) const fn built_in(self) -> Self {
        Self {
            is_built_in: true,
            ..self
        }
    }

    /// Makes lock tokens, lease ids and revisions count from 0, so that `grid what-if`, which
    /// replays recorded requests in the simulator, prints the same ids in every run. Real servers
    /// must not use this: they would reuse ids after a state loss.
    #[doc(hidden)]
    #[must_use]
    pub const fn counting_ids_from_zero(self) -> Self {
        Self {
            counts_ids_from_zero: true,
            ..self
        }
    }

    pub(crate) fn is_store(&self) -> bool {
        (self.type_id)() == TypeId::of::<Store>()
    }

    pub(crate) fn is_entity(&self) -> bool {
        (self.type_id)() == TypeId::of::<Entities>()
    }

    pub(crate) fn has_quota(&self) -> bool {
        self.is_store() || self.is_entity()
    }

    /// Returns the name of the route in an [`Output::Send`] of this type. An entity appends a tab
    /// and its callback, which come back as the port of the reply.
    pub(crate) fn route_name<'a>(&self, route: &'a str) -> &'a str {
        match route.split_once('\t') {
            Some((name, _)) if self.is_entity() => name,
            Some(_) | None => route,
        }
    }

    /// Returns whether the reply to a message is known to be a few words, whatever the state is.
    pub(crate) fn has_short_reply(&self, message: &[u8]) -> bool {
        if self.is_store() {
            let message = message
                .strip_prefix(&[crate::types::FRAMED])
                .unwrap_or(message);
            message.starts_with(b"put ") || message.starts_with(b"delete ")
        } else {
            (self.type_id)() == TypeId::of::<Locks>()
        }
    }

    /// Returns whether this type was registered with [`group`](Self::group).
    #[must_use]
    pub const fn is_group(&self) -> bool {
        self.service.is_some()
    }

    /// Catches this type's panics with `guard`. Otherwise a message on which the agent panics
    /// crashes each replica's server, and does so again when the log is replayed after a restart.
    ///
    /// After a caught panic, the outputs of that turn are dropped and, if the message was a
    /// request, its sender gets an error. The state stays as the panic left it, which is the same
    /// on all replicas.
    #[must_use]
    pub const fn guarded(self, guard: Guard) -> Self {
        Self {
            guard: Some(guard),
            ..self
        }
    }

    /// Runs all code of this type under a supervisor, which replaces a [guard](Self::guarded).
    #[must_use]
    pub const fn supervised(self, supervisor: &'static dyn Supervisor) -> Self {
        Self {
            supervisor: Some(supervisor),
            ..self
        }
    }

    /// Runs `code`, which calls `function` of the agent named `agent`. Returns `None` if a
    /// supervisor or guard caught a panic. Without either, the panic propagates.
    pub(crate) fn call<T>(
        &self,
        agent: &str,
        function: &'static str,
        code: impl FnOnce() -> T,
    ) -> Option<T> {
        let (mut code, mut result) = (Some(code), None);
        let mut run = || result = code.take().map(|code| code());
        if let Some(supervisor) = self.supervisor {
            supervisor.call(agent, function, &mut run);
        } else if let Some(guard) = self.guard {
            guard(&mut run);
        } else {
            run();
        }
        result
    }

    /// Runs the handler of the agent named `name`. If it panics, its outputs are dropped, and a
    /// request gets an error reply.
    pub(crate) fn handle(
        &self,
        name: &str,
        agent: &mut dyn AnyAgent,
        turn: &mut Turn<'_>,
        message: &[u8],
    ) -> Outcome {
        let (is_request, is_reply) = match &turn.sender.0 {
            Origin::Client { .. } => (true, false),
            // Only a message by a route names a port for its reply.
            Origin::Agent(_, port) if turn.format >= Format::V1 => {
                (!port.is_empty(), port.is_empty())
            }
            Origin::Agent(..) | Origin::Timer => (false, false),
        };
        if self
            .call(name, "handle", || agent.handle(turn, message))
            .is_none()
        {
            turn.outputs.clear();
            if is_request {
                turn.reply(PANICKED);
            }
            return Outcome::Panicked;
        }
        // Two agents that don't understand each other would otherwise exchange errors for ever.
        if is_reply && is_error(message) {
            let is_echo = |output: &mut Output| matches!(output, Output::Answer(to, text) if to == turn.sender && is_error(text));
            if turn.outputs.extract_if(.., is_echo).count() > 0 {
                return Outcome::EchoedError;
            }
        }
        Outcome::Done
    }

    /// Returns whether a message only reads. If `changes` panics, the message goes through the log.
    pub(crate) fn is_read(&self, name: &str, message: &[u8]) -> bool {
        self.call(name, "changes", || (self.changes)(message)) == Some(false)
    }

    pub(crate) fn upgrade(&self, old: &dyn AnyAgent) -> Option<Box<dyn AnyAgent>> {
        (self.convert)(old)
    }

    /// Returns whether this type can convert the default state of `old`, or `None` if that panics.
    pub(crate) fn can_upgrade(&self, old: &Self) -> Option<bool> {
        self.call(self.name, "upgrade", || {
            self.upgrade(&*(old.new)()).is_some()
        })
    }

    /// Returns the example [messages](Self::messages) whose key is [`Key::All`]. A sharded agent
    /// can't handle these.
    pub fn unsharded(&self) -> impl Iterator<Item = &'static str> {
        let concerns_all = |message: &&str| {
            self.call(self.name, "key", || (self.key)(message.as_bytes())) == Some(Key::All)
        };
        self.messages.iter().copied().filter(concerns_all)
    }
}

pub(crate) fn is_error(message: &[u8]) -> bool {
    message.split(|byte| b" :".contains(byte)).next() == Some(b"error")
}

/// Stands in for the state of a group agent, whose real state is in a separate service.
#[derive(Clone, Debug, Default, Hash)]
struct GroupPlaceholder;

impl Agent for GroupPlaceholder {
    const MESSAGES: &'static [&'static str] = &[];

    fn handle(&mut self, turn: &mut Turn<'_>, _: &[u8]) {
        turn.reply("error this is a group agent, which runs only on a node of services");
    }

    fn snapshot(&self, _: &mut Vec<u8>) {}

    fn restore(_: &[u8]) -> Option<Self> {
        Some(Self)
    }
}

impl fmt::Debug for AgentType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl PartialEq for AgentType {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for AgentType {}

impl Hash for AgentType {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

/// Returns the first 40 characters of a message in quotes, for use in error texts.
pub(crate) fn echo(message: &[u8]) -> String {
    let text = String::from_utf8_lossy(message);
    let short: String = text.chars().take(40).collect();
    format!("{short:?}")
}
