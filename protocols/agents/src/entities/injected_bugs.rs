//! Injected bugs of the agent type `entity`, which the simulator's checkers must find.

use super::Entities;
use super::records::Kind;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Bug {
    /// A worker's result is applied to the oldest call, even if it was computed for an earlier one.
    StaleResult,
    /// A client's retry becomes another call.
    ForgetsRetries,
    /// A cancelled timer runs if its call was already in the mailbox.
    CancelMissesMailbox,
    /// A subscriber that is more than one event behind misses one.
    SkipsEvent,
    /// Restoring a snapshot drops the pending calls.
    SnapshotLosesMailboxes,
    /// A timer that fails leaves no dead letter.
    DropsDeadLetter,
    /// A timer may grow a full shard.
    TimersIgnoreQuota,
    /// A timer waits for the room that the calls behind it have taken.
    TimerBlocksDrain,
    /// A full shard admits no call of a client.
    FullRefusesReads,
    /// A subscriber that began before the first event continues at the oldest retained one.
    SkipsFirstEvent,
    /// A background task that is cancelled calls back at once, and again when it has stopped.
    CallsBackTwice,
    /// A function has one slot more than its limit.
    ExceedsConcurrency,
    /// After its pause, a background task passes those that came later and still wait.
    RetryJumpsQueue,
    /// A lease lapses while its holder may still run the attempt.
    LeaseNotAwaited,
    /// A cancelled pending request keeps its result if that was already in the mailbox.
    CancelMissesResult,
    /// A pending request's result does not wait for the cancelled background task that it has
    /// replaced.
    ResultOvertakesCancel,
    /// A reply that comes after its timeout calls back too.
    LateReplyDelivered,
    /// A timer fires before its date.
    DateEarly,
    /// A run that fails ends its schedule.
    FailureEndsSchedule,
    /// Sends, timers, background tasks and callbacks have no caller.
    CallerNotInherited,
    /// The result of a submitted call is dropped if nobody waits for it.
    SubmittedResultLost,
    /// A state that changes keeps its old entries in the indexes.
    StaleIndexEntry,
    /// Each step of a backfill leaves out its last state.
    BackfillMissesKey,
    /// Each page of `find` but the first lacks a key.
    PageSkipsKey,
    /// Items outlive `clear` and `delete`.
    MapSurvives,
    /// Handlers read the events from before a `delete`.
    HistorySurvives,
    /// A query reads the local replica without a read index.
    StaleQuery,
    /// A query reads items and events that were committed after its state.
    QueryReadsLater,
    /// A query that wants a retry sends its client to another server, whatever else it has open.
    RetryStopsQueries,
    /// The effects of an early run apply although its entity has changed since.
    EarlyResultOnStaleState,
    /// The further effects of a batch apply although their call has left the mailbox.
    BatchIgnoresCallIds,
}

impl Entities {
    /// Returns whether a test has injected `bug`.
    #[inline]
    pub(super) fn injects(&self, bug: Bug) -> bool {
        crate::HAS_INJECTED_BUGS && self.injected_bug == Some(bug)
    }

    pub(crate) fn injects_stale_queries(&self) -> bool {
        self.injects(Bug::StaleQuery)
    }

    pub(crate) fn injects_failover_on_retry(&self) -> bool {
        self.injects(Bug::RetryStopsQueries)
    }

    pub(crate) fn injects_late_reads(&self) -> bool {
        self.injects(Bug::QueryReadsLater)
    }

    pub(super) fn inject_lost_mailboxes(&mut self) {
        if self.injects(Bug::SnapshotLosesMailboxes) {
            for kind in [Kind::Call, Kind::Head, Kind::Stuck, Kind::Ready] {
                self.records.remove_all(&[kind as u8]);
            }
        }
    }
}
