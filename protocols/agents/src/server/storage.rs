//! Writes the replicas' records to the journal, and paces their checkpoints and snapshots.
//!
//! The journal also holds the table.

use super::groups::{Groups, MAX_STEP, OwnDisk, owner};
use super::peers::Peers;
use super::setup::LOG;
use crate::event::Cx;
use crate::journal::{Journal, Owner, ToStore, is_full_chunk};
use crate::replica::{Replica, ReplicaEnv};
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chatroom_consensus::Disk;
use chatroom_machine::{Duration, Instant};
use chatroom_store::replica::room::Room;

/// How much faster than the log a checkpoint should grow. Until the checkpoint is complete, each
/// overwritten value stays in memory.
const CHECKPOINT_PACE: u64 = 8;
/// On a crowded disk, keeping that pace matters more than short pauses. A step may then have this
/// multiple of the configured byte limit `high_water`.
const MAX_CROWDED_STEP: usize = 16;
/// The table of agents is stored again once the records since its last copy exceed this multiple of
/// its size, or of the configured byte limit `high_water` if that is larger. This bounds the memory
/// of a restart, which must buffer the records that precede the first table in the journal.
const TABLE_INTERVAL: u64 = 16;
/// The pause between two chunks of a snapshot, which lets other work run.
const SNAPSHOT_PAUSE: Duration = Duration::from_micros(100);
/// Each journal record has an owner id, which usually names the replica that wrote it. `DISK` and
/// `TABLE_RECORD` are the ids for the server's own records: its disk id and its table of agents.
pub(super) const DISK: Owner = 0;
pub(super) const TABLE_RECORD: Owner = 1;
/// The limit on unsynced bytes. Above it, followers neither accept values nor campaign until the
/// backlog has fallen to half the limit. Leaders go on, at the pace of [`Groups::write_queue`].
const UNSAVED_MAX: usize = 32 << 20;

#[derive(Debug)]
pub(super) struct Storage {
    pub(super) journal: Journal,
    /// The space on the disk at the end of the last flush.
    pub(super) room: Room,
    /// Whether the unsynced bytes have exceeded [`UNSAVED_MAX`].
    is_full: bool,
    /// The replicas with an unfinished snapshot, each with the journal position that must be
    /// durable before its next chunk.
    working: BTreeMap<Owner, u64>,
    /// When the next chunks are due.
    pub(super) works_at: Option<Instant>,
    /// [`Journal::logged`] at the last step of a checkpoint.
    logged_at_step: u64,
    /// The same count when the table was last stored again.
    logged_at_table: u64,
    /// How many large snapshots were last being sent to peers, and how many received. Each such
    /// transfer holds one of a limited number of permits.
    permits: [usize; 2],
}

/// Appends a record to the journal's volume. Checkpoints pace themselves, so the bulk of their
/// bytes must not pause clients.
fn append(cx: &mut Cx<'_>, record: Vec<u8>) -> u64 {
    if is_full_chunk(&record) {
        cx.store_aside(LOG, Arc::new(record))
    } else {
        cx.store(LOG, record)
    }
}

impl Storage {
    pub(super) fn new(high_water: usize) -> Self {
        Self {
            journal: Journal::new(high_water),
            room: Room::default(),
            is_full: false,
            working: BTreeMap::new(),
            works_at: None,
            logged_at_step: 0,
            logged_at_table: 0,
            permits: [0; 2],
        }
    }

    pub(super) fn store(
        &mut self,
        cx: &mut Cx<'_>,
        groups: &mut Groups,
        group: usize,
        what: ToStore,
    ) {
        if let Some(owner) = owner(&groups.directory, group, groups.setup.id) {
            let is_chunk = matches!(what, ToStore::Chunk(_));
            let leads = groups.replicas[group].as_ref().is_some_and(Replica::leads);
            let proposed = if leads && let ToStore::Record(record) = &what {
                Some(record.len())
            } else {
                None
            };
            self.journal.store(owner, what, |record| append(cx, record));
            if let Some(bytes) = proposed {
                groups.write_queue.note_written(self.journal.end(), bytes);
            }
            if is_chunk
                && groups.replicas[group].as_ref().is_some_and(|replica| {
                    replica.has_work() || replica.snapshot_progress().is_some()
                })
            {
                self.await_durable(owner);
            }
        }
    }

    /// Stores the identity of the disk, and returns the position of the last record.
    pub(super) fn store_disk(&mut self, cx: &mut Cx<'_>, disk: &OwnDisk) -> u64 {
        let mut bytes = Vec::new();
        disk.write(&mut bytes);
        self.store_whole(cx, DISK, bytes);
        self.journal.end() - 1
    }

    pub(super) fn store_table(&mut self, cx: &mut Cx<'_>, table: &[u8]) {
        self.store_whole(cx, TABLE_RECORD, table.into());
    }

    fn store_whole(&mut self, cx: &mut Cx<'_>, owner: Owner, bytes: Vec<u8>) {
        let end = ToStore::End(bytes.len());
        for part in [ToStore::Begin, ToStore::Chunk(bytes), end] {
            self.journal
                .store(owner, part, |record| cx.store(LOG, record));
        }
    }

    /// Tells the replicas that the records before `next` are durable, and discards those that
    /// checkpoints have replaced.
    pub(super) fn handle_stored(&mut self, cx: &mut Cx<'_>, groups: &mut Groups, next: u64) {
        let room = groups.room(cx);
        let before = self.journal.len();
        let (counts, through) = self.journal.stored(next);
        groups.space.budget.note_sync(room);
        groups.write_queue.note_stored(next);
        for (owner, count) in counts {
            if let Some(&group) = groups.owners.get(&owner)
                && let Some(replica) = &mut groups.replicas[group]
            {
                replica.handle_stored(count);
                groups.dirty.insert(group);
            }
        }
        if let Some(through) = through {
            cx.discard(LOG, through);
            let kept = self.journal.len();
            groups
                .space
                .budget
                .note_discard(cx.now(), room, kept, before);
        }
        if self.working.values().any(|end| *end <= next) {
            self.schedule_work(cx);
        }
    }

    /// Returns how the disk is doing, for the replicas' next tick.
    pub(super) fn check_disk(&mut self, cx: &Cx<'_>) -> Disk {
        let max = if self.is_full {
            UNSAVED_MAX / 2
        } else {
            UNSAVED_MAX
        };
        self.is_full = cx.unsaved() > max;
        Disk {
            time: cx.storing_time(),
            is_full: self.is_full,
            hangs: cx.disk_hangs(),
        }
    }

    /// Notes the free space, and compacts the journal early if its checkpoints would no longer fit
    /// by the usual time.
    pub(super) fn review_room(&mut self, cx: &mut Cx<'_>, groups: &mut Groups, peers: &Peers) {
        self.room = groups.room(cx);
        if let Some(position) = groups.review_space(cx, peers, &self.journal) {
            self.journal.crowded = position;
            self.logged_at_step = self.journal.logged;
            if !self.journal.needs_below(position) {
                // A crash has prevented the discard. Any checkpoint makes up for that.
                self.store_disk(cx, &groups.disk);
            }
        }
    }

    /// Stores the encoded `table` again if that is due, and schedules the other background work.
    pub(super) fn maintain(&mut self, cx: &mut Cx<'_>, groups: &Groups, table: &[u8]) {
        let interval = TABLE_INTERVAL * table.len().max(groups.setup.high_water) as u64;
        if !table.is_empty() && self.journal.logged - self.logged_at_table > interval {
            self.logged_at_table = self.journal.logged;
            self.store_table(cx, table);
        }
        for position in self.journal.take_abandoned() {
            cx.abandon(LOG, position);
        }
        if !groups.garbage.is_empty() || self.permits != groups.transfers.in_use() {
            self.schedule_work(cx);
        }
    }

    /// Schedules a replica's next snapshot chunk, if it has an unfinished snapshot.
    pub(super) fn note_work(&mut self, cx: &Cx<'_>, groups: &Groups, group: usize) {
        if groups.replicas[group]
            .as_ref()
            .is_some_and(Replica::has_work)
            && let Some(owner) = owner(&groups.directory, group, groups.setup.id)
            && *self.working.entry(owner).or_default() <= self.journal.durable
        {
            self.schedule_work(cx);
        }
    }

    fn schedule_work(&mut self, cx: &Cx<'_>) {
        self.works_at.get_or_insert(cx.now() + SNAPSHOT_PAUSE);
    }

    /// Begins a round of background work. Returns the replicas whose previous chunk is durable.
    pub(super) fn begin_work(&mut self, groups: &mut Groups) -> Vec<Owner> {
        groups.garbage.step();
        let permits = groups.transfers.in_use();
        if core::mem::replace(&mut self.permits, permits) != permits {
            // The replicas that wait for a permit are among those that need ticks.
            groups.dirty.extend(&groups.timers.ticking);
        }
        let ready = self
            .working
            .iter()
            .filter(|(_, end)| **end <= self.journal.durable);
        ready.map(|(owner, _)| *owner).collect()
    }

    /// Lets a replica write its next chunks into its outputs. Returns whether it still exists.
    pub(super) fn step(
        &mut self,
        cx: &Cx<'_>,
        groups: &mut Groups,
        peers: &Peers,
        owner: Owner,
    ) -> bool {
        self.working.remove(&owner);
        let Some(&group) = groups.owners.get(&owner) else {
            return false;
        };
        let directory = Arc::clone(&groups.directory);
        let env = groups.env(cx, peers, &directory, group);
        if let Some(replica) = &mut groups.replicas[group] {
            let logged = self.journal.logged - self.logged_at_step;
            self.logged_at_step = self.journal.logged;
            let max_step = if self.journal.needs_below(self.journal.crowded) {
                MAX_CROWDED_STEP * groups.setup.high_water
            } else {
                MAX_STEP.min(3 * groups.setup.high_water)
            };
            let paced = (CHECKPOINT_PACE * logged).min(max_step as u64);
            let chunk_size = env.chunk_size.max(paced as usize);
            replica.work(ReplicaEnv { chunk_size, ..env }, &mut groups.outputs);
            groups.dirty.insert(group);
        }
        true
    }

    /// Makes a replica's next step wait until all records so far are durable.
    pub(super) fn await_durable(&mut self, owner: Owner) {
        self.working.insert(owner, self.journal.end());
    }
}
