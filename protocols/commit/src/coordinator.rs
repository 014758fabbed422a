//! The coordinator of three-phase commit, which runs clients' transactions one round at a time. The
//! [termination protocol](crate::termination) reuses its pre-commit and decision steps.

use crate::deferred::Deferred;
use crate::message::{Message, Mode};
use crate::round::{PendingRound, Report, Round};
use crate::rules::{Defect, Rules};
use crate::servers::Servers;
use crate::step::Step;
use crate::transaction::{Op, Rank, Txn};
use crate::words::OP_OVERHEAD;
use crate::{Commit, CommitEvent, Cx, REQUESTS_MAX, ROUND_MAX, send_to};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_core::ErrorCode;
use chatroom_machine::Conn;

/// The origin of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Origin {
    /// A client of this server.
    Client(Conn),
    /// A client of another server: that server's id, and its sequence number for the request.
    Peer(u32, u64),
    /// A client of a server that has disconnected. The outcome must not be sent, because that
    /// server reuses its sequence numbers after a restart.
    Gone,
}

impl Origin {
    /// Marks the origin as gone if it is a client of `peer`, which has disconnected.
    pub(crate) fn disconnect(&mut self, peer: u32) {
        if self.is_of(peer) {
            *self = Self::Gone;
        }
    }

    /// Returns whether the request came from a client of `peer`.
    pub(crate) const fn is_of(&self, peer: u32) -> bool {
        matches!(self, Self::Peer(from, _) if *from == peer)
    }
}

/// A requested transaction that has not begun.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Request {
    pub(crate) origin: Origin,
    pub(crate) op: Op,
}

/// A transaction of the current round.
#[derive(Clone, Debug, Hash)]
pub(crate) struct RoundTxn {
    pub(crate) request: Request,
    /// Whether a participant has voted NO on the transaction, or died before voting.
    refused: bool,
}

/// The kinds of tasks of a coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    /// A round of transactions.
    Round,
    /// A new coordinator completes what the previous one began.
    Elect,
    /// The coordinator becomes the only member of a new group, or of one that is recovering from a
    /// total failure (of all members).
    Form,
    /// The coordinator admits joining servers. `announced` is set if one of them has told its
    /// clients that it is the coordinator.
    Admit { announced: bool },
}

/// The coordinator's current task.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Work {
    pub(crate) kind: Kind,
    pub(crate) rank: Rank,
    /// The servers that take part, including the coordinator.
    pub(crate) servers: Servers,
    pub(crate) step: Step,
    /// The servers that have not answered in this step, including the coordinator itself while its
    /// own record is not durable.
    pub(crate) waiting: Servers,
    /// Each server's transaction state. Empty for an ordinary round.
    pub(crate) reports: BTreeMap<u32, Report>,
    /// The server from which the coordinator is copying the playlist.
    pub(crate) donor: Option<u32>,
    /// The transactions of a round, in order.
    pub(crate) txns: Vec<RoundTxn>,
}

impl<R: Rules> Commit<R> {
    /// Drops the queued requests of a disconnected peer, and suppresses replies to its running
    /// ones.
    pub(crate) fn disconnect_clients(&mut self, peer: u32) {
        for txn in self.work.iter_mut().flat_map(|work| &mut work.txns) {
            txn.request.origin.disconnect(peer);
        }
        self.requests.retain(|request| !request.origin.is_of(peer));
    }

    /// Abandons the current task, and puts its requests back at the front of the queue.
    pub(crate) fn requeue_round(&mut self) {
        let txns = self.work.take().into_iter().flat_map(|work| work.txns);
        let requests: Vec<_> = txns.map(|txn| txn.request).collect();
        requests
            .into_iter()
            .rev()
            .for_each(|request| self.requests.push_front(request));
    }

    /// Handles a client's request for a transaction.
    pub(crate) fn request(&mut self, cx: &mut Cx<'_>, client: Conn, op: Op) {
        if self.requests.len() + self.forwarded.len() >= REQUESTS_MAX {
            let reason = format!("{REQUESTS_MAX} requests are already waiting: try again later");
            return cx.refuse_with(client, ErrorCode::Unavailable, &reason);
        }
        let origin = Origin::Client(client);
        self.enqueue(cx, Request { origin, op });
    }

    /// Handles a request that another server has forwarded.
    pub(crate) fn handle_propose(&mut self, cx: &mut Cx<'_>, from: u32, number: u64, op: Op) {
        if self.is_coordinator() && self.requests.len() < REQUESTS_MAX {
            let origin = Origin::Peer(from, number);
            self.enqueue(cx, Request { origin, op });
        } else {
            self.send(cx, from, &Message::Outcome(number, false));
        }
    }

    /// Queues a request for the next round. With a pipeline, aborts it at once if an unanswered
    /// request touches the same song.
    fn enqueue(&mut self, cx: &mut Cx<'_>, request: Request) {
        let song = request.op.song();
        let running = self.work.iter().flat_map(|work| &work.txns);
        let mut others = running.map(|txn| &txn.request).chain(&self.requests);
        if self.options.pipeline > 1
            && others.any(|other| other.op.song() == song)
            && !self.has_injected_bug(Defect::ConflictIgnored)
        {
            let song = song.into();
            cx.emit(CommitEvent::Conflict { song });
            return self.answer(cx, request.origin, false);
        }
        self.requests.push_back(request);
        self.pump(cx);
    }

    /// Relays the coordinator's outcome of a forwarded request to the client.
    pub(crate) fn handle_outcome(&mut self, cx: &mut Cx<'_>, number: u64, commit: bool) {
        if let Some(client) = self.forwarded.remove(&number) {
            self.answer(cx, Origin::Client(client), commit);
        }
    }

    fn answer(&mut self, cx: &mut Cx<'_>, origin: Origin, commit: bool) {
        let verdict = if commit { "commit" } else { "abort" };
        match origin {
            Origin::Client(client) => self.reply(cx, client, &format!("ack {verdict}")),
            Origin::Peer(peer, number) => self.send(cx, peer, &Message::Outcome(number, commit)),
            Origin::Gone => {}
        }
    }

    /// Starts pending work. The coordinator first admits joining servers and then runs queued
    /// requests; any other member forwards its requests to the coordinator.
    pub(crate) fn pump(&mut self, cx: &mut Cx<'_>) {
        // With a single member, an aborted round finishes at once and re-enters this function. Loop
        // instead of recursing for each queued request, which would overflow the stack.
        while !self.begins_round && self.may_begin_round(cx) {
            self.begins_round = true;
            self.begin_round(cx);
            self.begins_round = false;
        }
    }

    /// Does the work that takes priority over a new round: forwarding, merging, admitting servers, or
    /// handing over the coordinator role. Returns whether this server should start a round now.
    fn may_begin_round(&mut self, cx: &mut Cx<'_>) -> bool {
        if self.mode != Mode::Member || self.work.is_some() || self.crashing {
            return false;
        }
        match self.coordinator() {
            // This server announced itself during recovery, and is about to get the role: see
            // `resign`.
            Some(coordinator) if coordinator != self.id && self.announced => false,
            Some(coordinator) if coordinator != self.id => {
                while let Some(Request { origin, op }) = self.requests.pop_front() {
                    match origin {
                        Origin::Client(client) => {
                            self.forwards += 1;
                            self.forwarded.insert(self.forwards, client);
                            self.send(cx, coordinator, &Message::Propose(self.forwards, op));
                        }
                        Origin::Peer(..) | Origin::Gone => self.answer(cx, origin, false),
                    }
                }
                false
            }
            Some(_) => {
                !(self.merge(cx) || self.admit(cx) || self.resign(cx) || self.requests.is_empty())
            }
            None => false,
        }
    }

    /// Takes the requests of the next round, bounded by the pipeline and the size of a message.
    fn next_round(&mut self) -> Vec<Request> {
        let mut count = 0;
        let mut bytes = 0;
        for Request { op, .. } in self.requests.iter().take(self.options.pipeline as usize) {
            bytes += op.len() + OP_OVERHEAD;
            if count > 0 && bytes > ROUND_MAX {
                break;
            }
            count += 1;
        }
        self.requests.drain(..count).collect()
    }

    fn begin_round(&mut self, cx: &mut Cx<'_>) {
        let Some(rank) = self.ledger.rank else {
            return;
        };
        let requests = self.next_round();
        let seq = self.ledger.report.next_seq();
        let term = rank.term;
        let round = Round {
            txn: Txn { seq, term },
            ops: Arc::new(
                requests
                    .iter()
                    .map(|request| (request.op.clone(), true))
                    .collect(),
            ),
        };
        let vote = self.vote_on(round.clone());
        let txns = requests.into_iter().zip(&*vote.ops);
        let txns = txns.map(|(request, (_, yes))| RoundTxn {
            request,
            refused: !yes,
        });
        let participants = self.members.clone();
        self.work = Some(Work {
            kind: Kind::Round,
            rank,
            servers: participants.clone(),
            step: Step::Votes,
            waiting: Servers::default(),
            reports: BTreeMap::new(),
            donor: None,
            txns: txns.collect(),
        });
        self.record_pending(
            cx,
            PendingRound {
                round,
                participants,
                committable: false,
            },
        );
        self.begin_step(cx, Step::Votes);
    }

    /// Begins a round that has no clients and no votes, and so commits unless this server fails.
    pub(crate) fn begin_unvoted_round(&mut self, cx: &mut Cx<'_>, rank: Rank, ops: Vec<Op>) {
        let seq = self.ledger.report.next_seq();
        let term = rank.term;
        let round = Round {
            txn: Txn { seq, term },
            ops: Arc::new(ops.into_iter().map(|op| (op, true)).collect()),
        };
        self.start_reconciliation(Kind::Round, rank, self.members.clone(), BTreeMap::new());
        let pending = PendingRound {
            round,
            participants: Servers::default(),
            committable: true,
        };
        self.prepare(cx, pending);
    }

    /// Returns the first slot to which a newly armed coordinator crash applies: the one after the
    /// round that this server is coordinating. Otherwise returns 0, since the server may still take
    /// over the current round.
    pub(crate) fn next_to_coordinate(&self) -> u64 {
        let coordinates = self.work.as_ref().is_some_and(|work| {
            work.kind == Kind::Round || matches!(work.step, Step::PreCommit | Step::Decide)
        });
        let report = &self.ledger.report;
        let pending = report.pending.as_ref().map(|pending| pending.round.end());
        if coordinates {
            pending.unwrap_or(report.next_seq())
        } else {
            0
        }
    }

    /// Sends the other servers their part of a step while the coordinator's own record is being
    /// stored. The messages depend only on records of earlier steps.
    fn begin_step(&mut self, cx: &mut Cx<'_>, step: Step) {
        let Some(work) = &self.work else {
            return;
        };
        let rank = work.rank;
        // Only those that have voted know the round.
        let was_voted = !work.txns.is_empty();
        let mut others = work.servers.without(self.id);
        let report = self.ledger.report.clone();
        let (message, partly) = match (step, report) {
            (
                Step::Votes,
                Report {
                    pending: Some(pending),
                    ..
                },
            ) => {
                let partly = self.armed.vote_req(pending.round.txn.seq);
                (Message::VoteReq(rank, pending), partly)
            }
            (
                Step::PreCommit,
                Report {
                    pending: Some(pending),
                    ..
                },
            ) => {
                let has = |server: &u32| work.has_committable(*server, pending.round.txn);
                others = others.iter().filter(|server| !has(server)).collect();
                let txn = pending.round.txn;
                let refused = pending.round.refused();
                let partly = if pending.round.has_bookmark() {
                    None
                } else {
                    self.armed.pre_commit(txn.seq)
                };
                let message = if was_voted {
                    Message::PreCommitVoted(rank, txn, refused)
                } else {
                    Message::PreCommit(rank, pending)
                };
                (message, partly)
            }
            (
                Step::Decide,
                Report {
                    last: Some(decision),
                    ..
                },
            ) => {
                let partly = if decision.commits() && !decision.has_bookmark() {
                    self.armed.commit(decision.txn.seq)
                } else {
                    None
                };
                let message = if was_voted && decision.commits() {
                    Message::Commit(rank, decision.txn)
                } else {
                    Message::Decide(rank, decision)
                };
                (message, partly)
            }
            _ => return,
        };
        match &partly {
            Some(ids) => send_to(cx, &others.intersection(ids), &message),
            None => send_to(cx, &others, &message),
        }
        if partly.is_some() {
            return self.crash_after_sending(cx);
        }
        if step == Step::PreCommit && self.has_injected_bug(Defect::AcksNotAwaited) {
            others = Servers::default();
        }
        others.insert(self.id);
        if step == Step::Decide && self.has_injected_bug(Defect::AnsweredEarly) {
            others = Servers::default();
        }
        self.await_answers(cx, step, others);
        self.after_stored(cx, Deferred::FinishLocalStep(rank, step));
    }

    /// Completes the coordinator's own part of a step, once its record is durable.
    pub(crate) fn finish_local_step(&mut self, cx: &mut Cx<'_>, rank: Rank, step: Step) {
        if step != Step::CatchUp {
            self.handle_answer(cx, self.id, rank, &[step]);
        } else if self.work.as_ref().is_some_and(|work| work.rank == rank) {
            self.evaluate(cx);
        }
    }

    /// Begins a step that ends once all of `waiting` have answered.
    pub(crate) fn await_answers(&mut self, cx: &mut Cx<'_>, step: Step, waiting: Servers) {
        if let Some(work) = &mut self.work {
            work.step = step;
            work.waiting = waiting;
            self.advance(cx);
        }
    }

    /// Handles a server's answer, if the current step is one of `steps`.
    pub(crate) fn handle_answer(&mut self, cx: &mut Cx<'_>, from: u32, rank: Rank, steps: &[Step]) {
        if let Some(work) = &mut self.work
            && work.rank == rank
            && steps.contains(&work.step)
            && work.waiting.remove(from)
        {
            self.advance(cx);
        }
    }

    pub(crate) fn handle_ack(&mut self, cx: &mut Cx<'_>, from: u32, rank: Rank, txn: Txn) {
        if self.ledger.report.has_pending(txn) {
            self.handle_answer(cx, from, rank, &[Step::PreCommit]);
        }
    }

    /// Handles a participant's vote on a round. `no(slot)` tells whether it voted NO on the
    /// transaction in that slot.
    pub(crate) fn handle_vote(
        &mut self,
        cx: &mut Cx<'_>,
        from: u32,
        txn: Txn,
        no: impl Fn(u64) -> bool,
    ) {
        if let Some(work) = &mut self.work
            && work.step == Step::Votes
            && self.ledger.report.has_pending(txn)
            && work.waiting.remove(from)
        {
            if !self.options.rules.breaks(Defect::NoIgnored) {
                work.refuse(|i| no(txn.seq + i));
            }
            self.advance(cx);
        }
    }

    /// Begins the next step if all have answered in this one.
    pub(crate) fn advance(&mut self, cx: &mut Cx<'_>) {
        let Some(work) = self.work.as_ref().filter(|work| work.waiting.is_empty()) else {
            return;
        };
        match work.step {
            Step::Reports => self.evaluate(cx),
            Step::Votes => self.all_voted(cx),
            Step::CatchUp => self.resolve(cx),
            Step::PreCommit => self.all_prepared(cx),
            Step::Decide => self.decided_everywhere(cx),
            Step::Install => self.installed_everywhere(cx),
            Step::Begin => self.begun_at_members(cx),
        }
    }

    /// Handles the last vote: transactions with any NO vote are aborted.
    fn all_voted(&mut self, cx: &mut Cx<'_>) {
        let (Some(work), Some(mut pending)) = (&self.work, self.ledger.report.pending.clone())
        else {
            return;
        };
        let ops = Arc::make_mut(&mut pending.round.ops);
        for ((_, yes), txn) in ops.iter_mut().zip(&work.txns) {
            *yes = !txn.refused;
        }
        if pending.round.commits() && !self.has_injected_bug(Defect::PreCommitSkipped) {
            self.prepare(cx, pending);
        } else {
            self.decide(cx, pending.round);
        }
    }

    /// Starts the pre-commit phase of a round in which at least one transaction got only YES votes.
    pub(crate) fn prepare(&mut self, cx: &mut Cx<'_>, mut pending: PendingRound) {
        pending.committable = true;
        if self.ledger.report.pending.as_ref() != Some(&pending) {
            self.record_pending(cx, pending);
        }
        self.begin_step(cx, Step::PreCommit);
    }

    /// Called once all live servers have the pre-commit.
    fn all_prepared(&mut self, cx: &mut Cx<'_>) {
        // A member that died may lack the pre-commit, so recovery from a total failure must ignore
        // its log. The membership without it must therefore be durable here before anyone commits.
        if !self.ledger.journal.is_durable()
            && let Some(work) = &mut self.work
        {
            work.waiting.insert(self.id);
            let rank = work.rank;
            return self.after_stored(cx, Deferred::FinishLocalStep(rank, Step::PreCommit));
        }
        if let Some(pending) = &self.ledger.report.pending {
            self.decide(cx, pending.round.clone());
        }
    }

    /// Decides a round.
    pub(crate) fn decide(&mut self, cx: &mut Cx<'_>, round: Round) {
        self.record_decision(cx, round);
        self.begin_step(cx, Step::Decide);
    }

    /// Finishes a round once every live participant has acknowledged the decision, and answers the
    /// clients.
    fn decided_everywhere(&mut self, cx: &mut Cx<'_>) {
        if let Some(last) = &self.ledger.report.last
            && !last.has_bookmark()
        {
            self.armed.coordinated(last.txn.seq);
        }
        let Some(work) = self.work.take_if(|work| work.kind == Kind::Round) else {
            return self.install_or_end(cx);
        };
        let last = self.ledger.report.last.clone();
        let ops = last.iter().flat_map(|round| &*round.ops);
        for (RoundTxn { request, .. }, (_, commit)) in work.txns.into_iter().zip(ops) {
            self.answer(cx, request.origin, *commit);
        }
        self.pump(cx);
    }
}

impl Work {
    /// Returns whether a server has reported `txn` as committable.
    fn has_committable(&self, server: u32, txn: Txn) -> bool {
        let report = self.reports.get(&server);
        let pending = report.and_then(|report| report.pending.as_ref());
        pending.is_some_and(|pending| pending.round.txn == txn && pending.committable)
    }

    /// Marks for abort each transaction for which `no(index)` is true. Indexes count from 0 within
    /// the round.
    pub(crate) fn refuse(&mut self, no: impl Fn(u64) -> bool) {
        for (i, txn) in (0..).zip(&mut self.txns) {
            txn.refused |= no(i);
        }
    }
}
