//! The interface of an agent: what a developer writes.

use crate::codec::{Read, Write};
use crate::format::Format;
use crate::probe::Probe;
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

/// The maximum length in bytes of what an agent sends, to whomever.
pub const MAX_MESSAGE: usize = 1 << 20;

/// A deterministic state machine that handles one message at a time.
///
/// Whether it is replicated, sharded or stored, and to which agents its routes lead, is written in the
/// grid's file and does not concern it. It must depend on nothing but its state, the message and the
/// [`Turn`], because every replica handles the same messages by itself.
///
/// This one hands out numbers:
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
    /// Examples of all messages, for checks of the grid's file, for clients in simulations and for help.
    ///
    /// A word in capitals stands for a word, which is the same now and then; `A..B` for a number;
    /// `REPLY` for the last word of an earlier reply. All other words stand for themselves. Placeholders also
    /// work between punctuation, as in `{"name":"NAME","amount":1..9}`.
    const MESSAGES: &'static [&'static str];

    /// The routes to which it [sends](Turn::send). The grid's file says where each one leads. With `*` it
    /// may have any others too.
    const ROUTES: &'static [&'static str] = &[];

    /// The attributes that it [reads](Turn::attribute). The grid's file may set them.
    const ATTRIBUTES: &'static [&'static str] = &[];

    /// Handles a message.
    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]);

    /// Appends the whole state.
    fn snapshot(&self, out: &mut Vec<u8>);

    /// Appends the next part of the [snapshot](Self::snapshot), of about `size` bytes, and returns whether
    /// nothing is left. `from` is empty at first, and says where to continue.
    ///
    /// By default all is one part, and the server does nothing else while it writes that. An agent with
    /// many MiB should have parts, and a clone that shares most of its state: they are written from one.
    fn snapshot_part(&self, from: &mut Vec<u8>, size: usize, out: &mut Vec<u8>) -> bool {
        let _ = (from, size);
        self.snapshot(out);
        true
    }

    /// Restores the output of [`snapshot`](Self::snapshot), or returns `None` if it is invalid.
    fn restore(snapshot: &[u8]) -> Option<Self>;

    /// Restores about `size` bytes of a snapshot from the offset `at`, which is 0 for a new state. Returns the
    /// next offset, the length of the snapshot at its end, or `None` if it is invalid. By default all is one
    /// [part](Self::snapshot_part).
    fn restore_part(&mut self, snapshot: &[u8], at: usize, size: usize) -> Option<usize> {
        let _ = (at, size);
        *self = Self::restore(snapshot)?;
        Some(snapshot.len())
    }

    /// Returns which part of the state a message concerns. Only an agent for which this is a single key
    /// can be sharded: each shard has a state of its own.
    #[must_use]
    fn key(message: &[u8]) -> Key<'_> {
        let _ = message;
        Key::All
    }

    /// Returns whether a message can do more than read the state and answer. If the grid's file has
    /// `reads = "local"`, any replica answers the other messages by itself.
    #[must_use]
    fn changes(message: &[u8]) -> bool {
        let _ = message;
        true
    }
}

/// What a message concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Key<'a> {
    /// The whole state.
    All,
    /// What belongs to this key, and nothing else.
    One(&'a [u8]),
}

/// Who sent a message, and may be answered, at once or later. An agent can keep it in its state, and
/// send it to others, as [bytes](Self::to_bytes).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address(pub(crate) Origin, pub(crate) Probe);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Origin {
    /// The agent itself, some time ago.
    Timer,
    /// A request of one of a server's clients. The incarnation is that of the server.
    Client {
        server: u32,
        incarnation: u64,
        request: u64,
    },
    /// An agent, which receives answers at this port.
    Agent(BucketAddress, Box<str>),
}

/// One state of an agent: all of it, or one of the buckets of a sharded one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct BucketAddress {
    /// The identity that the table gives the agent.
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

    /// Describes it for logs.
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

/// One message's turn: what the agent may know besides its state, and what it sends. That leaves once
/// the message is decided and, if the agent is stored, durable.
#[derive(Debug)]
pub struct Turn<'a> {
    /// The format of the log at this message.
    pub(crate) format: Format,
    /// The bucket that handles the message, and the epoch in which its state began.
    pub(crate) address: BucketAddress,
    pub(crate) epoch: u64,
    pub(crate) index: u64,
    pub(crate) now: Duration,
    pub(crate) port: &'a str,
    pub(crate) sender: &'a Address,
    pub(crate) attributes: &'a BTreeMap<Arc<str>, Arc<str>>,
    /// The only attributes that the agent may ask for, if the harness checks that.
    pub(crate) declared: Option<&'a [&'a str]>,
    pub(crate) outputs: &'a mut Vec<Output>,
}

/// The unique [id](Turn::id) of a message. It prints as one word of at most 64 characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TurnId {
    address: BucketAddress,
    epoch: u64,
    index: u64,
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

/// What an agent sends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// An answer.
    Answer(Address, Vec<u8>),
    /// A message by a route.
    Send(String, Vec<u8>),
    /// A message to itself, after this time.
    Wake(Duration, Vec<u8>),
}

impl Turn<'_> {
    /// The port at which an agent receives its own [`wake`](Self::wake).
    pub const TIMER: &'static str = "timer";

    /// Returns how many messages this state of the agent has handled before, which is the same on all replicas.
    ///
    /// The number is not unique: each bucket of a sharded agent counts from 0, and so does an agent that has
    /// lost its state. Use [`id`](Self::id) to name orders, receipts or idempotency keys.
    #[must_use]
    pub const fn index(&self) -> u64 {
        self.index
    }

    /// Returns an id that is the same on all replicas, and that no other message in the grid has: not in
    /// another agent or bucket, nor after the agent has lost its state or was deleted and added again.
    ///
    /// A [local read](Agent::changes) is not in the log, and sees the id of the bucket's next message.
    #[must_use]
    pub const fn id(&self) -> TurnId {
        TurnId {
            address: self.address,
            epoch: self.epoch,
            index: self.index,
        }
    }

    /// Returns the number from which this history's tokens, leases and revisions count.
    pub(crate) const fn first_id(&self) -> u64 {
        crate::state::first_id(self.epoch)
    }

    /// Returns the time since the agent began, on the clock of its log: it never goes back, and stands
    /// still while nobody can decide anything. So a lease never ends early, whatever the servers' clocks
    /// say.
    #[must_use]
    pub const fn now(&self) -> Duration {
        self.now
    }

    /// Returns at which of its ports the message arrived: the one that the sender's route names, or
    /// that route's own name for an answer. Empty for messages of clients, and if the route names none.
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

    /// Answers the sender. For a client this is a line. If an agent answers a client with nothing, the
    /// client receives nothing. If it copies the [sender](Self::sender)'s address instead, it owes one later
    /// [answer](Self::answer), for which the client's further replies wait.
    ///
    /// # Panics
    /// Like all ways to send, if there are more than [`MAX_MESSAGE`] bytes.
    pub fn reply(&mut self, message: impl Into<Vec<u8>>) {
        self.answer(self.sender, message);
    }

    /// Answers a sender of this message or an earlier one.
    pub fn answer(&mut self, to: &Address, message: impl Into<Vec<u8>>) {
        self.push(message.into(), |message| {
            Output::Answer(to.clone(), message)
        });
    }

    /// Sends a message by a route, to each agent to which the grid's file leads it. Each receives it once,
    /// and the messages of one sender in order.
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

/// An agent of any type.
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

/// Calls a function, and returns whether it ended without a panic. That takes `std`, so programs have one.
pub type Guard = fn(&mut dyn FnMut()) -> bool;

/// How a turn ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    Panicked,
    /// The agent replied to an error reply with another error, which was dropped.
    EchoedError,
}

/// The reply to a request on which its agent panicked.
pub(crate) const PANICKED: &str = "error the agent has failed on this message";

/// A type of agents, by the name that it has in the grid's file.
#[derive(Clone, Copy)]
pub struct AgentType {
    /// The name.
    pub name: &'static str,
    /// See [`Agent::MESSAGES`].
    pub messages: &'static [&'static str],
    /// See [`Agent::ROUTES`].
    pub routes: &'static [&'static str],
    /// See [`Agent::ATTRIBUTES`].
    pub attributes: &'static [&'static str],
    /// Whether its code is ours: deterministic, and changed only with the [`Format`].
    pub(crate) is_built_in: bool,
    pub(crate) counts_ids_from_zero: bool,
    pub(crate) guard: Option<Guard>,
    pub(crate) supervisor: Option<&'static dyn Supervisor>,
    /// Adds the service of a group agent with a name.
    pub(crate) service: Option<fn(ServiceList, &str) -> ServiceList>,
    pub(crate) type_id: fn() -> TypeId,
    pub(crate) key: fn(&[u8]) -> Key<'_>,
    pub(crate) changes: fn(&[u8]) -> bool,
    pub(crate) new: fn() -> Box<dyn AnyAgent>,
    /// Returns `None` for the state of any other type than the one that this can follow.
    pub(crate) convert: fn(&dyn Any) -> Option<Box<dyn AnyAgent>>,
}

impl AgentType {
    /// Describes the agent `A`.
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

    /// Describes the agent `A`, to which a running agent of the type `Old` can be upgraded: all its
    /// replicas convert their states at the same place of their log.
    ///
    /// The program needs both types, and both must have the same [key](Agent::key) for a message. If
    /// `Old` is described in the same way, an upgrade can be taken back.
    #[must_use]
    pub const fn upgrading<Old: Agent, A: Agent + From<Old>>(name: &'static str) -> Self {
        Self {
            convert: |old| Some(Box::new(A::from(old.downcast_ref::<Old>()?.clone()))),
            ..Self::of::<A>(name)
        }
    }

    /// Describes a *group agent*: the protocol `P` with its default options, which runs on each of the
    /// agent's servers and replicates in its own way. It is a [service](crate::Composition::services) beside
    /// the other agents, so only clients reach it, by their first line.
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

    /// Makes tokens, leases and revisions the same in every run, for `grid what-if`. Servers would reuse them.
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

    /// Returns whether the reply to a message is known to be a few words, whatever the state is.
    pub(crate) fn has_short_reply(&self, message: &[u8]) -> bool {
        if self.is_store() {
            message.starts_with(b"put ") || message.starts_with(b"delete ")
        } else {
            (self.type_id)() == TypeId::of::<Locks>()
        }
    }

    /// Returns whether it is that of [group agents](Self::group).
    #[must_use]
    pub const fn is_group(&self) -> bool {
        self.service.is_some()
    }

    /// Lets servers survive a message on which the agent panics, as each replica would in turn, and again
    /// after every start. What it has sent in that turn is dropped, the sender is told, and its state stays as
    /// the panic left it, alike on all replicas.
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

    /// Runs `code`, which calls `function` of the agent named `agent`. Returns `None` if it panicked.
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

    /// Lets the agent named `name` handle a message.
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

    /// Tries the upgrade on a default state. Returns `None` if that panics.
    pub(crate) fn can_upgrade(&self, old: &Self) -> Option<bool> {
        self.call(self.name, "upgrade", || {
            self.upgrade(&*(old.new)()).is_some()
        })
    }

    /// Returns the examples among its messages that concern the whole state, so that a shard has no
    /// answer to them.
    pub fn unsharded(&self) -> impl Iterator<Item = &'static str> {
        let concerns_all = |message: &&str| {
            self.call(self.name, "key", || (self.key)(message.as_bytes())) == Some(Key::All)
        };
        self.messages.iter().copied().filter(concerns_all)
    }
}

fn is_error(message: &[u8]) -> bool {
    message.split(|byte| b" :".contains(byte)).next() == Some(b"error")
}

/// The state of a group agent, which has none here.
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

/// Returns the first line of a message, shortened, for errors.
pub(crate) fn echo(message: &[u8]) -> String {
    let text = String::from_utf8_lossy(message);
    let short: String = text.chars().take(40).collect();
    format!("{short:?}")
}
