//! Membership: elections, servers that start or come back, and total failure.
//!
//! The members together form a *group*. Fields named `grid` identify a group, since servers that
//! find no others form their own. A *total failure* is the failure of all members.

use crate::coordinator::{Kind, Origin};
use crate::deferred::Deferred;
use crate::message::{Message, Mode, Status};
use crate::rules::{Defect, Rules};
use crate::servers::Servers;
use crate::step::Step;
use crate::transaction::Rank;
use crate::{Commit, CommitEvent, Cx, OUTCOME_UNKNOWN, send_to};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use chatroom_core::{CloseReason, ErrorCode};
use chatroom_machine::Instant;
use core::mem::take;

impl<R: Rules> Commit<R> {
    /// Handles a message.
    pub(crate) fn handle_message(
        &mut self,
        cx: &mut Cx<'_>,
        from: u32,
        message: Message,
    ) -> Result<(), CloseReason> {
        match message {
            Message::Status(status) => self.handle_status(cx, from, status),
            Message::VoteReq(rank, pending) => self.handle_vote_req(cx, from, rank, pending),
            Message::Yes(txn) => self.handle_vote(cx, from, txn, |_| false),
            Message::No(txn, no) => {
                self.handle_vote(cx, from, txn, |slot| no.is_empty() || no.contains(&slot));
            }
            Message::PreCommit(rank, pending) => self.handle_pre_commit(cx, from, rank, pending),
            Message::PreCommitVoted(rank, txn, refused) => {
                self.handle_pre_commit_voted(cx, from, rank, txn, &refused);
            }
            Message::Commit(rank, txn) => self.handle_commit(cx, from, rank, txn),
            Message::Ack(rank, txn) => self.handle_ack(cx, from, rank, txn),
            Message::Decide(rank, round) => self.handle_decide(cx, from, rank, round),
            Message::Done(rank) => {
                self.handle_answer(cx, from, rank, &[Step::CatchUp, Step::Decide])
            }
            Message::StateReq(rank) => self.handle_state_req(cx, from, rank),
            Message::Resign(rank, next) => self.handle_resign(cx, from, rank, next),
            Message::Report(rank, report) => self.handle_report(cx, from, rank, report),
            Message::Pull(rank) => self.handle_pull(cx, from, rank),
            Message::State(rank, last) => self.handle_state(cx, from, rank, last),
            Message::Song(song, url) => return self.handle_song(from, song, url),
            Message::StateEnd(rank) => self.handle_state_end(cx, from, rank),
            Message::Install {
                rank,
                grid,
                servers,
            } => {
                self.handle_install(cx, from, rank, grid, servers);
            }
            Message::Installed(rank) => self.handle_answer(cx, from, rank, &[Step::Install]),
            Message::Begin(rank) => self.handle_begin(cx, from, rank),
            Message::Begun(rank) => self.handle_answer(cx, from, rank, &[Step::Begin]),
            Message::Propose(number, op) => self.handle_propose(cx, from, number, op),
            Message::Outcome(number, commit) => self.handle_outcome(cx, number, commit),
            Message::Seal(rank) => self.handle_seal(cx, from, rank),
            Message::Merged(group, latest) => {
                self.handle_merged(cx, group, latest);
                self.pump(cx);
            }
        }
        Ok(())
    }

    /// Returns this server's status.
    pub(crate) fn status(&self, cx: &Cx<'_>) -> Status {
        Status {
            mode: self.mode,
            rank: self.ledger.rank,
            up_as_of: self.ledger.up_as_of,
            grid: self.ledger.grid,
            announced: self.announced,
            alive: cx.alive().into_iter().collect(),
            up: match self.mode {
                Mode::Member => self.members.clone(),
                Mode::Out | Mode::Lead => self.ledger.up.clone(),
            },
            report: self.ledger.report.clone(),
        }
    }

    /// Returns whether the membership is stable: this server is a member, or its recovery or
    /// merge is blocked on a server that may have failed last.
    pub(crate) fn is_membership_settled(&self, cx: &Cx<'_>) -> bool {
        let leads = |status: &Status| status.mode == Mode::Lead;
        let led = self.mode == Mode::Lead || self.statuses.values().any(leads);
        let would_merge =
            |status: &Status| status.mode == Mode::Member && self.awaits_merge(cx, status.grid);
        self.mode == Mode::Member
            || led && !self.missing().is_empty()
            || self.statuses.values().any(would_merge) && self.missing_of_own_group().is_some()
    }

    /// Handles a new connection to a peer.
    pub(crate) fn handle_peer_up(&mut self, cx: &mut Cx<'_>, peer: u32) {
        // Members admit a server only if they know which servers it is linked with.
        let to = (self.mode == Mode::Member).then_some(peer);
        self.when_durable(cx, Deferred::SendStatus(to));
        self.confirm_install(cx);
    }

    fn handle_status(&mut self, cx: &mut Cx<'_>, from: u32, status: Status) {
        let report_missing = self.work.as_ref().is_some_and(|work| {
            work.kind == Kind::Elect && work.step == Step::Reports && work.waiting.contains(from)
        });
        // Servers that found no members and formed a new group join one that has decided something.
        let theirs = (status.report.may_have_decided(), status.rank);
        let ours = (self.ledger.report.may_have_decided(), self.ledger.rank);
        let later = theirs > ours;
        // The sender may know this group only from before its first decision, and must hear of that
        // decision to join.
        let outdated = self.mode == Mode::Member
            && status.mode == Mode::Member
            && theirs < ours
            && !status.up.contains(self.id)
            && !self.members.contains(from);
        // A member that follows another coordinator never reports to this one.
        let left_behind = status.mode == Mode::Member
            && (later || report_missing)
            && !status.up.contains(self.id);
        // A joining server that learns of a higher rank ignores its `begin`, and would never vote.
        let disobeys = self.is_coordinator() && status.rank > self.ledger.rank;
        let left = (report_missing || disobeys || self.coordinator() == Some(from))
            && self.members.contains(from)
            && status.mode == Mode::Out
            && status.rank >= self.ledger.rank;
        if left {
            // The sender joins another coordinator, which is as if the sender had died.
            self.handle_peer_down(cx, from);
        }
        let task = self.work.as_ref();
        let task = task.filter(|work| work.servers.contains(from));
        // Whether the sender ignored its admission because it was a member elsewhere meanwhile.
        // With a slow disk, the sender may have left those members before its status said so.
        let before = self.statuses.get(&from);
        let is_foreign = |rank: &Rank| rank.coordinator(self.servers) != self.id;
        let elsewhere = status.up_as_of.filter(is_foreign);
        let was_member = before.is_some_and(|before| {
            before.mode == Mode::Member
                || before.up_as_of < elsewhere && elsewhere < task.map(|work| work.rank)
        });
        // Whether the sender has copied the playlist of another coordinator meanwhile.
        let position = status.report.position();
        let has_strayed = position != self.ledger.report.position()
            && before.is_some_and(|before| before.report.position() != position);
        let task = task.map(|work| work.kind);
        // The sender obeys no coordinator of a lower rank, or its admission rests on old facts.
        let refuses = matches!(task, Some(Kind::Admit { .. }))
            && status.mode != Mode::Member
            && (status.rank > self.ledger.rank
                || was_member
                || has_strayed
                || self.is_unmerged(&status));
        let elected = self.elected_by(&status);
        if self.mode == Mode::Out && elected.is_some() {
            // This server is no member, which the members must know to elect another one.
            self.ledger.rank = self.ledger.rank.max(elected);
            self.when_durable(cx, Deferred::SendStatus(None));
        }
        // Since this server began to form a grid with the sender, the sender has decided more, or
        // obeys or leads at a higher rank and refuses this server's messages.
        let forms = self
            .work
            .as_ref()
            .is_some_and(|work| work.kind == Kind::Form);
        let ahead = forms && status.mode == Mode::Member
            || task == Some(Kind::Form)
                && (status.report.position() > self.ledger.report.position()
                    || status.rank > self.ledger.rank);
        // The sender waits for this server, which follows a later coordinator.
        let misled = self.mode == Mode::Member && elected.is_some() && elected < self.ledger.rank;
        let outranked = self.mode == Mode::Member && elected > self.ledger.rank;
        if status.announced && self.coordinator() == Some(from) {
            self.announced = false;
        }
        // The sender has given up admitting this server. Publish the membership stored for that
        // attempt, or each server may wait for another one to resume.
        let is_void = |(rank, _): &mut (Rank, Servers)| {
            rank.coordinator(self.servers) == from && status.mode != Mode::Member
        };
        if self.installing.take_if(is_void).is_some() {
            self.when_durable(cx, Deferred::SendStatus(None));
        }
        self.forget_donor(from);
        self.statuses.insert(from, status);
        if refuses {
            self.admit_again(cx);
        } else if outranked {
            self.take_over(cx);
        } else if self.mode != Mode::Member {
            if ahead {
                self.work = None;
            }
            self.seek_membership(cx);
        } else if left_behind {
            self.leave(cx);
        } else {
            if outdated || misled {
                self.when_durable(cx, Deferred::SendStatus(Some(from)));
            }
            self.pump(cx);
        }
        if let Some((from, rank)) = self.held_state_req.take() {
            self.handle_state_req(cx, from, rank);
        }
    }

    /// If the member that sent `status` regards this server as its coordinator, returns the rank at
    /// which it does.
    fn elected_by(&self, status: &Status) -> Option<Rank> {
        status.rank.filter(|rank| {
            status.mode == Mode::Member
                && status.up.contains(self.id)
                && rank.coordinator(self.servers) == self.id
        })
    }

    /// Takes over if a member has elected this server at a higher rank, of which the previous
    /// coordinator may have told only some members. If that member merely saw the coordinator die
    /// first, this server waits for its own connection to close, because the coordinator's last
    /// messages still count.
    fn take_over(&mut self, cx: &mut Cx<'_>) {
        let later = |status: &&Status| {
            self.mode == Mode::Member && self.elected_by(status) > self.ledger.rank
        };
        let Some(elector) = self
            .statuses
            .values()
            .filter(later)
            .max_by_key(|status| status.rank)
        else {
            return;
        };
        let has_died = |id: u32| self.members.contains(id) && !elector.alive.contains(id);
        if !self.coordinator().is_some_and(has_died) {
            self.ledger.rank = elector.rank;
            self.elect(cx);
        }
    }

    /// Handles a lost connection. Three-phase commit assumes a perfect failure detector, so the
    /// peer counts as crashed.
    pub(crate) fn handle_peer_down(&mut self, cx: &mut Cx<'_>, peer: u32) {
        self.remove_peer(cx, peer);
        self.take_over(cx);
        if let Some((from, rank)) = self.held_state_req.take_if(|(from, _)| *from != peer) {
            self.handle_state_req(cx, from, rank);
        }
    }

    fn remove_peer(&mut self, cx: &mut Cx<'_>, peer: u32) {
        self.held_state_req = self.held_state_req.filter(|(from, _)| *from != peer);
        self.early_install.take_if(|early| early.from == peer);
        let status = self.statuses.remove(&peer);
        self.disconnect_clients(peer);
        self.forget_donor(peer);
        if self
            .incoming
            .as_ref()
            .is_some_and(|incoming| incoming.from == peer)
        {
            self.incoming = None;
        }
        let was_coordinator = self.coordinator() == Some(peer);
        if self.mode == Mode::Member {
            self.members.remove(peer);
            if was_coordinator {
                let forwarded = take(&mut self.forwarded);
                self.announcer.orphans.extend(forwarded.into_values());
                self.elect_next(cx);
                if !self.is_coordinator() {
                    self.announcer.refuse_orphans(cx);
                }
                return;
            }
            self.remove_from_up_set(cx, peer);
            if !self.is_coordinator() {
                // The coordinator may not know yet that the dead server handed it the role.
                self.when_durable(cx, Deferred::SendStatus(self.coordinator()));
            }
        } else {
            // All servers that know the peer's decisions may now be down.
            if let Some(status) = status
                && status.report.may_have_decided()
                && !self.ledger.report.may_have_decided()
            {
                let before = self.ledger.up_as_of;
                self.remember_group(cx, &status);
                if self.ledger.up_as_of != before {
                    self.withdraw();
                }
            }
            self.when_durable(cx, Deferred::SendStatus(None));
        }
        let no = !self.has_injected_bug(Defect::DeathIsYes);
        let Some(work) = self
            .work
            .as_mut()
            .filter(|work| work.servers.contains(peer))
        else {
            self.seek_membership(cx);
            return self.pump(cx);
        };
        work.servers.remove(peer);
        match work.kind {
            Kind::Round => {
                if work.waiting.remove(peer) {
                    if work.step == Step::Votes {
                        work.refuse(|_| no);
                    }
                    self.advance(cx);
                }
            }
            Kind::Elect => self.restart_election(cx),
            Kind::Form => {
                self.work = None;
                self.seek_membership(cx);
            }
            Kind::Admit { .. } => self.admit_again(cx),
        }
    }

    /// Stops forming or joining a group, because the log now names another one. As a member, this
    /// server would continue that other group without its playlist.
    fn withdraw(&mut self) {
        self.work = None;
        if self.installing.take().is_some()
            && let Some(rank) = &mut self.ledger.rank
        {
            // The higher rank in the next status tells the coordinator not to count on this server.
            rank.number += 1;
        }
    }

    /// Restarts the admission of joining servers at a higher rank, which invalidates replies to the
    /// previous attempt.
    fn admit_again(&mut self, cx: &mut Cx<'_>) {
        self.work = None;
        if let Some(rank) = &mut self.ledger.rank {
            rank.number += 1;
        }
        self.pump(cx);
    }

    /// Returns the first term, starting with `from`, that belongs to one of `servers`.
    fn next_term_of(&self, servers: &Servers, from: u64) -> Option<u64> {
        let n = u64::from(self.servers);
        (from..from + n).find(|term| servers.contains((term % n) as u32))
    }

    /// Passes the role of a dead coordinator to the next member, round robin.
    pub(crate) fn elect_next(&mut self, cx: &mut Cx<'_>) {
        let from = self.ledger.rank.map_or(0, |rank| rank.term + 1);
        let Some(term) = self.next_term_of(&self.members, from) else {
            return;
        };
        self.ledger.rank = Some(Rank { term, number: 0 });
        self.installing = None;
        self.work = None;
        self.announced = false;
        if self.is_coordinator() {
            self.elect(cx);
        } else {
            // The death may have cut short the admission of this server.
            self.when_durable(cx, Deferred::SendStatus(self.coordinator()));
        }
    }

    /// Returns whether the status of every other member says that it is one.
    fn have_members_begun(&self) -> bool {
        let is_member = |status: &Status| status.mode == Mode::Member;
        let others = self.members.without(self.id);
        others
            .iter()
            .all(|id| self.statuses.get(&id).is_some_and(is_member))
    }

    /// Hands the coordinator role to the member that announced itself to its clients as the
    /// coordinator while recovery was blocked. Returns whether the role was handed over.
    pub(crate) fn resign(&mut self, cx: &mut Cx<'_>) -> bool {
        if !self.announced && !self.statuses.values().any(|status| status.announced) {
            // The server that had announced itself died before it got the role.
            self.announce(cx);
        }
        let others = self.members.without(self.id);
        let waited = |id: &u32| self.statuses.get(id).is_some_and(|status| status.announced);
        // A forwarded request cannot be forwarded again, so run those first.
        let mut origins = self.requests.iter().map(|request| request.origin);
        let passed_on = origins.any(|origin| matches!(origin, Origin::Peer(..)));
        if self.announced || passed_on || !self.have_members_begun() {
            return false;
        }
        let (Some(next), Some(rank)) = (others.iter().find(waited), self.ledger.rank) else {
            return false;
        };
        let Some(term) = self.next_term_of(&[next].into_iter().collect::<Servers>(), rank.term + 1)
        else {
            return false;
        };
        let next = Rank { term, number: 0 };
        send_to(cx, &others, &Message::Resign(rank, next));
        self.ledger.rank = Some(next);
        true
    }

    /// Returns the end of a grace period that starts now. The period is extended on a slow disk,
    /// because a peer syncs its log before it sends its status.
    pub(crate) fn grace_from(&self, cx: &Cx<'_>) -> Instant {
        cx.now() + self.grace_time.max(cx.storing_time().times(3))
    }

    /// Leaves the current group, in order to join the servers that continued without this one.
    fn leave(&mut self, cx: &mut Cx<'_>) {
        self.mode = Mode::Out;
        self.members = Servers::default();
        self.installing = None;
        self.requeue_round();
        self.announcer.refuse_orphans(cx);
        cx.emit(CommitEvent::Left);
        self.when_durable(cx, Deferred::SendStatus(None));
        match self.early_install.take() {
            Some(early) => {
                self.handle_install(cx, early.from, early.rank, early.grid, early.servers)
            }
            None => self.seek_membership(cx),
        }
    }

    /// Leaves the group after a stall, since the other members regard this server as crashed. As
    /// after a restart, it decides nothing and suspects nobody until it has reconnected.
    pub(crate) fn leave_as_failed(&mut self, cx: &mut Cx<'_>) {
        if self.mode == Mode::Member {
            cx.emit(CommitEvent::Left);
        }
        self.announcer.refuse_orphans(cx);
        self.failed = true;
        self.mode = Mode::Out;
        self.members = Servers::default();
        self.announced = false;
        self.grace = None;
        self.installing = None;
        self.incoming = None;
        self.held_state_req = None;
        // This server's decisions still take effect once they are durable. Nobody waits for its
        // answers.
        let lasts = |action: &Deferred| {
            matches!(
                action,
                Deferred::Apply(_)
                    | Deferred::Replace(..)
                    | Deferred::EmitRecorded(_)
                    | Deferred::Crash
            )
        };
        self.deferred.retain(|(_, action)| lasts(action));
        let running = self.work.take().into_iter().flat_map(|work| work.txns);
        let running = running.filter_map(|txn| match txn.request.origin {
            Origin::Client(client) => Some(client),
            Origin::Peer(..) | Origin::Gone => None,
        });
        let forwarded = take(&mut self.forwarded).into_values();
        for client in running.chain(forwarded).collect::<Vec<_>>() {
            cx.refuse_with(client, ErrorCode::Uncertain, OUTCOME_UNKNOWN);
        }
    }

    /// Admits the servers that came back and are linked with all members. Returns `true` if it has
    /// started on that, or must instead leave a group that has decided nothing in favour of an
    /// earlier one.
    pub(crate) fn admit(&mut self, cx: &mut Cx<'_>) -> bool {
        // A new group that has decided nothing must not replace the playlist of an earlier one: it
        // dissolves, and the rules for a total failure apply.
        let earlier = |status: &Status| {
            // A server that lost its disk may form a group with the id of its former one.
            let is_other =
                status.grid != self.ledger.grid || status.up_as_of > self.ledger.up_as_of;
            status.mode != Mode::Member && status.report.may_have_decided() && is_other
        };
        if !self.ledger.report.may_have_decided()
            && (self.statuses.values().any(earlier) || !self.missing().is_empty())
        {
            // Otherwise this server would take a new member's outdated status for the end of the
            // group, and resume the group while that member continues it.
            if self.have_members_begun() {
                self.leave(cx);
            }
            return true;
        }
        let mut servers = self.members.clone();
        let mut reports = BTreeMap::new();
        let mut announced = false;
        let mut latest = None;
        for (&peer, status) in &self.statuses {
            let comes = !self.members.contains(peer)
                && status.mode != Mode::Member
                && !self.is_unmerged(status);
            // Every pair must be linked, or a death could go unnoticed.
            let linked = |other: u32| {
                self.members.contains(other)
                    || self
                        .statuses
                        .get(&other)
                        .is_some_and(|s| s.alive.contains(peer))
            };
            if comes && status.alive.is_superset(&servers) && servers.iter().all(linked) {
                servers.insert(peer);
                // A position in another group says nothing about this group's playlist.
                let is_foreign = self.merges()
                    && status.grid != self.ledger.grid
                    && self.ledger.report.last.is_some();
                let report = (!is_foreign).then(|| status.report.clone());
                reports.insert(peer, report.unwrap_or_default());
                announced |= status.announced;
                latest = latest.max(status.rank);
            }
        }
        let (Some(mut rank), false) = (self.ledger.rank, reports.is_empty()) else {
            return false;
        };
        rank.number += 1;
        if self.outrank(cx, latest.filter(|latest| *latest >= rank)) {
            return true;
        }
        self.ledger.rank = Some(rank);
        self.start_reconciliation(Kind::Admit { announced }, rank, servers, reports);
        self.evaluate(cx);
        true
    }

    /// Has this coordinator elected again in a term after `later`, if there is such a rank, and
    /// returns whether there is. A server that was alone may know it, and accepts no earlier one.
    /// All members must know the new term before any server stores it: see `elect_next`.
    pub(crate) fn outrank(&mut self, cx: &mut Cx<'_>, later: Option<Rank>) -> bool {
        let me: Servers = [self.id].into_iter().collect();
        let Some(term) = later.and_then(|later| self.next_term_of(&me, later.term + 1)) else {
            return false;
        };
        self.ledger.rank = Some(Rank { term, number: 0 });
        self.elect(cx);
        true
    }

    /// Takes the next step of a non-member. It waits to be admitted if there are members, and
    /// otherwise follows or becomes the leader of the recovering servers.
    pub(crate) fn seek_membership(&mut self, cx: &mut Cx<'_>) {
        if self.mode == Mode::Member || self.work.is_some() || self.crashing || self.failed {
            return;
        }
        let mode = |mode| move |status: &&Status| status.mode == mode;
        let leads = self.mode == Mode::Lead;
        // The members admit this server without being asked.
        if self
            .statuses
            .values()
            .any(|status| status.mode == Mode::Member)
        {
            if leads {
                self.mode = Mode::Out;
                self.when_durable(cx, Deferred::SendStatus(None));
            }
            return;
        }
        let all_met = self.statuses.len() as u32 + 1 == self.servers;
        // A peer with a slow disk is linked long before it sends its status.
        let awaits_status = self.merges() && cx.alive().len() > self.statuses.len() + 1;
        if self.grace.is_some() && !all_met || awaits_status {
            return;
        }
        self.grace = None;
        // After a total failure, once the last to fail are back, one server goes on and admits the
        // others.
        let next = self.last_to_fail().map(|(next, _)| next);
        let next = next.filter(|_| self.missing().is_empty());
        if next.is_some_and(|next| next != self.id) {
            return;
        }
        let lead = self.statuses.values().filter(mode(Mode::Lead));
        let lead = lead.filter_map(|status| status.rank).max();
        if next.is_none() && lead.is_some() && (!leads || lead > self.ledger.rank) {
            self.ledger.rank = self.ledger.rank.max(lead);
            if leads {
                self.mode = Mode::Out;
                self.when_durable(cx, Deferred::SendStatus(None));
            }
            return;
        }
        if !leads && !self.take_lead(cx, next) {
            return;
        }
        self.form(cx);
    }

    /// Returns the highest rank that this server or a peer knows.
    fn latest_rank(&self) -> Option<Rank> {
        let ranks = self.statuses.values().map(|status| status.rank);
        ranks.chain([self.ledger.rank]).max().flatten()
    }

    /// Becomes the leader of the recovering servers if this server is `next` or, without `next`,
    /// comes first in the rotation. Returns whether it did.
    fn take_lead(&mut self, cx: &mut Cx<'_>, next: Option<u32>) -> bool {
        let back: Servers = match next {
            Some(next) => [next].into_iter().collect::<Servers>(),
            None => self.statuses.keys().copied().chain([self.id]).collect(),
        };
        let from = self.latest_rank().map_or(0, |rank| rank.term + 1);
        let term = self.next_term_of(&back, from);
        let Some(term) = term.filter(|term| term % u64::from(self.servers) == u64::from(self.id))
        else {
            return false;
        };
        self.ledger.rank = Some(Rank { term, number: 0 });
        self.mode = Mode::Lead;
        self.announced = false;
        self.when_durable(cx, Deferred::SendStatus(None));
        true
    }

    /// Resumes from the logs of the last servers to fail, or forms a new group if there never was
    /// one. If one of those servers is still down, only announces this server to its clients.
    fn form(&mut self, cx: &mut Cx<'_>) {
        let missing = self.missing();
        if !missing.is_empty() {
            if !self.announced {
                cx.emit(CommitEvent::Waiting { missing });
                self.announce(cx);
                self.when_durable(cx, Deferred::SendStatus(None));
            }
            return;
        }
        let last = self.last_to_fail();
        let knows = |id: u32| last.as_ref().is_none_or(|(_, last)| last.contains(id));
        // A group that has decided something resumes from its own logs, and merges the others later.
        let is_own = |status: &Status| status.grid == self.ledger.grid;
        let has_decided = |status: &Status| is_own(status) && status.report.may_have_decided();
        let resumes = self.merges()
            && (self.ledger.report.may_have_decided() || self.statuses.values().any(has_decided));
        let reports = self.statuses.iter();
        let reports = reports.filter(|(id, status)| knows(**id) && (!resumes || is_own(status)));
        let reports: BTreeMap<_, _> = reports
            .map(|(&id, status)| (id, status.report.clone()))
            .collect();
        let servers = reports.keys().copied().chain([self.id]).collect();
        let latest = self.latest_rank();
        let from = latest.map_or(0, |rank| rank.term + 1);
        let me: Servers = [self.id].into_iter().collect();
        // Keep this server's own term, unless some server knows a later one.
        let term = match self
            .ledger
            .rank
            .filter(|rank| Some(*rank) >= latest && rank.number == 0)
        {
            Some(rank) => Some(rank.term),
            None => self.next_term_of(&me, from),
        };
        let Some(term) = term else {
            return;
        };
        let rank = Rank { term, number: 1 };
        self.ledger.rank = Some(rank);
        self.start_reconciliation(Kind::Form, rank, servers, reports);
        self.evaluate(cx);
    }
}
