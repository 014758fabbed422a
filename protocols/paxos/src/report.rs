//! The status of a server: the answer to `status`, the source of metrics, and whether it is ready.
//!
//! Slot counts include no-ops: a membership change takes effect after 32 slots, which an idle
//! leader fills with no-ops. A new group starts with such a change.

use crate::Paxos;
use crate::rules::Rules;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use chatroom_consensus::{ALPHA, Ballot, Peer};
use chatroom_core::ProtocolGauge;
use chatroom_store::replica::state_machine::StateMachine;
use chatroom_store::replica::usage::{QUOTA_METRIC, USED_METRIC, Usage};
use core::fmt;

/// The status of one server of a replicated log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// `leader`, `candidate`, `follower`, or `learner` if it has no vote.
    pub role: &'static str,
    /// The current leader, which may be this server.
    pub leader: Option<u32>,
    /// The highest ballot that this server has promised.
    pub ballot: Ballot,
    /// The ids of the servers that vote.
    pub members: Vec<u32>,
    /// Whether this server and the peers connected to it form a quorum.
    pub quorum: bool,
    /// The first slot that this server does not know to be decided.
    pub decided: u64,
    /// The first slot that this server has not applied.
    pub applied: u64,
    /// The first slot still in the log. Earlier ones were compacted into a snapshot.
    pub first: u64,
    /// The size of the values still in the log, in bytes.
    pub log_bytes: u64,
    /// The size of the newest snapshot, in bytes.
    pub snapshot_bytes: u64,
    /// The number of undecided commands from this server's clients.
    pub waiting: u64,
    /// How many slots each server is behind, by id, or `None` if that is not known. The leader
    /// knows it for all peers that are up, other servers only for the leader.
    pub behind: Vec<Option<u64>>,
}

/// Formats as `role=leader leader=0 ballot=1.0 …`: fields without spaces, with `-` for missing
/// values.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "role={} leader=", self.role)?;
        match self.leader {
            Some(leader) => write!(f, "{leader}")?,
            None => f.write_str("-")?,
        }
        let members: Vec<_> = self.members.iter().map(u32::to_string).collect();
        write!(
            f,
            " ballot={} members=[{}] quorum={} decided={} applied={} first={} log-bytes={} \
             snapshot-bytes={} waiting={} behind=[",
            self.ballot,
            members.join(","),
            self.quorum,
            self.decided,
            self.applied,
            self.first,
            self.log_bytes,
            self.snapshot_bytes,
            self.waiting
        )?;
        for (peer, behind) in self.behind.iter().enumerate() {
            let comma = if peer == 0 { "" } else { "," };
            match behind {
                Some(slots) => write!(f, "{comma}{slots}")?,
                None => write!(f, "{comma}-")?,
            }
        }
        f.write_str("]")
    }
}

impl Report {
    pub(crate) fn gauges(&self) -> Vec<ProtocolGauge> {
        let one = |name, help, value: u64| ProtocolGauge::new(name, help, value);
        let behind = (0..).zip(&self.behind);
        let behind = behind.filter_map(|(peer, slots)| Some((Some(peer), (*slots)?)));
        let leads = self.role == "leader";
        let votes = self.role != "learner";
        vec![
            one("leads", "Whether this server is the leader", leads.into()),
            ProtocolGauge::new(
                "leader",
                "Id of the leader, if known",
                self.leader.map(u64::from),
            ),
            one("votes", "Whether this server votes", votes.into()),
            one(
                "members",
                "Number of voting servers",
                self.members.len() as u64,
            ),
            one(
                "quorum",
                "Whether this server is connected to a majority",
                self.quorum.into(),
            ),
            one(
                "ballot_round",
                "Round of the highest promised ballot",
                self.ballot.round,
            ),
            one("decided_slots", "Decided slots", self.decided),
            one("applied_slots", "Applied slots", self.applied),
            one(
                "kept_slots",
                "Slots kept in the log",
                self.decided - self.first,
            ),
            one(
                "kept_bytes",
                "Bytes of the slots kept in the log",
                self.log_bytes,
            ),
            one(
                "snapshot_bytes",
                "Bytes of the latest snapshot",
                self.snapshot_bytes,
            ),
            one(
                "waiting_commands",
                "Client commands waiting for a decision",
                self.waiting,
            ),
            ProtocolGauge {
                name: "behind_slots",
                help: "Slots that a peer lags behind, if known",
                values: behind.collect(),
            },
        ]
    }
}

impl<S: StateMachine, R: Rules> Paxos<S, R> {
    /// Returns the status of this server.
    #[must_use]
    pub fn report(&self) -> Report {
        let consensus = &self.consensus;
        let log = self.consensus.log();
        let group = consensus.group();
        let leads = consensus.leads().is_some();
        let decided = log.frontier();
        let leader = if leads { Some(self.id) } else { group.leader() };
        let behind = |(id, peer): (u32, &Peer)| {
            let is_known = peer.up && (leads || leader == Some(id));
            is_known.then(|| decided.saturating_sub(peer.status.frontier))
        };
        Report {
            role: if leads {
                "leader"
            } else if consensus.is_candidate() {
                "candidate"
            } else if consensus.has_vote() {
                "follower"
            } else {
                "learner"
            },
            leader,
            ballot: consensus.promised(),
            members: group.memberships().at(decided).ids().collect(),
            quorum: consensus.has_quorum(),
            decided,
            applied: self.state.next,
            first: log.first(),
            log_bytes: log.bytes() as u64,
            snapshot_bytes: self.snapshots.size() as u64,
            waiting: self.requests.len() as u64,
            behind: (0..).zip(group.peers()).map(behind).collect(),
        }
    }

    /// Returns the status field ` quota=nearly-full` or ` quota=full` if the service is running out
    /// of room.
    pub(crate) fn describe_usage(&self) -> String {
        let level = self.machine().usage().and_then(Usage::level);
        level.map_or_else(String::new, |level| format!(" quota={level}"))
    }

    pub(crate) fn usage_gauges(&self) -> impl Iterator<Item = ProtocolGauge> {
        let usage = self.machine().usage().into_iter();
        usage
            .flat_map(|usage| [(USED_METRIC, usage.used), (QUOTA_METRIC, usage.quota)])
            .map(|((name, help), bytes)| ProtocolGauge::new(name, help, bytes as u64))
    }

    /// Returns why this server is not ready, or `None` if it is. A ready server knows a leader,
    /// lags by at most [`ALPHA`] slots (the limit on proposals in flight), and, if it is a member,
    /// has its current disk registered.
    pub(crate) fn unready_reason(&self) -> Option<String> {
        let id = self.id;
        let next = self.frontier();
        let group = self.consensus.group();
        let members = group.memberships().at(next);
        if !self.consensus.knows_leader() {
            let voters = group.voters_up(members);
            let all = members.ids().count();
            return Some(if voters < group.quorum(members) {
                format!("no quorum: {voters} of {all} members are up with a vote")
            } else {
                "no leader is known".into()
            });
        }
        let ahead = group.up().map(|(_, peer)| peer.status.frontier);
        let ahead = ahead.max().unwrap_or(0);
        let behind = ahead.saturating_sub(next);
        if behind > ALPHA {
            return Some(format!("{behind} slots behind"));
        }
        match members.disk(id) {
            None => None,
            // Until the disk id is in the log, losing the disk would go undetected.
            Some(0) => Some("its vote is not registered yet".into()),
            Some(disk) if disk == self.disk => None,
            Some(_) if self.rejoins => Some("no vote yet".into()),
            Some(_) => Some(format!(
                "no vote, because its files are new: `replace {id}` gives it one"
            )),
        }
    }
}
