//! The vocabulary in which decoders describe a run to the rules.

use chatroom_paxos::{Change, Members};
use chatroom_sim::names::Host;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

/// Identifies one replicated log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupId {
    /// Distinguishes the groups of one protocol.
    pub id: u64,
    /// How often the group has deliberately restarted with an empty log.
    pub generation: u64,
}

/// One server's copy of a replicated log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replica {
    /// The log.
    pub group: GroupId,
    /// The id by which ballots and memberships refer to the replica.
    pub id: u32,
    /// Distinguishes the replica from deleted ones with the same id.
    pub since: u64,
}

impl Replica {
    /// Returns a host's replica in a protocol that has a single group.
    pub(super) fn of(host: Host) -> Self {
        Self {
            group: GroupId::default(),
            id: host.0.into(),
            since: 0,
        }
    }
}

/// How a group begins, and what its quorums are.
#[derive(Clone, Debug)]
pub struct Config {
    /// The group's name in reports, if the protocol has several groups.
    pub name: Option<String>,
    /// Whether its replicas keep their records across restarts.
    pub is_durable: bool,
    /// The number of the log's first slot.
    pub first_slot: u64,
    /// The members until a decided value changes them.
    pub initial_members: Members,
    /// With chain replication, every chain that the group has had, head first. A quorum is then a
    /// whole chain instead of a majority.
    pub chains: Vec<Vec<u32>>,
}

impl Config {
    /// Returns the configuration of a protocol's only group, which the first `members` hosts form.
    pub(super) fn single(members: u32, is_durable: bool) -> Self {
        Self {
            name: None,
            is_durable,
            first_slot: 0,
            initial_members: Members::initial(0..members),
            chains: Vec::new(),
        }
    }
}

/// A leader's term. Ballots are ordered by round, and then by owner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ballot {
    /// The number that a candidate raises.
    pub round: u64,
    /// The id of the candidate.
    pub owner: u32,
    /// Whether the protocol writes the ballot as `ROUND.OWNER` instead of `ROUND`.
    pub shows_owner: bool,
}

impl From<chatroom_paxos::Ballot> for Ballot {
    fn from(ballot: chatroom_paxos::Ballot) -> Self {
        Self {
            round: ballot.round,
            owner: ballot.server,
            shows_owner: true,
        }
    }
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.shows_owner {
            write!(f, "{}.{}", self.round, self.owner)
        } else {
            write!(f, "{}", self.round)
        }
    }
}

/// What a slot of the log may hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// Fills a gap in the log.
    Noop,
    /// Changes the members.
    Members(Change),
    /// A command, which the monitor does not interpret.
    Data(Arc<[u8]>),
    /// A transaction's id, and whether it commits. A leader may leave that to the participants.
    Transaction((u64, u64), Option<bool>),
}

impl Value {
    /// Returns whether the values are equal, except for an outcome that one of them leaves open.
    pub(super) fn matches(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Transaction(a, None), Self::Transaction(b, _))
            | (Self::Transaction(a, _), Self::Transaction(b, None)) => a == b,
            _ => self == other,
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const MAX_SHOWN: usize = 48;
        match self {
            Self::Noop => f.write_str("a no-op"),
            Self::Members(change) => write!(f, "the members {}", change.members),
            Self::Data(bytes) if bytes.len() > MAX_SHOWN => {
                let start = bytes[..MAX_SHOWN].escape_ascii();
                write!(f, "\"{start}…\" ({} bytes)", bytes.len())
            }
            Self::Data(bytes) => write!(f, "\"{}\"", bytes.escape_ascii()),
            Self::Transaction((slot, term), commits) => {
                let outcome = match commits {
                    Some(true) => "the commit of ",
                    Some(false) => "the abort of ",
                    None => "",
                };
                write!(f, "{outcome}transaction {slot}.{term}")
            }
        }
    }
}

/// A value for a slot in a ballot.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// The proposer's ballot.
    pub ballot: Ballot,
    /// The position in the log.
    pub slot: u64,
    /// The proposed value.
    pub value: Value,
}

/// What a replica tells another, in the terms of Paxos.
#[derive(Clone, Debug)]
pub enum Message {
    /// The id of the sender's disk, to which a membership may tie its vote.
    Disk(u64),
    /// Phase 1a, for this slot and all later ones.
    Prepare(Ballot, u64),
    /// Part of phase 1b for the ballot: a proposal that the sender has voted for.
    Report(Ballot, Proposal),
    /// The end of phase 1b. The sender declares the slots below this one decided.
    Promise(Ballot, u64),
    /// Phase 2a.
    Propose(Proposal),
    /// Phase 2b, for these slots.
    Vote(Ballot, Range<u64>),
    /// The ballot's proposal for this slot is decided.
    Decide(Ballot, u64),
    /// The slot is decided with this value.
    Chosen(u64, Value),
}

/// What a replica stores, in the terms of Paxos.
#[derive(Clone, Debug)]
pub enum Record {
    /// A promise to ignore lower ballots.
    Promise(Ballot),
    /// A vote, which also promises its ballot.
    Vote(Proposal),
    /// The slot is decided with this value.
    Chosen(u64, Value),
    /// A snapshot of all slots below this one.
    Snapshot(u64),
    /// The start of a new log, whose first records replace all earlier ones.
    Rewrite,
}

/// Something that a replica does.
#[derive(Clone, Debug)]
pub(super) enum Fact {
    Sent(Message),
    /// The record has become durable.
    Stored(Record),
    /// All records that were queued together with a [`Record::Rewrite`] have become durable.
    Rewritten,
    Recovered(Record),
}
