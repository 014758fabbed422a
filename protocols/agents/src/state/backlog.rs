//! The bounds on what a group keeps for later: timers, and messages and replies that nobody has acknowledged.
//!
//! Nothing that an agent sent is dropped. Instead the group takes less and less new work. A request of ten bytes
//! can cause megabytes, so the bounds are checked before every turn (`mailbox.rs`). That makes them part of the
//! replicated state: leaders log their [`Bounds`], and the sizes in this file change only with the format.

use super::{Bucket, State};
use crate::codec::{Read, Write};
use crate::message::{Endpoint, OutboxEntry};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::Duration;

/// The memory of a message or timer besides its bytes.
const OVERHEAD: usize = 64;
/// What a shorter reply counts as, so that the wording of a built-in type's errors decides nothing.
const MIN_REPLY: usize = 256;
/// The bounds of the outboxes and of the timers, as multiples of [`Bounds::high_water`].
const MAX_OUTBOXES: usize = 64;
const MAX_TIMERS: usize = 128;

/// The limits of a group, which follow from the options of its leader's server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bounds {
    /// See [`Limits::high_water`](chatroom_core::Limits::high_water).
    pub(crate) high_water: usize,
    /// How many bytes of replies to one server may be unacknowledged, and how many one value may cause.
    pub(crate) replies: usize,
    /// How long a server waits at most for the reply to a client's request.
    pub(crate) request_timeout: Duration,
}

impl Bounds {
    pub(crate) fn write(self, out: &mut Vec<u8>) {
        out.number(self.high_water as u64);
        out.number(self.replies as u64);
        out.number(self.request_timeout.as_micros());
    }

    pub(crate) fn read(from: &mut &[u8]) -> Option<Self> {
        Some(Self {
            high_water: from.small()?,
            replies: from.small()?,
            request_timeout: Duration::from_micros(from.number()?),
        })
    }
}

/// Sizes in bytes. They include outputs that are held back until they are confirmed.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// Of the messages to agents.
    outboxes: usize,
    pub(super) timers: usize,
    pub(super) replies: ReplySizes,
}

/// The bytes of replies to each server's clients. A server that is down or busy must not hold up the others.
#[derive(Debug, Default)]
pub(crate) struct ReplySizes(BTreeMap<u32, usize>);

impl ReplySizes {
    pub(super) fn of(&self, server: u32) -> usize {
        self.0.get(&server).copied().unwrap_or_default()
    }

    pub(super) fn add(&mut self, server: u32, reply: &[u8]) {
        *self.0.entry(server).or_default() += reply_size(reply);
    }
}

/// What a group holds off. Each step includes the earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Backpressure {
    #[default]
    None,
    /// At a bound, requests of clients are refused.
    Clients,
    /// At twice the bound, messages of other agents wait.
    Agents,
    /// At four times the bound, no timer fires, and the log's clock is paused.
    Timers,
}

impl Backlog {
    pub(crate) fn pressure(&self, high_water: usize) -> Backpressure {
        let load = (self.outboxes / MAX_OUTBOXES).max(self.timers / MAX_TIMERS);
        if load < high_water {
            Backpressure::None
        } else if load / 2 < high_water {
            Backpressure::Clients
        } else if load / 4 < high_water {
            Backpressure::Agents
        } else {
            Backpressure::Timers
        }
    }

    pub(crate) fn describe(&self) -> String {
        let Self {
            outboxes, timers, ..
        } = self;
        format!(
            "{outboxes} bytes of its messages wait for other agents, and it has {timers} bytes of timers"
        )
    }

    /// Returns the error for a request that the agent named `agent` has no room for.
    pub(crate) fn refusal(&self, agent: &str) -> String {
        format!("{agent} is full: {}", self.describe())
    }

    pub(super) fn add(&mut self, to: Endpoint, outgoing: &OutboxEntry) {
        *self.size_of(to) += entry_size(outgoing);
    }

    pub(super) fn remove(&mut self, to: Endpoint, outgoing: &OutboxEntry) {
        *self.size_of(to) -= entry_size(outgoing);
    }

    fn size_of(&mut self, receiver: Endpoint) -> &mut usize {
        match receiver {
            Endpoint::Server(server) => self.replies.0.entry(server).or_default(),
            Endpoint::Agent(_) | Endpoint::Group(_) => &mut self.outboxes,
        }
    }
}

pub(super) const fn timer_size(message: &[u8]) -> usize {
    message.len() + OVERHEAD
}

fn reply_size(reply: &[u8]) -> usize {
    MIN_REPLY.max(reply.len())
}

fn entry_size(outgoing: &OutboxEntry) -> usize {
    match outgoing {
        OutboxEntry::Message {
            reply_port: route,
            body,
            ..
        } if !route.is_empty() => body.len() + OVERHEAD,
        OutboxEntry::Message { body: reply, .. }
        | OutboxEntry::Answer {
            text: Some(reply), ..
        } => reply_size(reply),
        OutboxEntry::Answer { text: None, .. }
        | OutboxEntry::OneWay { .. }
        | OutboxEntry::Full { .. } => MIN_REPLY,
    }
}

impl Bucket {
    /// Returns everything in its outbox, each entry after its receiver.
    pub(super) fn outbox_entries(&self) -> impl Iterator<Item = (Endpoint, &OutboxEntry)> {
        let streams = self.outbox.iter();
        streams.flat_map(|(to, stream)| stream.waiting.iter().map(|outgoing| (*to, outgoing)))
    }
}

impl State {
    /// Called for a state that was read from a snapshot.
    pub(super) fn count_backlog(&mut self) {
        let held = self
            .audit
            .unconfirmed
            .iter()
            .flat_map(|batch| &batch.outgoing);
        let sent = self.buckets.values().flat_map(Bucket::outbox_entries);
        for (to, outgoing) in sent.chain(held.map(|(_, to, outgoing)| (*to, outgoing))) {
            self.backlog.add(to, outgoing);
        }
        self.backlog.timers = self
            .timers
            .values()
            .map(|(_, message)| timer_size(message))
            .sum();
    }
}
