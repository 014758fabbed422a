//! When a leader announces decisions for which no peer waits.
//!
//! If a client of the leader sends one command after the other, each announcement would wake all peers, or keep
//! them from the next proposal. So a few are sent together, at the latest before any other message than a
//! proposal. To peers they look like the decisions of slots that were open at the same time.

use crate::message::{Message, PaxosMessage};
use crate::rules::Rules;
use crate::state_machine::StateMachine;
use crate::{Cx, Paxos};
use chatroom_consensus::Ballot;
use chatroom_machine::{Duration, Instant};
use core::ops::Range;

/// How long an announcement waits at most, and how soon its decision must have followed another one: a single
/// command is announced at once.
const HOLD: Duration = Duration::from_millis(4);
/// So many wait at most. A successor must propose them again if the leader dies.
const MAX_HELD: u64 = 16;

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Announcements {
    /// Until when another decision counts as following the last one.
    until: Instant,
    /// The slots whose announcements wait, their ballot, and when the first has waited long enough.
    held: Range<u64>,
    ballot: Ballot,
    due: Instant,
}

impl Announcements {
    pub(crate) fn due(&self) -> Option<Instant> {
        (!self.held.is_empty()).then_some(self.due)
    }

    /// Sends what has waited.
    pub(crate) fn release(&mut self, cx: &mut Cx<'_>) {
        for slot in &mut self.held {
            cx.broadcast(&Message::Paxos(PaxosMessage::Decide(self.ballot, slot)).encode());
        }
    }

    /// Must be called before a message is sent to a peer.
    pub(crate) fn precede(&mut self, cx: &mut Cx<'_>, message: &Message<'_>) {
        if !matches!(message, Message::Paxos(PaxosMessage::P2a(..))) {
            self.release(cx);
        }
    }

    fn hold(&mut self, cx: &mut Cx<'_>, ballot: Ballot, slot: u64) {
        let is_next = (ballot, slot) == (self.ballot, self.held.end);
        if !is_next || !(1..MAX_HELD).contains(&(slot - self.held.start)) {
            self.release(cx);
            (self.held.start, self.ballot, self.due) = (slot, ballot, cx.now() + HOLD);
        }
        self.held.end = slot + 1;
    }
}

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    /// Keeps a message for all peers if it is an announcement that may wait, and returns whether it is.
    pub(crate) fn holds(&mut self, cx: &mut Cx<'_>, message: &PaxosMessage) -> bool {
        let (&PaxosMessage::Decide(ballot, slot), true) = (message, S::REPLIES_FIRST) else {
            return false;
        };
        let follows = cx.now() < core::mem::replace(&mut self.announcements.until, cx.now() + HOLD);
        let is_own = self.value_of(slot).is_some_and(|value| {
            let mut commands = value.commands();
            commands.next().is_some_and(|it| it.server == self.id) && commands.next().is_none()
        });
        if follows && is_own {
            self.announcements.hold(cx, ballot, slot);
        }
        follows && is_own
    }
}
