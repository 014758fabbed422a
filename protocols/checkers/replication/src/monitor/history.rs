//! What the replicas of a group have promised, proposed, voted for and decided, and when.

use super::acceptor::Acceptor;
use super::facts::{Ballot, Proposal, Value};
use std::collections::BTreeMap;

/// Who did something, and when.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    /// An index into [`History::acceptors`].
    pub(super) acceptor: usize,
    pub(super) step: u64,
}

/// The first evidence that a value was proposed or decided.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    pub(super) value: Value,
    pub(super) by: Origin,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Slot {
    pub(super) proposals: Vec<(Ballot, Claim)>,
    /// The votes that a leader may know of: those that were sent, and its own durable ones.
    pub(super) votes: Vec<(Ballot, Origin)>,
    pub(super) decisions: Vec<Claim>,
}

impl Slot {
    pub(super) fn proposed_in(&self, ballot: Ballot) -> impl Iterator<Item = &Claim> {
        let proposals = self.proposals.iter();
        proposals.filter_map(move |(of, claim)| (*of == ballot).then_some(claim))
    }

    /// Returns the value that a ballot has proposed, if there is exactly one.
    pub(super) fn only_value(&self, ballot: Ballot) -> Option<&Value> {
        let mut proposals = self.proposed_in(ballot);
        let first = proposals.next()?;
        proposals.next().is_none().then_some(&first.value)
    }

    pub(super) fn add_vote(&mut self, ballot: Ballot, by: Origin) {
        if !self
            .votes
            .iter()
            .any(|(of, known)| *of == ballot && known.acceptor == by.acceptor)
        {
            self.votes.push((ballot, by));
        }
    }

    pub(super) fn add_decision(&mut self, value: Value, by: Origin) {
        if !self.decisions.iter().any(|known| known.value == value) {
            self.decisions.push(Claim { value, by });
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct History {
    pub(super) acceptors: Vec<Acceptor>,
    /// The promises that were sent.
    pub(super) promises: BTreeMap<Ballot, Vec<Origin>>,
    pub(super) slots: BTreeMap<u64, Slot>,
}

impl History {
    pub(super) fn slot(&mut self, slot: u64) -> &mut Slot {
        self.slots.entry(slot).or_default()
    }

    /// Returns the promises that a ballot's owner has made to itself.
    pub(super) fn own_promises(&self, ballot: Ballot) -> impl Iterator<Item = Origin> {
        self.acceptors
            .iter()
            .enumerate()
            .filter_map(move |(acceptor, state)| {
                let step = state.own_promise(ballot)?;
                Some(Origin { acceptor, step })
            })
    }

    /// Returns whether a ballot's owner picked it again after losing its state, which the owner
    /// cannot avoid. The rules for quorums must then keep the two uses apart.
    pub(super) fn is_ambiguous(&self, ballot: Ballot) -> bool {
        self.own_promises(ballot).count() > 1
    }

    /// Returns an earlier proposal with the same ballot and slot, but another value.
    pub(super) fn conflict(&self, proposal: &Proposal) -> Option<&Claim> {
        self.slots
            .get(&proposal.slot)?
            .proposed_in(proposal.ballot)
            .find(|known| !known.value.matches(&proposal.value))
            .filter(|_| !self.is_ambiguous(proposal.ballot))
    }
}
