//! The version of the agents' records and messages, and of the rules by which a log is applied.
//!
//! Stored logs are replayed, so a change to what an entry does must not alter the meaning of older
//! entries. A format therefore takes effect in two steps. First the servers agree that all of them
//! support it (`server/upgrade.rs`), and may then send and store what it adds. Then each group's
//! leader proposes an [`Entry::Format`](crate::message::Entry::Format), and the new rules apply to
//! the entries after that one.
//!
//! A server's other output changes only with the format too, so that the recording of an earlier
//! release replays to the same bytes.
//!
//! Other modules never compare a format with a constant. They ask for one of the capabilities at the
//! end of this file, which lists what each format adds.

use crate::codec::Read;
use alloc::vec::Vec;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Format {
    /// Records that carry no version.
    #[default]
    V0,
    V1,
    V2,
    V3,
    V4,
    V5,
}

impl Format {
    pub(crate) const LATEST: Self = Self::V5;

    /// Returns the first version of Chatroom that reads this format.
    pub(crate) const fn release(self) -> &'static str {
        match self {
            Self::V0 | Self::V1 | Self::V2 => "0.1.0",
            Self::V3 => "0.1.1",
            Self::V4 => "0.1.2",
            Self::V5 => "0.1.3",
        }
    }

    pub(crate) fn write(self, out: &mut Vec<u8>) {
        out.push(self as u8);
    }

    /// Returns `None` for the format of a later release.
    pub(crate) fn read(from: &mut &[u8]) -> Option<Self> {
        Self::numbered(from.byte()?.into())
    }

    /// Returns the format that a version of messages stands for, unless it is a later release's.
    pub(crate) fn numbered(version: u32) -> Option<Self> {
        [Self::V0, Self::V1, Self::V2, Self::V3, Self::V4, Self::V5]
            .get(version as usize)
            .copied()
    }

    /// Returns the latest known format that a server with this protocol version supports.
    pub(crate) fn supported_by(version: u32) -> Self {
        Self::numbered(version).unwrap_or(Self::LATEST)
    }
}

/// Defines a method for each capability, which returns true from the given format on.
macro_rules! capabilities {
    ($($since:ident { $($(#[$doc:meta])+ $name:ident,)+ })+) => {
        impl Format {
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

// Never move a released capability to another format: stored logs would replay differently.
capabilities! {
    V1 {
        /// Checkpoints and snapshots record the format, and servers announce it to their peers.
        is_recorded,
        /// Log values and the outputs of user-defined agents are verified with checksums.
        has_audits,
        /// A sharded store places a key by its value, regardless of how it is escaped.
        has_canonical_keys,
        /// A stopped replica tells its peers, and recovers from a peer's snapshot.
        has_replica_repair,
        /// Servers report stranded replicas, and an agent that lost its state can be reset.
        has_loss_recovery,
        /// Lock tokens, lease ids and revisions count from a number that the epoch encodes.
        has_epoch_based_ids,
        /// An agent gets an error reply if its request is unroutable or the handler fails.
        reports_errors_to_agents,
        /// A server is told when an agent has handled a request without replying.
        has_one_way_receipts,
    }
    V2 {
        /// Stores apply version 1 of their rules, and route commands with several keys.
        has_extended_store,
        /// Messages need not be UTF-8.
        has_binary_messages,
        /// Clients can open sessions. A snapshot includes them, and the state of a restore.
        has_sessions,
        /// Reads, scans and watches bypass the log.
        has_queries,
        /// The grid can run entities.
        has_entities,
        /// The grid can be backed up and restored.
        has_backups,
        /// Snapshots are transferred as streams.
        has_streamed_snapshots,
        /// The journal records that a checkpoint was abandoned.
        logs_abandoned_checkpoints,
        /// A server can offer a group's leadership to a less loaded peer.
        has_leader_balancing,
        /// Servers announce the size of their cluster file, and can be removed or skipped while
        /// absent. Voters can share a zone, and the metadata agent can change its voters.
        has_elastic_membership,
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
        /// A client's results are dropped when it says goodbye.
        has_client_goodbyes,
        /// Waiting callbacks are recorded, so that a restore can fail them.
        tracks_awaited_replies,
        /// A shard's buckets share a limit on the deadlines handled in one step, and leave due
        /// deadlines to an alarm that is about to fire.
        has_paced_deadlines,
        /// Timers that one call sets for the same time fire in the order they were set.
        has_ordered_timers,
        /// The leader logs the time at bounded intervals while an application's delay runs.
        bounds_time_steps,
        /// Entities can be indexed by their fields.
        has_indexes,
        /// Several calls to one entity can run as a batch.
        has_call_batches,
        /// A call can start running before it is committed.
        has_early_runs,
        /// Read-only calls to entities bypass the log.
        has_entity_queries,
        /// An epoch shows whether its shard may have replaced earlier state.
        has_successor_epochs,
        /// A restore can use every mode, and can leave a group vacant.
        has_restore_modes,
        /// A backup records the format that its entities need.
        has_versioned_backups,
        /// A shard that has only been polled for events counts as empty for a restore.
        restores_despite_polls,
        /// Servers without a direct link communicate through their peers.
        has_tunnels,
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
        /// A query's id identifies its client, so that supervisors can schedule clients fairly.
        has_fair_queries,
        /// Entity queries see the leader's clock.
        has_query_clock,
        /// Watches report the current revision even if none of their keys changed.
        has_watch_progress,
        /// The leader may briefly delay proposing calls to entities.
        has_lingering_proposals,
        /// The driver may replace abandoned chunks with barriers.
        has_log_barriers,
        /// Servers scrub their storage.
        has_scrubbing,
        /// A client can report that it has saved a backup.
        tracks_saved_backups,
        /// A replica reports its size as its quota counts it.
        reports_quota_usage,
        /// The error for a missing agent says if the grid has no agents at all.
        reports_empty_grid,
        /// A server with its own supervisor is ready even if the code lacks an entity type.
        tolerates_undeployed_types,
    }
    V5 {
        /// Entities can be imported.
        has_imports,
        /// Servers tell their peers how much disk space they have.
        reports_disk_space,
        /// The steps of a plan can have notes.
        has_step_notes,
    }
}
