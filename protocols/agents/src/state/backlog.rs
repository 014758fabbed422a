//! The bounds on what a group keeps for later: timers, and messages that other agents have not taken yet.
//!
//! Nothing that an agent sent is dropped. Instead its leader takes less and less new work.

use super::State;
use crate::letter::Mail;

/// The memory of a message or timer besides its bytes.
const OVERHEAD: usize = 64;
/// The bounds of the outboxes and of the timers, as multiples of
/// [`Limits::high_water`](chatroom_core::Limits::high_water).
const MAX_OUTBOXES: usize = 64;
const MAX_TIMERS: usize = 128;

/// Sizes in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Backlog {
    pub(crate) outboxes: usize,
    pub(crate) timers: usize,
}

/// What a leader holds off. Each step includes the earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Backpressure {
    #[default]
    None,
    /// At a bound, requests of clients are refused.
    Clients,
    /// At twice the bound, messages of other agents stay in their outboxes.
    Agents,
    /// At four times the bound, the log's clock is paused, so that no timer fires.
    Timers,
}

impl Backlog {
    pub(crate) fn pressure(self, high_water: usize) -> Backpressure {
        match (self.outboxes / MAX_OUTBOXES).max(self.timers / MAX_TIMERS) / high_water.max(1) {
            0 => Backpressure::None,
            1 => Backpressure::Clients,
            2 | 3 => Backpressure::Agents,
            _ => Backpressure::Timers,
        }
    }
}

pub(super) const fn timer_size(message: &[u8]) -> usize {
    message.len() + OVERHEAD
}

/// Replies to clients don't count: their servers bound them, and one that is down must not block the rest.
pub(super) const fn mail_size(mail: &Mail) -> usize {
    match mail {
        Mail::Message(.., body) => body.len() + OVERHEAD,
        Mail::Answer(..) | Mail::OneWay { .. } => 0,
    }
}

impl State {
    /// Called when whole buckets came or went.
    pub(super) fn recount_backlog(&mut self) {
        let streams = self
            .buckets
            .values()
            .flat_map(|bucket| bucket.outbox.values());
        self.backlog = Backlog {
            outboxes: streams
                .flat_map(|stream| &stream.waiting)
                .map(mail_size)
                .sum(),
            timers: self
                .timers
                .values()
                .map(|(_, message)| timer_size(message))
                .sum(),
        };
    }
}
