//! Linearizable reads without a log entry, by the read index of Ongaro's thesis (2014, section
//! 6.4). It relies on no clock.
//!
//! A replica asks the leader how far it must apply the log before it answers ([`Requests`]). The
//! leader notes its first undecided slot, and replies with it once a quorum has confirmed that they
//! promised no higher ballot ([`Rounds`]). Both sides have one exchange in flight, and whatever
//! arrives meanwhile shares the next one. The protocol that hosts the replica sends the messages. A
//! *ballot* corresponds to Raft's term, and a *slot* to a log index.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use chatroom_consensus::{Attempt, Ballot, Consensus, Members, Quorums, Value, Votes};
use chatroom_machine::Instant;

/// Identifies a read index request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReadId {
    /// The requesting replica.
    pub server: u32,
    /// A number that changes when `server` restarts, so that it ignores replies to its requests
    /// from before the restart.
    pub epoch: u64,
    /// The request's sequence number within the epoch.
    pub number: u64,
}

/// The sequence numbers of a replica's read index requests.
#[derive(Clone, Debug, Default, Hash)]
pub struct Requests {
    wanted: u64,
    sent: u64,
    answered: u64,
    /// When the request in flight was sent.
    pub attempt: Attempt,
}

impl Requests {
    /// Returns the number of the request that covers a read which arrives now. The request in
    /// flight does not: its index may precede a write that has since been acknowledged.
    pub const fn enroll(&mut self) -> u64 {
        self.wanted = self.sent + 1;
        self.wanted
    }

    /// Begins a request if reads wait for one and none is in flight. Returns whether it did.
    pub fn begin(&mut self, now: Instant) -> bool {
        let begins = self.answered == self.sent && self.wanted > self.sent;
        if begins {
            self.sent = self.wanted;
            self.attempt = Attempt::first(now);
        }
        begins
    }

    /// Returns the number of the unanswered request.
    #[must_use]
    pub fn in_flight(&self) -> Option<u64> {
        (self.answered < self.sent).then_some(self.sent)
    }

    /// Notes a reply, and returns whether it answers the request in flight.
    pub fn complete(&mut self, number: u64) -> bool {
        let is_awaited = self.in_flight() == Some(number);
        if is_awaited {
            self.answered = number;
        }
        is_awaited
    }
}

/// The rounds in which a leader confirms that it still leads. Reset them when its ballot changes.
#[derive(Clone, Debug, Default, Hash)]
pub struct Rounds {
    /// The number of the last round.
    number: u64,
    open: Option<Round>,
    /// Each replica's latest request for the next round, with the peer that delivered it.
    waiting: BTreeMap<u32, (u32, ReadId)>,
}

/// One confirmation of leadership.
#[derive(Clone, Debug, Hash)]
pub struct Round {
    /// The read index: the leader's first undecided slot when the round began.
    pub slot: u64,
    /// The voters of `slot`. A newer leader cannot decide anything without a quorum of them.
    members: Arc<Members>,
    confirmed: Votes,
    requests: BTreeMap<u32, (u32, ReadId)>,
}

impl Round {
    /// Returns the requests that this round answers, each with the peer that delivered it.
    pub fn requests(&self) -> impl Iterator<Item = (u32, ReadId)> {
        self.requests.values().copied()
    }
}

impl Rounds {
    /// Queues a request, which `peer` sent or forwarded, for the next round.
    pub fn push(&mut self, peer: u32, id: ReadId) {
        self.waiting.insert(id.server, (peer, id));
    }

    /// Returns whether requests wait for a round to begin.
    #[must_use]
    pub fn waits(&self) -> bool {
        self.open.is_none() && !self.waiting.is_empty()
    }

    /// Returns the number of the round in progress.
    #[must_use]
    pub fn in_progress(&self) -> Option<u64> {
        self.open.is_some().then_some(self.number)
    }

    /// Begins a round if requests wait. Returns the ballot and round number that all replicas must
    /// be asked to confirm. A new leader first completes the slots that it inherited; until then it
    /// may not know all earlier decisions.
    pub fn begin(
        &mut self,
        consensus: &Consensus<impl Value, impl Quorums>,
    ) -> Option<(Ballot, u64)> {
        let ballot = consensus.leads()?;
        let slot = consensus.frontier();
        let members = consensus.group().memberships().at(slot);
        if let Some(round) = self
            .open
            .take_if(|round| !Arc::ptr_eq(&round.members, members))
        {
            // Former members may never answer, so the current ones are asked.
            for (server, request) in round.requests {
                self.waiting.entry(server).or_insert(request);
            }
        }
        if !self.waits() || !consensus.has_settled() {
            return None;
        }
        self.number += 1;
        self.open = Some(Round {
            slot,
            members: Arc::clone(members),
            confirmed: Votes::new(),
            requests: core::mem::take(&mut self.waiting),
        });
        Some((ballot, self.number))
    }

    /// Counts a confirmation. Returns whether the round has a quorum, and can [end](Self::end).
    pub fn confirm(
        &mut self,
        consensus: &Consensus<impl Value, impl Quorums>,
        peer: u32,
        ballot: Ballot,
        number: u64,
    ) -> bool {
        let is_current = consensus.leads() == Some(ballot) && self.number == number;
        self.open
            .as_mut()
            .filter(|_| is_current)
            .is_some_and(|round| {
                let group = consensus.group();
                round.confirmed.insert(peer, group.disk_of(peer));
                group.is_quorum(&round.members, &round.confirmed)
            })
    }

    /// Ends the round in progress, and returns it.
    pub const fn end(&mut self) -> Option<Round> {
        self.open.take()
    }
}

/// Returns the higher promise that forbids a replica to confirm `ballot`, if it has made one.
#[must_use]
pub fn objection(
    consensus: &Consensus<impl Value, impl Quorums>,
    ballot: Ballot,
) -> Option<Ballot> {
    Some(consensus.promised()).filter(|promised| *promised > ballot)
}
