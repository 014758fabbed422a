//! The participant of three-phase commit: handles the coordinator's messages.

use crate::deferred::Deferred;
use crate::message::{Message, Mode};
use crate::round::{PendingRound, Round};
use crate::rules::{Defect, Rules};
use crate::servers::Servers;
use crate::transaction::{Op, Rank, Txn};
use crate::{Commit, Cx, Vote, playlist};
use alloc::sync::Arc;
use alloc::vec::Vec;

/// An invitation to join another group, which arrived while this server was still a member of its
/// own.
#[derive(Clone, Debug, Hash)]
pub(crate) struct EarlyInstall {
    /// The inviting coordinator.
    pub(crate) from: u32,
    pub(crate) rank: Rank,
    /// Identifies the group.
    pub(crate) grid: Rank,
    pub(crate) servers: Servers,
}

impl<R: Rules> Commit<R> {
    /// Returns whether to obey `from` as the coordinator of `rank`, and adopts that rank if so. A
    /// stale coordinator is sent this server's status, so that it learns of the higher rank.
    pub(crate) fn accepts_coordinator(&mut self, cx: &mut Cx<'_>, from: u32, rank: Rank) -> bool {
        if Some(rank) < self.ledger.rank {
            self.when_durable(cx, Deferred::SendStatus(Some(from)));
            return false;
        }
        let member = self.mode == Mode::Member;
        if rank.coordinator(self.servers) != from || (member && !self.members.contains(from)) {
            return false;
        }
        if Some(rank) > self.ledger.rank {
            let resigns = self.is_coordinator();
            // This server's own task as a coordinator is void.
            self.work = None;
            self.ledger.rank = Some(rank);
            if resigns {
                // Others may wait for this coordinator to step down before they answer the next
                // one.
                self.when_durable(cx, Deferred::SendStatus(None));
            }
            if self.mode == Mode::Lead {
                // This server may have decided something since its last status.
                self.mode = Mode::Out;
                self.when_durable(cx, Deferred::SendStatus(None));
            }
        }
        true
    }

    /// Returns `round` with each operation's flag set to this server's vote.
    pub(crate) fn vote_on(&mut self, mut round: Round) -> Round {
        let mut reserved = 0;
        for (op, yes) in Arc::make_mut(&mut round.ops) {
            let no = core::mem::take(&mut self.vote_no);
            let too_long = match (&*op, self.options.vote) {
                (Op::Add { url, .. }, Vote::Length) => url.len() > self.id as usize + 5,
                (Op::Add { .. } | Op::Delete { .. }, _) => false,
            };
            *yes = !no && !too_long && self.ledger.playlist.has_room(op, reserved);
            if *yes {
                reserved += playlist::added_cost(op);
            }
        }
        round
    }

    pub(crate) fn handle_vote_req(
        &mut self,
        cx: &mut Cx<'_>,
        from: u32,
        rank: Rank,
        request: PendingRound,
    ) {
        if !self.accepts_coordinator(cx, from, rank) || self.mode != Mode::Member {
            return;
        }
        if self.armed.before_vote {
            return cx.crash();
        }
        let txn = request.round.txn;
        self.armed.vote_requested(txn.seq);
        let round = self.vote_on(request.round);
        let report = &self.ledger.report;
        let vote = if txn.seq != report.next_seq() || report.pending.is_some() || !round.commits() {
            Message::No(txn, Vec::new())
        } else {
            let no = round.refused();
            self.record_pending(cx, PendingRound { round, ..request });
            if no.is_empty() {
                Message::Yes(txn)
            } else {
                Message::No(txn, no)
            }
        };
        self.after_stored(
            cx,
            Deferred::Send {
                to: from,
                message: vote,
                crashes: self.armed.after_vote,
            },
        );
    }

    pub(crate) fn handle_pre_commit(
        &mut self,
        cx: &mut Cx<'_>,
        from: u32,
        rank: Rank,
        mut pending: PendingRound,
    ) {
        let report = &self.ledger.report;
        let txn = pending.round.txn;
        if txn.seq != report.next_seq() || !self.accepts_coordinator(cx, from, rank) {
            return;
        }
        if self.has_injected_bug(Defect::RefusalsForgotten) {
            let ops = Arc::make_mut(&mut pending.round.ops);
            ops.iter_mut().for_each(|(_, yes)| *yes = true);
        }
        if self.ledger.report.pending.as_ref() != Some(&pending) {
            self.record_pending(cx, pending);
        }
        let ack = Message::Ack(rank, txn);
        let crashes = self.armed.is_last_ack(txn.seq);
        self.when_durable(
            cx,
            Deferred::Send {
                to: from,
                message: ack,
                crashes,
            },
        );
    }

    /// Handles the pre-commit of a round that this server has voted on.
    pub(crate) fn handle_pre_commit_voted(
        &mut self,
        cx: &mut Cx<'_>,
        from: u32,
        rank: Rank,
        txn: Txn,
        refused: &[u64],
    ) {
        let pending = self.ledger.report.pending.clone();
        if let Some(mut pending) = pending.filter(|pending| pending.round.txn == txn) {
            let ops = Arc::make_mut(&mut pending.round.ops);
            for (slot, (_, yes)) in (txn.seq..).zip(ops) {
                *yes = refused.binary_search(&slot).is_err();
            }
            pending.committable = true;
            self.handle_pre_commit(cx, from, rank, pending);
        }
    }

    /// Handles the coordinator's commit decision for the round that this server has pre-committed.
    pub(crate) fn handle_commit(&mut self, cx: &mut Cx<'_>, from: u32, rank: Rank, txn: Txn) {
        let pending = self.ledger.report.pending.as_ref();
        if let Some(pending) = pending.filter(|pending| pending.round.txn == txn) {
            let round = pending.round.clone();
            self.handle_decide(cx, from, rank, round);
        }
    }

    pub(crate) fn handle_decide(&mut self, cx: &mut Cx<'_>, from: u32, rank: Rank, round: Round) {
        if !self.accepts_coordinator(cx, from, rank) {
            return;
        }
        if round.txn.seq == self.ledger.report.next_seq() {
            self.record_decision(cx, round);
        } else if self.ledger.report.last.as_ref() != Some(&round) {
            return;
        }
        self.after_stored(
            cx,
            Deferred::Send {
                to: from,
                message: Message::Done(rank),
                crashes: false,
            },
        );
    }

    /// Handles the coordinator's decision that another member takes over.
    pub(crate) fn handle_resign(&mut self, cx: &mut Cx<'_>, from: u32, rank: Rank, next: Rank) {
        if !self.accepts_coordinator(cx, from, rank) || self.mode != Mode::Member {
            return;
        }
        self.ledger.rank = Some(next);
        if self.is_coordinator() {
            self.elect(cx);
        } else if let Some((from, rank)) = self.held_state_req.take() {
            self.handle_state_req(cx, from, rank);
        }
    }

    /// Handles a new coordinator's request for this member's state. The reply waits until the
    /// previous coordinator has disconnected from this server too, or has stepped down, because its
    /// messages still in flight may change that state.
    pub(crate) fn handle_state_req(&mut self, cx: &mut Cx<'_>, from: u32, rank: Rank) {
        let present = self.coordinator().filter(|&id| id != from && id != self.id);
        let follows = |id: u32| {
            let later = self.statuses.get(&id).and_then(|status| status.rank);
            let later = later.filter(|later| Some(*later) > self.ledger.rank);
            later.is_some_and(|later| later.coordinator(self.servers) != id)
        };
        let leads = |id: u32| self.members.contains(id) && !follows(id);
        if Some(rank) > self.ledger.rank && present.is_some_and(leads) {
            // The request of a candidate that has died may arrive after that of its successor.
            if self.held_state_req.is_none_or(|(_, held)| held < rank) {
                self.held_state_req = Some((from, rank));
            }
            return;
        }
        if !self.accepts_coordinator(cx, from, rank) {
            return;
        }
        if self.mode != Mode::Member {
            // This server has left the group or never completed joining it. Its status lets the
            // members continue without it.
            return self.when_durable(cx, Deferred::SendStatus(Some(from)));
        }
        let report = Message::Report(rank, self.ledger.report.clone());
        self.when_durable(
            cx,
            Deferred::Send {
                to: from,
                message: report,
                crashes: false,
            },
        );
        self.pump(cx);
    }

    pub(crate) fn handle_pull(&mut self, cx: &mut Cx<'_>, from: u32, rank: Rank) {
        if self.accepts_coordinator(cx, from, rank) {
            self.when_durable(cx, Deferred::SendState(from, rank));
        }
    }

    pub(crate) fn handle_install(
        &mut self,
        cx: &mut Cx<'_>,
        from: u32,
        rank: Rank,
        grid: Rank,
        servers: Servers,
    ) {
        let earlier = Some(rank) < self.ledger.rank;
        if self.mode == Mode::Member && !self.members.contains(from) && !earlier {
            // Keep the request: this server may be about to leave its group, and is not asked
            // again.
            self.early_install = Some(EarlyInstall {
                from,
                rank,
                grid,
                servers,
            });
        } else if servers.contains(self.id) && self.accepts_coordinator(cx, from, rank) {
            if self.awaits_merge(cx, Some(grid)) {
                // The admission rests on an outdated status.
                return self.when_durable(cx, Deferred::SendStatus(Some(from)));
            }
            self.ledger.grid = Some(grid);
            self.ledger.store_up(cx, rank, servers.clone());
            self.installing = Some((rank, servers));
            self.grace = Some(self.grace_from(cx));
            self.confirm_install(cx);
        }
    }

    /// Acknowledges the stored membership once this server is connected to all its servers.
    /// Otherwise it would start without members that rely on it. After [`GRACE`](crate::GRACE) it
    /// assumes a partition, and acknowledges anyway.
    pub(crate) fn confirm_install(&mut self, cx: &mut Cx<'_>) {
        let alive: Servers = cx.alive().into_iter().collect();
        if let Some((rank, servers)) = &self.installing
            && (self.grace.is_none() || alive.is_superset(servers))
        {
            let rank = *rank;
            let to = rank.coordinator(self.servers);
            self.when_durable(
                cx,
                Deferred::Send {
                    to,
                    message: Message::Installed(rank),
                    crashes: false,
                },
            );
        }
    }

    /// Becomes a member, now that every server has installed the members. A `begin` that arrives
    /// after a message of the next coordinator is void.
    pub(crate) fn handle_begin(&mut self, cx: &mut Cx<'_>, from: u32, rank: Rank) {
        if !self.accepts_coordinator(cx, from, rank) {
            return;
        }
        if let Some((_, servers)) = self.installing.take_if(|(known, _)| *known == rank) {
            self.become_member(cx, servers);
            self.when_durable(
                cx,
                Deferred::Send {
                    to: from,
                    message: Message::Begun(rank),
                    crashes: false,
                },
            );
        }
    }
}
