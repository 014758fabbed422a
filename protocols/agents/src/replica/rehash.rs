//! How a leader learns that the migration of a store's keys (`state/rehash.rs`) is over.
//!
//! It sends a [`Probe`] to the store's first bucket. Each leader that gets it strikes off its own buckets if they
//! are clean, and passes it to the next bucket on the list. An empty probe returns, and is proposed. Clean buckets
//! stay clean, so probes may be lost, repeated or answered by a deposed leader, and buckets may move meanwhile.

use super::{Here, Replica, Wishes};
use crate::format::Format;
use crate::keys::BUCKETS;
use crate::letter::{Entry, Letter, Party, Probe};
use crate::parcel::{Content, Parcel};
use crate::state::{Rehash, place};
use alloc::vec::Vec;

impl Replica {
    /// Called at each tick.
    pub(super) fn send_probe(&self, here: Here<'_>, wishes: &mut Wishes) {
        if self.state.rehash.is_migrating() && self.leads() && self.state.is_clean(here.scope) {
            let probe = Probe {
                from: here.scope.group.id,
                unchecked: (0..BUCKETS).collect(),
            };
            pass_on(here, probe, wishes);
        }
    }

    pub(super) fn handle_probe(&mut self, here: Here<'_>, mut probe: Probe, wishes: &mut Wishes) {
        let (state, scope) = (&self.state, here.scope);
        let (is_own, is_migrating) = (probe.from == scope.group.id, state.rehash.is_migrating());
        let Some(&next) = probe.unchecked.first() else {
            let entry = encode(probe);
            if is_own && is_migrating && self.proposals.has_room(&entry) {
                self.proposals.push(entry);
            }
            return;
        };
        // The others wait for the result of the first bucket's group, so that only one probe visits all groups.
        let is_redundant = next == 0 && is_migrating && !is_own;
        if is_redundant || !state.holds(scope, next) || !state.is_clean(scope) {
            return;
        }
        probe
            .unchecked
            .retain(|id| state.rehash != Rehash::Finished && !state.holds(scope, *id));
        pass_on(here, probe, wishes);
    }

    /// Returns whether to leave a letter with its sender, who repeats it, because of the migration.
    pub(super) fn defers(&self, here: Here<'_>, letter: &Letter<'_>) -> bool {
        let is_imminent = here.format >= Format::V1
            && self.state.rehash == Rehash::Verbatim
            && self.state.has_begun()
            && here.scope.agent.is_sharded_store();
        is_imminent || self.state.defers(here.scope, letter)
    }

    /// Returns whether a bucket must not acknowledge an agent's requests yet, because it may only have forwarded
    /// them. The agent's next ones would [overtake](crate::state::State::would_overtake) them.
    pub(super) fn is_forwarding(&self, here: Here<'_>, bucket: u16, sender: Party) -> bool {
        here.scope.agent.is_sharded_store()
            && sender.is_agent()
            && !here.scope.is_sibling(sender)
            && self
                .state
                .buckets
                .get(&bucket)
                .is_some_and(|bucket| bucket.mail_to_siblings(here.scope).next().is_some())
    }
}

fn pass_on(here: Here<'_>, probe: Probe, wishes: &mut Wishes) {
    let next = probe.unchecked.first();
    let to = next.map_or(Party::Group(probe.from), |id| {
        Party::Agent(place(here.scope, *id))
    });
    wishes.parcels.push(Parcel {
        to,
        content: Content::Letter(encode(probe)),
    });
}

fn encode(probe: Probe) -> Vec<u8> {
    let mut entry = Vec::new();
    Entry::Probe(probe).write(&mut entry);
    entry
}
