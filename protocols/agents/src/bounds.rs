//! A group's limits on pending timers and on unacknowledged messages and replies, and the work that
//! it holds off as it exceeds them. `state/backlog.rs` measures a group against these limits.

use crate::codec::{Read, Write};
use alloc::vec::Vec;
use chatroom_machine::Duration;

/// The limits of a group, which follow from the options of its leader's server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bounds {
    /// The leader's [`Limits::high_water`](chatroom_core::Limits::high_water) in bytes, of which
    /// the limits on outboxes and timers are multiples.
    pub(crate) high_water: usize,
    /// How many bytes of replies to one server may be unacknowledged, and how many the entries of
    /// one log slot may cause.
    pub(crate) replies: usize,
    /// How long a server whose disk is not slow waits for the reply to a client's request.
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

/// Which work a group holds off because its outboxes or timers are full. Each level includes the
/// earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Backpressure {
    #[default]
    None,
    /// When the outboxes or timers reach their limit, clients' requests are refused.
    Clients,
    /// At twice the limit, messages of other agents wait.
    Agents,
    /// At four times the limit, no timer fires, and the log's clock is paused.
    Timers,
}
