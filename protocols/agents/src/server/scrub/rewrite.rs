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

pub(super) enum Outcome {
    /// The old records have left the disk.
    Done,
    /// The remaining checkpoints no longer fit on the disk.
    NoRoom,
}

#[derive(Debug)]
pub(super) enum Rewrite {
    /// Waits for the checkpoints that replace the `size` bytes before the first barrier. They
    /// have about `copied` bytes.
    Checkpoints {
        barrier: u64,
        size: usize,
        copied: u64,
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
    pub(super) fn begin(cx: &mut Cx<'_>, storage: &mut Storage, copied: u64) -> Option<Self> {
        let journal = &mut storage.journal;
        if journal.has_open_checkpoint() {
            return None;
        }
        let barrier = journal.store_barrier(|record| cx.store(LOG, record));
        let mut retries_at = cx.now();
        // An idle server's free space may be outdated, until the driver has stored the barrier.
        if cx.free_space().is_none() {
            journal.expire(barrier);
            retries_at = retries_at + RETRY;
        }
        Some(Self::Checkpoints {
            barrier,
            size: journal.size(),
            copied,
            retries_at,
        })
    }

    /// Returns `None` until the rewrite has ended.
    pub(super) fn advance(
        &mut self,
        cx: &mut Cx<'_>,
        groups: &mut Groups,
        storage: &mut Storage,
    ) -> Option<Outcome> {
        let journal = &mut storage.journal;
        match self {
            Self::Checkpoints { barrier, .. }
                if cx.free_space().is_some() && journal.durable <= *barrier => {}
            Self::Checkpoints {
                barrier,
                copied,
                retries_at,
                ..
            } if journal.needs_below(*barrier) => {
                let left = groups.size_below(journal, *barrier);
                if left > 0 && !groups.room(cx).can_finish(*copied, left) {
                    journal.expire(0);
                    return Some(Outcome::NoRoom);
                }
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
                        && groups.directory.agent_of(group).kind.is_entity_type()
                    {
                        replica.forget_checkpointed(cx.now());
                    }
                }
                return Some(Outcome::Done);
            }
        }
        None
    }
}
