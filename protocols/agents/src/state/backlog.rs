//! Limits on a group's pending timers and on its unacknowledged messages and replies.
//!
//! An agent's outputs are never dropped. Instead, a full group accepts less and less new work. A
//! request of ten bytes can cause megabytes of output, so the limits are checked before each
//! message is handled (`mailbox.rs`). All replicas must decide alike, so the leader logs its
//! [`Bounds`], and the constants in this file may change only with the log's rules.
//!
//! [`Bounds`]: crate::bounds::Bounds

use crate::bounds::Backpressure;
use crate::message::{Endpoint, OutboxEntry};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

/// The bytes that a message or timer counts in addition to its payload.
const OVERHEAD: usize = 64;
/// The minimum size in bytes that a reply counts as, so that releases which word an error
/// differently still make the same flow-control decisions.
const MIN_REPLY: usize = 256;
/// The bounds of the outboxes and of the timers, as multiples of `Bounds::high_water`.
const MAX_OUTBOXES: usize = 64;
const MAX_TIMERS: usize = 128;

/// The sizes in bytes of a group's outboxes, timers and unacknowledged replies. They include
/// outputs that are held back until they are confirmed.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Backlog {
    /// The total size in bytes of unacknowledged messages to agents.
    pub(crate) outboxes: usize,
    pub(super) timers: usize,
    pub(super) replies: ReplySizes,
}

/// The total size in bytes of replies, counted per server so that one that is down or busy does not
/// hold up the others.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplySizes(BTreeMap<u32, usize>);

/// A server without an entry equals one with a size of 0.
impl PartialEq for ReplySizes {
    fn eq(&self, other: &Self) -> bool {
        let mut servers = self.0.keys().chain(other.0.keys());
        servers.all(|server| self.of(*server) == other.of(*server))
    }
}

impl ReplySizes {
    pub(super) fn of(&self, server: u32) -> usize {
        self.0.get(&server).copied().unwrap_or_default()
    }

    pub(super) fn add(&mut self, server: u32, reply: &[u8]) {
        *self.0.entry(server).or_default() += reply_size(reply);
    }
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
        } if !route.is_empty() => {
            // An entity appends its callback, with arguments, to the route.
            let callback = route
                .split_once('\t')
                .map_or(0, |(_, callback)| callback.len());
            body.len() + callback + OVERHEAD
        }
        OutboxEntry::Message { body: reply, .. }
        | OutboxEntry::Answer {
            text: Some(reply), ..
        } => reply_size(reply),
        OutboxEntry::Answer { text: None, .. }
        | OutboxEntry::OneWay { .. }
        | OutboxEntry::Full { .. } => MIN_REPLY,
    }
}
