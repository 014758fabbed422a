//! Loses, duplicates and reorders messages, for protocols that claim to tolerate it.

use super::{Commands, PlanBuilder, Profile};
use crate::names::Host;
use crate::plan::{Change, Direction, MessageFault};
use crate::random::Choice;

impl<C: Commands> PlanBuilder<'_, C> {
    /// Scatters faults of messages over some plans with network faults. Returns whether it did.
    pub(super) fn add_message_faults(&mut self, profile: Profile) -> bool {
        let choice = self.choice.on("messages");
        let hosts = u64::from(self.plan.hosts);
        let is_wanted = self.faults.unreliable_messages
            && matches!(profile, Profile::Chaos | Profile::Swarm)
            && hosts > 1
            && choice.chance(500);
        // A small run aims them at its messages.
        if !is_wanted || self.is_small {
            return is_wanted;
        }
        for choice in (0..4 << choice.on("count").below(6)).map(|index| choice.at(index)) {
            let from = self.any_host(choice);
            let to = (u64::from(from.0) + choice.on("to").between(1, hosts - 1)) % hosts;
            let at = self.moment(choice.on("at"));
            self.push(at, message_fault(from, Host(to as u16), choice));
        }
        true
    }
}

/// Draws a fault of the next message. Most affect only its neighbours, but some outlast an election.
pub(super) fn message_fault(from: Host, to: Host, choice: Choice) -> Change {
    let number = choice.on("number").below(2 << choice.on("scale").below(6)) as u16;
    let fault = match choice.on("fate").below(3) {
        0 => MessageFault::Lose(number / 4),
        1 => MessageFault::Duplicate(number),
        _ => MessageFault::Delay(number + 1),
    };
    let both = false;
    Change::Message(Direction { from, to, both }, fault)
}
