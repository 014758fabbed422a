//! Injected bugs of the agent type `entity`, which the simulator's checkers must find.

use super::records::Kind;
use super::{Entities, entity_type};
use crate::agent_type::{AgentType, AnyAgent};
use alloc::boxed::Box;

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
    /// A full shard admits no call of a client.
    FullRefusesReads,
    /// A subscriber that began before the first event continues at the oldest retained one.
    SkipsFirstEvent,
}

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
        "full-refuses-reads",
        created_by(|| with(Bug::FullRefusesReads)),
    ),
    (
        "skips-first-event",
        created_by(|| with(Bug::SkipsFirstEvent)),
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

impl Entities {
    pub(super) fn inject_lost_mailboxes(&mut self) {
        if self.injected_bug == Some(Bug::SnapshotLosesMailboxes) {
            for kind in [Kind::Call, Kind::Head, Kind::Stuck, Kind::Ready] {
                self.records.remove_all(&[kind as u8]);
            }
        }
    }
}
