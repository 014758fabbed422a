//! The versions of the rules by which a log is applied.
//!
//! Stored logs are replayed, so a change to what an entry does must not alter the meaning of older
//! entries. A group's [`State`](crate::state::State) therefore says which rules are in force, and
//! only an [`Entry::Format`](crate::message::Entry::Format) in its log changes that. A log begins
//! with the oldest rules. A leader switches it to the latest before it proposes any message, and the
//! group answers no reads until then. So older rules apply only to what an earlier release logged.
//!
//! [`LogRules::V6`] concerns only chats, and servers of 0.1.6 can't read it. So no other group
//! switches to it, and a chat does so only when a message needs it, and all of its servers have
//! said that they know it.
//!
//! Other modules never compare the rules with a constant. They ask one of the questions at the end
//! of this file, which lists what each version changes.

use crate::codec::Read;
use alloc::vec::Vec;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LogRules {
    #[default]
    V0,
    V1,
    V2,
    V3,
    V4,
    V5,
    V6,
}

impl LogRules {
    /// The latest rules that every group switches to.
    pub(crate) const LATEST: Self = Self::V5;

    pub(crate) fn are_latest(self) -> bool {
        self >= Self::LATEST
    }

    pub(crate) fn write(self, out: &mut Vec<u8>) {
        out.push(self as u8);
    }

    /// Returns `None` for the rules of a later release.
    pub(crate) fn read(from: &mut &[u8]) -> Option<Self> {
        [
            Self::V0,
            Self::V1,
            Self::V2,
            Self::V3,
            Self::V4,
            Self::V5,
            Self::V6,
        ]
        .get(usize::from(from.byte()?))
        .copied()
    }
}

/// Defines a method for each rule, which returns true from the given version on.
macro_rules! rules {
    ($($since:ident { $($(#[$doc:meta])+ $name:ident,)+ })+) => {
        impl LogRules {
            $($(
                $(#[$doc])+
                #[inline]
                pub(crate) const fn $name(self) -> bool {
                    self as u8 >= Self::$since as u8
                }
            )+)+
        }
    };
}

// Never move a released rule to another version: stored logs would replay differently.
rules! {
    V1 {
        /// A snapshot says which rules are in force.
        is_recorded,
        /// Log values and the outputs of user-defined agents are verified with checksums.
        has_audits,
        /// A sharded store places a key by its value, regardless of how it is escaped.
        has_canonical_keys,
        /// An agent gets an error reply if its request is unroutable or the handler fails.
        reports_errors_to_agents,
        /// A server is told when an agent has handled a request without replying.
        has_one_way_receipts,
    }
    V2 {
        /// Stores apply version 1 of their rules, and route commands with several keys.
        has_extended_store,
        /// Clients can open sessions. A snapshot includes them, and the state of a restore.
        has_sessions,
    }
    V3 {
        /// Entities can start background tasks.
        has_background_tasks,
        /// Failures that no caller would see are kept as dead letters.
        has_dead_letters,
        /// Calls carry details such as their caller and trace context.
        has_call_details,
        /// An event stream records whether it still has the entity's first event.
        tracks_first_event,
        /// A deleted entity's events expire on time, even if its key is used again.
        has_fixed_event_expiry,
        /// A full shard still admits calls from clients, up to a reserve.
        has_quota_reserve,
        /// A full shard accepts the results and messages that free space.
        drains_full_shards,
        /// A call with an idempotency key has its own kind of record.
        has_idempotency_records,
        /// An attribute sets how long results are kept for retries.
        has_configurable_retention,
        /// Waiting callbacks are recorded, so that a restore can fail them.
        tracks_awaited_replies,
        /// A shard's buckets share a limit on the deadlines handled in one step, and leave due
        /// deadlines to an alarm that is about to fire.
        has_paced_deadlines,
        /// Timers that one call sets for the same time fire in the order they were set.
        has_ordered_timers,
        /// A shard that has only been polled for events counts as empty for a restore.
        restores_despite_polls,
    }
    V4 {
        /// Entities accept operators' commands, such as erasing a key.
        has_admin_commands,
        /// Indexes have descriptions and versions, and clients can list them.
        has_index_descriptions,
        /// A background task can end with the error code `invalid`.
        has_invalid_task_results,
        /// A retried background task goes to the back of the queue.
        has_fair_retries,
        /// Cancelled background tasks are counted by name until they have stopped.
        tracks_stopping_tasks,
        /// The basis of an early run includes the entity's last deleted event.
        has_deletions_in_basis,
        /// A schedule without a next date is marked as stuck.
        marks_stuck_schedules,
        /// A schedule can be marked as having no name chosen by the application.
        has_unnamed_schedules,
        /// The fingerprint of a numbered call identifies its entity's key.
        has_keyed_fingerprints,
        /// An entity's upgrade can overtake a stuck call, and is retried if it fails.
        has_upgrade_recovery,
    }
    V5 {
        /// Entities can be imported.
        has_imports,
    }
    V6 {
        /// A chat applies version 2 of its rules, in which `trim` leaves only whole messages.
        has_whole_trims,
    }
}
