//! The votes of participants, and the records of acceptors. An acceptor reports nothing before it
//! is durable.
//!
//! The *participants* are the servers that vote on a transaction, and the *acceptors* store its
//! outcome.

use super::lost_disk::{ABSTAINS, ACCEPTS};
use super::message::{Answers, DisplayValue, Message, value};
use super::{PaxosCommit, Value};
use crate::playlist::ENTRY_MAX;
use crate::rules::{Defect, Rules};
use crate::servers::Servers;
use crate::transaction::{Decision, Op, Pending, Txn};
use crate::words::Words;
use crate::{CommitEvent, Cx, HOLD, Vote};
use alloc::format;
use alloc::vec::Vec;

/// The maximum number of buffered [`Unrecorded`] entries. They are written with the next accepted
/// value, so under load they need no sync of their own. Unless the disk is overloaded, they wait at
/// most [`HOLD`], because a server that restarts without them serves stale reads until it has
/// caught up.
const UNRECORDED_MAX: usize = 256;
/// The disk counts as overloaded once its write backlog exceeds this many bytes plus twice the
/// playlist's size.
const UNSAVED_MAX: usize = 32 << 20;

/// The known votes on one transaction.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Votes {
    /// The transaction; `None` while only votes have arrived.
    pending: Option<Pending>,
    pub(crate) yes: Servers,
    no: bool,
}

impl Votes {
    /// Returns the operation, if it is known.
    pub(crate) fn op(&self) -> Option<Op> {
        self.pending.as_ref().map(|pending| pending.op.clone())
    }

    /// Returns whether `server` is a participant whose vote is missing, and nobody has voted NO.
    pub(crate) fn is_vote_missing(&self, server: u32) -> bool {
        let pending = self.pending.as_ref();
        pending.is_some_and(|pending| pending.participants.contains(server))
            && !self.no
            && !self.yes.contains(server)
    }
}

/// Decisions that were applied but are not written to the log yet.
#[derive(Clone, Debug, Hash)]
pub(crate) enum Unrecorded {
    /// All slots up to this one were decided with the values already logged as accepted.
    Accepted(u64),
    /// This slot was decided with a value that the server had not accepted.
    Other(u64, Value),
}

/// An action to take once all records so far are durable.
#[derive(Clone, Debug, Hash)]
pub(crate) enum Deferred {
    /// Asks the acceptors to promise this server's ballot, which may now be used.
    Prepare(u64),
    /// Promises `ballot` to the server `to`, and sends it the values accepted for the slot `from`
    /// and later ones.
    Promise { to: u32, ballot: u64, from: u64 },
    /// Tells the leader of `ballot` that the value for the slot `seq` is durable, and whether it is
    /// a commit.
    Stored { ballot: u64, seq: u64, commit: bool },
    /// Makes the server exit.
    Crash,
}

impl<R: Rules> PaxosCommit<R> {
    /// Handles the leader's request for a vote.
    pub(super) fn handle_begin(&mut self, cx: &mut Cx<'_>, from: u32, pending: Pending) {
        let txn = pending.txn;
        if self.is_obsolete(txn) || self.server_of(txn.term) != from {
            return;
        }
        if from != self.id {
            if self.armed.before_vote {
                return cx.crash();
            }
            self.armed.vote_requested(txn.seq);
        }
        let yes = self.votes_yes(&pending.op);
        if yes && cx.observes() {
            let pending = pending.clone();
            cx.emit(CommitEvent::Recorded { pending });
        }
        let accepts = self.id < self.acceptors();
        let votes = self.votes.entry(txn).or_default();
        votes.pending = Some(pending);
        // An acceptor counts its own vote when it handles the message, as it does others'.
        if yes && !accepts {
            votes.yes.insert(self.id);
        }
        Answers::add(&mut self.queued.votes, txn.term, txn.seq, yes);
        if self.armed.after_vote && from != self.id {
            self.crash_after_sending(cx);
        }
    }

    /// Returns whether a transaction is decided, or its leader deposed.
    fn is_obsolete(&self, txn: Txn) -> bool {
        txn.seq < self.next || txn.term < self.ballot
    }

    fn votes_yes(&mut self, op: &Op) -> bool {
        let no = core::mem::take(&mut self.vote_no);
        let too_long = match (op, self.options.vote) {
            (Op::Add { url, .. }, Vote::Length) => url.len() > self.id as usize + 5,
            (Op::Add { .. } | Op::Delete { .. }, _) => false,
        };
        let others = self.options.pipeline as usize * ENTRY_MAX;
        !no && !too_long && self.playlist.has_room(op, others)
    }

    /// Handles a participant's vote at an acceptor.
    pub(super) fn handle_vote(&mut self, cx: &mut Cx<'_>, from: u32, txn: Txn, yes: bool) {
        if self.is_obsolete(txn) {
            return;
        }
        let missing_is_yes = self.has_injected_bug(Defect::MissingIsYes);
        let votes = self.votes.entry(txn).or_default();
        if yes {
            votes.yes.insert(from);
        } else {
            votes.no = true;
        }
        let Some(pending) = &votes.pending else {
            return;
        };
        let all = votes.yes.is_superset(&pending.participants) || missing_is_yes;
        if votes.no || all {
            let op = pending.op.clone();
            let commit = !votes.no;
            let outcome = Some(Decision { txn, op, commit });
            self.accept(cx, self.server_of(txn.term), txn.term, txn.seq, outcome);
        }
    }

    /// Phase 2: accepts the value for a slot, and reports it to the leader once it is durable.
    pub(super) fn accept(
        &mut self,
        cx: &mut Cx<'_>,
        leader: u32,
        ballot: u64,
        seq: u64,
        value: Value,
    ) {
        let commit = value.as_ref().is_some_and(|decision| decision.commit);
        if ballot < self.ballot {
            return self.send(cx, leader, Message::Refused(self.ballot));
        }
        if seq < self.next {
            // The slot is already decided, perhaps differently. Only the latest decision is kept,
            // so a leader that lags further has to start a new ballot and copy the playlist.
            if seq + 1 == self.next {
                let decide = Message::Decide(seq, self.last.clone());
                self.send(cx, leader, decide);
            }
            return;
        }
        self.observe_ballot(ballot);
        if self.abstains {
            return;
        }
        let same = |(at, _): &(u64, Value)| *at == ballot;
        if self.accepted.get(&seq).is_some_and(same) && !self.has_injected_bug(Defect::BallotKept) {
            return;
        }
        if self.is_disk_slow(cx) {
            // The other acceptors go on. If they are too few, the leader starts another ballot.
            return;
        }
        self.record_decisions(cx);
        let record = format!("accepted {ballot} {seq} {}", DisplayValue(&value));
        self.journal.store(cx, &record);
        self.accepted.insert(seq, (ballot, value));
        self.when_durable(
            cx,
            Deferred::Stored {
                ballot,
                seq,
                commit,
            },
        );
    }

    /// Phase 1: promises a ballot once the promise is durable.
    pub(super) fn handle_prepare(&mut self, cx: &mut Cx<'_>, from: u32, ballot: u64, next: u64) {
        if ballot < self.ballot {
            return self.send(cx, from, Message::Refused(self.ballot));
        }
        self.observe_ballot(ballot);
        if self.abstains {
            return;
        }
        // This server's own ballot was stored before it was used.
        if from != self.id {
            self.journal.store(cx, &format!("promised {ballot}"));
        }
        self.when_durable(
            cx,
            Deferred::Promise {
                to: from,
                ballot,
                from: next,
            },
        );
    }

    pub(super) fn when_durable(&mut self, cx: &mut Cx<'_>, action: Deferred) {
        let early = matches!(action, Deferred::Stored { .. })
            && self.has_injected_bug(Defect::OutcomeUnstored);
        if early || self.journal.is_durable() {
            self.run(cx, action);
        } else {
            self.deferred
                .push_back((self.journal.last_record(), action));
        }
    }

    pub(super) fn run(&mut self, cx: &mut Cx<'_>, action: Deferred) {
        match action {
            Deferred::Prepare(ballot) => {
                if ballot == self.ballot {
                    self.send_to_acceptors(cx, Message::Prepare(ballot, self.next));
                }
            }
            Deferred::Promise { to, ballot, from } => {
                if ballot < self.ballot {
                    return self.send(cx, to, Message::Refused(self.ballot));
                }
                let hidden = self.has_injected_bug(Defect::OutcomeHidden) && to != self.id;
                let accepted = self.accepted.range(from..).filter(|_| !hidden);
                let accepted: Vec<_> = accepted
                    .map(|(&seq, (at, value))| Message::Accepted {
                        ballot,
                        accepted_at: *at,
                        seq,
                        value: value.clone(),
                    })
                    .collect();
                for message in accepted {
                    self.send(cx, to, message);
                }
                self.send(cx, to, Message::Promise(ballot, self.next));
            }
            Deferred::Stored {
                ballot,
                seq,
                commit,
            } => {
                Answers::add(&mut self.queued.stored, ballot, seq, commit);
                if self.armed.is_last_ack(seq) && self.server_of(ballot) != self.id {
                    self.crash_after_sending(cx);
                }
            }
            Deferred::Crash => cx.crash(),
        }
    }

    pub(super) fn is_disk_slow(&self, cx: &Cx<'_>) -> bool {
        cx.unsaved() > UNSAVED_MAX + 2 * self.playlist.cost()
    }

    /// Stores the decisions applied since the last call. Nothing waits for these records.
    pub(super) fn record_decisions(&mut self, cx: &mut Cx<'_>) {
        self.record_deadline = None;
        if self.lacks_records {
            return self.store_state(cx);
        }
        while let Some(entry) = self.unrecorded.pop_front() {
            let record = match entry {
                Unrecorded::Accepted(last) => format!("applied {last}"),
                Unrecorded::Other(seq, value) => format!("decided {seq} {}", DisplayValue(&value)),
            };
            self.journal.store(cx, &record);
        }
    }

    /// Writes the decisions that have been buffered for [`HOLD`], unless the disk is overloaded.
    pub(super) fn handle_record_timeout(&mut self, cx: &mut Cx<'_>) {
        if self.is_disk_slow(cx) {
            self.record_deadline = Some(cx.now() + HOLD);
        } else {
            self.record_decisions(cx);
        }
    }

    /// Bounds the number of decisions without a record, and the size of the log.
    pub(super) fn compact(&mut self, cx: &mut Cx<'_>) {
        if self.is_disk_slow(cx) {
            if self.unrecorded.len() >= UNRECORDED_MAX {
                self.drop_records();
            }
            return;
        }
        if self.unrecorded.len() >= UNRECORDED_MAX {
            self.record_decisions(cx);
        }
        if self.journal.needs_snapshot(self.playlist.cost()) {
            self.store_state(cx);
        }
    }

    /// Drops the buffered decisions to relieve the disk. The next write is then a full snapshot.
    pub(super) fn drop_records(&mut self) {
        self.unrecorded.clear();
        self.lacks_records = true;
    }

    /// Replaces all records by a snapshot of the current state.
    pub(super) fn store_state(&mut self, cx: &mut Cx<'_>) {
        self.unrecorded.clear();
        self.lacks_records = false;
        let mut state = format!("state {} {}\n", self.next, DisplayValue(&self.last));
        self.playlist.write(&mut state);
        let mut records = Vec::from([
            state,
            format!("acceptors {}", self.acceptors()),
            format!("promised {}", self.ballot),
        ]);
        records.extend(self.abstains.then(|| ABSTAINS.into()));
        for (seq, (ballot, value)) in &self.accepted {
            records.push(format!("accepted {ballot} {seq} {}", DisplayValue(value)));
        }
        self.journal.store_snapshot(cx, &records);
    }

    fn recover_decision(&mut self, seq: u64, value: Value) {
        if let Some(decision) = &value {
            self.playlist.apply(decision);
        }
        self.last = value;
        self.next = seq + 1;
    }

    /// Replays a stored record at startup; returns `None` if it is invalid.
    pub(super) fn recover(&mut self, record: &str) -> Option<()> {
        let (head, entries) = record.split_once('\n').unwrap_or((record, ""));
        let mut words = Words::new(head, self.servers);
        let w = &mut words;
        match w.word()? {
            "acceptors" => self.stored_acceptors = Some(w.number()?),
            word @ (ABSTAINS | ACCEPTS) => self.abstains = word == ABSTAINS,
            "promised" => self.ballot = self.ballot.max(w.number()?),
            "accepted" => {
                let ballot: u64 = w.number()?;
                let seq: u64 = w.number()?;
                self.ballot = self.ballot.max(ballot);
                self.accepted.insert(seq, (ballot, value(w)?));
            }
            "applied" => {
                let last: u64 = w.number()?;
                while self.next <= last {
                    let (_, value) = self.accepted.remove(&self.next)?;
                    self.recover_decision(self.next, value);
                }
            }
            "decided" => {
                let seq = w.number()?;
                let value = value(w)?;
                self.recover_decision(seq, value);
            }
            "state" => {
                (self.next, self.last) = (w.number()?, value(w)?);
                self.playlist = crate::playlist::Playlist::read(entries)?;
            }
            _ => return None,
        }
        self.accepted = self.accepted.split_off(&self.next);
        w.end()
    }
}
