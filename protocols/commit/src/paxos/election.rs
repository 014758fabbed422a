//! Elections: when no server reaches the leader any more, the next acceptor after it takes over.

use super::PaxosCommit;
use super::acceptor::Deferred;
use super::leader::Role;
use super::message::{Answers, Message, Status};
use crate::Cx;
use crate::coordinator::Origin;
use crate::rules::{Defect, Rules};
use crate::servers::Servers;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_machine::Duration;

/// The minimum time that a server waits for progress before it retries or starts a new ballot. The
/// timeout is at least three times the disk latency and the previous wait, and doubles whenever it
/// expires. The value is scaled up if the failure detector's timeout is above its default.
const BALLOT_TIMEOUT: Duration = Duration::from_millis(500);
/// The additional wait for each lower id, so that servers do not start ballots at the same time.
const BALLOT_STAGGER: Duration = Duration::from_millis(60);
/// The maximum number of times that the ballot timeout doubles.
const MAX_DOUBLINGS: u32 = 8;

impl<R: Rules> PaxosCommit<R> {
    /// Returns whether this server is connected to enough acceptors to choose a value.
    #[must_use]
    pub(crate) fn has_quorum(&self) -> bool {
        let acceptors = self.linked.iter().take_while(|&id| id < self.acceptors());
        acceptors.count() >= self.quorum() + usize::from(self.abstains)
    }

    /// Returns the status of the peer that owns the highest ballot, if that peer is connected and
    /// still leads or campaigns with it.
    pub(super) fn ballot_owner(&self) -> Option<&Status> {
        let status = self.statuses.get(&self.server_of(self.ballot))?;
        (status.ballot == self.ballot && status.follows).then_some(status)
    }

    /// Returns whether another server leads and can be reached.
    pub(super) fn has_leader(&self) -> bool {
        self.ballot_owner().is_some_and(|status| status.leads)
    }

    /// Returns why this server is not ready, or `None` if it is. A ready server does not abstain
    /// after a lost disk, has a quorum, knows a leader, and has applied all decisions that it knows
    /// to exist. A leader must also have completed the transactions that it inherited.
    pub(super) fn unready_reason(&self) -> Option<String> {
        if self.abstains {
            return Some(
                "it has lost its files, and waits for a coordinator or for all servers".into(),
            );
        }
        if !self.has_quorum() {
            let needed = self.quorum();
            let all = self.acceptors();
            return Some(match all {
                1 => "server 0 is down, without which nothing is decided".into(),
                _ => format!(
                    "fewer than {needed} of the acceptors 0 to {} are up",
                    all - 1
                ),
            });
        }
        let ahead = match self.role {
            Role::Leader { first_own, .. } => {
                let others = self.statuses.values().map(|status| status.next);
                others.fold(first_own, u64::max)
            }
            Role::Follower | Role::Candidate { .. } => match self.ballot_owner() {
                Some(leader) if leader.leads => leader.next,
                Some(_) | None => return Some("no coordinator is known".into()),
            },
        };
        let is_behind = self.next < ahead || self.pulling.is_some();
        is_behind.then(|| "it lacks earlier decisions".into())
    }

    fn status(&self) -> Status {
        let leads = matches!(self.role, Role::Leader { .. });
        Status {
            faults: self.faults,
            ballot: self.ballot,
            follows: !matches!(self.role, Role::Follower) || self.ballot_owner().is_some(),
            leads,
            next: self.next,
            free: self.first_free(),
        }
    }

    /// Returns the slot after the highest one that this server has seen in use.
    fn first_free(&self) -> u64 {
        let accepted = self.accepted.last_key_value().map(|(seq, _)| *seq);
        let voted = self.votes.last_key_value().map(|(txn, _)| txn.seq);
        let begun = self.unanswered.last_key_value().map(|(seq, _)| *seq);
        let last = accepted.max(voted).max(begun);
        last.map_or(self.next, |seq| self.next.max(seq + 1))
    }

    /// Returns the slot after the highest one that this server or a connected peer has seen in use.
    pub(super) fn first_free_everywhere(&self) -> u64 {
        let others = self.statuses.values().map(|status| status.free);
        others.fold(self.first_free(), u64::max)
    }

    /// Adopts `ballot` and becomes a follower if it is higher than this server's.
    pub(super) fn observe_ballot(&mut self, ballot: u64) {
        if ballot > self.ballot {
            self.ballot = ballot;
            self.role = Role::Follower;
            self.announced = false;
            self.waits = None;
        }
    }

    pub(super) fn handle_status(&mut self, cx: &mut Cx<'_>, from: u32, status: Status) {
        self.statuses.insert(from, status);
        self.handle_applied(cx, from, status.next);
        // Peers may know a ballot from this server's previous run that its log does not have.
        let own = self.server_of(status.ballot) == self.id;
        let is_higher = status.ballot > self.ballot;
        if !matches!(self.role, Role::Follower) && !status.follows && is_higher {
            // The sender can't reach the owner of its ballot, and follows no lower ballot.
            self.observe_ballot(status.ballot);
            self.campaign(cx);
        } else if own || status.follows && self.server_of(status.ballot) == from {
            self.observe_ballot(status.ballot);
        }
        // The leader's later decisions arrive without being requested.
        if status.leads && status.next > self.next {
            self.pull(cx, from);
        }
        if let Role::Leader { next_free, .. } = self.role
            && self.server_beyond(next_free).is_some()
        {
            return self.campaign(cx);
        }
        self.fill_gaps(cx);
    }

    /// Handles a new connection to a peer, and resends what the previous one may have lost.
    pub(super) fn handle_peer_up(&mut self, cx: &mut Cx<'_>, peer: u32) {
        self.linked.insert(peer);
        // The peer may lack what is already committed.
        for client_txn in self.unanswered.values_mut() {
            if client_txn.committed == Some(true) {
                client_txn.waiting.insert(peer);
            }
        }
        let status = self.status();
        self.send(cx, peer, Message::Status(status));
        if matches!(self.role, Role::Candidate { .. }) {
            self.when_durable(cx, Deferred::Prepare(self.ballot));
        }
        if peer < self.acceptors() {
            // A vote sent over a link that the peer had already given up is lost.
            let mut votes = Vec::new();
            for (txn, known) in &self.votes {
                if txn.term >= self.ballot && known.yes.contains(self.id) {
                    Answers::add(&mut votes, txn.term, txn.seq, true);
                }
            }
            for votes in votes {
                self.send(cx, peer, Message::Vote(votes));
            }
            self.propose_again(cx, peer);
        }
        if peer == self.server_of(self.ballot) {
            // Phase 2b messages to the leader may have been lost too.
            let stored = self.accepted.iter();
            let stored = stored.filter(|(_, (ballot, _))| *ballot == self.ballot);
            let stored: Vec<_> = stored
                .map(|(seq, (_, value))| {
                    (*seq, value.as_ref().is_some_and(|decision| decision.commit))
                })
                .collect();
            for (seq, commit) in stored {
                if self.crashing {
                    return;
                }
                self.when_durable(
                    cx,
                    Deferred::Stored {
                        ballot: self.ballot,
                        seq,
                        commit,
                    },
                );
            }
        }
    }

    /// As the leader, sends an acceptor the values that this server accepted for open slots: those
    /// sent over the last link may be lost.
    fn propose_again(&mut self, cx: &mut Cx<'_>, acceptor: u32) {
        let Role::Leader { open, .. } = &self.role else {
            return;
        };
        let accepted = open.keys().filter_map(|seq| {
            let (ballot, value) = self.accepted.get(seq)?;
            (*ballot == self.ballot).then(|| Message::Accept {
                ballot: *ballot,
                seq: *seq,
                value: value.clone(),
            })
        });
        for proposal in accepted.collect::<Vec<_>>() {
            self.send(cx, acceptor, proposal);
        }
    }

    /// Handles a lost connection to a peer.
    pub(super) fn handle_peer_down(&mut self, cx: &mut Cx<'_>, peer: u32) {
        self.linked.remove(peer);
        self.statuses.remove(&peer);
        if self.pulling == Some(peer) {
            self.pulling = None;
            self.incoming = None;
        }
        // A candidate must not ask this peer for its playlist any more: the request would be lost,
        // and would block later ones. Without that playlist the promises are useless. A candidate
        // that has a quorum starts a new ballot below; any other asks again when a peer connects.
        if let Role::Candidate {
            promises, ahead, ..
        } = &mut self.role
            && ahead.is_some_and(|(next, from)| from == peer && next > self.next)
        {
            *promises = Servers::default();
            *ahead = None;
        }
        self.give_up_forwarded(cx, |to| to == peer);
        for txn in self.unanswered.values_mut() {
            txn.origin.disconnect(peer);
        }
        self.requests
            .retain(|(_, request)| !request.origin.is_of(peer));
        self.handle_applied(cx, peer, u64::MAX);
        let lacks = self
            .votes
            .iter()
            .filter(|(_, votes)| votes.is_vote_missing(peer));
        let lacking: Vec<_> = lacks.map(|(txn, _)| txn.seq).collect();
        match &self.role {
            Role::Follower => {}
            Role::Leader { .. } if self.has_injected_bug(Defect::BallotKept) => {
                for seq in lacking {
                    self.send_to_acceptors(
                        cx,
                        Message::Accept {
                            ballot: self.ballot,
                            seq,
                            value: None,
                        },
                    );
                }
            }
            // A missing vote needs a new ballot: only the other acceptors know whether they
            // received it.
            Role::Leader { .. } if lacking.is_empty() => {}
            // No ballot can start without a quorum. Step down now: if the peer reconnects before
            // the next flush, this server would go on leading and wait for a vote that never comes.
            Role::Leader { .. } if !self.has_quorum() => {
                self.role = Role::Follower;
                self.waits = None;
            }
            Role::Leader { .. } | Role::Candidate { .. } => self.campaign(cx),
        }
    }

    /// Fails the requests forwarded to any server for which `lost` is true, with an unknown
    /// outcome.
    fn give_up_forwarded(&mut self, cx: &mut Cx<'_>, lost: impl Fn(u32) -> bool) {
        let given_up = self.forwarded.values().filter(|(to, _)| lost(*to));
        let clients: Vec<_> = given_up.map(|(_, client)| *client).collect();
        self.forwarded.retain(|_, (to, _)| !lost(*to));
        for client in clients {
            self.answer(cx, Origin::Client(client), None);
        }
    }

    /// Returns whether every connected peer has sent its status, and none follows a ballot at least
    /// as high as this server's.
    fn is_unopposed(&self) -> bool {
        let others = self.linked.iter().filter(|&id| id != self.id);
        let status = |id| self.statuses.get(&id);
        others.map(status).all(|status| {
            status.is_some_and(|status| !status.follows || status.ballot < self.ballot)
        })
    }

    /// Returns whether this server is the first reachable acceptor after the previous leader, in
    /// round-robin order.
    fn is_next_leader(&self) -> bool {
        let servers = u64::from(self.servers);
        let from = match self.ballot {
            0 => 0,
            ballot => ballot + 1,
        };
        let leaders = (from..from + servers).map(|ballot| self.server_of(ballot));
        let mut acceptors =
            leaders.filter(|id| *id < self.acceptors() && self.linked.contains(*id));
        acceptors.next() == Some(self.id)
    }

    /// Runs after every event: starts a ballot if it is this server's turn, processes queued
    /// requests, and broadcasts the status if it has changed.
    pub(super) fn make_progress(&mut self, cx: &mut Cx<'_>) {
        if self.crashing {
            return;
        }
        self.accept_if_caught_up(cx);
        if !self.has_quorum() {
            self.role = Role::Follower;
        }
        let leaderless = |server: &Self| {
            matches!(server.role, Role::Follower) && server.ballot_owner().is_none()
        };
        if leaderless(self) {
            // All servers must start the rotation from the same ballot, or each might wait for
            // another.
            let known = self.statuses.values().map(|status| status.ballot).max();
            self.observe_ballot(known.unwrap_or(0));
        }
        if leaderless(self) && self.is_next_leader() && self.is_unopposed() {
            self.campaign(cx);
        }
        if let Role::Leader { first_own, .. } = self.role
            && self.next >= first_own
            && !self.announced
        {
            self.announced = true;
            self.announcer.announce(cx);
        }
        let leader = self.server_of(self.ballot);
        if self.has_leader() || matches!(self.role, Role::Leader { .. }) {
            // Later answers must not overtake those of an earlier leader, which may never come.
            self.give_up_forwarded(cx, |to| to != leader);
        }
        self.pump(cx);
        // Elections store records too.
        self.compact(cx);
        let status = self.status();
        let unchanged = Status {
            next: status.next,
            free: status.free,
            ..self.last_status
        };
        if status != unchanged {
            cx.broadcast(format!("{}", Message::Status(status)).as_bytes());
        }
        self.last_status = status;
        let waits = match &self.role {
            Role::Follower if self.abstains => self.abstains_among_all(),
            Role::Follower => leaderless(self) && self.id < self.acceptors() && self.has_quorum(),
            Role::Candidate { .. } => true,
            Role::Leader { open, .. } => !open.is_empty(),
        };
        if !waits {
            self.waits = None;
        } else if self.waits.is_none() {
            self.waits = Some((cx.now(), cx.now() + self.ballot_timeout(cx)));
        }
    }

    /// Returns how long to wait for progress.
    fn ballot_timeout(&self, cx: &Cx<'_>) -> Duration {
        let stagger = BALLOT_STAGGER.times(self.id.into());
        if self.has_injected_bug(Defect::ShortBallots) {
            return BALLOT_TIMEOUT + stagger;
        }
        let measured = self.waited.max(cx.storing_time()).times(3);
        let timeout = self.times.patience(BALLOT_TIMEOUT).max(measured);
        if self.abstains {
            // Long enough for the other acceptors to skip this one and elect a leader.
            return timeout.times(4);
        }
        timeout.times(1 << self.attempts.min(MAX_DOUBLINGS)) + self.times.patience(stagger)
    }

    /// Cancels the ballot timeout after progress, and records how long the wait took.
    pub(super) fn end_wait(&mut self, cx: &Cx<'_>) {
        if let Some((since, until)) = self.waits.take() {
            // Cap the measurement at the timeout: anything longer was an outage or a clock jump.
            self.waited = cx.now().min(until).since(since);
        }
    }

    /// Called when there was no progress for too long.
    pub(super) fn handle_ballot_timeout(&mut self, cx: &mut Cx<'_>) {
        if self.abstains {
            return self.accept_again(cx);
        }
        let since = match self.waits.take() {
            // A timer this late means an outage or a clock jump. A candidate goes on waiting, and
            // must not count the gap as time that its peers needed to answer.
            Some((since, until)) if cx.now() > until + BALLOT_TIMEOUT => {
                since + cx.now().since(until)
            }
            Some((since, _)) => since,
            None => cx.now(),
        };
        self.attempts += 1;
        let ballot = self.ballot;
        let unused = |action: &Deferred| matches!(action, Deferred::Prepare(prepared) if *prepared == ballot);
        if matches!(self.role, Role::Candidate { .. })
            && self.deferred.iter().any(|(_, action)| unused(action))
        {
            // The ballot is still not durable, so the disk may be stuck: let the next acceptor try.
            // A sole acceptor keeps waiting, since a new ballot would need the same disk.
            if self.faults > 0 {
                self.role = Role::Follower;
            }
        } else if matches!(self.role, Role::Candidate { .. })
            && !self.has_injected_bug(Defect::ShortBallots)
        {
            // Promises count however late they are. A new ballot would only make the others store
            // more.
            self.waits = Some((since, cx.now() + self.ballot_timeout(cx)));
            self.when_durable(cx, Deferred::Prepare(ballot));
        } else if !matches!(self.role, Role::Follower) || self.is_unopposed() {
            self.campaign(cx);
        }
    }
}
