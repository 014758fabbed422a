//! An [`AgentType`] erases the Rust type of an [`Agent`], so that a server can host agents of many
//! types, and guards the server against their panics.

use crate::agent::{Agent, Key, Origin, Output, Turn, is_error};
use crate::supervisor::Supervisor;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_core::{Node, Protocol, ServiceList};
use core::any::{Any, TypeId};
use core::fmt;
use core::hash::{Hash, Hasher};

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
    /// behaviour only with the log's rules, so their outputs need no checksums.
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
    ///
    /// Once the change is applied, your next program can drop `Old`. But a server that was down
    /// during the change must first be started once with a program that has both types.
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

    /// Returns whether `A` implements this type, under whatever name it is registered.
    pub(crate) fn is<A: Agent>(&self) -> bool {
        (self.type_id)() == TypeId::of::<A>()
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
        let mut code = Some(code);
        let mut result = None;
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
            Origin::Agent(_, port) if turn.rules.reports_errors_to_agents() => {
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
