//! The rules that concern a single replica's promises and votes.

use super::facts::{Ballot, Record, Replica};
use super::{BALLOT, PROMISE, RECOVERY, REPORT, SYNC, violated};
use chatroom_sim::names::Host;
use chatroom_sim::observer::Violation;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// The history of a replica, across restarts. A replica that loses its state is a new acceptor.
#[derive(Clone, Debug)]
pub(super) struct Acceptor {
    pub(super) host: Host,
    pub(super) replica: Replica,
    pub(super) disk: Option<u64>,
    pub(super) is_lost: bool,
    is_durable: bool,
    /// The step at which each promise became durable or, without a disk, was first sent.
    promises: BTreeMap<Ballot, u64>,
    /// The same for votes, by slot and ballot.
    votes: BTreeMap<(u64, Ballot), u64>,
    /// The incarnation that first used each of the replica's own ballots, and the step.
    used: BTreeMap<Ballot, (u32, u64)>,
    /// The ballot of the reported vote, by promised ballot and slot.
    reported: BTreeMap<(Ballot, u64), Ballot>,
    /// The step at which the replica last sent each slot's decision.
    announced: BTreeMap<u64, u64>,
    /// The highest ballot stored since the latest compaction began.
    retained: Option<Ballot>,
    /// What the replica has recovered, from its exit until it acts again.
    recovery: Option<Recovery>,
}

#[derive(Clone, Debug, Default)]
struct Recovery {
    promised: Ballot,
    votes: BTreeMap<u64, Ballot>,
    decided: BTreeSet<u64>,
    snapshot: u64,
    /// The records, each with the step at which it was found.
    found: Vec<(u64, Record)>,
}

/// A candidate's request for promises.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request {
    /// When the request was first sent.
    pub(super) step: u64,
    /// The first slot that every retransmission has asked about.
    pub(super) from: u64,
}

impl Acceptor {
    pub(super) const fn new(host: Host, replica: Replica, is_durable: bool) -> Self {
        Self {
            host,
            replica,
            disk: None,
            is_lost: false,
            is_durable,
            promises: BTreeMap::new(),
            votes: BTreeMap::new(),
            used: BTreeMap::new(),
            reported: BTreeMap::new(),
            announced: BTreeMap::new(),
            retained: None,
            recovery: None,
        }
    }

    /// Returns the step at which the replica promised `ballot`, if that is one of its own.
    pub(super) fn own_promise(&self, ballot: Ballot) -> Option<u64> {
        (ballot.owner == self.replica.id).then(|| self.promises.get(&ballot).copied())?
    }

    /// Returns the ballot and the step of the latest vote for `slot` below `ballot`.
    pub(super) fn vote_below(&self, slot: u64, ballot: Ballot) -> Option<(Ballot, u64)> {
        let mut votes = self.votes.range((slot, Ballot::default())..(slot, ballot));
        votes.next_back().map(|((_, voted), step)| (*voted, *step))
    }

    /// Adds a promise or, with a slot, a vote.
    fn remember(&mut self, step: u64, ballot: Ballot, slot: Option<u64>) {
        self.promises.entry(ballot).or_insert(step);
        if let Some(slot) = slot {
            self.votes.entry((slot, ballot)).or_insert(step);
        }
    }

    fn remembers(&self, ballot: Ballot, slot: Option<u64>) -> bool {
        match slot {
            Some(slot) => self.votes.contains_key(&(slot, ballot)),
            None => self.promises.contains_key(&ballot),
        }
    }

    fn describe(&self, ballot: Ballot, slot: Option<u64>) -> String {
        let host = self.host;
        match slot {
            Some(slot) => format!("server {host} voted for slot {slot} in ballot {ballot}"),
            None => format!("server {host} promised ballot {ballot}"),
        }
    }

    /// Checks a new promise or vote against the promises made up to the step `cutoff`.
    fn check_order(
        &self,
        step: u64,
        ballot: Ballot,
        slot: Option<u64>,
        cutoff: u64,
    ) -> Result<(), Violation> {
        let mut higher = self
            .promises
            .range((Bound::Excluded(ballot), Bound::Unbounded));
        let Some((promised, at)) = higher.find(|(_, at)| **at <= cutoff) else {
            return Ok(());
        };
        let action = self.describe(ballot, slot);
        let text = format!("{action} after it had promised the higher ballot {promised}");
        violated(PROMISE, [*at, step], text)
    }

    /// Handles a promise or, with a slot, a vote that has become durable.
    pub(super) fn store(
        &mut self,
        step: u64,
        ballot: Ballot,
        slot: Option<u64>,
    ) -> Result<(), Violation> {
        self.retained = self.retained.max(Some(ballot));
        // Compaction writes old votes again.
        if !self.remembers(ballot, slot) {
            self.check_order(step, ballot, slot, step)?;
            self.remember(step, ballot, slot);
        }
        Ok(())
    }

    /// Handles a promise or, with a slot, a vote that is sent. It was first requested at the step
    /// `requested`.
    pub(super) fn answer(
        &mut self,
        step: u64,
        ballot: Ballot,
        slot: Option<u64>,
        requested: u64,
    ) -> Result<(), Violation> {
        if self.remembers(ballot, slot) {
            return Ok(());
        }
        if self.is_durable {
            self.check_order(step, ballot, slot, step)?;
            let action = self.describe(ballot, slot);
            return violated(
                SYNC,
                [step],
                format!("{action} without a durable record of that"),
            );
        }
        // The answer may have waited in a queue, but it cannot be older than its request.
        self.check_order(step, ballot, slot, requested)?;
        self.remember(step, ballot, slot);
        Ok(())
    }

    /// Handles a request that the replica sends with its own ballot.
    pub(super) fn lead(
        &mut self,
        step: u64,
        incarnation: u32,
        ballot: Ballot,
    ) -> Result<(), Violation> {
        let host = self.host;
        let (first, at) = *self.used.entry(ballot).or_insert((incarnation, step));
        Violation::unless(first == incarnation, BALLOT, [at, step], || {
            format!("server {host} used ballot {ballot} again after a restart")
        })?;
        if !self.is_durable {
            self.remember(step, ballot, None);
        }
        Violation::unless(self.remembers(ballot, None), SYNC, [step], || {
            format!("server {host} used its new ballot {ballot} before that was durable")
        })
    }

    pub(super) fn report(&mut self, promised: Ballot, slot: u64, voted: Ballot) {
        self.reported.insert((promised, slot), voted);
    }

    pub(super) fn announce(&mut self, step: u64, slot: u64) {
        self.announced.insert(slot, step);
    }

    /// Checks that the reports before a promise were complete.
    pub(super) fn check_reports(
        &self,
        step: u64,
        ballot: Ballot,
        request: Request,
    ) -> Result<(), Violation> {
        for (&(slot, voted), &at) in self.votes.range((request.from, Ballot::default())..) {
            let is_covered = voted >= ballot
                || self.reported.get(&(ballot, slot)) >= Some(&voted)
                || self.announced.get(&slot) > Some(&request.step);
            Violation::unless(is_covered, REPORT, [at, request.step, step], || {
                let action = self.describe(ballot, None);
                format!("{action} without reporting its vote for slot {slot} in ballot {voted}")
            })?;
        }
        Ok(())
    }

    pub(super) const fn begin_rewrite(&mut self) {
        self.retained = None;
    }

    /// Checks that compaction has kept the highest promise. Recovery would rarely reveal its loss,
    /// because the next vote restores it.
    pub(super) fn check_rewrite(&self, step: u64) -> Result<(), Violation> {
        let Some((&ballot, &at)) = self.promises.last_key_value() else {
            return Ok(());
        };
        Violation::unless(self.retained >= Some(ballot), RECOVERY, [at, step], || {
            let action = self.describe(ballot, None);
            format!("{action}, but its compacted log has no record of that")
        })
    }

    pub(super) fn exit(&mut self) {
        self.recovery = Some(Recovery::default());
    }

    /// Handles a recovered record. It may be new, if the server exited while syncing it. Such a
    /// record is durable only once recovery has succeeded, so it counts when the replica acts.
    pub(super) fn recover(&mut self, step: u64, record: Record) {
        let recovery = self.recovery.get_or_insert_default();
        match &record {
            Record::Promise(ballot) => recovery.promised = recovery.promised.max(*ballot),
            Record::Vote(vote) => {
                recovery.promised = recovery.promised.max(vote.ballot);
                recovery.votes.insert(vote.slot, vote.ballot);
            }
            Record::Chosen(slot, _) => {
                recovery.decided.insert(*slot);
            }
            Record::Snapshot(slot) => recovery.snapshot = recovery.snapshot.max(*slot),
            Record::Rewrite => {}
        }
        recovery.found.push((step, record));
    }

    /// If this is the replica's first action after a restart, checks the recovered state and
    /// returns its records. A deleted replica never acts again, and need not recover anything.
    pub(super) fn resume(&mut self, step: u64) -> Result<Option<Vec<(u64, Record)>>, Violation> {
        let Some(recovery) = self.recovery.take() else {
            return Ok(None);
        };
        for (at, record) in &recovery.found {
            match record {
                Record::Promise(ballot) => self.remember(*at, *ballot, None),
                Record::Vote(vote) => self.remember(*at, vote.ballot, Some(vote.slot)),
                Record::Chosen(..) | Record::Snapshot(_) | Record::Rewrite => {}
            }
        }
        let forgot = |ballot, slot, at| {
            let action = self.describe(ballot, slot);
            let text = format!("{action}, but after a restart its disk has no record of that");
            violated(RECOVERY, [at, step], text)
        };
        if let Some((&ballot, &at)) = self.promises.last_key_value()
            && recovery.promised < ballot
        {
            forgot(ballot, None, at)?;
        }
        for (&(slot, ballot), &at) in self.votes.range((recovery.snapshot, Ballot::default())..) {
            if recovery.votes.get(&slot) < Some(&ballot) && !recovery.decided.contains(&slot) {
                forgot(ballot, Some(slot), at)?;
            }
        }
        Ok(Some(recovery.found))
    }
}
