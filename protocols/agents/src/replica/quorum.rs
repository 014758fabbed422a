//! A group's quorum size, and which of its replicas may lead.

use super::ReplicaEnv;
use chatroom_consensus::{InitialQuorum, Members, Quorums};

#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct QuorumRule {
    /// Whether the replicas are a [chain](crate::table::Chain), which needs all of its members.
    pub(super) is_chain: bool,
    /// Whether this replica is in a chain, but not its head.
    pub(super) follows: bool,
    /// Whether the server is shutting down.
    pub(super) is_retiring: bool,
    /// Whether the replica has stopped applying the log.
    pub(super) is_stopped: bool,
    /// Whether the bug `backoff-kept` is injected.
    keeps_backoff: bool,
}

impl QuorumRule {
    pub(super) fn of(env: ReplicaEnv<'_>) -> Self {
        Self {
            is_chain: env.chain.is_some(),
            follows: env
                .chain
                .is_some_and(|chain| chain.head() != Some(env.server)),
            is_retiring: false,
            is_stopped: false,
            keeps_backoff: false,
        }
    }
}

#[cfg(feature = "simulation")]
impl super::Replica {
    pub(crate) fn inject_kept_backoff(&mut self) {
        if let Some(consensus) = self.consensus() {
            consensus.quorums_mut().keeps_backoff = true;
        }
    }
}

impl Quorums for QuorumRule {
    fn has_begun(&self, members: &Members) -> bool {
        InitialQuorum::All.has_begun(members)
    }

    fn size(&self, members: &Members) -> usize {
        if self.is_chain {
            members.ids().count()
        } else {
            InitialQuorum::All.size(members)
        }
    }

    fn remembered_failures(&self) -> u32 {
        if self.keeps_backoff {
            u32::MAX
        } else {
            InitialQuorum::All.remembered_failures()
        }
    }

    fn may_lead(&self) -> bool {
        !self.follows && !self.is_retiring && !self.is_stopped
    }
}
