//! Schedules comparisons between the replicas of a user-defined agent whose state is too large to
//! checksum after every value.
//!
//! A changed handler may give the same replies and leave a different state. Only a checksum of the
//! state shows that, to a peer or to a replay after a crash. So the leader asks for one soon after
//! the handler has run, but no more often than the size of the state allows.

use super::{Log, Outputs, Replica, ReplicaEnv};
use crate::state::{Audit, Effects};
use chatroom_consensus::Bytes;
use chatroom_machine::{Duration, Instant};

/// The largest group state, in bytes, that is compared. The server blocks while it computes the
/// checksum.
const MAX_STATE: usize = 8 << 20;
/// The minimum delay between a request and the comparison, so that a lone request's reply does not
/// wait for it.
const DELAY: Duration = Duration::from_millis(200);
/// The pause between two comparisons, per byte of the agent's state. It is about a hundred times
/// what checksumming a byte takes.
const PAUSE_PER_BYTE: Duration = Duration::from_micros(1);

impl Replica {
    /// Schedules or performs a state comparison after the value of `slot` has run a user's code.
    /// Followers keep the schedule too, since they may lead next.
    pub(super) fn compare_states(
        &mut self,
        env: ReplicaEnv<'_>,
        slot: u64,
        effects: &Effects,
        outputs: &mut Outputs,
    ) {
        let newest = self.state.audit.unconfirmed.back();
        if newest.is_some_and(|batch| batch.expected.state.is_some()) {
            self.proposals.compare_at = None;
        } else if !effects.compares_state {
            let next = self.may_compare_at.map(|at| at.max(env.now + DELAY));
            self.proposals.compare_at = self.proposals.compare_at.or(next);
        } else if !self.has_later_comparison(slot) {
            let size = self
                .state
                .add_checksum(env.scope, MAX_STATE)
                .unwrap_or_else(|warning| {
                    env.warn(warning, outputs);
                    None
                });
            let pause =
                |size| PAUSE_PER_BYTE.times((size * env.scope.table_entry.groups.len()) as u64);
            self.may_compare_at = size.map(|size| env.now + pause(size));
            self.proposals.compare_at = None;
        }
    }

    /// Enables comparisons again if a checkpoint shows that the state has shrunk enough.
    pub(super) fn resume_comparisons(&mut self, now: Instant, size: usize) {
        if size <= MAX_STATE {
            self.may_compare_at.get_or_insert(now);
        }
    }

    /// Returns whether the log has a state checksum for a later slot. A replay or catch-up needs
    /// only the last comparison, and would take long with all of them.
    fn has_later_comparison(&self, slot: u64) -> bool {
        let Log::Decided(consensus) = &self.log else {
            return false;
        };
        let mut later = consensus.log().range(slot + 1);
        later.any(|(_, value)| matches!(value, Bytes::Data(value) if Audit::compared_slot(value) > Some(slot)))
    }
}
