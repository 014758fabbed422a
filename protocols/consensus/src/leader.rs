//! The leader. In the terms of "Paxos Made Moderately Complex", a *scout* runs phase 1 once for all
//! undecided slots, and a *commander* runs phase 2 for one slot. After a membership change, the
//! leader collects promises from the new members before it proposes anything to them.

use crate::acceptor::Acceptor;
use crate::attempt::Attempt;
use crate::ballot::Ballot;
use crate::group::Group;
use crate::log::Log;
use crate::members::{Change, Quorums, Votes};
use crate::output::Message;
use crate::value::Value;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use chatroom_machine::{Duration, Instant};
use core::ops::Range;

/// The maximum number of slots in flight for the caller's values. The caller can batch what arrives
/// meanwhile into the next slot, so batches grow with the load.
const WINDOW: usize = 4;

/// What a server does besides accepting and learning.
#[derive(Clone, Debug, Hash)]
pub(crate) enum Role<V> {
    /// Follows a leader, or waits for one.
    Follower,
    /// Runs a pre-vote: asks whether a majority would promise a ballot. `number` matches replies to
    /// this round.
    PreVoting {
        number: u64,
        votes: Votes,
    },
    Scouting(Scout<V>),
    Leading(Box<Leader<V>>),
}

/// Phase 1 in progress.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Scout<V> {
    pub(crate) ballot: Ballot,
    /// The first open slot.
    pub(crate) from: u64,
    /// Whether this server's own promise is durable and the peers were asked. Asking earlier could
    /// let the server reuse the ballot after a crash.
    pub(crate) sent: bool,
    /// When the peers were last asked.
    pub(crate) asked: Attempt,
    /// Whether the election was forced, and so continues even if there is a leader.
    pub(crate) takes_over: bool,
    /// Whether to ask again as soon as this server has learned more slots.
    pub(crate) is_refused: bool,
    pub(crate) promises: Promises<V>,
}

/// What acceptors reported about lower ballots.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Promises<V> {
    pub(crate) votes: Votes,
    /// The value with the highest ballot for each slot. May include partial answers of acceptors
    /// that have not promised yet, which is harmless: they only add knowledge of lower ballots.
    accepted: BTreeMap<u64, (Ballot, V)>,
}

/// Phase 2 of all open slots.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Leader<V> {
    pub(crate) ballot: Ballot,
    /// The first undecided slot when this server became the leader.
    first: u64,
    /// The next slot to propose.
    pub(crate) next: u64,
    /// The first slot for which no earlier leader can have had a value decided.
    first_new: u64,
    pub(crate) promises: Promises<V>,
    /// When promises were last requested from new members, while some are still missing.
    p1a_sent: Option<Attempt>,
    /// A change of the members that waits to be proposed.
    change: Option<Change>,
    /// No further change is proposed before all slots below this one are decided.
    change_barrier: u64,
    /// The proposals in flight, in slot order, all within [`Quorums::window`] of the first
    /// undecided slot.
    commanders: VecDeque<Commander<V>>,
}

/// Phase 2 of one slot.
#[derive(Clone, Debug, Hash)]
struct Commander<V> {
    slot: u64,
    value: V,
    accepted: Vec<u32>,
    sent: Attempt,
}

impl<V: Value> Role<V> {
    pub(crate) fn check_invariants(
        &self,
        group: &Group<impl Quorums>,
        acceptor: &Acceptor<V>,
        log: &Log<V>,
    ) {
        let (ballot, promises, unproposed) = match self {
            Self::Follower | Self::PreVoting { .. } => return,
            Self::Scouting(scout) => (scout.ballot, &scout.promises, scout.from),
            Self::Leading(leader) => {
                leader.check_invariants(group, log);
                (leader.ballot, &leader.promises, leader.next)
            }
        };
        assert_eq!(ballot.server, group.id, "the owner of this server's ballot");
        if !promises.votes.contains_key(&group.id) {
            return;
        }
        assert!(
            ballot <= acceptor.promised(),
            "counted its own promise of {ballot} without making it"
        );
        // An acceptor reports its values before its promise, and accepts no lower ballot afterwards.
        for (slot, (at, _)) in acceptor.accepted().range(unproposed..) {
            let adopted = promises.accepted.get(slot).map(|(adopted, _)| adopted);
            assert!(
                *at >= ballot || adopted >= Some(at),
                "ballot {ballot} ignores the value that this server accepted for slot {slot} in {at}"
            );
        }
    }

    /// Returns the ballot with which this server leads or tries to lead.
    pub(crate) fn ballot(&self) -> Option<Ballot> {
        match self {
            Self::Follower | Self::PreVoting { .. } => None,
            Self::Scouting(scout) => Some(scout.ballot),
            Self::Leading(leader) => Some(leader.ballot),
        }
    }

    /// Returns whether stepping down now counts as a failed ballot for the backoff: the server has
    /// not won, or it has proposals in flight and its frontier has not advanced since it won. The
    /// latter happens when promises are so slow that the next candidate has already started.
    pub(crate) fn has_failed(&self, frontier: u64) -> bool {
        match self {
            Self::Follower | Self::PreVoting { .. } => false,
            Self::Scouting(_) => true,
            Self::Leading(leader) => leader.first == frontier && !leader.commanders.is_empty(),
        }
    }

    pub(crate) fn leader(&self) -> Option<&Leader<V>> {
        match self {
            Self::Leading(leader) => Some(leader),
            Self::Follower | Self::PreVoting { .. } | Self::Scouting(_) => None,
        }
    }

    pub(crate) fn leader_mut(&mut self) -> Option<&mut Leader<V>> {
        match self {
            Self::Leading(leader) => Some(leader),
            Self::Follower | Self::PreVoting { .. } | Self::Scouting(_) => None,
        }
    }

    /// Handles an acceptor's refusal to report on slots that it has compacted. A forced election
    /// must expect one, since no pre-vote has shown that this server is up to date. Its own promise
    /// may have deposed the leader already, so the group can't wait for a timeout.
    pub(crate) const fn handle_refusal(&mut self) {
        if let Self::Scouting(scout) = self {
            scout.is_refused = scout.takes_over;
        }
    }

    /// Handles an acceptor's report of a value that it accepted with the ballot `at`.
    #[cold]
    pub(crate) fn handle_pvalue(&mut self, ballot: Ballot, slot: u64, at: Ballot, value: V) {
        let promises = match self {
            Self::Scouting(scout) if scout.ballot == ballot => &mut scout.promises,
            Self::Leading(leader) if leader.ballot == ballot && slot >= leader.next => {
                leader.first_new = leader.first_new.max(slot.saturating_add(1));
                &mut leader.promises
            }
            Self::Follower | Self::PreVoting { .. } | Self::Scouting(_) | Self::Leading(_) => {
                return;
            }
        };
        let known = promises.accepted.get(&slot);
        if known.is_none_or(|(known, _)| at > *known) {
            promises.accepted.insert(slot, (at, value));
        }
    }
}

impl<V: Value> Leader<V> {
    fn check_invariants(&self, group: &Group<impl Quorums>, log: &Log<V>) {
        let frontier = log.frontier();
        let slots = self.commanders.iter().map(|commander| commander.slot);
        assert!(
            slots.clone().chain([self.next]).is_sorted_by(|a, b| a < b),
            "proposed a slot twice or out of order"
        );
        for slot in slots {
            let is_open = slot >= frontier && log.get(slot).is_none();
            assert!(is_open, "slot {slot} is decided, but still in flight");
            assert!(
                slot == frontier || slot - frontier < group.quorums.window(),
                "proposed slot {slot}, whose voters the undecided slot {frontier} may still change"
            );
        }
        if let Some((&slot, _)) = self.promises.accepted.last_key_value() {
            assert!(
                slot < self.first_new,
                "slot {slot} is inherited, but free for a new value"
            );
        }
    }

    /// Begins phase 2 after a majority promised: proposes the values that may have been decided,
    /// fills the gaps between them, and continues with new ones.
    pub(crate) fn new(scout: Scout<V>, log: &Log<V>) -> Self {
        let from = log.frontier();
        let accepted = scout.promises.accepted.last_key_value();
        let last = accepted.map(|(slot, _)| *slot);
        let last = last.max(log.range(from).last().map(|(slot, _)| slot));
        Self {
            ballot: scout.ballot,
            first: from,
            next: from,
            first_new: last.map_or(from, |last| from.max(last.saturating_add(1))),
            promises: scout.promises,
            p1a_sent: None,
            change: None,
            change_barrier: from,
            commanders: VecDeque::new(),
        }
    }

    /// Returns whether a majority of the voters of a slot has promised.
    pub(crate) fn has_promises(&self, group: &Group<impl Quorums>, slot: u64) -> bool {
        group.is_quorum(group.memberships.at(slot), &self.promises.votes)
    }

    /// Returns whether this leader has completed every slot that an earlier leader may have
    /// decided.
    pub(crate) fn has_settled(&self, group: &Group<impl Quorums>, frontier: u64) -> bool {
        self.first_new <= frontier && self.has_promises(group, frontier)
    }

    /// Returns the values inherited from earlier leaders, from the slot `from` on. Stops at the
    /// first slot without a quorum of promises, since its voters may still report other values.
    pub(crate) fn inherited<'a>(
        &'a self,
        group: &'a Group<impl Quorums>,
        log: &'a Log<V>,
        from: u64,
    ) -> impl Iterator<Item = &'a V> {
        let slots = (from..self.first_new).take_while(|slot| self.has_promises(group, *slot));
        slots.filter_map(|slot| {
            let accepted = self.promises.accepted.get(&slot);
            log.get(slot).or(accepted.map(|(_, value)| value))
        })
    }

    /// Returns whether proposals or requests for promises are in flight, or slots must be filled to
    /// complete a membership change.
    pub(crate) fn has_open_slots(&self, group: &Group<impl Quorums>) -> bool {
        let waits = !self.commanders.is_empty() || self.p1a_sent.is_some();
        waits || self.next < group.memberships.since()
    }

    /// Moves on to the next slot that is not decided. Returns whether a value may be proposed
    /// there.
    pub(crate) fn advance(
        &mut self,
        group: &Group<impl Quorums>,
        log: &Log<V>,
        waits: bool,
    ) -> bool {
        let frontier = log.frontier();
        if self.next < frontier {
            self.next = frontier;
            self.promises.accepted = self.promises.accepted.split_off(&frontier);
        }
        while log.get(self.next).is_some() {
            self.promises.accepted.remove(&self.next);
            self.next += 1;
        }
        let begun = self.first_new.max(group.memberships.since());
        let is_idle = self.next >= begun && self.change.is_none() && !waits;
        let is_known = self.next < frontier + group.quorums.proposal_horizon();
        !is_idle && is_known && group.votes(group.memberships.at(self.next), group.id)
    }

    /// Returns whether to send or resend the request for missing promises now, and records the
    /// attempt if so.
    #[cold]
    pub(crate) fn should_request_promises(&mut self, now: Instant, pause: Duration) -> bool {
        match &mut self.p1a_sent {
            Some(sent) if !sent.is_late(now, pause) => return false,
            Some(sent) => sent.repeat(now),
            None => self.p1a_sent = Some(Attempt::first(now)),
        }
        true
    }

    /// Picks the value for the next slot. In order of priority, that is an inherited value, a
    /// membership change, a value from the caller's `next`, or a no-op that helps bring a
    /// membership change into force. `is_reserved` suppresses those no-ops once the group has
    /// started.
    pub(crate) fn next_value(
        &mut self,
        group: &Group<impl Quorums>,
        is_reserved: bool,
        next: impl FnOnce() -> Option<V>,
    ) -> Option<V> {
        let slot = self.next;
        self.p1a_sent = None;
        if slot < self.first_new {
            let accepted = self.promises.accepted.remove(&slot);
            return Some(accepted.map_or_else(V::default, |(_, value)| value));
        }
        if let Some(change) = self.change.take() {
            self.change_barrier = slot + 1;
            return Some(V::of(&change));
        }
        let has_begun = group.quorums.has_begun(group.memberships.at(slot));
        let has_room = has_begun && self.commanders.len() < WINDOW;
        let fills = slot < group.memberships.since() && !(is_reserved && has_begun);
        has_room
            .then(next)
            .flatten()
            .or_else(|| fills.then(V::default))
    }

    /// Begins phase 2 of the next slot, and returns the request.
    pub(crate) fn propose(&mut self, now: Instant, value: V) -> Message<V> {
        let ballot = self.ballot;
        let slot = self.next;
        self.next += 1;
        self.commanders.push_back(Commander {
            slot,
            value: value.clone(),
            accepted: Vec::new(),
            sent: Attempt::first(now),
        });
        Message::P2a(ballot, slot, value)
    }

    /// Notes a change of the members to propose, if none is in progress and it is based on the
    /// latest members.
    pub(crate) fn queue_change(&mut self, since: u64, frontier: u64, change: Change) {
        let is_free = self.change.is_none() && self.change_barrier.max(since) <= frontier;
        if is_free && change.after == since {
            self.change = Some(change);
        }
    }

    /// Counts a server's acceptance of some slots, and returns those that are now decided.
    pub(crate) fn count(
        &mut self,
        group: &Group<impl Quorums>,
        server: u32,
        slots: Range<u64>,
    ) -> Vec<(u64, V)> {
        let mut decided = Vec::new();
        for commander in self
            .commanders
            .iter_mut()
            .filter(|commander| slots.contains(&commander.slot))
        {
            let members = group.memberships.at(commander.slot);
            if group.votes(members, server) && !commander.accepted.contains(&server) {
                commander.accepted.push(server);
            }
            if commander.accepted.len() >= group.quorum(members) {
                decided.push((commander.slot, commander.value.clone()));
            }
        }
        decided
    }

    /// Finishes phase 2 of a decided slot. Returns `true` if this leader had proposed a different
    /// value.
    pub(crate) fn end(&mut self, slot: u64, decided: &V) -> bool {
        let at = self
            .commanders
            .iter()
            .position(|commander| commander.slot == slot);
        let commander = at.and_then(|at| self.commanders.remove(at));
        commander.is_some_and(|commander| commander.value != *decided)
    }

    /// Returns the requests that a server may not have received.
    pub(crate) fn requests_to(&self, server: u32, from: u64) -> impl Iterator<Item = Message<V>> {
        let ballot = self.ballot;
        let open = self
            .commanders
            .iter()
            .filter(move |commander| !commander.accepted.contains(&server));
        let open = open
            .map(move |commander| Message::P2a(ballot, commander.slot, commander.value.clone()));
        open.chain(self.p1a_sent.map(|_| Message::P1a(ballot, from)))
    }

    /// Returns whether any proposal is due for retransmission, and restarts the timers of those
    /// that are.
    pub(crate) fn should_resend(&mut self, now: Instant, pause: Duration) -> bool {
        let sent = self
            .commanders
            .iter_mut()
            .map(|commander| &mut commander.sent);
        let late = sent.filter(|sent| sent.is_late(now, pause));
        late.map(|sent| sent.repeat(now)).count() > 0
    }

    pub(crate) fn reset_backoff(&mut self) {
        for commander in &mut self.commanders {
            commander.sent.reset();
        }
    }
}
