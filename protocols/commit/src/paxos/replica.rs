//! The playlist of one server: decisions are applied in order, and a server that missed some copies
//! the whole playlist from another.

use super::acceptor::{Unrecorded, Votes};
use super::leader::Role;
use super::message::{Answers, Message};
use super::{PaxosCommit, Value};
use crate::playlist::Playlist;
use crate::rules::Rules;
use crate::transaction::{Decision, Txn};
use crate::{CommitEvent, Cx, HOLD, PLAYLIST_MAX};
use alloc::string::String;

/// A playlist that is received entry by entry.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Incoming {
    next: u64,
    last: Value,
    playlist: Playlist,
}

impl<R: Rules> PaxosCommit<R> {
    /// Handles the value that the leader reports as chosen for a slot.
    pub(super) fn handle_decide(&mut self, cx: &mut Cx<'_>, from: u32, seq: u64, value: Value) {
        let was_behind = self.pulling.is_some() || !self.learned.is_empty();
        if seq >= self.next {
            self.learned.insert(seq, value);
            self.advance(cx);
            if seq >= self.next {
                // The leader sends decisions in order, so the missing ones do not arrive by
                // themselves.
                self.pull(cx, from);
            }
        }
        if was_behind {
            // The current leader may be another server than the one that filled the gap.
            self.queued.applied = self.linked.clone();
        }
        self.queued.applied.insert(from);
    }

    /// Applies the known decisions up to the first gap.
    pub(super) fn advance(&mut self, cx: &mut Cx<'_>) {
        while !self.crashing
            && let Some(value) = self.learned.remove(&self.next)
        {
            self.apply(cx, value);
        }
        self.answer_applied(cx);
        self.compact(cx);
    }

    fn apply(&mut self, cx: &mut Cx<'_>, value: Value) {
        let seq = self.next;
        self.next = seq + 1;
        self.attempts = 0;
        let accepted = self.accepted.remove(&seq);
        if let Role::Leader {
            open, next_free, ..
        } = &mut self.role
        {
            open.remove(&seq);
            // A later leader may have used the slot.
            *next_free = (*next_free).max(self.next);
        }
        let decided = value.as_ref().map(|decision| decision.txn);
        while let Some(first) = self.votes.first_entry()
            && first.key().seq < self.next
        {
            let (txn, votes) = first.remove_entry();
            // A transaction that got no slot is aborted.
            if let Some(op) = votes.op().filter(|_| Some(txn) != decided) {
                let commit = false;
                let decision = Decision { txn, op, commit };
                cx.emit(CommitEvent::Decided { decision });
            }
        }
        if let Some(decision) = &value {
            self.playlist.apply(decision);
            let decision = decision.clone();
            cx.emit(CommitEvent::Decided { decision });
        }
        let committed = value.as_ref().is_some_and(|decision| decision.commit);
        let leads = matches!(self.role, Role::Leader { .. });
        let others = self.linked.without(self.id);
        if let Some(client_txn) = self.unanswered.get_mut(&seq) {
            let committed = committed && decided == Some(client_txn.txn);
            client_txn.committed = Some(committed);
            if committed {
                let behind = |id: &u32| {
                    self.statuses
                        .get(id)
                        .is_none_or(|status| status.next <= seq)
                };
                client_txn.waiting = others.iter().filter(behind).collect();
            }
        }
        // The server that began the transaction answers the client, even after losing the lead.
        if let Some(txn) = decided {
            let began = self.server_of(txn.term);
            if began != self.id {
                self.queued.applied.insert(began);
            }
        }
        let accepted = accepted.is_some_and(|(_, accepted)| accepted == value);
        match self.unrecorded.back_mut() {
            Some(Unrecorded::Accepted(last)) if accepted => *last = seq,
            Some(_) | None if accepted => {
                self.unrecorded.push_back(Unrecorded::Accepted(seq));
            }
            Some(_) | None => {
                let other = Unrecorded::Other(seq, value.clone());
                self.unrecorded.push_back(other);
            }
        }
        let until = cx.now() + HOLD;
        self.record_deadline.get_or_insert(until);
        if !leads {
            self.last = value;
            return;
        }
        let partly = if committed {
            self.armed.commit(seq)
        } else {
            None
        };
        self.armed.coordinated(seq);
        self.last = value.clone();
        let term = decided.map(|txn| txn.term);
        if partly.is_none() && term == Some(self.ballot) {
            return Answers::add(&mut self.queued.decided, self.ballot, seq, committed);
        }
        // Decisions are sent in order.
        self.send_decided(cx);
        let to = match &partly {
            Some(ids) => others.intersection(ids),
            None => others,
        };
        self.send_to(cx, &to, Message::Decide(seq, value));
        if partly.is_some() {
            self.crash_after_sending(cx);
        }
    }

    /// Handles the outcomes of transactions that the leader began before.
    pub(super) fn handle_decided(&mut self, cx: &mut Cx<'_>, from: u32, decided: Answers) {
        self.queued.applied.insert(from);
        let term = decided.ballot;
        let slots = decided.slots();
        for seq in slots.start.max(self.next)..slots.end {
            let txn = Txn { seq, term };
            let Some(op) = self.votes.get(&txn).and_then(Votes::op) else {
                return self.pull(cx, from);
            };
            let commit = decided.yes;
            self.handle_decide(cx, from, seq, Some(Decision { txn, op, commit }));
        }
    }

    /// Requests the whole playlist from `from`, unless a transfer from that server or from the
    /// current leader is in progress.
    pub(super) fn pull(&mut self, cx: &mut Cx<'_>, from: u32) {
        // Prefer the current leader's playlist, since a deposed leader may be behind.
        let current = self.pulling == Some(self.server_of(self.ballot));
        if self.pulling != Some(from) && !current {
            self.pulling = Some(from);
            self.incoming = None;
            self.send(cx, from, Message::Pull);
        }
    }

    pub(super) fn send_state(&mut self, cx: &mut Cx<'_>, to: u32) {
        self.send(cx, to, Message::State(self.next, self.last.clone()));
        let songs = self.playlist.iter();
        let songs: alloc::vec::Vec<_> = songs
            .map(|(song, url)| Message::Song(song.into(), url.into()))
            .collect();
        for song in songs {
            self.send(cx, to, song);
        }
        self.send(cx, to, Message::StateEnd);
    }

    pub(super) fn handle_state(&mut self, from: u32, next: u64, last: Value) {
        if self.pulling == Some(from) {
            let playlist = Playlist::default();
            self.incoming = Some(Incoming {
                next,
                last,
                playlist,
            });
        }
    }

    pub(super) fn handle_song(&mut self, from: u32, song: String, url: String) {
        let incoming = self
            .incoming
            .as_mut()
            .filter(|_| self.pulling == Some(from));
        if let Some(incoming) = incoming.filter(|incoming| incoming.playlist.cost() <= PLAYLIST_MAX)
        {
            incoming.playlist.insert(song, url);
        }
    }

    pub(super) fn handle_state_end(&mut self, cx: &mut Cx<'_>, from: u32) {
        if self.pulling != Some(from) {
            return;
        }
        let Some(incoming) = self.incoming.take() else {
            return;
        };
        self.pulling = None;
        if incoming.next <= self.next {
            return self.try_to_lead(cx);
        }
        self.playlist = incoming.playlist;
        self.next = incoming.next;
        self.last = incoming.last.clone();
        self.learned = self.learned.split_off(&self.next);
        self.accepted = self.accepted.split_off(&self.next);
        if let Role::Leader {
            open, next_free, ..
        } = &mut self.role
        {
            *open = open.split_off(&self.next);
            *next_free = (*next_free).max(self.next);
        }
        let seq = self.next;
        let term = 0;
        self.votes = self.votes.split_off(&Txn { seq, term });
        if self.is_disk_slow(cx) {
            // Skip the snapshot, or each reconnect could add a whole playlist to the write backlog.
            self.drop_records();
        } else {
            self.store_state(cx);
        }
        let last = incoming.last;
        cx.emit(CommitEvent::Copied { last });
        if matches!(self.role, Role::Leader { .. }) {
            // The others may wait for the slots that this leader skipped.
            self.send_decided(cx);
            let others = self.linked.without(self.id);
            let decide = Message::Decide(self.next - 1, self.last.clone());
            self.send_to(cx, &others, decide);
        }
        self.advance(cx);
        if !self.learned.is_empty() {
            self.pull(cx, from);
        }
        self.queued.applied = self.linked.clone();
        self.try_to_lead(cx);
    }
}
