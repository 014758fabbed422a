//! The rules that depend on a slot's members.
//!
//! The members follow from earlier decisions, which a leader may act on before it announces them.
//! So these rules run over the finished history, and count only what preceded each action.

use super::facts::{Ballot, Config, Value};
use super::history::{Claim, History, Origin, Slot};
use super::{DECISION, PROPOSAL, violated};
use chatroom_machine::Instant;
use chatroom_paxos::Members;
use chatroom_sim::observer::Violation;
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::waiver::Cause;
use std::collections::BTreeSet;

pub(super) const CHECKED_PROPOSAL: &str = "monitored a proposal";
pub(super) const CHECKED_DECISION: &str = "monitored a decision";
const UNSEEN_DECISION: Cause = Cause::new("an unobserved decision may have changed the members");

/// A membership change takes effect this many slots after its own. This is part of the log's format.
const CHANGE_DELAY: u64 = 32;

/// Checks every proposal and decision whose members are known.
pub(super) fn check(
    history: &History,
    config: &Config,
    end: Instant,
    sometimes: &mut Sometimes,
) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut previous = &config.initial_members;
    let mut latest = previous;
    let mut since = 0;
    let mut undecided = config.first_slot;
    for (&number, slot) in &history.slots {
        if number >= undecided + CHANGE_DELAY {
            for property in [PROPOSAL, DECISION] {
                sometimes.excuse(property, UNSEEN_DECISION, end);
            }
            break;
        }
        let members = if number < since { previous } else { latest };
        let instance = Instance {
            history,
            config,
            members,
            number,
            slot,
        };
        for (ballot, proposal) in &slot.proposals {
            violations.extend(instance.check_proposal(*ballot, proposal).err());
        }
        for decision in &slot.decisions {
            violations.extend(instance.check_decision(decision).err());
        }
        sometimes.add(CHECKED_PROPOSAL, slot.proposals.len() as u64);
        sometimes.add(CHECKED_DECISION, slot.decisions.len() as u64);
        if number == undecided
            && let Some(value) = instance.chosen()
        {
            undecided += 1;
            // A change applies only if the members that it replaces are the latest, and in force.
            if let Value::Members(change) = value
                && change.after == since
                && number >= since
            {
                previous = std::mem::replace(&mut latest, &change.members);
                since = number + CHANGE_DELAY;
            }
        }
    }
    violations
}

/// The instance of Paxos that decides one slot.
struct Instance<'a> {
    history: &'a History,
    config: &'a Config,
    members: &'a Members,
    number: u64,
    slot: &'a Slot,
}

impl<'a> Instance<'a> {
    /// Returns whether an answer comes from the replica `id`, with the disk that the members name.
    fn is_from(&self, answer: &Origin, id: u32) -> bool {
        let acceptor = &self.history.acceptors[answer.acceptor];
        let is_registered = |disk| {
            self.members
                .disk(id)
                .is_none_or(|known| known == 0 || known == disk)
        };
        acceptor.replica.id == id && acceptor.disk.is_none_or(is_registered)
    }

    fn is_quorum(&self, ballot: Ballot, answers: &[Origin]) -> bool {
        let has_answered = |id: &u32| answers.iter().any(|answer| self.is_from(answer, *id));
        if self.config.chains.is_empty() {
            return self.members.ids().filter(has_answered).count()
                > self.members.ids().count() / 2;
        }
        let mut chains = self.config.chains.iter();
        chains.any(|chain| chain.first() == Some(&ballot.owner) && chain.iter().all(has_answered))
    }

    /// Returns the votes in a ballot up to a step.
    fn votes(&self, ballot: Ballot, step: u64) -> Vec<Origin> {
        let votes = self.slot.votes.iter().filter(|(of, _)| *of == ballot);
        let mut votes: Vec<_> = votes.map(|(_, vote)| *vote).collect();
        if !self.config.is_durable {
            // Without a disk, the leader's own vote leaves no trace.
            votes.extend(self.history.own_promises(ballot));
        }
        votes.retain(|vote| vote.step <= step);
        votes
    }

    /// Returns the slot's value, if a replica has announced it or the votes prove it.
    fn chosen(&self) -> Option<&'a Value> {
        if let Some(decision) = self.slot.decisions.first() {
            return Some(&decision.value);
        }
        let (_, proposal) = self.slot.proposals.iter().find(|(ballot, _)| {
            self.config.is_durable
                && !self.history.is_ambiguous(*ballot)
                && self.is_quorum(*ballot, &self.votes(*ballot, u64::MAX))
        })?;
        Some(&proposal.value)
    }

    /// Returns the ballots that have proposed a value.
    fn ballots_with(&self, value: &Value) -> impl Iterator<Item = Ballot> {
        let ballots = self.slot.proposals.iter().map(|(ballot, _)| *ballot);
        ballots.filter(move |ballot| {
            let mut proposals = self.slot.proposed_in(*ballot);
            self.history.is_ambiguous(*ballot) || proposals.all(|known| known.value.matches(value))
        })
    }

    fn check_proposal(&self, ballot: Ballot, proposal: &Claim) -> Result<(), Violation> {
        let Claim { value, by } = proposal;
        let number = self.number;
        let sent = self.history.promises.get(&ballot).into_iter().flatten();
        let mut promises: Vec<_> = sent
            .copied()
            .chain(self.history.own_promises(ballot))
            .collect();
        promises.retain(|promise| promise.step <= by.step);
        let action = || format!("the leader of ballot {ballot} proposed {value} for slot {number}");
        if !self.is_quorum(ballot, &promises) {
            let text = format!(
                "{} with promises from {}",
                action(),
                self.shortfall(&promises)
            );
            return violated(
                PROPOSAL,
                promises.iter().chain([by]).map(|each| each.step),
                text,
            );
        }
        // The leader may have used any quorum of these promises. The value is safe if, in one of
        // them, nobody has voted since the value was last proposed.
        let adopted = self
            .ballots_with(value)
            .filter(|earlier| *earlier < ballot)
            .max();
        let adopted = adopted.max(self.unobserved_vote(ballot));
        let mut ignored = None;
        promises.retain(|promise| {
            let acceptor = &self.history.acceptors[promise.acceptor];
            let vote = acceptor
                .vote_below(number, ballot)
                .filter(|(voted, _)| Some(*voted) > adopted);
            ignored = ignored.max(vote.map(|vote| (vote, acceptor.host, promise.step)));
            vote.is_none()
        });
        let Some(((voted, voted_at), host, promised_at)) = ignored else {
            return Ok(());
        };
        if self.is_quorum(ballot, &promises) {
            return Ok(());
        }
        let text = format!(
            "{}, but the highest vote among its promises was for another value, by server {host} in ballot {voted}",
            action()
        );
        violated(PROPOSAL, [voted_at, promised_at, by.step], text)
    }

    /// Returns the highest ballot below `ballot` in which a leader without a disk may have voted for
    /// a proposal that it never got to send.
    fn unobserved_vote(&self, ballot: Ballot) -> Option<Ballot> {
        if self.config.is_durable {
            return None;
        }
        let mut earlier = self
            .history
            .promises
            .range(..ballot)
            .map(|(earlier, _)| *earlier);
        earlier.rfind(|earlier| self.slot.proposed_in(*earlier).next().is_none())
    }

    fn check_decision(&self, decision: &Claim) -> Result<(), Violation> {
        let Claim { value, by } = decision;
        // A sole member without a disk needs neither a message nor a record to decide.
        if !self.config.is_durable && self.members.ids().count() == 1 {
            return Ok(());
        }
        let mut most = Vec::new();
        for ballot in self.ballots_with(value) {
            let votes = self.votes(ballot, by.step);
            if self.is_quorum(ballot, &votes) {
                return Ok(());
            }
            most = std::cmp::max_by_key(most, votes, Vec::len);
        }
        let host = self.history.acceptors[by.acceptor].host;
        let text = format!(
            "server {host} decided {value} for slot {} with votes from {}",
            self.number,
            self.shortfall(&most)
        );
        violated(
            DECISION,
            most.iter().chain([by]).map(|each| each.step),
            text,
        )
    }

    /// Describes answers that are not a quorum.
    fn shortfall(&self, answers: &[Origin]) -> String {
        let acceptors = answers
            .iter()
            .map(|answer| &self.history.acceptors[answer.acceptor]);
        let hosts: BTreeSet<_> = acceptors.map(|acceptor| acceptor.host.0).collect();
        if !self.config.chains.is_empty() {
            return format!("the servers {hosts:?}, which are not a whole chain");
        }
        let members = self.members.ids();
        let valid = members.filter(|id| answers.iter().any(|answer| self.is_from(answer, *id)));
        format!(
            "the servers {hosts:?}, which hold only {} of the {} votes of that slot's members",
            valid.count(),
            self.members.ids().count()
        )
    }
}
