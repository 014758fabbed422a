//! Builds the history of one replica group, and checks the rules that need no membership.

use super::PROPERTIES;
use super::acceptor::{Acceptor, Request};
use super::facts::{Ballot, Config, Fact, Message, Proposal, Record, Replica};
use super::history::{Claim, History, Origin};
use super::{BALLOT, REPORT, earliest, quorums, violated};
use crate::causes::STATE_LOST;
use chatroom_machine::Instant;
use chatroom_sim::names::{Host, Incarnation};
use chatroom_sim::observer::Violation;
use chatroom_sim::sometimes::Sometimes;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug)]
pub(super) struct Group {
    is_durable: bool,
    /// The initial members that have never lost their state. Without any, the group may start a
    /// second log, so monitoring ends.
    founders: BTreeSet<u32>,
    history: History,
    requests: BTreeMap<Ballot, Request>,
    violation: Option<Violation>,
    sometimes: Sometimes,
}

impl Group {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            is_durable: config.is_durable,
            founders: config.initial_members.ids().collect(),
            history: History::default(),
            requests: BTreeMap::new(),
            violation: None,
            sometimes: Sometimes::new(),
        }
    }

    pub(super) fn exit(&mut self, host: Host) {
        if !self.is_durable {
            return self.lose_state(host);
        }
        let acceptors = self.history.acceptors.iter_mut();
        acceptors
            .filter(|acceptor| acceptor.host == host)
            .for_each(Acceptor::exit);
    }

    pub(super) fn lose_state(&mut self, host: Host) {
        for acceptor in &mut self.history.acceptors {
            if acceptor.host == host {
                acceptor.is_lost = true;
                self.founders.remove(&acceptor.replica.id);
            }
        }
    }

    pub(super) fn observe(&mut self, step: u64, who: Incarnation, replica: Replica, fact: Fact) {
        if self.violation.is_some() || self.founders.is_empty() {
            return;
        }
        let acceptors = &mut self.history.acceptors;
        let known = acceptors
            .iter()
            .rposition(|acceptor| acceptor.replica == replica && !acceptor.is_lost);
        let acceptor = known.unwrap_or_else(|| {
            acceptors.push(Acceptor::new(who.host, replica, self.is_durable));
            acceptors.len() - 1
        });
        self.violation = self
            .check(Origin { acceptor, step }, who.number, fact)
            .err();
    }

    /// Returns the earliest violation in the whole run.
    pub(super) fn finish(
        &self,
        config: &Config,
        end: Instant,
        sometimes: &mut Sometimes,
    ) -> Option<Violation> {
        sometimes.merge(&self.sometimes);
        if self.founders.is_empty() {
            // Other groups are still monitored.
            for property in PROPERTIES {
                sometimes.excuse(property, STATE_LOST, end);
            }
        }
        let of_quorums = quorums::check(&self.history, config, end, sometimes);
        earliest(self.violation.clone().into_iter().chain(of_quorums))
    }

    fn check(&mut self, by: Origin, incarnation: u32, fact: Fact) -> Result<(), Violation> {
        if !matches!(fact, Fact::Recovered(_))
            && let Some(found) = self.history.acceptors[by.acceptor].resume(by.step)?
        {
            self.sometimes.hit("monitored a recovery");
            for (step, record) in found {
                self.add_record(Origin { step, ..by }, record)?;
            }
        }
        let acceptor = &mut self.history.acceptors[by.acceptor];
        match fact {
            Fact::Sent(message) => self.sent(by, incarnation, message),
            Fact::Stored(record) => {
                match &record {
                    Record::Promise(ballot) => acceptor.store(by.step, *ballot, None)?,
                    Record::Vote(vote) => acceptor.store(by.step, vote.ballot, Some(vote.slot))?,
                    Record::Rewrite => acceptor.begin_rewrite(),
                    Record::Chosen(..) | Record::Snapshot(_) => {}
                }
                self.add_record(by, record)
            }
            Fact::Rewritten => acceptor.check_rewrite(by.step),
            Fact::Recovered(record) => {
                acceptor.recover(by.step, record);
                Ok(())
            }
        }
    }

    fn add_record(&mut self, by: Origin, record: Record) -> Result<(), Violation> {
        match record {
            Record::Vote(vote) => {
                if vote.ballot.owner == self.history.acceptors[by.acceptor].replica.id {
                    self.history.slot(vote.slot).add_vote(vote.ballot, by);
                }
                self.add_proposal(by, vote)?;
            }
            Record::Chosen(slot, value) => self.history.slot(slot).add_decision(value, by),
            Record::Promise(_) | Record::Snapshot(_) | Record::Rewrite => {}
        }
        Ok(())
    }

    fn sent(&mut self, by: Origin, incarnation: u32, message: Message) -> Result<(), Violation> {
        let step = by.step;
        let acceptor = &mut self.history.acceptors[by.acceptor];
        match message {
            Message::Disk(disk) => acceptor.disk = acceptor.disk.or(Some(disk)),
            Message::Prepare(ballot, from) => {
                acceptor.lead(step, incarnation, ballot)?;
                let request = self
                    .requests
                    .entry(ballot)
                    .or_insert(Request { step, from });
                request.from = request.from.max(from);
            }
            Message::Report(promised, vote) => {
                acceptor.report(promised, vote.slot, vote.ballot);
                self.check_report(by, &vote)?;
                self.sometimes.hit("monitored a reported vote");
            }
            Message::Promise(ballot, decided) => {
                let request = self.requests.get(&ballot).copied();
                acceptor.answer(
                    step,
                    ballot,
                    None,
                    request.map_or(0, |request| request.step),
                )?;
                if let Some(mut request) = request {
                    request.from = request.from.max(decided);
                    acceptor.check_reports(step, ballot, request)?;
                }
                self.history.promises.entry(ballot).or_default().push(by);
                self.sometimes.hit("monitored a promise");
            }
            Message::Propose(proposal) => {
                // In a chain, the other replicas forward the leader's proposal.
                if proposal.ballot.owner == acceptor.replica.id {
                    acceptor.lead(step, incarnation, proposal.ballot)?;
                }
                self.add_proposal(by, proposal)?;
            }
            Message::Vote(ballot, slots) => {
                for number in slots {
                    let slot = self.history.slots.entry(number).or_default();
                    let requested = slot
                        .proposed_in(ballot)
                        .next()
                        .map_or(0, |first| first.by.step);
                    acceptor.answer(step, ballot, Some(number), requested)?;
                    slot.add_vote(ballot, by);
                }
            }
            Message::Decide(ballot, slot) => {
                let slot = self.history.slot(slot);
                if let Some(value) = slot.only_value(ballot).cloned() {
                    slot.add_decision(value, by);
                }
            }
            Message::Chosen(slot, value) => {
                acceptor.announce(step, slot);
                self.history.slot(slot).add_decision(value, by);
            }
        }
        Ok(())
    }

    /// Checks that a reported vote has the value that was proposed.
    fn check_report(&self, by: Origin, vote: &Proposal) -> Result<(), Violation> {
        let Proposal {
            ballot,
            slot,
            value,
        } = vote;
        let Some(other) = self.history.conflict(vote) else {
            return Ok(());
        };
        let host = self.history.acceptors[by.acceptor].host;
        let text = format!(
            "server {host} reported {value} for slot {slot}, but ballot {ballot} had proposed {}",
            other.value
        );
        violated(REPORT, [other.by.step, by.step], text)
    }

    fn add_proposal(&mut self, by: Origin, proposal: Proposal) -> Result<(), Violation> {
        let conflict = self.history.conflict(&proposal);
        let Proposal {
            ballot,
            slot,
            value,
        } = proposal;
        if let Some(other) = conflict {
            let first = &other.value;
            let text = format!(
                "ballot {ballot} has two values for slot {slot}: first {first}, then {value}"
            );
            return violated(BALLOT, [other.by.step, by.step], text);
        }
        let slot = self.history.slot(slot);
        if !slot.proposed_in(ballot).any(|known| known.value == value) {
            slot.proposals.push((ballot, Claim { value, by }));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
