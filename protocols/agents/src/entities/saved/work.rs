//! What a saved entity has still to do, as plain values. Times are in milliseconds, and dates in
//! milliseconds since 1970.

use alloc::string::String;
use alloc::vec::Vec;
use chatroom_entity_protocol::dates::Schedule;
use chatroom_entity_protocol::job::Policy;
use chatroom_entity_protocol::reply::Status;
use chatroom_entity_protocol::{Invocation, Lineage, Origin};

/// The pending work of an entity. Each piece is listed once in the whole backup: a send that has
/// left is a call of its receiver, and a reply that has left is a callback in its receiver's mailbox.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Work<'a> {
    /// Whether attempts at the first call have failed.
    pub status: Status,
    /// Why the last of them has failed.
    pub reason: String,
    /// The mailbox, oldest first.
    pub calls: Vec<Call<'a>>,
    /// The timers that will fire, by name. A schedule is here even while a call of it waits.
    pub timers: Vec<Timer<'a>>,
    /// The sends whose delay has not ended, oldest first.
    pub sends: Vec<DelayedSend<'a>>,
    /// The background tasks that it has started, oldest first.
    pub jobs: Vec<Job<'a>>,
    /// The messages whose fate no entity of the backup decides.
    pub asks: Vec<Ask<'a>>,
    /// The calls whose reply it has left to a later call.
    pub deferred: Vec<Deferred<'a>>,
    /// The type and key of each entity that has a call, in its mailbox or deferred, for whose
    /// result this one waits. That call has the callback.
    pub awaits: Vec<(&'a str, &'a str)>,
}

impl Work<'_> {
    /// Returns how many pieces of work these are. A call that it awaits counts for its receiver.
    #[must_use]
    pub const fn count(&self) -> usize {
        let messages = self.calls.len() + self.sends.len() + self.asks.len();
        messages + self.timers.len() + self.jobs.len() + self.deferred.len()
    }

    /// Returns whether the entity is at rest.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.calls.is_empty()
            && self.timers.is_empty()
            && self.sends.is_empty()
            && self.jobs.is_empty()
            && self.asks.is_empty()
            && self.deferred.is_empty()
            && self.awaits.is_empty()
    }
}

/// A call in a mailbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Call<'a> {
    /// Its id, under which a state may expect it.
    pub id: &'a str,
    /// The log time at which it came.
    pub time: u64,
    /// A client, an entity, a timer that has fired, or a callback with its result.
    pub origin: Origin<'a>,
    /// The name by which its timer or its callback can still be cancelled, or empty.
    pub name: &'a str,
    /// The date at which its timer was due.
    pub date: Option<u64>,
    /// The handler.
    pub invocation: Invocation<'a>,
    /// What it has inherited.
    pub lineage: Lineage<'a>,
    /// Who gets its result.
    pub waiter: Waiter<'a>,
}

/// Who gets the result of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Waiter<'a> {
    /// The sender has not asked for it, or has given it up.
    Nobody,
    /// A client, or an agent that is no entity.
    Client,
    /// An entity.
    Entity {
        /// Its type.
        kind: &'a str,
        /// Its key.
        key: &'a str,
        /// The route by which it has sent the call.
        route: &'a str,
        /// What it does with the result.
        callback: Callback<'a>,
    },
}

/// A handler that waits for the reply to a message which has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Callback<'a> {
    /// The handler, with the context as its arguments.
    pub invocation: Invocation<'a>,
    /// The name by which it can be cancelled, or empty.
    pub name: &'a str,
    /// The time after which it gets `timeout`.
    pub timeout: Option<u64>,
    /// What it inherits.
    pub lineage: Lineage<'a>,
}

/// A timer that will fire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Timer<'a> {
    /// Its name.
    pub name: &'a str,
    /// Whether it is a schedule whose name the application has not chosen.
    pub is_unnamed: bool,
    /// When it fires.
    pub due: Due<'a>,
    /// The handler.
    pub invocation: Invocation<'a>,
    /// What its call inherits.
    pub lineage: Lineage<'a>,
}

/// When a timer fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Due<'a> {
    /// After the rest of its delay.
    After(u64),
    /// At a date.
    At(u64),
    /// At each date of a schedule. The next one is given if it is known.
    Every(Schedule<'a>, Option<u64>),
}

/// A send that has not left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DelayedSend<'a> {
    /// The name by which it can be cancelled, or empty.
    pub name: &'a str,
    /// The rest of its delay.
    pub delay: u64,
    /// The time from then on after which its callback gets `timeout`.
    pub timeout: Option<u64>,
    /// Normally the receiver's type.
    pub route: &'a str,
    /// The receiver's key.
    pub key: &'a str,
    /// The receiver's handler.
    pub invocation: Invocation<'a>,
    /// The sender's handler that gets the result.
    pub callback: Option<Invocation<'a>>,
    /// What it has inherited.
    pub lineage: Lineage<'a>,
}

/// A background task without a result. One that was cancelled, or that its type has lost, is a
/// callback in its owner's mailbox instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Job<'a> {
    /// Its id, which outside services may know as an idempotency key.
    pub id: &'a str,
    /// The name by which it can be cancelled, or empty.
    pub name: &'a str,
    /// The rest of its delay, or of the pause after an attempt.
    pub delay: u64,
    /// How it is run.
    pub policy: Policy,
    /// How many of its attempts have failed. One that was running does not count.
    pub failures: u64,
    /// Whether its last attempt was postponed, as when no worker has its function.
    pub is_stuck: bool,
    /// Its function, with the arguments.
    pub invocation: Invocation<'a>,
    /// The owner's handler that gets the result.
    pub callback: Option<Invocation<'a>>,
    /// What it has inherited.
    pub lineage: Lineage<'a>,
}

/// A message to an agent that is no entity, or to a type that has lost it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Ask<'a> {
    /// The route to the receiver.
    pub route: &'a str,
    /// `None` if it has arrived, so that only the callback is left.
    pub message: Option<&'a str>,
    /// What gets the reply.
    pub callback: Option<Callback<'a>>,
}

/// A call that has run, and has no reply yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deferred<'a> {
    /// The id with which the entity will reply.
    pub id: &'a str,
    /// Who gets the reply.
    pub waiter: Waiter<'a>,
}
