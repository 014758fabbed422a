//! When a leader announces a decision for which no peer waits.
//!
//! If a client of the leader sends one command after the other, each announcement would wake all peers just
//! before the next proposal does. So it waits for the next message to any peer. Peers see the same messages in
//! the same order, as over a slower link.

use crate::message::{Message, PaxosMessage};
use crate::rules::Rules;
use crate::state_machine::StateMachine;
use crate::{Cx, Paxos};
use chatroom_machine::{Duration, Instant};

/// How long an announcement waits at most, and how soon its decision must have followed another one: a single
/// command is announced at once.
const HOLD: Duration = Duration::from_millis(4);

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Announcement {
    /// Until when another decision counts as following the last one.
    until: Instant,
    held: Option<PaxosMessage>,
}

impl Announcement {
    pub(crate) fn due(&self) -> Option<Instant> {
        self.held.as_ref().map(|_| self.until)
    }

    /// Sends what has waited. Must be called before any other message is sent.
    pub(crate) fn release(&mut self, cx: &mut Cx<'_>) {
        if let Some(message) = self.held.take() {
            cx.broadcast(&Message::Paxos(message).encode());
        }
    }
}

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    /// Keeps a message for all peers if it is an announcement that may wait, and returns whether it is.
    pub(crate) fn holds(&mut self, cx: &mut Cx<'_>, message: &PaxosMessage) -> bool {
        let (PaxosMessage::Decide(_, slot), true) = (message, S::REPLIES_FIRST) else {
            return false;
        };
        self.announcement.release(cx);
        let follows = cx.now() < core::mem::replace(&mut self.announcement.until, cx.now() + HOLD);
        let is_own = self.value_of(*slot).is_some_and(|value| {
            let mut commands = value.commands();
            commands.next().is_some_and(|it| it.server == self.id) && commands.next().is_none()
        });
        self.announcement.held = (follows && is_own).then(|| message.clone());
        follows && is_own
    }
}
