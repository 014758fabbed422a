//! The leader: it starts a ballot, completes what others have begun, and runs transactions.

use super::acceptor::Deferred;
use super::message::Message;
use super::{PaxosCommit, Value};
use crate::coordinator::{Origin, Request};
use crate::rules::{Defect, Rules};
use crate::servers::Servers;
use crate::transaction::{Decision, Op, Pending, Txn};
use crate::{CommitEvent, Cx, OUTCOME_UNKNOWN, PIPELINE_MAX, REQUESTS_MAX};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_machine::Conn;

/// The role of a server.
#[derive(Clone, Debug, Hash)]
pub(crate) enum Role {
    Follower,
    /// The server has started a ballot and waits for promises.
    Candidate {
        promises: Servers,
        /// By slot, the value accepted with the highest ballot.
        found: BTreeMap<u64, (u64, Value)>,
        /// The highest first unapplied slot in any promise, and the acceptor that reported it.
        ahead: Option<(u64, u32)>,
    },
    Leader {
        /// The slots whose value is not chosen yet.
        open: BTreeMap<u64, OpenSlot>,
        /// The first slot for this leader's own transactions. Lower slots are inherited.
        first_own: u64,
        /// The next free slot.
        next_free: u64,
    },
}

/// A slot whose value is not chosen.
#[derive(Clone, Debug, Hash)]
pub(crate) struct OpenSlot {
    /// The transaction; `None` if the slot stays empty.
    transaction: Option<(Txn, Op)>,
    /// The acceptors that have the value on disk.
    stored: Servers,
}

/// A client's transaction that this server began.
#[derive(Clone, Debug, Hash)]
pub(crate) struct ClientTxn {
    pub(crate) txn: Txn,
    song: String,
    pub(crate) origin: Origin,
    /// Whether the transaction was committed; `None` until it is decided.
    pub(crate) committed: Option<bool>,
    /// The servers that must still apply the transaction before the client is answered.
    pub(crate) waiting: Servers,
}

impl<R: Rules> PaxosCommit<R> {
    /// Starts a ballot above all known ones. Does nothing if this server may not lead, or reaches
    /// too few acceptors.
    pub(super) fn campaign(&mut self, cx: &mut Cx<'_>) {
        if self.id >= self.acceptors() || self.abstains || !self.has_quorum() {
            return;
        }
        let servers = u64::from(self.servers);
        self.ballot = (self.ballot / servers + 1) * servers + u64::from(self.id);
        self.role = Role::Candidate {
            promises: Servers::default(),
            found: BTreeMap::new(),
            ahead: None,
        };
        self.waits = None;
        // Otherwise two incarnations of this server could use one ballot for different outcomes.
        self.journal.store(cx, &format!("promised {}", self.ballot));
        self.when_durable(cx, Deferred::Prepare(self.ballot));
    }

    /// Handles a value that an acceptor reports as accepted.
    pub(super) fn handle_accepted(&mut self, ballot: u64, at: u64, seq: u64, value: Value) {
        let lowest = self.has_injected_bug(Defect::OldestAdopted);
        if let Role::Candidate { found, .. } = &mut self.role
            && ballot == self.ballot
        {
            let best = found.entry(seq).or_insert_with(|| (at, value.clone()));
            if (at > best.0) != lowest {
                *best = (at, value);
            }
        }
    }

    /// Handles an acceptor's promise for this server's ballot.
    pub(super) fn handle_promise(&mut self, cx: &mut Cx<'_>, from: u32, ballot: u64, next: u64) {
        if let Role::Candidate {
            promises, ahead, ..
        } = &mut self.role
            && ballot == self.ballot
        {
            promises.insert(from);
            *ahead = (*ahead).max(Some((next, from)));
            self.try_to_lead(cx);
        }
    }

    /// Becomes the leader once a quorum has promised and this server has caught up with those
    /// acceptors.
    pub(super) fn try_to_lead(&mut self, cx: &mut Cx<'_>) {
        let quorum = self.quorum();
        let Role::Candidate {
            promises,
            found,
            ahead,
        } = &mut self.role
        else {
            return;
        };
        if promises.len() < quorum {
            return;
        }
        if let Some((_, from)) = ahead.filter(|(next, _)| *next > self.next) {
            // This runs again for each further promise, so avoid a second transfer.
            if self.pulling.is_none() {
                self.pull(cx, from);
            }
            return;
        }
        let known = found.last_key_value().map_or(0, |(seq, _)| seq + 1);
        if let Some(from) = self.server_beyond(known.max(self.next)) {
            return self.pull(cx, from);
        }
        let Role::Candidate { found, .. } = &mut self.role else {
            return;
        };
        let mut found = core::mem::take(found);
        if self.has_injected_bug(Defect::AllAborted) {
            found.clear();
        }
        self.role = Role::Leader {
            open: BTreeMap::new(),
            first_own: self.next,
            next_free: self.next,
        };
        self.end_wait(cx);
        self.propose(cx, found);
        if matches!(&self.role, Role::Leader { open, .. } if open.is_empty()) {
            self.attempts = 0;
        }
    }

    /// Returns a peer that has already applied `slot`. If phase 1 reported no value for that slot,
    /// an acceptor has lost its disk, and only a copy of that peer's playlist recovers the
    /// decision.
    pub(super) fn server_beyond(&self, slot: u64) -> Option<u32> {
        let mut others = self.statuses.iter();
        others.find_map(|(id, status)| (status.next > slot).then_some(*id))
    }

    /// Proposes no-ops for slots that peers have seen in use, but for which phase 1 found no value.
    /// Until a no-op is chosen, a later leader might still find a value at another acceptor.
    pub(super) fn fill_gaps(&mut self, cx: &mut Cx<'_>) {
        self.propose(cx, BTreeMap::new());
    }

    /// Proposes a value for each undecided slot inherited from earlier leaders: the value `found`
    /// in phase 1, or a no-op.
    fn propose(&mut self, cx: &mut Cx<'_>, mut found: BTreeMap<u64, (u64, Value)>) {
        let last = found.last_key_value().map_or(0, |(seq, _)| *seq);
        let free = self.first_free_everywhere();
        let Role::Leader {
            open,
            first_own,
            next_free,
        } = &mut self.role
        else {
            return;
        };
        // What any server has applied lies below `known`, even if this one has not applied it yet.
        // A leader begins at most `PIPELINE_MAX` slots beyond what it has applied.
        let known = (*next_free).max(last + 1);
        let slots = *next_free..free.clamp(known, known + u64::from(PIPELINE_MAX));
        if slots.is_empty() {
            return;
        }
        *first_own = slots.end;
        *next_free = slots.end;
        let mut proposals = Vec::new();
        for seq in slots {
            let value = found.remove(&seq).and_then(|(_, value)| value);
            let transaction = value
                .as_ref()
                .map(|decision| (decision.txn, decision.op.clone()));
            let stored = Servers::default();
            open.insert(
                seq,
                OpenSlot {
                    transaction,
                    stored,
                },
            );
            proposals.push(Message::Accept {
                ballot: self.ballot,
                seq,
                value,
            });
        }
        for proposal in proposals {
            self.send_to_acceptors(cx, proposal);
        }
    }

    /// Counts an acceptor's phase 2b message, and decides the slot once a quorum has sent one.
    pub(super) fn handle_stored(
        &mut self,
        cx: &mut Cx<'_>,
        from: u32,
        ballot: u64,
        seq: u64,
        commit: bool,
    ) {
        let quorum = self.quorum();
        let Role::Leader { open, .. } = &mut self.role else {
            return;
        };
        let Some(slot) = open.get_mut(&seq).filter(|_| ballot == self.ballot) else {
            return;
        };
        slot.stored.insert(from);
        if slot.stored.len() < quorum {
            return;
        }
        // Only the oldest open slot counts as progress: it may be stuck on a dead server's vote
        // while later slots complete.
        let is_first = open
            .first_key_value()
            .is_some_and(|(first, _)| *first == seq);
        // With one ballot, all acceptors accept the same value, because no participant votes twice.
        let transaction = open.remove(&seq).and_then(|slot| slot.transaction);
        let value = transaction.map(|(txn, op)| Decision { txn, op, commit });
        if is_first {
            self.end_wait(cx);
        }
        self.learned.insert(seq, value);
        self.advance(cx);
    }

    /// Queues a client's request.
    pub(super) fn request(&mut self, cx: &mut Cx<'_>, client: Conn, op: Op) {
        if self.requests.len() + self.forwarded.len() >= REQUESTS_MAX {
            let reason = format!("{REQUESTS_MAX} requests are already waiting: try again later");
            return cx.refuse_with(client, ErrorCode::Unavailable, &reason);
        }
        let origin = Origin::Client(client);
        let request = Request { origin, op };
        self.requests.push_back((self.ballot, request));
    }

    /// Queues a request that another server has forwarded.
    pub(super) fn handle_forwarded_request(
        &mut self,
        cx: &mut Cx<'_>,
        from: u32,
        ballot: u64,
        number: u64,
        op: Op,
    ) {
        // Each server has at most `REQUESTS_MAX` requests outstanding.
        if self.requests.len() >= REQUESTS_MAX * self.servers as usize {
            return self.send(cx, from, Message::Outcome(number, None));
        }
        let origin = Origin::Peer(from, number);
        self.requests.push_back((ballot, Request { origin, op }));
    }

    /// Relays the leader's outcome of a forwarded request to the client.
    pub(super) fn handle_outcome(&mut self, cx: &mut Cx<'_>, number: u64, commit: Option<bool>) {
        if let Some((_, client)) = self.forwarded.remove(&number) {
            self.answer(cx, Origin::Client(client), commit);
        }
    }

    /// Reports the outcome of a transaction; `None` if this server can't know it.
    pub(super) fn answer(&mut self, cx: &mut Cx<'_>, origin: Origin, commit: Option<bool>) {
        match (origin, commit) {
            (Origin::Client(client), Some(true)) => self.reply(cx, client, "ack commit"),
            (Origin::Client(client), Some(false)) => self.reply(cx, client, "ack abort"),
            (Origin::Client(client), None) => {
                cx.refuse_with(client, ErrorCode::Uncertain, OUTCOME_UNKNOWN);
            }
            (Origin::Peer(peer, number), commit) => {
                self.send(cx, peer, Message::Outcome(number, commit));
            }
            (Origin::Gone, _) => {}
        }
    }

    /// Starts the queued requests, or forwards them to the leader.
    pub(super) fn pump(&mut self, cx: &mut Cx<'_>) {
        while !self.crashing && !self.requests.is_empty() {
            let leader = self.server_of(self.ballot);
            match &self.role {
                Role::Leader { first_own, .. } if self.next >= *first_own => {
                    if self.unanswered.len() >= self.options.pipeline as usize {
                        return;
                    }
                }
                // Later answers must not overtake those of transactions begun here.
                Role::Follower
                    if leader != self.id && self.has_leader() && self.unanswered.is_empty() => {}
                Role::Leader { .. } | Role::Candidate { .. } | Role::Follower => return,
            }
            // If another server has led in between, the forwarding peer has abandoned the request,
            // and the client may have changed the song again.
            let given_up = self.requests.front().is_some_and(|(ballot, request)| {
                matches!(request.origin, Origin::Peer(..)) && *ballot != self.ballot
            });
            // If only the ballot changed, the client still waits, so keep its replies in order.
            if given_up && !self.unanswered.is_empty() {
                return;
            }
            let Some((_, Request { origin, op })) = self.requests.pop_front() else {
                return;
            };
            if !matches!(self.role, Role::Follower) && !given_up {
                let busy = !self.has_injected_bug(Defect::SongShared)
                    && self
                        .unanswered
                        .values()
                        .any(|client_txn| client_txn.song == op.song());
                if busy {
                    let song = op.song().into();
                    cx.emit(CommitEvent::Conflict { song });
                    self.answer(cx, origin, Some(false));
                } else {
                    self.start_transaction(cx, origin, op);
                }
            } else if let Origin::Client(client) = origin {
                self.forwards += 1;
                self.forwarded.insert(self.forwards, (leader, client));
                let request = Message::Request {
                    ballot: self.ballot,
                    number: self.forwards,
                    op,
                };
                self.send(cx, leader, request);
            } else {
                self.answer(cx, origin, Some(false));
            }
        }
    }

    fn start_transaction(&mut self, cx: &mut Cx<'_>, origin: Origin, op: Op) {
        let Role::Leader {
            open, next_free, ..
        } = &mut self.role
        else {
            return;
        };
        let seq = *next_free;
        let term = self.ballot;
        *next_free += 1;
        let txn = Txn { seq, term };
        let transaction = Some((txn, op.clone()));
        let stored = Servers::default();
        open.insert(
            seq,
            OpenSlot {
                transaction,
                stored,
            },
        );
        let client_txn = ClientTxn {
            txn,
            song: op.song().into(),
            origin,
            committed: None,
            waiting: Servers::default(),
        };
        self.unanswered.insert(seq, client_txn);
        let participants = self.linked.clone();
        let begin = Message::Begin(Pending {
            txn,
            op,
            participants: participants.clone(),
            committable: false,
        });
        match self.armed.vote_req(seq) {
            Some(ids) => {
                self.send_to(cx, &participants.intersection(&ids).without(self.id), begin);
                self.crash_after_sending(cx);
            }
            None => self.send_to(cx, &participants, begin),
        }
    }

    /// Called once a server has applied all slots below `next`.
    pub(super) fn handle_applied(&mut self, cx: &mut Cx<'_>, from: u32, next: u64) {
        if let Some(status) = self.statuses.get_mut(&from) {
            status.next = status.next.max(next);
        }
        for (_, client_txn) in self.unanswered.range_mut(..next) {
            client_txn.waiting.remove(from);
        }
        self.answer_applied(cx);
    }

    /// Answers the clients whose transactions are aborted, or committed and applied by all
    /// reachable servers, in slot order. If this server skipped a transaction by copying a
    /// playlist, its outcome is reported as unknown.
    pub(super) fn answer_applied(&mut self, cx: &mut Cx<'_>) {
        while let Some(first) = self.unanswered.first_entry()
            && *first.key() < self.next
            && first.get().waiting.is_empty()
        {
            let ClientTxn {
                origin, committed, ..
            } = first.remove();
            self.answer(cx, origin, committed);
        }
    }
}
