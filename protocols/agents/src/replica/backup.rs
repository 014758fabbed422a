//! A replica's part in a backup or restore.
//!
//! For a backup, the leader *pauses*: it stops proposing while the leaders of all replica groups
//! copy their states.

use super::{Log, Replica, ReplicaEnv};
use crate::message::{Entry, Step};
use crate::proposals::Pause;
use crate::state::{Effects, State, Stop};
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

    /// Makes a leader propose a value if it has not settled. After a change of voters, an idle leader
    /// would not ask the new ones for their promises until the next request.
    pub(crate) fn settle(&mut self) {
        let is_settled = self.consensus().is_none_or(|log| log.has_settled());
        self.proposals.wants_time |= self.leads() && !is_settled;
    }

    /// Stops proposing for the backup that `server` coordinates. The pause is aborted if it has not
    /// ended by `until`. This aborts the pause of any other backup.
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

    /// For a backup without a quorum, returns a copy of the state, and how many undecided values
    /// were applied to the copy. Values that this replica has only accepted are included, because a
    /// leader that is now lost may have acknowledged them to clients.
    pub(crate) fn salvage(&self, env: ReplicaEnv<'_>) -> Result<(State, u64), Stop> {
        let mut state = self.state.clone();
        let mut next = self.next;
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

    /// Queues a step of a restore for the log, if there is room. Otherwise the step is dropped, and
    /// the coordinator repeats it.
    pub(crate) fn propose_step(&mut self, step: Step<'_>) {
        let mut entry = Vec::new();
        Entry::Restore(step).write(&mut entry);
        if self.proposals.has_room(&entry) {
            self.proposals.push(entry);
        }
    }
}
