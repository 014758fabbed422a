//! The state of a session's connection to one server.

use chatroom_entity_protocol::Cancel;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Down,
    Dialled,
    /// No request is sent yet, since a server without entities would pass it to an agent.
    Greeting,
    Up,
    /// The session's owner has yet to close the connection.
    Failed,
}

#[derive(Debug, Default)]
pub(super) struct Link {
    pub(super) phase: Phase,
    /// The end of the pause after a failure.
    pub(super) dial_at: Option<Instant>,
    /// The tags of the open requests to send now, and of those to send at `retry_at`.
    pub(super) ready: BTreeSet<u64>,
    pub(super) delayed: BTreeSet<u64>,
    pub(super) retry_at: Option<Instant>,
    /// The session's own requests to send: at most a `cancel` for each reply that is owed, and a
    /// health check.
    pub(super) control: Vec<String>,
    /// The beginning of a frame.
    pub(super) input: Vec<u8>,
    /// The number of replies that the server owes, including those to abandoned requests.
    pub(super) owed: usize,
    /// When to ping the server, if it owes a reply by then.
    pub(super) ping_at: Option<Instant>,
    /// When the ping or greeting was sent that the server has not reacted to.
    pub(super) probed: Option<Instant>,
    /// The time in the last `Step::Wait`.
    pub(super) wakes_at: Option<Instant>,
}

impl Link {
    pub(super) const fn is_down(&self) -> bool {
        matches!(self.phase, Phase::Down | Phase::Failed)
    }

    pub(super) fn has_output(&self) -> bool {
        !self.ready.is_empty() || !self.control.is_empty()
    }

    /// Keeps a call from being sent, or else tells the server, which alone knows if it is a query.
    pub(super) fn cancel(&mut self, tag: u64, is_sent: bool) {
        self.ready.remove(&tag);
        self.delayed.remove(&tag);
        if is_sent {
            self.control
                .push(Cancel::new("0", &tag.to_string()).to_string());
        }
    }

    pub(super) fn next_timer(&self, io_timeout: Duration) -> Option<Instant> {
        if self.is_down() {
            return self.dial_at.filter(|_| self.has_output());
        }
        let silence = self.probed.map(|since| since + io_timeout);
        let timers = [silence, self.ping_at, self.retry_at];
        timers.into_iter().flatten().min()
    }

    pub(super) fn wants_poll(&self, io_timeout: Duration) -> bool {
        let has_work = match self.phase {
            Phase::Down => self.has_output() && self.dial_at.is_none(),
            Phase::Dialled | Phase::Greeting => false,
            Phase::Up => self.has_output(),
            Phase::Failed => true,
        };
        let is_earlier = |due| self.wakes_at.is_none_or(|wakes_at| due < wakes_at);
        has_work || self.next_timer(io_timeout).is_some_and(is_earlier)
    }
}
