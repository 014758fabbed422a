//! Graceful shutdown. The server hands over its leaderships and checkpoints its user-defined
//! agents, so that the next program, whose handlers may have changed, has no log to replay.
//!
//! A replica *diverges* if it computes other results than the log's checksums record, and is
//! *repaired* with a peer's snapshot.

use super::groups::Groups;
use super::setup::TICK;
use crate::event::Cx;
use crate::journal::{Journal, Owner};
use crate::request_tracker::RequestTracker;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use chatroom_machine::{Duration, Instant};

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

impl Shutdown {
    /// Starts a graceful shutdown. Returns `None` if there is nothing to wait for before exiting.
    pub(super) fn begin(groups: &mut Groups) -> Option<Self> {
        let mut shutdown = Self::default();
        for (&owner, &group) in &groups.owners {
            let Some(replica) = &mut groups.replicas[group] else {
                continue;
            };
            if replica.retire() {
                shutdown.retired.push(owner);
                groups.dirty.insert(group);
            }
            if replica.is_stored && !groups.directory.agent_of(group).kind.is_built_in {
                replica.wind_down();
                shutdown.saving.push(owner);
                shutdown.unsaved.insert(owner);
                groups.dirty.insert(group);
            }
        }
        shutdown.has_successors = shutdown.retired.is_empty();
        let has_work = !(shutdown.has_successors && shutdown.saving.is_empty());
        groups.is_stopping = has_work;
        has_work.then_some(shutdown)
    }

    /// Exits if all is handed over and saved. `is_busy` says whether the server has work left in
    /// its flush.
    pub(super) fn advance(
        &mut self,
        cx: &mut Cx<'_>,
        groups: &mut Groups,
        tracker: &RequestTracker,
        journal: &Journal,
        is_busy: bool,
    ) {
        let waited = cx.now().since(*self.since.get_or_insert(cx.now()));
        let timeout = groups.setup.times.patience(TIMEOUT);
        let retired = self
            .retired
            .iter()
            .filter_map(|owner| groups.replica_of(*owner));
        let mut leaderless = retired
            .filter(|(_, replica)| replica.leader().is_none())
            .peekable();
        self.has_successors = leaderless.peek().is_none();
        // The head of a chain can't retire: the placement table replaces it once it is gone.
        let saving = self
            .saving
            .iter()
            .filter_map(|owner| groups.replica_of(*owner));
        let repairs_successor = waited < timeout
            && leaderless
                .chain(saving.filter(|(_, replica)| replica.leads()))
                .any(|(group, replica)| replica.has_stopped_peer(groups.directory.group(group)));
        let is_writing = is_busy
            || !self.unsaved.is_empty()
            || self
                .saving
                .iter()
                .filter_map(|owner| groups.replica_of(*owner))
                .any(|(_, replica)| replica.owes_checkpoint());
        self.saved_at = (!is_writing).then(|| self.saved_at.unwrap_or(journal.end()));
        let is_saved =
            self.saving.is_empty() || self.saved_at.is_some_and(|end| end <= journal.durable);
        self.is_prolonged = !is_saved && cx.storing_time() < timeout || repairs_successor;
        if is_saved && self.has_successors && !repairs_successor && !tracker.is_waiting() {
            cx.shut_down();
        } else {
            groups.timers.request_tick(cx.now());
        }
    }

    /// Requests the final checkpoints of a shutdown. A leader writes another one if it commits more
    /// values. A follower need not, because its leader has the later state.
    pub(super) fn request_checkpoints(&mut self, groups: &mut Groups, now: Instant) {
        let waited = now.since(*self.since.get_or_insert(now));
        // A user's `snapshot` may block the server, so the hand-over goes first.
        if waited < TICK && !self.has_successors {
            return;
        }
        let may_wait = waited < groups.setup.times.patience(TIMEOUT);
        for owner in &self.saving {
            let is_unsaved = self.unsaved.remove(owner);
            if let Some(&group) = groups.owners.get(owner)
                && let Some(replica) = &mut groups.replicas[group]
                && (is_unsaved || replica.leads())
            {
                if may_wait && replica.has_values_in_flight() {
                    self.unsaved.insert(*owner);
                } else if replica.request_checkpoint() {
                    self.saved_at = None;
                    groups.dirty.insert(group);
                }
            }
        }
    }
}
