//! Variants of the agent type `entity` with an injected bug. Without them, nothing sets a [`Bug`].

use super::injected_bugs::Bug;
use super::{Entities, entity_type};
use crate::agent_type::{AgentType, AnyAgent};
use alloc::boxed::Box;

/// The name of each injected bug, with a replacement for [`entity_type`] that has it.
pub const ENTITY_BUGS: &[(&str, AgentType)] = &[
    ("stale-result", created_by(|| with(Bug::StaleResult))),
    ("forgets-retries", created_by(|| with(Bug::ForgetsRetries))),
    (
        "cancel-misses-mailbox",
        created_by(|| with(Bug::CancelMissesMailbox)),
    ),
    ("skips-event", created_by(|| with(Bug::SkipsEvent))),
    (
        "snapshot-loses-mailboxes",
        created_by(|| with(Bug::SnapshotLosesMailboxes)),
    ),
    (
        "drops-dead-letter",
        created_by(|| with(Bug::DropsDeadLetter)),
    ),
    (
        "timers-ignore-quota",
        created_by(|| with(Bug::TimersIgnoreQuota)),
    ),
    (
        "timer-blocks-drain",
        created_by(|| with(Bug::TimerBlocksDrain)),
    ),
    (
        "full-refuses-reads",
        created_by(|| with(Bug::FullRefusesReads)),
    ),
    (
        "skips-first-event",
        created_by(|| with(Bug::SkipsFirstEvent)),
    ),
    (
        "stale-index-entry",
        created_by(|| with(Bug::StaleIndexEntry)),
    ),
    (
        "backfill-misses-key",
        created_by(|| with(Bug::BackfillMissesKey)),
    ),
    ("page-skips-key", created_by(|| with(Bug::PageSkipsKey))),
    ("map-survives", created_by(|| with(Bug::MapSurvives))),
    (
        "history-survives",
        created_by(|| with(Bug::HistorySurvives)),
    ),
    (
        "retry-stops-queries",
        created_by(|| with(Bug::RetryStopsQueries)),
    ),
    ("stale-query", created_by(|| with(Bug::StaleQuery))),
    (
        "query-reads-later",
        created_by(|| with(Bug::QueryReadsLater)),
    ),
    ("calls-back-twice", created_by(|| with(Bug::CallsBackTwice))),
    (
        "exceeds-concurrency",
        created_by(|| with(Bug::ExceedsConcurrency)),
    ),
    (
        "retry-jumps-queue",
        created_by(|| with(Bug::RetryJumpsQueue)),
    ),
    (
        "lease-not-awaited",
        created_by(|| with(Bug::LeaseNotAwaited)),
    ),
    (
        "cancel-misses-result",
        created_by(|| with(Bug::CancelMissesResult)),
    ),
    (
        "late-reply-delivered",
        created_by(|| with(Bug::LateReplyDelivered)),
    ),
    (
        "result-overtakes-cancel",
        created_by(|| with(Bug::ResultOvertakesCancel)),
    ),
    ("date-early", created_by(|| with(Bug::DateEarly))),
    (
        "failure-ends-schedule",
        created_by(|| with(Bug::FailureEndsSchedule)),
    ),
    (
        "caller-not-inherited",
        created_by(|| with(Bug::CallerNotInherited)),
    ),
    (
        "submitted-result-lost",
        created_by(|| with(Bug::SubmittedResultLost)),
    ),
    (
        "early-result-on-stale-state",
        created_by(|| with(Bug::EarlyResultOnStaleState)),
    ),
    (
        "batch-ignores-call-ids",
        created_by(|| with(Bug::BatchIgnoresCallIds)),
    ),
];

const fn created_by(new: fn() -> Box<dyn AnyAgent>) -> AgentType {
    AgentType {
        new,
        ..entity_type()
    }
}

fn with(bug: Bug) -> Box<dyn AnyAgent> {
    Box::new(Entities {
        injected_bug: Some(bug),
        ..Entities::default()
    })
}
