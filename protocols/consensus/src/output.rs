//! What servers send to each other, what they store, and what a caller must do.

use crate::ballot::Ballot;
use alloc::collections::VecDeque;

/// A message between servers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message<V> {
    /// The id of the sender's disk. Sent once the id is durable, and on each new connection.
    Disk(u64),
    /// The sender's status. Sent on each new connection and at every change. If only the frontier
    /// has changed, it is exchanged periodically between the leader and its followers.
    Status(Status),
    /// `PreVote(number, slot)` asks whether the receiver would promise a ballot for `slot` and
    /// later slots. The reply echoes `number`.
    PreVote(u64, u64),
    /// The positive answer to [`PreVote`](Self::PreVote), with its number.
    PreVoteGranted(u64),
    /// Phase 1: requests a promise, and the values accepted for this slot and later ones.
    P1a(Ballot, u64),
    /// `Pvalue(ballot, slot, accepted_ballot, value)` is part of the reply to the `P1a` for
    /// `ballot`: the sender has accepted `value` for `slot` with `accepted_ballot`.
    Pvalue(Ballot, u64, Ballot, V),
    /// Promises this ballot, and completes the reply to its `P1a`.
    P1b(Ballot),
    /// Phase 2: `P2a(ballot, slot, value)` proposes `value` for `slot`.
    P2a(Ballot, u64, V),
    /// `P2b(ballot, slot, count)` acknowledges the proposals for `count` consecutive slots,
    /// starting at `slot`.
    P2b(Ballot, u64, u64),
    /// Rejects a ballot because this higher one was promised.
    Nack(Ballot),
    /// Announces that the value proposed for this slot with this ballot is decided.
    Decide(Ballot, u64),
    /// The decided value of a slot.
    Chosen(u64, V),
    /// Requests the decided values of this slot and later ones.
    Learn(u64),
    /// The first slot that the sender does not know to be decided. Completes the reply to
    /// [`Learn`](Self::Learn), or rejects a request about slots that are compacted or too far
    /// ahead.
    Tip(u64),
}

/// What a server tells its peers about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Status {
    /// The ballot with which the sender leads, if it does.
    pub leading: Option<Ballot>,
    /// Whether the sender is eligible to lead: it is a voter, is connected to a quorum, and has a
    /// healthy disk.
    pub quorate: bool,
    /// Whether the sender leads, or is connected to a leader that has a quorum.
    pub knows_leader: bool,
    /// The first slot that the sender does not know to be decided.
    pub frontier: u64,
}

/// A record that must survive a restart. A later record may replace a slot's accepted value, but
/// never lowers a promise or changes a decision.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Record<V> {
    /// A promised ballot: nothing below it is promised or accepted any more.
    Promised(Ballot),
    /// A value accepted for a slot, which also promises its ballot.
    Accepted(u64, Ballot, V),
    /// Every slot below this one is decided with the value accepted last, unless
    /// [`Learned`](Self::Learned) has another value for it.
    Decided(u64),
    /// A decided value that the server had not accepted.
    Learned(u64, V),
}

/// An action that the caller must perform, or a notification. Outputs must be handled in the order
/// in which they are polled.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Output<V> {
    /// Send a message to a server. Servers also send messages to themselves.
    Send(u32, Message<V>),
    /// Send a message to every peer that is up.
    Broadcast(Message<V>),
    /// Store a record, and report once it is durable:
    /// [`handle_stored`](crate::Consensus::handle_stored).
    Store(Record<V>),
    /// Send a snapshot to a peer, which needs slots that the log no longer has.
    SendSnapshot(u32),
    /// Apply the decided value of this slot. Slots come in order, each once, and are replayed after
    /// a restart.
    Decided(u64, V),
    /// Notification: this server became the leader, because a majority promised its ballot.
    Leading(Ballot),
    /// Notification: this server no longer leads with this ballot, or lost the election.
    Deposed(Ballot),
    /// Notification `Disagreement(slot, peer)`: `peer` reported a decision for `slot` that
    /// contradicts what this server has learned, so agreement is violated. The first value is kept.
    Disagreement(u64, u32),
}

/// The outputs that the caller has not taken yet: at most those of one call, or the decided slots
/// that a server recovered.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Outbox<V>(pub(crate) VecDeque<Output<V>>);

impl<V> Outbox<V> {
    pub(crate) fn push(&mut self, output: Output<V>) {
        self.0.push_back(output);
    }

    pub(crate) fn send(&mut self, to: u32, message: Message<V>) {
        self.push(Output::Send(to, message));
    }

    pub(crate) fn broadcast(&mut self, message: Message<V>) {
        self.push(Output::Broadcast(message));
    }
}
