//! The [`Turn`] in which an agent handles one message, and the outputs that it collects.

use super::address::{Address, BucketAddress};
use crate::epoch::first_id;
use crate::log_rules::LogRules;
use crate::settings::Target;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_machine::Duration;
use core::fmt;

/// The maximum size in bytes of a message, reply or timer payload that an agent sends.
pub const MAX_MESSAGE: usize = 1 << 20;

/// The context in which an agent handles one message. It provides the sender, the time and the
/// attributes, and collects the agent's replies, messages and timers. The server sends these
/// outputs only after the message is committed and, for a durable agent, on disk.
#[derive(Debug)]
pub struct Turn<'a> {
    /// The rules that are in force at this position of the log.
    pub(crate) rules: LogRules,
    /// The bucket that handles the message, and the epoch in which its state began. An agent starts
    /// a new epoch whenever it loses its state.
    pub(crate) address: BucketAddress,
    pub(crate) epoch: u64,
    pub(crate) index: u64,
    pub(crate) now: Duration,
    /// For a type with a quota, how many bytes of the shard's quota its other buckets use.
    pub(crate) used_by_others: usize,
    /// How many buckets the shard has, which share the time of one value of its log.
    pub(crate) buckets: usize,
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
pub(crate) enum Output {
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
    /// A [local read](crate::Agent::changes) is not in the log, and sees the id of the bucket's next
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
        first_id(self.epoch)
    }

    /// Returns the time since the agent was created, as recorded in its replicated log. This time
    /// never goes back, and pauses while the replicas have no quorum. So a lease measured by it
    /// never expires early, whatever the servers' wall clocks say.
    ///
    /// It keeps running through a failover. If all replicas crash, it resumes from the last time in
    /// the log, which a group writes at least every 5 s while a timer is pending. Besides the
    /// downtime, that delays a timer by at most 5 s, or by a second if it was due within 16 s.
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
    /// The `Duration` is that of the crate `chatroom-machine`, so add that to your dependencies.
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
