//! Which replicas may bootstrap a replica group's log, and when a replica counts as ready. A vote
//! belongs to a disk: the voter set names each voter's disk id, so a voter that has lost its disk
//! no longer counts towards a quorum.

use super::{Log, Replica, ReplicaEnv};
use crate::keys::mix;
use crate::state::Scope;
use chatroom_consensus::Members;
use chatroom_machine::Instant;
use core::fmt;

/// A disk id that no disk has.
const NO_DISK: u64 = u64::MAX;

/// Why a replica is not ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unready {
    /// It has [stopped](crate::state::Stop) applying its log.
    Stopped,
    NoQuorum,
    NoLeader,
    Behind,
    NoVote,
    NotBegun,
    /// It is healthy, but its handler differs from the leader's. Its server still counts as ready,
    /// or a rolling deploy could never continue.
    Diverged,
}

impl fmt::Display for Unready {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Stopped => "it has stopped on this server, whose log says why",
            Self::NoQuorum => "too few of its replicas are up",
            Self::NoLeader => "no leader is known",
            Self::Behind => "this server is behind",
            Self::NoVote => "this server has no vote yet",
            Self::NotBegun => "its replicas have not begun yet",
            Self::Diverged => "it computes other results than its leader",
        })
    }
}

/// Returns a voter set that can never form a quorum.
fn nobody() -> Members {
    [(0, NO_DISK)].into_iter().collect()
}

impl ReplicaEnv<'_> {
    /// Returns the voters to assume until the log names others: a chain's current members, or else
    /// the replicas that bootstrap the group.
    pub(super) fn initial_voters(&self) -> Members {
        let group = self.scope.group;
        let members: Members = match self.chain {
            None => Members::initial(0..group.initial_voters),
            Some(chain) => chain
                .members
                .iter()
                .filter_map(|member| {
                    Some((
                        group.replica_id(member.server)?,
                        mix(member.disk, group.since(member.server)?),
                    ))
                })
                .collect(),
        };
        if members.is_empty() {
            nobody()
        } else {
            members
        }
    }
}

impl Replica {
    /// Keeps this replica from leading until it has learned the voters from a peer. It still
    /// promises and accepts, so a voter that has its original disk can bootstrap the group.
    pub(crate) fn forbid_bootstrap(&mut self, now: Instant) {
        if self.chain.is_none()
            && let Some(consensus) = self.consensus()
            && consensus.group().memberships().since() == 0
        {
            consensus.set_members(now, nobody());
        }
    }

    /// Returns whether so many voters known to this replica have lost their disks that the rest are
    /// not a quorum. Always `false` for a chain, a non-durable group, or while a leader is known.
    pub(crate) fn is_stranded(&self) -> bool {
        let Log::Decided(consensus) = &self.log else {
            return false;
        };
        if !self.is_stored || self.chain.is_some() || consensus.knows_leader() {
            return false;
        }
        let group = consensus.group();
        let members = group.memberships().at(consensus.frontier());
        let may_vote = |replica_id: &u32| {
            members.disk(*replica_id) != Some(NO_DISK)
                && (group.disk_of(*replica_id) == 0 || group.votes(members, *replica_id))
        };
        members.ids().filter(may_vote).count() < group.quorum(members)
    }

    /// Returns why this replica is not ready, or `None` if the group can rely on it while another
    /// replica restarts. Also `None` if it is joining or leaving the voters, or its group is only
    /// being prepared.
    pub(crate) fn unready_reason(&self, scope: Scope<'_>, server: u32) -> Option<Unready> {
        let has_diverged = self.awaits_deploy(scope.group);
        if self.stopped().is_some() && !has_diverged {
            return Some(Unready::Stopped);
        }
        let Log::Decided(consensus) = &self.log else {
            return None;
        };
        // A replica that is joining or leaving the voters does not affect readiness.
        let group = scope.group;
        let memberships = consensus.group().memberships();
        let replica_id = group.replica_id(server).unwrap_or_default();
        let is_voter = |members: &Members| members.disk(replica_id).is_some();
        let is_voter = is_voter(memberships.latest()) && is_voter(memberships.at(self.next));
        if group.is_spare || group.is_changing && !is_voter && !group.steady.contains(&server) {
            return None;
        }
        let chain = self.chain.and(group.chain.as_ref());
        let joins = chain.is_some_and(|chain| !chain.is_complete_at(server));
        if !consensus.has_quorum() {
            Some(Unready::NoQuorum)
        } else if !consensus.knows_leader() {
            Some(Unready::NoLeader)
        } else if consensus.is_behind() {
            Some(Unready::Behind)
        } else if !consensus.has_vote() || joins {
            Some(Unready::NoVote)
        } else if !self.state.has_begun() {
            // Until the log records the disk ids of all initial voters, the group needs every one
            // of them.
            Some(Unready::NotBegun)
        } else {
            has_diverged.then_some(Unready::Diverged)
        }
    }
}
