//! A replica's part in a backup or restore.

use super::{Log, Replica, ReplicaEnv};
use crate::message::Entry;
use crate::proposals::Pause;
use crate::state::{Effects, State, Step, Stop};
use alloc::vec::Vec;
use chatroom_consensus::Bytes;
use chatroom_machine::Instant;

impl Replica {
    /// Returns whether this replica leads, and can expect its next proposal to be decided at once.
    pub(crate) fn is_active_leader(&self) -> bool {
        self.leads()
            && self.state.has_begun()
            && !self.proposals.is_draining
            && match &self.log {
                Log::Direct => true,
                Log::Decided(consensus) => consensus.has_settled() && consensus.has_quorum(),
            }
    }

    /// Stops proposing for the backup that `server` coordinates, at most `until` then. This aborts
    /// the pause of any other backup.
    pub(crate) const fn pause(&mut self, server: u32, until: Instant) {
        self.proposals.pause = Some((server, Pause::Holding { until }));
    }

    /// Returns how far the pause for `server` has got, or `None` if it was aborted.
    pub(crate) fn pause_of(&self, server: u32) -> Option<Pause> {
        let (owner, pause) = self.proposals.pause?;
        (owner == server && self.leads()).then_some(pause)
    }

    pub(crate) fn end_pause(&mut self, server: u32) {
        if let Some(Pause::Holding { .. }) = self.pause_of(server) {
            self.proposals.pause = Some((server, Pause::Confirming));
            self.proposals.wants_time = true;
        }
    }

    /// Returns a copy of the state, and how many undecided values were applied to it. A lost leader
    /// may have acknowledged the values that this replica has only accepted.
    pub(crate) fn salvage(&self, env: ReplicaEnv<'_>) -> Result<(State, u64), Stop> {
        let (mut state, mut next) = (self.state.clone(), self.next);
        if let Log::Decided(consensus) = &self.log {
            for (slot, value) in consensus.accepted() {
                if slot != next {
                    continue;
                }
                if let Bytes::Data(value) = value {
                    let mut effects = Effects {
                        is_replayable: true,
                        accepts_replay: true,
                        ..Effects::default()
                    };
                    state.apply(env.scope, slot, value, &mut effects)?;
                }
                next += 1;
            }
        }
        Ok((state, next - self.next))
    }

    /// Queues a step of a restore if there is room. Its coordinator repeats it otherwise.
    pub(crate) fn propose_step(&mut self, step: Step<'_>) {
        let mut entry = Vec::new();
        Entry::Restore(step).write(&mut entry);
        if self.proposals.has_room(&entry) {
            self.proposals.push(entry);
        }
    }
}
