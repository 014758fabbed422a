//! Replaces all records of the journal by checkpoints, between two
//! [barriers](chatroom_machine::LOG_BARRIER).

use crate::event::Cx;
use crate::server::groups::Groups;
use crate::server::setup::LOG;
use crate::server::storage::Storage;
use chatroom_machine::{Duration, Instant};

/// How often a replica that can't write its checkpoint is asked again.
const RETRY: Duration = Duration::from_millis(10_000);
/// A driver deletes one discarded file after each write, and all that are left at a barrier, which
/// would stall a large journal. So one small write for this many bytes comes first.
const FREED_PER_WRITE: usize = 4 << 20;

#[derive(Debug)]
pub(super) enum Rewrite {
    /// Waits for the checkpoints that replace the `size` bytes before the first barrier.
    Checkpoints {
        barrier: u64,
        size: usize,
        retries_at: Instant,
    },
    /// Waits for the record at `position`, which `writes` more follow.
    Freeing { position: u64, writes: usize },
    /// Waits for the second barrier.
    Closing { barrier: u64 },
}

impl Rewrite {
    /// Returns `None` during a checkpoint, whose further chunks would carry an older state past the
    /// barrier.
    pub(super) fn begin(cx: &mut Cx<'_>, storage: &mut Storage) -> Option<Self> {
        let journal = &mut storage.journal;
        if journal.has_open_checkpoint() {
            return None;
        }
        let barrier = journal.store_barrier(|record| cx.store(LOG, record));
        journal.expire(barrier);
        Some(Self::Checkpoints {
            barrier,
            size: journal.size(),
            retries_at: cx.now() + RETRY,
        })
    }

    /// Returns whether the old records have left the disk.
    pub(super) fn advance(
        &mut self,
        cx: &mut Cx<'_>,
        groups: &mut Groups,
        storage: &mut Storage,
    ) -> bool {
        let journal = &mut storage.journal;
        match self {
            Self::Checkpoints {
                barrier,
                retries_at,
                ..
            } if journal.needs_below(*barrier) => {
                if *retries_at <= cx.now() {
                    *retries_at = cx.now() + RETRY;
                    journal.expire(*barrier);
                }
            }
            Self::Checkpoints { size, .. } => {
                // As a checkpoint, this write also discards what only deleted replicas needed.
                *self = Self::Freeing {
                    position: storage.store_disk(cx, &groups.disk),
                    writes: *size / FREED_PER_WRITE,
                };
            }
            Self::Freeing { position, .. } | Self::Closing { barrier: position }
                if journal.durable <= *position => {}
            Self::Freeing { writes: 0, .. } => {
                let barrier = journal.store_barrier(|record| cx.store(LOG, record));
                *self = Self::Closing { barrier };
            }
            Self::Freeing { position, writes } => {
                *position = storage.store_disk(cx, &groups.disk);
                *writes -= 1;
            }
            Self::Closing { .. } => {
                for (group, replica) in groups.replicas.iter_mut().enumerate() {
                    if let Some(replica) = replica
                        && groups.directory.agent_of(group).kind.is_entity()
                    {
                        replica.forget_checkpointed(cx.now());
                    }
                }
                return true;
            }
        }
        false
    }
}
