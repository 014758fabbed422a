//! The records that a driver takes from a machine to make them durable together.
//!
//! Each record belongs to a volume.

use crate::format::{BLOCK_PAYLOAD, Checksum, RECORD_OVERHEAD, encode_record, encoded_size};
use alloc::vec::Vec;
use chatroom_machine::{
    Abandoned, Duration, Instant, LOG_BARRIER, Machine, Volume, VolumeId, VolumeKind,
};
use core::cell::Cell;

/// The size in bytes at which a batch stops taking further records of a log.
const BATCH_SIZE: usize = 4 << 20;
/// See [`Batch::is_small`].
const SMALL: usize = 4 << 10;

/// How often the store looks for lost files, and measures the free space while nothing is stored.
const MEASURE_INTERVAL: Duration = Duration::from_millis(1_000);

/// How long a batch that found no space waits for its next attempt.
const STALL_PAUSE: Duration = Duration::from_millis(100);

/// The size of a snapshot chunk in blocks: half a MiB, so that log records never wait long behind a
/// snapshot.
const CHUNK_BLOCKS: usize = 1_024;
/// How many bytes of a record fit into its first block, after the record's header.
const FIRST_BLOCK_PAYLOAD: usize = BLOCK_PAYLOAD - RECORD_OVERHEAD;

/// Records to make durable together, and what may be discarded afterwards.
#[derive(Debug, Default)]
pub struct Batch {
    pub(crate) parts: Vec<Part>,
    pub(crate) abandoned: Abandoned,
    /// Whether the commit first checks that no file is lost.
    pub(crate) checks_files: bool,
    pub(crate) is_stalled: Cell<bool>,
}

/// The part of a batch for one storage volume.
#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) volume: VolumeId,
    pub(crate) kind: VolumeKind,
    /// The number of the first record.
    pub(crate) first: u64,
    /// The number of records: 0 if there is only something to discard, or a chunk of a snapshot
    /// that is not its last.
    pub(crate) count: usize,
    /// The encoded records. For a snapshot, only the newest record or one chunk of it.
    pub(crate) bytes: Vec<u8>,
    pub(crate) chunk: Option<Chunk>,
    pub(crate) discard: Option<u64>,
    /// Whether the first record is a [`LOG_BARRIER`]. No other one is.
    pub(crate) has_barrier: bool,
    /// Whether the commit had no space for the chunk, and has removed the earlier ones.
    pub(crate) is_dropped: Cell<bool>,
}

/// Describes one chunk of a snapshot that is too large for a single batch.
#[derive(Debug)]
pub(crate) struct Chunk {
    /// The chunk's offset within the snapshot, in blocks.
    pub(crate) at: usize,
    /// For the final chunk, the contents of the snapshot's first block. That block holds the
    /// checksum of the whole snapshot, so it is written last.
    pub(crate) start: Option<Vec<u8>>,
}

/// The progress of a snapshot that is being written in chunks.
#[derive(Debug)]
struct SnapshotProgress {
    /// How many snapshots were unsaved. The last of them is written.
    count: usize,
    /// How many bytes of the snapshot have been written. `checksum` covers these bytes.
    done: usize,
    checksum: Checksum,
}

impl Batch {
    /// Returns the size of the encoded records in bytes.
    #[must_use]
    pub(crate) fn bytes(&self) -> usize {
        self.parts.iter().map(|part| part.bytes.len()).sum()
    }

    /// Returns whether the batch has at most 4 KiB.
    ///
    /// A runtime may commit small batches on the thread that read the request, which saves a thread
    /// switch. A larger batch indicates that more input is arriving, which would go unread during
    /// the commit.
    #[must_use]
    pub fn is_small(&self) -> bool {
        self.bytes() <= SMALL
    }

    /// Returns whether the last commit of this batch has stopped halfway for lack of space.
    #[must_use]
    pub fn is_stalled(&self) -> bool {
        self.is_stalled.get()
    }

    /// Makes this the batch that a driver would have taken if it had stopped earlier. `keep` gets each
    /// volume and its number of records, and returns how many remain. This is for simulating a crash:
    /// the batch must not be [finished](Batcher::finish).
    pub fn truncate(&mut self, keep: impl Fn(VolumeId, usize) -> usize) {
        for part in self.parts.iter_mut().filter(|part| part.chunk.is_none()) {
            let count = keep(part.volume, part.count);
            if count >= part.count {
                continue;
            }
            // A part has only the newest of its snapshots.
            part.count = if part.kind == VolumeKind::Log {
                count
            } else {
                0
            };
            let end = (0..part.count).fold(0, |at, _| at + encoded_size(&part.bytes[at..]));
            part.bytes.truncate(end);
            part.has_barrier &= part.count > 0;
        }
    }

    /// Returns the number of the first record, and how many there are, for each volume.
    pub fn records(&self) -> impl Iterator<Item = (VolumeId, u64, usize)> {
        let parts = self
            .parts
            .iter()
            .filter(|part| part.count > 0 && !part.is_dropped.get());
        parts.map(|part| (part.volume, part.first, part.count))
    }
}

/// Tracks a machine's volumes: which have unsaved records, and the number of the next record. Only
/// one batch is in progress at a time; records that arrive meanwhile go into the next one (group
/// commit).
#[derive(Debug, Default)]
pub struct Batcher {
    volumes: Vec<VolumeState>,
    /// The previous batch's emptied vector, kept to reuse its allocation.
    parts: Vec<Part>,
    busy: bool,
    /// The size of the chunks of a snapshot, in bytes.
    chunk: usize,
    abandoned: Abandoned,
    /// The free bytes on the disk, and when to measure them again.
    free_space: Option<(u64, Instant)>,
    /// Whether a batch is due even without records. Its commit frees and measures space.
    needs_upkeep: bool,
    /// Whether the next batch checks for lost files, and when to ask for that again.
    checks_files: bool,
    check_files_at: Instant,
    /// The batch that waits for space. No other is taken meanwhile.
    stalled: Option<Batch>,
    /// When to try again what has found no space: that batch, or else a snapshot.
    retry_at: Option<Instant>,
    /// The time of the last upkeep.
    now: Instant,
}

#[derive(Debug)]
struct VolumeState {
    volume: Volume,
    next: u64,
    unsaved: bool,
    discard: Option<u64>,
    writing: Option<SnapshotProgress>,
    /// The snapshots below this number are abandoned.
    wanted_from: u64,
    /// Whether the snapshot has to begin again once there may be space.
    is_dropped: bool,
    /// The buffer of the previous batch, for reuse.
    buffer: Vec<u8>,
}

impl VolumeState {
    const fn is_due(&self) -> bool {
        self.unsaved && !self.is_dropped || self.discard.is_some()
    }
}

impl Batcher {
    /// Creates a batcher for the volumes of a machine, in which nothing was stored yet.
    #[must_use]
    pub fn new(volumes: &[Volume]) -> Self {
        let state = |volume: &Volume| VolumeState {
            volume: *volume,
            next: 0,
            unsaved: false,
            discard: None,
            writing: None,
            wanted_from: 0,
            is_dropped: false,
            buffer: Vec::new(),
        };
        Self {
            volumes: volumes.iter().map(state).collect(),
            parts: Vec::new(),
            busy: false,
            chunk: CHUNK_BLOCKS * BLOCK_PAYLOAD,
            abandoned: Vec::new(),
            free_space: None,
            needs_upkeep: false,
            checks_files: false,
            check_files_at: Instant::ZERO,
            stalled: None,
            retry_at: None,
            now: Instant::ZERO,
        }
    }

    /// Sets the size of snapshot chunks in blocks, so that tests can exercise chunking with small
    /// snapshots.
    #[must_use]
    pub const fn with_pieces_of(mut self, blocks: usize) -> Self {
        self.chunk = blocks * BLOCK_PAYLOAD;
        self
    }

    /// Sets the number of a volume's next record, as found in its files.
    pub fn set_next(&mut self, volume: VolumeId, next: u64) {
        if let Some(state) = self.volumes.get_mut(volume.index()) {
            state.next = next;
        }
    }

    /// Handles an [`Action::Store`](chatroom_machine::Action::Store); returns `false` if there is
    /// no such volume.
    pub fn store(&mut self, volume: VolumeId) -> bool {
        let state = self.volumes.get_mut(volume.index());
        state.map(|state| state.unsaved = true).is_some()
    }

    /// Handles an [`Action::Discard`](chatroom_machine::Action::Discard); returns `false` if there
    /// is no such volume, it is not a log, or the record was not stored yet.
    pub fn discard(&mut self, volume: VolumeId, through: u64) -> bool {
        match self.volumes.get_mut(volume.index()) {
            Some(state) if state.volume.kind == VolumeKind::Log && through < state.next => {
                state.discard = state.discard.max(Some(through));
                true
            }
            Some(_) | None => false,
        }
    }

    /// Passes the store's [free space](crate::Store::free_space) on to the machine, if it has
    /// changed. Call this after the recovery, and after each commit.
    pub fn report_free_space<M: Machine + ?Sized>(
        &mut self,
        machine: &mut M,
        now: Instant,
        bytes: u64,
    ) {
        let before = self.free_space.replace((bytes, now + MEASURE_INTERVAL));
        let before = before.map(|(before, _)| before);
        // A commit frees only one file, so there may be more.
        self.needs_upkeep |= before.is_some_and(|before| before < bytes);
        if before != Some(bytes) {
            machine.handle_free_space(now, bytes);
        }
    }

    /// Makes a batch due, even an empty one, if the machine has
    /// [abandoned](Machine::take_abandoned) records or the free space was last measured a second
    /// ago, provided that free space was reported. Once a second, it also has the next batch check
    /// for [lost](crate::Disk::is_lost) files. Call this after draining the machine.
    pub fn plan_upkeep<M: Machine + ?Sized>(&mut self, machine: &mut M, now: Instant) {
        self.now = now;
        if self.retry_at.take_if(|at| *at <= now).is_some() {
            for state in &mut self.volumes {
                state.is_dropped = false;
            }
        }
        if self.check_files_at <= now {
            self.checks_files = true;
            self.check_files_at = now + MEASURE_INTERVAL;
        }
        if let Some((_, measure_at)) = self.free_space
            && !self.busy
        {
            self.abandoned.append(&mut machine.take_abandoned());
            self.needs_upkeep |= measure_at <= now || !self.abandoned.is_empty();
            self.skip_abandoned_snapshots(machine);
        }
    }

    /// Stops writing abandoned snapshots, and looks for later ones, which the machine does not
    /// announce while it has unsaved ones.
    fn skip_abandoned_snapshots<M: Machine + ?Sized>(&mut self, machine: &M) {
        for &(volume, number) in &self.abandoned {
            if let Some(state) = self.volumes.get_mut(volume.index())
                && state.volume.kind == VolumeKind::Snapshot
            {
                state.wanted_from = number + 1;
                state.writing = None;
            }
        }
        for (id, state) in (0..=255).map(VolumeId).zip(&mut self.volumes) {
            if state.wanted_from > state.next {
                let skipped = (state.wanted_from - state.next) as usize;
                state.unsaved = machine.unsaved(id, skipped).is_some();
            }
        }
    }

    /// Returns when to call [`plan_upkeep`](Self::plan_upkeep) at the latest, if something waits
    /// for space.
    #[must_use]
    pub const fn retry_at(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Returns whether [`take`](Batcher::take) may return a batch.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        if self.stalled.is_some() {
            return self.retry_at.is_none();
        }
        !self.busy && (self.needs_upkeep || self.volumes.iter().any(VolumeState::is_due))
    }

    /// Returns the next batch: everything unsaved, up to some 4 MiB of each log and half a MiB of
    /// each snapshot. `None` if there is nothing, or a batch is in progress.
    pub fn take<M: Machine + ?Sized>(&mut self, machine: &M) -> Option<Batch> {
        if !self.is_ready() {
            return None;
        }
        if self.stalled.is_some() {
            return self.stalled.take();
        }
        let parts = core::mem::take(&mut self.parts);
        let abandoned = core::mem::take(&mut self.abandoned);
        let mut batch = Batch {
            parts,
            abandoned,
            ..Batch::default()
        };
        let volumes = (0..).map(VolumeId).zip(&mut self.volumes);
        for (id, state) in volumes.filter(|(_, state)| state.is_due()) {
            let mut part = Part {
                volume: id,
                kind: state.volume.kind,
                first: state.next,
                count: 0,
                bytes: core::mem::take(&mut state.buffer),
                chunk: None,
                discard: state.discard.take(),
                has_barrier: false,
                is_dropped: Cell::new(false),
            };
            if state.unsaved {
                match state.volume.kind {
                    VolumeKind::Log => state.unsaved = !part.fill_log(machine),
                    VolumeKind::Snapshot => {
                        state.writing =
                            part.fill_snapshot(machine, state.writing.take(), self.chunk);
                        state.unsaved = state.writing.is_some();
                    }
                }
            }
            if part.count > 0 || part.chunk.is_some() || part.discard.is_some() {
                batch.parts.push(part);
            } else {
                state.buffer = part.bytes;
            }
        }
        self.busy = core::mem::take(&mut self.needs_upkeep) || !batch.parts.is_empty();
        batch.checks_files = self.busy && core::mem::take(&mut self.checks_files);
        self.busy.then_some(batch)
    }

    /// Ends the commit of a batch. Returns how many records of each volume to report with
    /// [`Machine::handle_stored`]; call [`recheck`](Batcher::recheck) after each report.
    pub fn finish(&mut self, mut batch: Batch) -> Vec<(VolumeId, usize)> {
        if batch.is_stalled() {
            self.stalled = Some(batch);
            self.retry_at = Some(self.now + STALL_PAUSE);
            return Vec::new();
        }
        self.busy = false;
        let mut stored = Vec::with_capacity(batch.parts.len());
        for mut part in batch.parts.drain(..) {
            if part.is_dropped.get() {
                let state = &mut self.volumes[part.volume.index()];
                state.writing = None;
                state.unsaved = true;
                state.is_dropped = true;
                self.retry_at = Some(self.now + MEASURE_INTERVAL);
                continue;
            }
            if part.count > 0 {
                stored.push((part.volume, part.count));
            }
            if let Some(state) = self.volumes.get_mut(part.volume.index()) {
                state.next += part.count as u64;
                if part.bytes.capacity() <= 2 * BATCH_SIZE {
                    part.bytes.clear();
                    state.buffer = part.bytes;
                }
            }
        }
        self.parts = batch.parts;
        stored
    }

    /// Checks whether a volume has further unsaved records: a machine announces them only for a
    /// volume that had none.
    pub fn recheck<M: Machine + ?Sized>(&mut self, machine: &M, volume: VolumeId) {
        if let Some(state) = self.volumes.get_mut(volume.index()) {
            state.unsaved |= machine.unsaved(volume, 0).is_some();
        }
    }
}

impl Part {
    /// Returns the number of the last record.
    pub(crate) const fn last(&self) -> u64 {
        self.first + self.count as u64 - 1
    }

    /// Takes unsaved records of a log; returns whether it took all.
    fn fill_log<M: Machine + ?Sized>(&mut self, machine: &M) -> bool {
        while self.bytes.len() < BATCH_SIZE {
            let Some(record) = machine.unsaved(self.volume, self.count) else {
                return true;
            };
            let is_barrier = record == LOG_BARRIER;
            let overflows = self.bytes.len() + record.len() + RECORD_OVERHEAD > BATCH_SIZE;
            if self.count > 0 && (is_barrier || overflows) {
                return false;
            }
            self.has_barrier |= is_barrier;
            encode_record(self.first + self.count as u64, record, &mut self.bytes);
            self.count += 1;
        }
        machine.unsaved(self.volume, self.count).is_none()
    }

    /// Fills this part with the newest unsaved snapshot, which supersedes earlier ones, or with the
    /// next chunk of the snapshot in progress. Returns the progress if more chunks remain.
    #[cold]
    fn fill_snapshot<M: Machine + ?Sized>(
        &mut self,
        machine: &M,
        writing: Option<SnapshotProgress>,
        chunk: usize,
    ) -> Option<SnapshotProgress> {
        let unsaved = |at| machine.unsaved(self.volume, at);
        let count = match &writing {
            Some(writing) => writing.count,
            None => (0..).take_while(|at| unsaved(*at).is_some()).count(),
        };
        let record = unsaved(count.checked_sub(1)?)?;
        let number = self.first + count as u64 - 1;
        let mut writing = match writing {
            Some(writing) => writing,
            None if record.len() <= chunk => {
                self.count = count;
                encode_record(number, record, &mut self.bytes);
                return None;
            }
            None => {
                let mut checksum = Checksum::of(number, record);
                checksum.add(&record[..FIRST_BLOCK_PAYLOAD]);
                SnapshotProgress {
                    count,
                    done: FIRST_BLOCK_PAYLOAD,
                    checksum,
                }
            }
        };
        let at = 1 + (writing.done - FIRST_BLOCK_PAYLOAD) / BLOCK_PAYLOAD;
        let end = record.len().min(writing.done + chunk);
        let next = &record[writing.done..end];
        writing.checksum.add(next);
        writing.done = end;
        self.bytes.extend_from_slice(next);
        let is_last = end == record.len();
        let start = is_last.then(|| {
            let head = writing.checksum.clone().head(record);
            [&head, &record[..FIRST_BLOCK_PAYLOAD]].concat()
        });
        self.chunk = Some(Chunk { at, start });
        if is_last {
            self.count = count;
            return None;
        }
        Some(writing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Counter, CounterConfig};
    use alloc::collections::BTreeSet;
    use chatroom_machine::{Action, Incoming, Instant, ListenerId};

    #[test]
    fn a_batch_is_small_up_to_the_bound() {
        let is_small = [SMALL - 1, SMALL, SMALL + 1].map(|bytes| {
            let parts = [1, bytes - 1].map(|bytes| Part {
                volume: VolumeId(0),
                kind: VolumeKind::Log,
                first: 0,
                count: 1,
                bytes: alloc::vec![0; bytes],
                chunk: None,
                discard: None,
                has_barrier: false,
                is_dropped: Cell::new(false),
            });
            Batch {
                parts: parts.into(),
                ..Batch::default()
            }
            .is_small()
        });
        assert_eq!(is_small, [true, true, false]);
    }

    #[test]
    fn batches_reuse_one_buffer_per_volume() {
        let now = Instant::from_micros(0);
        let mut counter = Counter::new(CounterConfig {
            snapshot_every: 3,
            keep_ids: false,
            ..CounterConfig::default()
        });
        let mut batcher = Batcher::new(counter.volumes());
        let conn = counter.handle_accepted(now, ListenerId(0), Incoming::default());
        let conn = conn.unwrap();
        let mut buffers = BTreeSet::new();
        for round in 0..100 {
            counter.handle_bytes(now, conn, b"add 1 1\n").unwrap();
            while let Some(action) = counter.poll() {
                if let Action::Store(volume) = action {
                    assert!(batcher.store(volume));
                } else if let Action::Discard { volume, through } = action {
                    assert!(batcher.discard(volume, through));
                }
            }
            let batch = batcher.take(&counter).unwrap();
            if round >= 10 {
                let written = batch.parts.iter().filter(|part| part.count > 0);
                buffers.extend(written.map(|part| part.bytes.as_ptr()));
            }
            for (volume, count) in batcher.finish(batch) {
                counter.handle_stored(now, volume, count).unwrap();
                batcher.recheck(&counter, volume);
            }
        }
        assert_eq!(buffers.len(), 2);
    }
}
