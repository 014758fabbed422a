//! Reconciliation: a coordinator collects the servers' states, brings them all to the latest
//! playlist, and decides any round left undecided. The same steps serve as the termination protocol
//! after an election, as recovery after a total failure, and as catch-up for a server that rejoins.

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
    /// Takes over as the coordinator, and asks the members for the state of their transactions.
    pub(crate) fn elect(&mut self, cx: &mut Cx<'_>) {
        let Some(rank) = self.ledger.rank else {
            return;
        };
        // Another member may have noticed the coordinator's death before this server did.
        self.announcer.coordinator_died(cx);
        let servers = self.members.clone();
        send_to(cx, &servers.without(self.id), &Message::StateReq(rank));
        self.start_reconciliation(Kind::Elect, rank, servers, BTreeMap::new());
        let waiting = self.members.without(self.id);
        self.await_answers(cx, Step::Reports, waiting);
    }

    /// Restarts the termination protocol at a higher rank, because a member's death has invalidated
    /// the answers so far.
    pub(crate) fn restart_election(&mut self, cx: &mut Cx<'_>) {
        if let Some(rank) = &mut self.ledger.rank {
            rank.number += 1;
        }
        self.elect(cx);
    }

    pub(crate) fn start_reconciliation(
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

    /// Compares the collected reports. The coordinator first catches up with the most advanced
    /// server, and then brings the others up to date.
    pub(crate) fn evaluate(&mut self, cx: &mut Cx<'_>) {
        let own = self.ledger.report.clone();
        let Some(work) = &mut self.work else {
            return;
        };
        let kind = work.kind;
        let rank = work.rank;
        work.reports.insert(self.id, own.clone());
        if kind == Kind::Elect && self.ledger.up_as_of != Some(rank) {
            // Recovery from a total failure must ignore the logs of members that have died since
            // the last UP set, so nothing is decided until the new one is durable. All live members
            // know the new term by now, so none continues in a lower one.
            work.step = Step::CatchUp;
            work.waiting = [self.id].into_iter().collect();
            self.ledger.store_up(cx, rank, self.members.clone());
            return self.when_durable(cx, Deferred::FinishLocalStep(rank, Step::CatchUp));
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
            work.step = Step::CatchUp;
            work.waiting = [self.id].into_iter().collect::<Servers>();
            match &best.last {
                // Termination rules T1 and T2: adopt another server's decision.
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
            // After a total failure this server continues alone, and admits the others later.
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
                (Some(last), true) => Deferred::Send {
                    to: server,
                    message: Message::Decide(rank, last.clone()),
                    crashes: false,
                },
                (Some(_) | None, _) => Deferred::SendState(server, rank),
            };
            self.when_durable(cx, action);
        }
        self.await_answers(cx, Step::CatchUp, behind);
    }

    /// Applies the termination rules to the undecided round, if any, once all servers have the same
    /// playlist. The round commits if every participant that reported has a record of it and some
    /// server has the pre-commit, and aborts otherwise.
    pub(crate) fn resolve(&mut self, cx: &mut Cx<'_>) {
        let Some(work) = &mut self.work else {
            return;
        };
        if work.kind == Kind::Form {
            // No server can continue without this one, so it decides alone. The others must not
            // learn a decision before it is on this server's disk.
            work.servers = [self.id].into_iter().collect::<Servers>();
        }
        let pending = work.reports.values().filter_map(|r| r.pending.as_ref());
        let Some(latest) = pending.max_by_key(|pending| (pending.round.txn, pending.committable))
        else {
            return self.install_or_end(cx);
        };
        let latest = latest.clone();
        let txn = latest.round.txn;
        let mut reports = work.reports.iter();
        // T1: a participant without a record has not voted, or has voted NO.
        let all_voted = reports
            .all(|(&id, report)| !latest.participants.contains(id) || report.has_pending(txn));
        let committable = latest.committable && !self.has_injected_bug(Defect::CommittableAborted);
        if all_voted && committable && !self.has_injected_bug(Defect::OthersUncertain) {
            // T4: some are committable.
            self.prepare(cx, latest);
        } else {
            // T1, or T3: all are uncertain.
            let commit =
                all_voted && (committable || self.has_injected_bug(Defect::UncertainCommitted));
            let round = latest.round;
            self.decide(cx, if commit { round } else { round.aborted() });
        }
    }

    /// Continues once all servers have the same playlist and no round is pending. An election is
    /// then complete; otherwise every server is asked to store the new membership.
    pub(crate) fn install_or_end(&mut self, cx: &mut Cx<'_>) {
        let Some(work) = &mut self.work else {
            return;
        };
        if work.kind == Kind::Elect {
            return self.finish_reconciliation(cx);
        }
        let rank = work.rank;
        let servers = work.servers.clone();
        work.step = Step::Install;
        work.waiting = servers.clone();
        if self.merges() {
            // A server that has lost its disk may form a group at the same rank again.
            let number = rank.number.wrapping_add(self.incarnation);
            self.ledger.grid.get_or_insert(Rank { number, ..rank });
        }
        // Store the UP set here first. Otherwise this server could restart and use the same rank
        // for a different membership.
        self.ledger.store_up(cx, rank, servers.clone());
        let grid = self.ledger.grid.unwrap_or(rank);
        for server in servers.without(self.id).iter() {
            let message = Message::Install {
                rank,
                grid,
                servers: servers.clone(),
            };
            self.when_durable(
                cx,
                Deferred::Send {
                    to: server,
                    message,
                    crashes: false,
                },
            );
        }
        if self.has_injected_bug(Defect::BeginEarly) {
            return self.installed_everywhere(cx);
        }
        self.when_durable(cx, Deferred::FinishLocalStep(rank, Step::Install));
    }

    /// Activates the new membership once every server has stored it. Existing members switch before
    /// the joining servers: one that has not switched could be elected, and would continue without
    /// the newcomers.
    pub(crate) fn installed_everywhere(&mut self, cx: &mut Cx<'_>) {
        let Some(work) = &self.work else {
            return;
        };
        let rank = work.rank;
        let mut old = work.servers.intersection(&self.members).without(self.id);
        send_to(cx, &old, &Message::Begin(rank));
        if self.has_injected_bug(Defect::BeginEarly) {
            old = Servers::default();
        }
        self.await_answers(cx, Step::Begin, old);
    }

    /// Activates the membership on the joining servers, once all existing members have switched to
    /// it. From then on, any member can continue if the others fail.
    pub(crate) fn begun_at_members(&mut self, cx: &mut Cx<'_>) {
        let Some(work) = &self.work else {
            return;
        };
        let rank = work.rank;
        let servers = work.servers.without(self.id);
        let new = servers.iter().filter(|id| !self.members.contains(*id));
        send_to(cx, &new.collect(), &Message::Begin(rank));
        self.finish_reconciliation(cx);
    }

    fn finish_reconciliation(&mut self, cx: &mut Cx<'_>) {
        let Some(Work { kind, servers, .. }) = self.work.take() else {
            return;
        };
        let waits = self.statuses.values().any(|status| status.announced);
        let announces = match kind {
            Kind::Round => false,
            // A server that announced itself during recovery gets the role later: see `resign`.
            Kind::Elect | Kind::Form => !self.announced && !waits,
            Kind::Admit { announced } => announced && self.announced,
        };
        if announces {
            self.announce(cx);
        }
        match kind {
            // Non-members must learn who the new coordinator is, so that they can join.
            Kind::Elect => self.when_durable(cx, Deferred::SendStatus(None)),
            Kind::Round | Kind::Form | Kind::Admit { .. } => {
                self.become_member(cx, servers);
            }
        }
        self.pump(cx);
    }

    /// Activates a membership, which consists of those `servers` that are still connected.
    pub(crate) fn become_member(&mut self, cx: &mut Cx<'_>, servers: Servers) {
        let alive: Servers = cx.alive().into_iter().collect();
        self.members = servers.intersection(&alive);
        self.mode = Mode::Member;
        self.grace = None;
        self.installing = None;
        let members = self.members.clone();
        cx.emit(CommitEvent::Member { members });
        if self
            .coordinator()
            .is_some_and(|id| !self.members.contains(id))
        {
            self.when_durable(cx, Deferred::SendStatus(None));
            return self.elect_next(cx);
        }
        // Forward requests before sending the status, on which the coordinator may resign.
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
