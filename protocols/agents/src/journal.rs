//! The write-ahead log that all replica groups of a server share, so that one sync serves them all.
//!
//! The log can be truncated only at its start, where an idle group may still have live records. To
//! free that space, the group with the oldest records appends a checkpoint: a snapshot, together
//! with the records that the snapshot does not cover.
//!
//! The *owner* of a record is the replica, or the server itself, that wrote it. A *position* is the
//! sequence number of a record in this log.

use crate::codec::{Read, Write};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use chatroom_machine::LOG_BARRIER;
use chatroom_store::replica::compaction::{Compaction, is_slow_to_replay};

/// The maximum number of snapshot bytes in one record.
pub(crate) const CHUNK_SIZE: usize = 64 << 10;
/// How many bytes of records may follow each byte of the checkpoints. With this ratio, checkpoints
/// add 50% to the bytes written. The log peaks at four times the size of the states, while a new
/// checkpoint is written and the old one is still kept.
const LOG_RATIO: usize = 2;
/// The version of the records. Every checkpoint begins with it, so that a release which can't read
/// them refuses the log.
const FORMAT: u8 = 5;
/// The tags of a consensus record, and of the parts of a checkpoint. Only the oldest logs have a
/// plain `BEGIN`.
pub(crate) const RECORD: u8 = 0;
pub(crate) const BEGIN: u8 = 1;
pub(crate) const CHUNK: u8 = 2;
pub(crate) const END: u8 = 3;
pub(crate) const BEGIN_WITH_FORMAT: u8 = 4;
const ABANDON: u8 = 5;
/// The minimum cost in bytes of a checkpoint when several are batched. Even a tiny one takes time.
const MIN_CHECKPOINT_COST: usize = 2 << 10;

/// Identifies whose records these are: a replica's, or the server's own (the id of its disk, or its
/// copy of the cluster metadata).
pub(crate) type Owner = u64;

/// A replica's request to the journal.
#[derive(Debug)]
pub(crate) enum ToStore {
    /// A consensus record. The replica must be told when it is durable.
    Record(Vec<u8>),
    /// A record whose durability need not be reported to the replica.
    Note(Vec<u8>),
    /// Starts a checkpoint, which replaces the group's earlier records once it is complete. Other
    /// records may come between its chunks.
    Begin,
    /// A chunk of the open checkpoint's snapshot.
    Chunk(Vec<u8>),
    /// Completes the open checkpoint, whose snapshot has this many bytes.
    End(usize),
    /// Abandons the open checkpoint.
    Abandon,
    /// The group can store no checkpoint now. It is asked again when the log has doubled.
    Postpone,
}

/// The part of the log that a group needs for recovery.
#[derive(Clone, Copy, Debug, Default)]
struct Needed {
    /// The position of the group's first live record.
    from: u64,
    /// The size in bytes of the group's last checkpoint.
    size: usize,
}

/// What a record costs in space, and in time at a restart.
#[derive(Clone, Copy, Debug)]
struct Cost {
    bytes: u32,
    /// How many messages the agents handled while this was the last record. A restart replays them.
    messages: u32,
}

#[derive(Debug, Default)]
pub(crate) struct Journal {
    /// Checkpoints are requested to free space only once at least this many bytes of records follow
    /// them.
    slack: usize,
    /// The costs of all records, from the position `first` on. `size` and `messages` are the sums.
    costs: VecDeque<Cost>,
    first: u64,
    size: usize,
    messages: usize,
    /// How many bytes of consensus records were appended since the server started.
    pub(crate) logged: u64,
    /// The position below which all records are durable.
    pub(crate) durable: u64,
    /// The positions of records of which a group must be told when they are durable.
    awaited: VecDeque<(u64, Owner)>,
    needed: BTreeMap<Owner, Needed>,
    /// The total size in bytes of all groups' latest checkpoints.
    needed_size: usize,
    /// The unfinished checkpoints, each with the size of the uncommitted records that it copies.
    /// These count as live data, or a group that can't commit would write checkpoints without end.
    open: BTreeMap<Owner, Needed>,
    /// The size of the log when a group last failed to store a checkpoint.
    postponed: BTreeMap<Owner, usize>,
    /// Complete checkpoints that are not durable yet, as (last position, first position, owner).
    checkpoints: VecDeque<(u64, u64, Owner)>,
    /// Deleted replicas, as (position of the deleting record, replica). Their records are kept
    /// until that position is durable, because a crash would bring the replicas back.
    deleted: VecDeque<(u64, Owner)>,
    /// Checkpoints replace the records below this position, however short the log is.
    expired: u64,
    /// The same for the records whose space the disk needs.
    pub(crate) crowded: u64,
    /// The positions of the chunks of each unfinished checkpoint.
    chunks: BTreeMap<Owner, Vec<u64>>,
    /// The positions of the chunks whose checkpoint will never end, until the driver is told.
    abandoned: Vec<u64>,
    /// The sizes of the chunks that it was told of, by their positions, until they are discarded.
    removed: BTreeMap<u64, u32>,
}

/// A group's last checkpoint and its later records, as read from the journal at startup.
#[derive(Debug, Default)]
pub(crate) struct Recovered {
    /// Whether a complete checkpoint was recovered. Without one the records are unusable.
    pub(crate) is_whole: bool,
    /// The checkpoint's snapshot, and its size in bytes.
    pub(crate) chunks: Vec<Vec<u8>>,
    pub(crate) size: usize,
    /// The records after the checkpoint's start that have not been passed to the replica yet.
    pub(crate) records: Vec<Vec<u8>>,
    from: u64,
    open: Option<Unfinished>,
}

/// A checkpoint whose end has not been read yet.
#[derive(Debug, Default)]
struct Unfinished {
    from: u64,
    size: usize,
    chunks: Vec<Vec<u8>>,
    /// The records since its start, which follow whichever checkpoint turns out to be the last.
    records: Vec<Vec<u8>>,
    /// Whether the checkpoint's contents are dropped, so that only its position and size are kept.
    is_skipped: bool,
}

/// What a record has added to its owner's [`Recovered`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Progress {
    None,
    Record,
    FirstChunk,
    /// A complete checkpoint, which replaces all that came before.
    Checkpoint,
}

impl Recovered {
    /// Returns whether chunks of a checkpoint were read, but not its end.
    #[cfg(feature = "simulation")]
    pub(crate) fn is_amid_chunks(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.size > 0)
    }

    /// Keeps nothing of the unfinished checkpoint if `is_known` holds for its first chunk.
    pub(crate) fn skip_checkpoint_if(&mut self, is_known: impl FnOnce(&[u8]) -> bool) {
        if let Some(open) = &mut self.open
            && open.chunks.first().is_some_and(|chunk| is_known(chunk))
        {
            open.is_skipped = true;
            open.chunks = Vec::new();
            open.records = Vec::new();
        }
    }

    /// Frees the unfinished checkpoint, if there is one.
    pub(crate) fn abandon_checkpoint(&mut self) {
        self.open = None;
    }

    fn add_record(&mut self, record: &[u8]) -> Progress {
        if let Some(open) = self.open.as_mut().filter(|open| !open.is_skipped) {
            open.records.push(record.to_vec());
        }
        if !self.is_whole {
            return Progress::None;
        }
        self.records.push(record.to_vec());
        Progress::Record
    }

    fn add_chunk(&mut self, chunk: &[u8]) -> Progress {
        let Some(open) = &mut self.open else {
            return Progress::None;
        };
        open.size += chunk.len();
        if !open.is_skipped {
            open.chunks.push(chunk.to_vec());
        }
        if open.chunks.len() == 1 {
            Progress::FirstChunk
        } else {
            Progress::None
        }
    }

    fn end_checkpoint(&mut self) -> Progress {
        // Truncation may have removed the start of an obsolete checkpoint and left its end.
        let Some(open) = self.open.take() else {
            return Progress::None;
        };
        self.is_whole = true;
        self.from = open.from;
        self.size = open.size;
        if open.is_skipped {
            return Progress::None;
        }
        self.chunks = open.chunks;
        self.records = open.records;
        Progress::Checkpoint
    }
}

/// Returns whether a record has a snapshot chunk of the maximum size.
pub(crate) const fn is_full_chunk(record: &[u8]) -> bool {
    record.len() > CHUNK_SIZE && record[0] == CHUNK
}

/// The records read from the journal at startup, by owner.
#[derive(Debug, Default)]
pub(crate) struct Recovery {
    /// Whether any checkpoint has the current [`FORMAT`].
    pub(crate) has_current_format: bool,
    pub(crate) groups: BTreeMap<Owner, Recovered>,
}

impl Recovery {
    /// Adds a recovered record to its owner's data. Returns `None` if the record is invalid.
    fn read(&mut self, position: u64, mut record: &[u8]) -> Option<(Owner, Progress)> {
        if record == LOG_BARRIER {
            return Some((0, Progress::None));
        }
        let from = &mut record;
        let tag = from.byte()?;
        let id = from.number()?;
        let group = self.groups.entry(id).or_default();
        let progress = match tag {
            RECORD => group.add_record(from),
            BEGIN | BEGIN_WITH_FORMAT => {
                if tag == BEGIN_WITH_FORMAT {
                    let format = from.byte().filter(|format| *format <= FORMAT)?;
                    self.has_current_format |= format == FORMAT;
                }
                group.open = Some(Unfinished {
                    from: position,
                    ..Unfinished::default()
                });
                Progress::None
            }
            CHUNK => group.add_chunk(from),
            END => group.end_checkpoint(),
            ABANDON => {
                group.abandon_checkpoint();
                Progress::None
            }
            _ => return None,
        };
        Some((id, progress))
    }
}

impl Journal {
    pub(crate) fn new(slack: usize) -> Self {
        Self {
            slack,
            ..Self::default()
        }
    }

    fn push(&mut self, position: u64, length: usize) {
        if self.costs.is_empty() {
            self.first = position;
        }
        self.costs.push_back(Cost {
            bytes: length as u32,
            messages: 0,
        });
        self.size += length;
    }

    /// Notes that a restart would replay `count` more messages.
    pub(crate) fn count_messages(&mut self, count: usize) {
        if let Some(last) = self.costs.back_mut() {
            let count = u32::try_from(count)
                .unwrap_or(u32::MAX)
                .min(u32::MAX - last.messages);
            last.messages += count;
            self.messages += count as usize;
        }
    }

    /// Handles a record that is read from disk at startup. Returns `None` if it is invalid.
    pub(crate) fn recover(
        &mut self,
        to: &mut Recovery,
        position: u64,
        record: &[u8],
    ) -> Option<(Owner, Progress)> {
        self.push(position, record.len());
        self.durable = position + 1;
        let (owner, progress) = to.read(position, record)?;
        self.track_chunks(owner, record[0], position);
        Some((owner, progress))
    }

    /// Abandons the checkpoints that the last run of the server left unfinished.
    pub(crate) fn end_recovery(&mut self) {
        let chunks = core::mem::take(&mut self.chunks);
        self.abandoned.extend(chunks.into_values().flatten());
    }

    /// Returns the chunks that the driver may now replace with a [`LOG_BARRIER`].
    pub(crate) fn take_abandoned(&mut self) -> Vec<u64> {
        for &position in self.abandoned.iter().filter(|at| **at >= self.first) {
            let cost = self.costs[(position - self.first) as usize];
            self.removed.insert(position, cost.bytes);
        }
        core::mem::take(&mut self.abandoned)
    }

    /// Notes what the record at `position` does to its owner's unfinished checkpoint.
    fn track_chunks(&mut self, owner: Owner, tag: u8, position: u64) {
        match tag {
            BEGIN | BEGIN_WITH_FORMAT => {
                self.abandon_chunks(owner);
                self.chunks.insert(owner, Vec::new());
            }
            CHUNK => {
                if let Some(chunks) = self.chunks.get_mut(&owner) {
                    chunks.push(position);
                }
            }
            END => drop(self.chunks.remove(&owner)),
            ABANDON => self.abandon_chunks(owner),
            _ => {}
        }
    }

    fn abandon_chunks(&mut self, owner: Owner) {
        self.abandoned
            .extend(self.chunks.remove(&owner).unwrap_or_default());
    }

    /// Marks a recovered group's records as live, so that truncation keeps them.
    pub(crate) fn keep(&mut self, group: Owner, recovered: &Recovered) {
        let from = recovered.from;
        let size = recovered.size;
        self.needed.insert(group, Needed { from, size });
        self.needed_size += size;
    }

    /// Carries out a group's request. `store` adds a record to the log and returns its position.
    pub(crate) fn store(
        &mut self,
        group: Owner,
        what: ToStore,
        mut store: impl FnMut(Vec<u8>) -> u64,
    ) {
        let mut write = |tag, body: &[u8]| {
            let mut record = Vec::with_capacity(body.len() + 11);
            record.push(tag);
            record.number(group);
            record.extend_from_slice(body);
            let length = record.len();
            let position = store(record);
            self.push(position, length);
            self.track_chunks(group, tag, position);
            position
        };
        match what {
            ToStore::Record(record) => {
                let position = write(RECORD, &record);
                self.awaited.push_back((position, group));
                self.logged += record.len() as u64;
            }
            ToStore::Note(record) => {
                write(RECORD, &record);
                if let Some((open, cost)) = self.open.get_mut(&group).zip(self.costs.back()) {
                    open.size += cost.bytes as usize;
                }
            }
            ToStore::Begin => {
                let first = write(BEGIN_WITH_FORMAT, &[FORMAT]);
                self.open.insert(
                    group,
                    Needed {
                        from: first,
                        size: 0,
                    },
                );
            }
            ToStore::Chunk(bytes) => {
                for chunk in bytes.chunks(CHUNK_SIZE) {
                    write(CHUNK, chunk);
                }
            }
            ToStore::Abandon => {
                // Without this record, a restart would hold the chunks until the end of the log.
                write(ABANDON, &[]);
                self.open.remove(&group);
            }
            ToStore::Postpone => drop(self.postponed.insert(group, self.size)),
            ToStore::End(size) => {
                let last = write(END, &[]);
                self.postponed.remove(&group);
                let open = self.open.remove(&group).expect("the checkpoint has begun");
                let first = open.from;
                let size = open.size + size;
                let needed = self.needed.entry(group).or_insert(Needed {
                    from: first,
                    size: 0,
                });
                let before = core::mem::replace(&mut needed.size, size);
                self.needed_size = self.needed_size - before + size;
                self.checkpoints.push_back((last, first, group));
            }
        }
    }

    /// Adds a [`LOG_BARRIER`], and returns its position.
    pub(crate) fn store_barrier(&mut self, store: impl FnOnce(Vec<u8>) -> u64) -> u64 {
        let position = store(LOG_BARRIER.into());
        self.push(position, LOG_BARRIER.len());
        position
    }

    /// Asks for checkpoints that replace all records below `position`, also of the groups that have
    /// postponed theirs.
    pub(crate) fn expire(&mut self, position: u64) {
        self.expired = position;
        self.postponed.clear();
    }

    /// Returns whether a restart would need any record below `position`.
    pub(crate) fn needs_below(&self, position: u64) -> bool {
        self.needed.values().any(|needed| needed.from < position)
    }

    /// Returns the groups that need records below `position`, and have not begun a checkpoint.
    pub(crate) fn owners_below(&self, position: u64) -> impl Iterator<Item = Owner> {
        let owners = self.needed.iter().filter(move |(owner, needed)| {
            needed.from < position
                && !self.open.contains_key(owner)
                && !self.checkpoints.iter().any(|(.., saved)| saved == *owner)
        });
        owners.map(|(owner, _)| *owner)
    }

    /// Returns whether a checkpoint is being written, or is not durable yet.
    pub(crate) fn is_compacting(&self) -> bool {
        !self.open.is_empty() || !self.checkpoints.is_empty()
    }

    /// Returns the number of records that are not discarded.
    pub(crate) fn len(&self) -> u64 {
        self.costs.len() as u64
    }

    pub(crate) fn has_open_checkpoint(&self) -> bool {
        !self.open.is_empty()
    }

    /// Returns the size in bytes of the records that are not discarded.
    pub(crate) const fn size(&self) -> usize {
        self.size
    }

    /// Returns how many bytes of those the disk still holds.
    pub(crate) fn size_on_disk(&self) -> u64 {
        self.size as u64 - self.removed.values().copied().map(u64::from).sum::<u64>()
    }

    /// Returns the highest position up to which checkpoints that `fit` would replace the records, if
    /// that frees clearly more than they take: by `least` bytes, and by a sixteenth. `size_of` gives
    /// the size of a group's next checkpoint.
    pub(crate) fn affordable_cut(
        &self,
        size_of: impl Fn(Owner) -> u64,
        fit: impl Fn(u64) -> bool,
        least: u64,
    ) -> Option<u64> {
        let mut groups: Vec<_> = self.needed.iter().collect();
        groups.sort_by_key(|(_, needed)| needed.from);
        let mut cost = 0;
        let (_, kept) = groups.into_iter().find(|(group, _)| {
            let more = cost + size_of(**group);
            let fits = fit(more);
            if fits {
                cost = more;
            }
            !fits
        })?;
        let replaced = self.costs.iter().take((kept.from - self.first) as usize);
        let freed: u64 = replaced.map(|cost| u64::from(cost.bytes)).sum();
        (freed >= cost + least.max(cost / 16)).then_some(kept.from)
    }

    /// Returns the position of the next record.
    pub(crate) fn end(&self) -> u64 {
        self.first + self.costs.len() as u64
    }

    /// Notes that the last record deletes a replica.
    pub(crate) fn delete(&mut self, owner: Owner) {
        self.open.remove(&owner);
        self.abandon_chunks(owner);
        self.postponed.remove(&owner);
        self.deleted
            .push_back((self.end().saturating_sub(1), owner));
    }

    /// Records that the log is durable below `next`. Returns how many awaited records of each group
    /// became durable, and the last position that may now be discarded.
    pub(crate) fn stored(&mut self, next: u64) -> (BTreeMap<Owner, usize>, Option<u64>) {
        self.durable = next;
        let mut counts = BTreeMap::new();
        let durable = self
            .awaited
            .partition_point(|(position, _)| *position < next);
        for (_, group) in self.awaited.drain(..durable) {
            *counts.entry(group).or_default() += 1;
        }
        let durable = self.deleted.partition_point(|(at, _)| *at < next);
        for (_, owner) in self.deleted.drain(..durable) {
            self.needed_size -= self.needed.remove(&owner).map_or(0, |needed| needed.size);
        }
        let durable = self.checkpoints.partition_point(|(last, ..)| *last < next);
        for (_, first, group) in self.checkpoints.drain(..durable) {
            if let Some(needed) = self.needed.get_mut(&group) {
                needed.from = first;
            }
        }
        let from = match durable {
            0 => None,
            _ => {
                let needed = self.needed.values().chain(self.open.values());
                needed.map(|needed| needed.from).min()
            }
        };
        let from = from.filter(|from| *from > self.first);
        while from.is_some_and(|from| self.first < from)
            && let Some(cost) = self.costs.pop_front()
        {
            self.size -= cost.bytes as usize;
            self.messages -= cost.messages as usize;
            self.removed.remove(&self.first);
            self.first += 1;
        }
        (counts, from.map(|from| from - 1))
    }

    /// Returns the groups that should write a checkpoint now, if records have expired, too much of
    /// the log is obsolete, or a restart would replay too many messages:
    /// the group with the oldest records, and the next oldest ones if they are small enough to
    /// share its sync. Returns none while that group is
    /// being deleted, or has a checkpoint that is postponed or not yet durable.
    pub(crate) fn oldest(&self) -> Vec<Owner> {
        let compaction = Compaction {
            min_log: self.slack + self.needed_size,
            ratio: LOG_RATIO,
        };
        let log = self.size.saturating_sub(self.needed_size);
        let expired = self.expired.max(self.crowded);
        if !compaction.is_due(self.needed_size, log)
            && !is_slow_to_replay(self.needed_size, self.messages)
            && (self.first >= expired || !self.needs_below(expired))
        {
            return Vec::new();
        }
        let is_free = |group: &Owner| {
            !self.open.contains_key(group)
                && self
                    .postponed
                    .get(group)
                    .is_none_or(|size| self.size / 2 > *size)
                && !self.checkpoints.iter().any(|(.., owner)| owner == group)
                && !self.deleted.iter().any(|(_, owner)| owner == group)
        };
        let first = self.needed.iter().min_by_key(|(_, needed)| needed.from);
        if !first.is_some_and(|(group, _)| is_free(group)) {
            return Vec::new();
        }
        let mut groups: Vec<_> = self.needed.iter().collect();
        groups.sort_by_key(|(_, needed)| needed.from);
        let mut size = 0;
        let fitting = groups.into_iter().take_while(|(group, needed)| {
            let is_first = size == 0;
            size += needed.size.max(MIN_CHECKPOINT_COST);
            is_first || size <= self.slack / 4 && is_free(group)
        });
        fitting.map(|(group, _)| *group).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(journal: &mut Journal, group: Owner, what: ToStore) {
        let mut positions = journal.end()..;
        journal.store(group, what, |_| positions.next().unwrap());
    }

    fn checkpoint(journal: &mut Journal, group: Owner, size: usize) {
        store(journal, group, ToStore::Begin);
        store(journal, group, ToStore::End(size));
    }

    #[test]
    fn undecided_records_cause_no_further_checkpoint() {
        let mut journal = Journal::new(MIN_CHECKPOINT_COST);
        for what in [
            ToStore::Begin,
            ToStore::Note(alloc::vec![0; 4 * MIN_CHECKPOINT_COST]),
            ToStore::End(1),
        ] {
            store(&mut journal, 0, what);
        }
        journal.stored(journal.end());
        assert_eq!(journal.oldest(), []);
    }

    #[test]
    fn many_messages_cause_a_checkpoint_however_short_they_are() {
        let mut journal = Journal::new(1 << 20);
        checkpoint(&mut journal, 0, 1 << 30);
        journal.stored(journal.end());
        journal.count_messages(2_000_000);
        assert_eq!(journal.oldest(), []);
        journal.count_messages(1_000_000);
        assert_eq!(journal.oldest(), [0]);
        checkpoint(&mut journal, 0, 1 << 30);
        journal.stored(journal.end());
        assert_eq!(journal.oldest(), []);
    }

    #[test]
    fn only_chunks_of_unfinished_checkpoints_are_abandoned() {
        let mut journal = Journal::new(1 << 20);
        let mut records = Vec::new();
        let chunk = || ToStore::Chunk(alloc::vec![7]);
        for (group, what) in [
            (2, ToStore::Begin),
            (3, ToStore::Begin),
            (2, chunk()),
            (3, chunk()),
            (2, ToStore::Note(Vec::new())),
            (2, ToStore::Abandon),
            (3, ToStore::End(1)),
            (3, ToStore::Begin),
            (3, chunk()),
            (3, ToStore::Begin),
            (3, chunk()),
        ] {
            journal.store(group, what, |record| {
                records.push(record);
                records.len() as u64 - 1
            });
        }
        assert_eq!(journal.take_abandoned(), [2, 8]);

        let mut restarted = Journal::new(1 << 20);
        let mut recovery = Recovery::default();
        for (position, record) in (0..).zip(&records) {
            restarted.recover(&mut recovery, position, record).unwrap();
        }
        restarted.end_recovery();
        assert_eq!(restarted.abandoned, [2, 8, 10]);
    }

    #[test]
    fn recovery_reads_earlier_formats_and_refuses_later_ones() {
        let is_current = |record: &[u8]| {
            let mut recovery = Recovery::default();
            recovery.read(0, record)?;
            Some(recovery.has_current_format)
        };
        assert_eq!(is_current(&[BEGIN, 2]), Some(false));
        assert_eq!(is_current(&[BEGIN_WITH_FORMAT, 2, 4]), Some(false));
        assert_eq!(is_current(&[BEGIN_WITH_FORMAT, 2, FORMAT]), Some(true));
        assert_eq!(is_current(&[BEGIN_WITH_FORMAT, 2, FORMAT + 1]), None);
    }

    #[test]
    fn small_groups_share_a_checkpoints_sync() {
        let mut journal = Journal::new(16 * MIN_CHECKPOINT_COST);
        for (group, size) in (0..).zip([1, 1, 1, 1, 1, 5 * MIN_CHECKPOINT_COST, 1]) {
            checkpoint(&mut journal, group, size);
        }
        journal.stored(journal.end());
        assert_eq!(journal.oldest(), []);
        store(
            &mut journal,
            6,
            ToStore::Note(alloc::vec![0; 40 * MIN_CHECKPOINT_COST]),
        );
        for (groups, size) in [
            (&[0, 1, 2, 3][..], 1),
            (&[4], 1),
            (&[5], 5 * MIN_CHECKPOINT_COST),
        ] {
            assert_eq!(journal.oldest(), groups);
            for group in groups {
                checkpoint(&mut journal, *group, size);
            }
            assert_eq!(journal.oldest(), [], "until they are durable");
            journal.stored(journal.end());
        }
    }
}
