//! How a coordinator brings servers whose logs may differ to one playlist, and decides what was
//! left undecided. After an election this is the termination protocol, after a total failure it is
//! recovery, and for a server that comes back it is catching up.

use crate::coordinator::{Kind, Work};
use crate::deferred::Deferred;
use crate::message::{Message, Mode};
use crate::round::Report;
use crate::rules::{Defect, Rules};
use crate::servers::Servers;
use crate::step::Step;
use crate::transaction::Rank;
use crate::{Commit, CommitEvent, Cx, send_to};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

impl<R: Rules> Commit<R> {
    /// Takes over as the coordinator, and asks the members for their reports.
    pub(crate) fn elect(&mut self, cx: &mut Cx<'_>) {
        let Some(rank) = self.ledger.rank else {
            return;
        };
        // Another member may have noticed it first.
        self.masters.coordinator_died(cx);
        let servers = self.members.clone();
        send_to(cx, &servers.without(self.id), &Message::StateReq(rank));
        self.assemble(Kind::Elect, rank, servers, BTreeMap::new());
        let waiting = self.members.without(self.id);
        self.await_answers(cx, Step::Reports, waiting);
    }

    /// Asks again after a member died meanwhile, which voids earlier answers.
    pub(crate) fn elect_again(&mut self, cx: &mut Cx<'_>) {
        if let Some(rank) = &mut self.ledger.rank {
            rank.number += 1;
        }
        self.elect(cx);
    }

    pub(crate) fn assemble(
        &mut self,
        kind: Kind,
        rank: Rank,
        servers: Servers,
        reports: BTreeMap<u32, Report>,
    ) {
        self.work = Some(Work {
            kind,
            rank,
            servers,
            step: Step::Reports,
            waiting: Servers::default(),
            reports,
            donor: None,
            txns: Vec::new(),
        });
    }

    pub(crate) fn handle_report(&mut self, cx: &mut Cx<'_>, from: u32, rank: Rank, report: Report) {
        if let Some(work) = &mut self.work
            && work.rank == rank
            && work.step == Step::Reports
        {
            work.reports.insert(from, report);
            self.handle_answer(cx, from, rank, &[Step::Reports]);
        }
    }

    /// Evaluates all reports: gets the latest playlist first, then brings the others up to date.
    pub(crate) fn evaluate(&mut self, cx: &mut Cx<'_>) {
        let own = self.ledger.report.clone();
        let Some(work) = &mut self.work else {
            return;
        };
        let (kind, rank) = (work.kind, work.rank);
        work.reports.insert(self.id, own.clone());
        if kind == Kind::Elect && self.ledger.up_as_of != Some(rank) {
            // After a total failure, sets of members of earlier terms do not count: some of them may
            // have died without this server's knowledge. All live members know the term by now, so
            // none goes on at a lower one.
            self.ledger.store_up(cx, rank, self.members.clone());
        }
        // Active members are ahead of any server that comes back.
        let best = match kind {
            Kind::Admit { .. } | Kind::Round => None,
            Kind::Elect | Kind::Form => {
                let reports = work.reports.iter();
                reports.max_by_key(|(_, report)| report.position())
            }
        };
        if let Some((&donor, best)) = best
            && best.position() != own.position()
        {
            (work.step, work.waiting) = (Step::CatchUp, Servers::from_iter([self.id]));
            match &best.last {
                // T1 and T2: it adopts another server's decision.
                Some(last) if follows(kind, &own, best) => {
                    let last = last.clone();
                    self.record_decision(cx, last);
                    self.when_durable(cx, Deferred::FinishLocalStep(rank, Step::CatchUp));
                }
                Some(_) | None => {
                    work.donor = Some(donor);
                    self.send(cx, donor, &Message::Pull(rank));
                }
            }
            return;
        }
        let mut behind = Servers::default();
        let mut messages = BTreeMap::new();
        for (&server, report) in &mut work.reports {
            let admitted = matches!(kind, Kind::Admit { .. }) && report.pending.is_some();
            let skipped = self.options.rules.breaks(Defect::NotCaughtUp) && server != self.id;
            if report.position() == own.position() && !admitted || skipped {
                continue;
            }
            // After a total failure this server goes on alone, and admits the others later.
            if kind != Kind::Form {
                behind.insert(server);
                messages.insert(server, follows(kind, report, &own));
            }
            *report = Report {
                last: own.last.clone(),
                pending: None,
            };
        }
        for (server, decision) in messages {
            let action = match (&own.last, decision) {
                (Some(last), true) => {
                    Deferred::Send(server, Message::Decide(rank, last.clone()), false)
                }
                (Some(_) | None, _) => Deferred::SendState(server, rank),
            };
            self.when_durable(cx, action);
        }
        self.await_answers(cx, Step::CatchUp, behind);
    }

    /// Decides the round that some servers have recorded, by the rules in the crate's
    /// documentation, now that all have the same playlist.
    pub(crate) fn resolve(&mut self, cx: &mut Cx<'_>) {
        let Some(work) = &mut self.work else {
            return;
        };
        if work.kind == Kind::Form {
            // Nobody can go on without this server, so it alone decides. The others must not know a
            // decision before it is on this server's disk.
            work.servers = Servers::from_iter([self.id]);
        }
        let pending = work.reports.values().filter_map(|r| r.pending.as_ref());
        let Some(latest) = pending.max_by_key(|it| (it.round.txn, it.committable)) else {
            return self.install_or_end(cx);
        };
        let (latest, txn) = (latest.clone(), latest.round.txn);
        let mut reports = work.reports.iter();
        // T1: a participant without a record has not voted, or has voted NO.
        let all_voted =
            reports.all(|(&id, it)| !latest.participants.contains(id) || it.has_pending(txn));
        let committable = latest.committable && !self.breaks(Defect::CommittableAborted);
        if all_voted && committable && !self.breaks(Defect::OthersUncertain) {
            // T4: some are committable.
            self.prepare(cx, latest);
        } else {
            // T1, or T3: all are uncertain.
            let commit = all_voted && (committable || self.breaks(Defect::UncertainCommitted));
            let round = latest.round;
            self.decide(cx, if commit { round } else { round.aborted() });
        }
    }

    /// Installs the members, unless this is an election, once all have the same playlist and
    /// nothing is pending.
    pub(crate) fn install_or_end(&mut self, cx: &mut Cx<'_>) {
        let Some(work) = &mut self.work else {
            return;
        };
        if work.kind == Kind::Elect {
            return self.end_assembly(cx);
        }
        let (rank, servers) = (work.rank, work.servers.clone());
        (work.step, work.waiting) = (Step::Install, servers.clone());
        // This server stores the members first: see `last_to_fail`. None of its later incarnations
        // may use the same rank for other members.
        self.ledger.store_up(cx, rank, servers.clone());
        let grid = self.ledger.grid.unwrap_or(rank);
        for server in servers.without(self.id).iter() {
            let message = Message::Install(rank, grid, servers.clone());
            self.when_durable(cx, Deferred::Send(server, message, false));
        }
        if self.breaks(Defect::BeginEarly) {
            return self.installed_everywhere(cx);
        }
        self.when_durable(cx, Deferred::FinishLocalStep(rank, Step::Install));
    }

    /// Called once every server has stored the members. Earlier members begin before the admitted
    /// servers: one that has not begun may be elected, and would go on without these.
    pub(crate) fn installed_everywhere(&mut self, cx: &mut Cx<'_>) {
        let Some(work) = &self.work else {
            return;
        };
        let rank = work.rank;
        let mut old = work.servers.intersection(&self.members).without(self.id);
        send_to(cx, &old, &Message::Begin(rank));
        if self.breaks(Defect::BeginEarly) {
            old = Servers::default();
        }
        self.await_answers(cx, Step::Begin, old);
    }

    /// Called once all earlier members have begun. From now on, each server can go on without the
    /// others.
    pub(crate) fn begun_at_members(&mut self, cx: &mut Cx<'_>) {
        let Some(work) = &self.work else {
            return;
        };
        let (rank, servers) = (work.rank, work.servers.without(self.id));
        let new = servers.iter().filter(|it| !self.members.contains(*it));
        send_to(cx, &new.collect(), &Message::Begin(rank));
        self.end_assembly(cx);
    }

    fn end_assembly(&mut self, cx: &mut Cx<'_>) {
        let Some(Work { kind, servers, .. }) = self.work.take() else {
            return;
        };
        let waits = self.statuses.values().any(|status| status.announced);
        let announces = match kind {
            Kind::Round => false,
            // A server that waited with its masters gets the role later: see `resign`.
            Kind::Elect | Kind::Form => !self.announced && !waits,
            Kind::Admit { announced } => announced && self.announced,
        };
        if announces {
            self.announce(cx);
        }
        match kind {
            // Servers that are not members must learn of the new coordinator, to ask it.
            Kind::Elect => self.when_durable(cx, Deferred::SendStatus(None)),
            Kind::Round | Kind::Form | Kind::Admit { .. } => {
                self.become_member(cx, servers);
            }
        }
        self.pump(cx);
    }

    /// Becomes a member.
    pub(crate) fn become_member(&mut self, cx: &mut Cx<'_>, servers: Servers) {
        let alive: Servers = cx.alive().into_iter().collect();
        self.members = servers.intersection(&alive);
        self.mode = Mode::Member;
        (self.grace, self.installing) = (None, None);
        if let Some(rank) = self.ledger.rank
            && self.ledger.up != self.members
        {
            self.ledger.store_up(cx, rank, self.members.clone());
        }
        let members = self.members.clone();
        cx.emit(CommitEvent::Member { members });
        if self
            .coordinator()
            .is_some_and(|it| !self.members.contains(it))
        {
            self.when_durable(cx, Deferred::SendStatus(None));
            return self.elect_next(cx);
        }
        // The coordinator may resign once it has the status, and must have the requests before.
        self.pump(cx);
        self.when_durable(cx, Deferred::SendStatus(None));
    }
}

/// Returns whether a server with the report `behind` lacks only the last decision of `ahead`.
fn follows(kind: Kind, behind: &Report, ahead: &Report) -> bool {
    ahead.last.as_ref().is_some_and(|last| {
        // Members differ by one round at most. Any other server proves only by its vote on a round
        // that it has all earlier ones.
        let next = kind == Kind::Elect && behind.next_seq() == last.txn.seq;
        behind.has_pending(last.txn) || next
    })
}
