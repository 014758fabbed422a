//! Graceful shutdown. The server hands over its leaderships and checkpoints its user-defined
//! agents, so that the next program, whose handlers may have changed, has no log to replay.
//!
//! A *checkpoint* is a snapshot in the *journal*, the write-ahead log that all replicas of the
//! server share. A replica *diverges* if it computes other results than the log's checksums record,
//! and is *repaired* with a peer's snapshot.

use super::{Agents, Cx, TICK};
use crate::journal::Owner;
use crate::replica::Replica;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use chatroom_machine::{Duration, Instant};

/// The minimum chunk size in bytes for checkpoints during a shutdown, when latency matters less.
pub(super) const CHUNK_SIZE: usize = 2 << 20;
/// How long to wait for one sync, for a leader's last values, or for the repair of a successor. The
/// value is scaled up if the failure detector's timeout is above its default.
const TIMEOUT: Duration = Duration::from_millis(10_000);

#[derive(Debug, Default)]
pub(super) struct Shutdown {
    /// The replicas that have given up leadership. They stay listed, because a successor may
    /// diverge right after its election.
    retired: Vec<Owner>,
    /// Whether every retired replica knows a new leader.
    has_successors: bool,
    /// The durable replicas of user-defined agents, which need a checkpoint.
    saving: Vec<Owner>,
    /// The replicas in `saving` whose checkpoint has not started.
    unsaved: BTreeSet<Owner>,
    /// The position in the journal after the checkpoints, once all are written.
    saved_at: Option<u64>,
    since: Option<Instant>,
    /// Whether the shutdown needs more time, because exiting now would leave an agent without a
    /// replica that the next program can run.
    pub(super) is_prolonged: bool,
}

impl Agents {
    /// Starts a graceful shutdown. Returns whether there is anything to wait for before exiting.
    pub(super) fn begin_shutdown(&mut self) -> bool {
        let mut shutdown = Shutdown::default();
        for (&owner, &group) in &self.owners {
            let Some(replica) = &mut self.replicas[group] else {
                continue;
            };
            if replica.retire() {
                shutdown.retired.push(owner);
                self.dirty.insert(group);
            }
            if replica.is_stored && !self.directory.agent_of(group).kind.is_built_in {
                replica.wind_down();
                shutdown.saving.push(owner);
                shutdown.unsaved.insert(owner);
                self.dirty.insert(group);
            }
        }
        shutdown.has_successors = shutdown.retired.is_empty();
        let has_work = !(shutdown.has_successors && shutdown.saving.is_empty());
        self.shutdown = has_work.then_some(shutdown);
        has_work
    }

    pub(super) fn continue_shutdown(&mut self, cx: &mut Cx<'_>) {
        let Some(mut shutdown) = self.shutdown.take() else {
            return;
        };
        let waited = cx.now().since(*shutdown.since.get_or_insert(cx.now()));
        let timeout = self.times.patience(TIMEOUT);
        let retired = shutdown
            .retired
            .iter()
            .filter_map(|owner| self.replica_of(*owner));
        let mut leaderless = retired
            .filter(|(_, replica)| replica.leader().is_none())
            .peekable();
        shutdown.has_successors = leaderless.peek().is_none();
        // The head of a chain can't retire: the placement table replaces it once it is gone.
        let saving = shutdown
            .saving
            .iter()
            .filter_map(|owner| self.replica_of(*owner));
        let repairs_successor = waited < timeout
            && leaderless
                .chain(saving.filter(|(_, replica)| replica.leads()))
                .any(|(group, replica)| replica.has_stopped_peer(self.directory.group(group)));
        let is_writing = self.is_busy()
            || !shutdown.unsaved.is_empty()
            || shutdown
                .saving
                .iter()
                .filter_map(|owner| self.replica_of(*owner))
                .any(|(_, replica)| replica.owes_checkpoint());
        shutdown.saved_at = (!is_writing).then(|| shutdown.saved_at.unwrap_or(self.journal.end()));
        let is_saved = shutdown.saving.is_empty()
            || shutdown
                .saved_at
                .is_some_and(|end| end <= self.journal.durable);
        shutdown.is_prolonged = !is_saved && cx.storing_time() < timeout || repairs_successor;
        if is_saved && shutdown.has_successors && !repairs_successor && !self.gateway.is_waiting() {
            cx.shut_down();
        } else {
            self.ticks_at.get_or_insert(cx.now() + TICK);
        }
        self.shutdown = Some(shutdown);
    }

    /// Requests the final checkpoints of a shutdown. A leader writes another one if it commits more
    /// values. A follower need not, because its leader has the later state.
    pub(super) fn request_checkpoints(&mut self, now: Instant) {
        let Some(shutdown) = &mut self.shutdown else {
            return;
        };
        let waited = now.since(*shutdown.since.get_or_insert(now));
        // A user's `snapshot` may block the server, so the hand-over goes first.
        if waited < TICK && !shutdown.has_successors {
            return;
        }
        let may_wait = waited < self.times.patience(TIMEOUT);
        for owner in &shutdown.saving {
            let is_unsaved = shutdown.unsaved.remove(owner);
            if let Some(&group) = self.owners.get(owner)
                && let Some(replica) = &mut self.replicas[group]
                && (is_unsaved || replica.leads())
            {
                if may_wait && replica.has_values_in_flight() {
                    shutdown.unsaved.insert(*owner);
                } else if replica.request_checkpoint() {
                    shutdown.saved_at = None;
                    self.dirty.insert(group);
                }
            }
        }
    }

    /// Returns the group index and the local replica that has this id in the journal.
    fn replica_of(&self, owner: Owner) -> Option<(usize, &Replica)> {
        let group = *self.owners.get(&owner)?;
        Some((group, self.replicas[group].as_ref()?))
    }
}
