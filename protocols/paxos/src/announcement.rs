//! Batches the leader's `Decide` messages when no follower is waiting for them. Each announces that
//! a slot is decided.
//!
//! If a client of the leader sends one command at a time, announcing each decision at once would
//! wake every follower, or delay its handling of the next proposal. So the leader buffers a few
//! announcements, and flushes them before it sends any message other than a proposal. To followers
//! this looks like ordinary pipelining.

use crate::message::{Message, PaxosMessage};
use crate::rules::Rules;
use crate::{Cx, Paxos};
use chatroom_consensus::Ballot;
use chatroom_machine::{Duration, Instant};
use chatroom_store::replica::state_machine::StateMachine;
use core::ops::Range;

/// The maximum delay of an announcement. Only a decision that follows the previous one within this
/// time is delayed, so an isolated command is announced at once.
const MAX_DELAY: Duration = Duration::from_millis(4);
/// The maximum number of buffered announcements. If the leader dies, its successor must propose
/// these slots again.
const MAX_BUFFERED: u64 = 16;

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Announcements {
    /// A decision before this time follows the previous one closely enough to be buffered.
    until: Instant,
    /// The slots whose announcements are buffered. They were decided with `ballot`, and must be
    /// announced by `due`.
    buffered: Range<u64>,
    ballot: Ballot,
    due: Instant,
}

impl Announcements {
    pub(crate) fn due(&self) -> Option<Instant> {
        (!self.buffered.is_empty()).then_some(self.due)
    }

    /// Broadcasts all buffered announcements.
    pub(crate) fn flush(&mut self, cx: &mut Cx<'_>) {
        for slot in &mut self.buffered {
            cx.broadcast(&Message::Paxos(PaxosMessage::Decide(self.ballot, slot)).encode());
        }
    }

    /// Flushes the buffered announcements unless `message` is a proposal. Must be called before any
    /// message is sent to a peer.
    pub(crate) fn flush_before(&mut self, cx: &mut Cx<'_>, message: &Message<'_>) {
        if !matches!(message, Message::Paxos(PaxosMessage::P2a(..))) {
            self.flush(cx);
        }
    }

    fn buffer(&mut self, cx: &mut Cx<'_>, ballot: Ballot, slot: u64) {
        let is_next = (ballot, slot) == (self.ballot, self.buffered.end);
        if !is_next || !(1..MAX_BUFFERED).contains(&(slot - self.buffered.start)) {
            self.flush(cx);
            self.buffered.start = slot;
            self.ballot = ballot;
            self.due = cx.now() + MAX_DELAY;
        }
        self.buffered.end = slot + 1;
    }
}

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    /// Buffers an outgoing broadcast if it is a `Decide` that may be delayed. Returns `true` if the
    /// message was buffered, in which case the caller must not send it.
    pub(crate) fn buffer_announcement(&mut self, cx: &mut Cx<'_>, message: &PaxosMessage) -> bool {
        let (&PaxosMessage::Decide(ballot, slot), true) = (message, S::REPLIES_FIRST) else {
            return false;
        };
        let follows =
            cx.now() < core::mem::replace(&mut self.announcements.until, cx.now() + MAX_DELAY);
        let is_own = self.value_of(slot).is_some_and(|value| {
            let mut commands = value.commands();
            commands.next().is_some_and(|entry| entry.server == self.id)
                && commands.next().is_none()
        });
        if follows && is_own {
            self.announcements.buffer(cx, ballot, slot);
        }
        follows && is_own
    }
}
