//! A machine's volumes on a disk: their recovery, and how records become durable. A log is split
//! into files called *segments*. The extents file records what each volume must contain, so that
//! recovery detects truncated or deleted files.
//!
//! - At startup, the last segment of each log is rewritten. After a failed sync, Linux marks pages
//!   as clean, so reads can return data that is not on the disk. To keep this rewrite cheap, a
//!   segment has at most about 12 MiB, unless a single record exceeds 4 MiB.
//! - A torn end is removed by writing a copy, since a failed sync can lose a truncation while the
//!   file goes on growing. If the copy might not fit, the end is overwritten with zeros instead,
//!   so that a server which has filled its disk needs little space to start. A batch stays torn
//!   whichever of its blocks are zeroed first.
//! - The directory is synced after a file was created or renamed, and between two removals. The
//!   last removed file may reappear, which is safe because machines must tolerate recovering
//!   discarded records. A file system that loses a rename after a failed sync is not handled: it
//!   stops accepting writes.
//! - Preallocating with zeros makes a sync a fifth faster. With several servers on one disk, the
//!   99th percentile of sync latency falls from 11 ms to 1.4 ms.

use crate::abandoned::AbandonedRecords;
use crate::batch::{Batch, Chunk, Part};
use crate::disk::Disk;
use crate::error::Error;
use crate::extent::{self, Extent};
use crate::format::{
    BLOCK_SIZE, Damage, Header, NAME_MAX, Scan, encode_batch, encode_blocks, encode_header, pad,
};
use crate::patient::PatientDisk;
use crate::preallocation::Preallocation;
use crate::spares::Spares;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use chatroom_machine::{Volume, VolumeId, VolumeKind};

/// Once a segment has this many bytes, the next batch begins another.
pub const SEGMENT_SIZE: u64 = 8 << 20;

/// A disk with space for fewer segments than this keeps no spare files, and preallocates nothing.
const MIN_FREE_SEGMENTS: u64 = 8;

/// On a small disk, a segment has at most the free space divided by this number, because its
/// discarded records keep their space until all of them are discarded.
const MIN_SEGMENTS_THAT_FIT: u64 = 32;
const MIN_SEGMENT_SIZE: u64 = 64 << 10;

/// The suffix of a file that will replace another, until it is renamed.
const TEMP_SUFFIX: &str = ".new";

/// An item recovered from a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recovered<'a> {
    /// A record, for [`Machine::handle_recovered`](chatroom_machine::Machine::handle_recovered).
    Record {
        /// The volume.
        volume: VolumeId,
        /// Its number in the volume.
        number: u64,
        /// Its bytes.
        bytes: &'a [u8],
    },
    /// The end of the volume, for
    /// [`Machine::handle_recovery_done`](chatroom_machine::Machine::handle_recovery_done).
    End {
        /// The volume.
        volume: VolumeId,
        /// The number of the next record.
        next: u64,
    },
}

/// A machine's volumes on a disk.
#[derive(Debug)]
pub struct Store<D> {
    disk: PatientDisk<D>,
    /// Whether the calls that wait for space complete a batch, rather than the recovery.
    is_committing: bool,
    volumes: &'static [Volume],
    /// The state of each volume, indexed by its id.
    logs: Vec<Log>,
    /// The name of the extents file, unless there are no volumes.
    extents: Option<String>,
    /// For the bytes of one write. It keeps the capacity of the largest batch, up to a segment.
    buffer: Vec<u8>,
    segment: u64,
    /// The names and lengths of the segments to remove, whose records were all discarded.
    unneeded: VecDeque<(String, u64)>,
    spares: Spares,
    preallocation: Preallocation,
    /// Whether a segment was removed, or became a spare, since the directory was last synced.
    removed: bool,
    /// The free bytes on the disk after the last commit, if it reports them.
    free_space: Option<u64>,
    /// The bytes that [`Store::free_space`] adds to those.
    counts_as_free: u64,
}

/// The on-disk state of a volume. A snapshot uses only `next`, the next record's number, and
/// `unfinished`.
#[derive(Debug, Default)]
struct Log {
    /// The number of the first record in each segment.
    segments: VecDeque<u64>,
    /// The file size in bytes of each segment but the last.
    lengths: VecDeque<u64>,
    /// The name of the last segment's file.
    name: String,
    /// Whether the last segment can be appended to.
    open: bool,
    /// The offset in bytes at which the last segment's data ends. `reserved` is the file's size,
    /// including preallocated zeros.
    length: u64,
    reserved: u64,
    /// The number of the last segment's next batch.
    batches: u64,
    next: u64,
    abandoned: AbandonedRecords,
    /// How many bytes of the next snapshot are written.
    unfinished: u64,
}

impl Log {
    fn push_segment(&mut self, first: u64) {
        if !self.segments.is_empty() {
            self.lengths.push_back(self.reserved);
        }
        self.segments.push_back(first);
    }

    fn extent(&self) -> Extent {
        Extent {
            first: self.segments.front().copied().unwrap_or(0),
            next: self.next,
            segment: self.segments.back().copied().unwrap_or(0),
            length: self.reserved,
        }
    }
}

/// Checks the names of a machine's volumes.
///
/// # Panics
/// If there are more than 256 volumes, or a name is empty, too long, used twice, or has characters
/// other than `a` to `z`, digits and `-`: this is a bug in the machine.
pub fn check_volumes(volumes: &[Volume]) {
    assert!(volumes.len() <= 256, "a machine has at most 256 volumes");
    for (at, Volume { name, .. }) in volumes.iter().enumerate() {
        let fine = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
        assert!(
            (1..=NAME_MAX).contains(&name.len()) && name.bytes().all(fine),
            "{name:?} is not a valid volume name: expected 1 to {NAME_MAX} of a-z, 0-9 and -"
        );
        let twice = volumes[..at].iter().any(|other| other.name == *name);
        assert!(!twice, "two volumes have the name {name:?}");
    }
}

impl<D: Disk> Store<D> {
    /// Opens the volumes on `disk` and passes everything found to `visit`: volume by volume in
    /// their order, first the records, then the end.
    ///
    /// Everything passed to `visit` is durable once this returns. A killed process may have left
    /// records that were written but not synced, and after a failed sync the system may show bytes
    /// that are not on the disk and that no later sync would write. The last segment of each log is
    /// therefore written again and synced; a torn end is cut off by replacing the file with a copy.
    ///
    /// # Errors
    /// If the disk fails, or a file is damaged. The front page explains which damage is a torn end,
    /// which is cut off, and which is corruption.
    ///
    /// # Panics
    /// As [`check_volumes`].
    pub fn open(
        disk: D,
        volumes: &'static [Volume],
        visit: &mut dyn FnMut(Recovered<'_>),
    ) -> Result<Self, Error<D::Error>> {
        Self::open_patiently(disk, volumes, visit, &mut || false)
    }

    /// Like [`open`](Self::open), for file systems that need space even to overwrite a file. While
    /// there is none, calls `wait`, which pauses and returns whether to try again.
    ///
    /// # Errors
    /// As `open`.
    pub fn open_patiently(
        disk: D,
        volumes: &'static [Volume],
        visit: &mut dyn FnMut(Recovered<'_>),
        wait: &mut dyn FnMut() -> bool,
    ) -> Result<Self, Error<D::Error>> {
        check_volumes(volumes);
        let mut store = Self {
            disk: PatientDisk::new(disk),
            is_committing: false,
            volumes,
            logs: Vec::new(),
            extents: extent::name(volumes),
            buffer: Vec::new(),
            segment: SEGMENT_SIZE,
            unneeded: VecDeque::new(),
            spares: Spares::default(),
            preallocation: Preallocation::default(),
            removed: false,
            free_space: None,
            counts_as_free: 0,
        };
        let mut names = store.disk.inner.list().map_err(Error::Disk)?;
        names.sort_unstable();
        let extents = store.extents.clone();
        let known = match extents.as_ref().filter(|name| names.contains(name)) {
            Some(name) => {
                // Sync the extents file, so that a power failure cannot erase the evidence of lost
                // records.
                store.disk.sync(name).map_err(Error::Disk)?;
                extent::decode(volumes, &store.disk.inner.read(name).map_err(Error::Disk)?)
            }
            None => alloc::vec![None; volumes.len()],
        };
        let is_file_of = |volume: &Volume, name: &str| {
            name == snapshot_name(volume) || segment_of(volume, name).is_some()
        };
        for name in &names {
            // The directory may contain other files, which are not the store's to remove.
            if let Some(replaced) = name.strip_suffix(TEMP_SUFFIX)
                && volumes.iter().any(|volume| is_file_of(volume, replaced))
                && extents.as_ref() != Some(name)
            {
                store.disk.inner.remove(name).map_err(Error::Disk)?;
            }
        }
        for ((id, volume), known) in (0..=255).map(VolumeId).zip(volumes).zip(known) {
            let known = known.unwrap_or_default();
            let log = match volume.kind {
                VolumeKind::Log => store.open_log(id, volume, &names, known, visit, wait)?,
                VolumeKind::Snapshot => {
                    let next = store.open_snapshot(id, volume, &names, known, visit)?;
                    Log {
                        next,
                        ..Log::default()
                    }
                }
            };
            visit(Recovered::End {
                volume: id,
                next: log.next,
            });
            store.logs.push(log);
        }
        store.disk.sync_names().map_err(Error::Disk)?;
        // Record the extents only now, when everything that was recovered is durable. If they
        // have to wait for space, so does the first batch.
        store.write_extents(true)?;
        if extents.is_some_and(|name| !names.contains(&name)) {
            store.disk.sync_names().map_err(Error::Disk)?;
        }
        store.free_space = store.disk.inner.free_space();
        Ok(store)
    }

    /// Begins new segments at `bytes` instead of [`SEGMENT_SIZE`], for tests that need many.
    #[must_use]
    pub fn with_segment_size(mut self, bytes: u64) -> Self {
        self.segment = bytes;
        self
    }

    /// Returns the disk.
    pub fn disk(&mut self) -> &mut D {
        &mut self.disk.inner
    }

    /// Returns how many bytes were free after the last commit, or after the recovery. `None` if
    /// the disk can't tell. This includes the files of discarded records, which the store removes
    /// before the disk is full, and an unfinished snapshot, which its machine counts as unsaved.
    #[must_use]
    pub fn free_space(&self) -> Option<u64> {
        match self.free_space {
            // A quota does not show in the free space.
            Some(_) if self.disk.is_waiting() => Some(0),
            Some(free) => Some(free.saturating_add(self.counts_as_free)),
            None => None,
        }
    }

    /// Returns how large a temporary copy may be. Half of the free space is left to other writers.
    fn room_for_copy(&mut self) -> u64 {
        self.disk
            .inner
            .free_space()
            .map_or(u64::MAX, |free| free / 2)
    }

    fn is_nearly_full(&self) -> bool {
        // A batch can be much larger than a tiny segment.
        let segment = self.segment.max(MIN_SEGMENT_SIZE);
        let wanted = segment.saturating_mul(MIN_FREE_SEGMENTS);
        self.free_space.is_some_and(|free| free < wanted)
    }

    fn open_log(
        &mut self,
        id: VolumeId,
        volume: &Volume,
        names: &[String],
        known: Extent,
        visit: &mut dyn FnMut(Recovered<'_>),
        wait: &mut dyn FnMut() -> bool,
    ) -> Result<Log, Error<D::Error>> {
        let mut log = Log::default();
        let files: Vec<(&String, u64)> = names
            .iter()
            .filter_map(|name| Some((name, segment_of(volume, name)?)))
            .collect();
        if files.is_empty() && known.next > 0 {
            return Err(Error::Shortened {
                file: segment_name(volume, known.first),
                found: None,
                expected: known.next,
            });
        }
        for (at, (name, first)) in files.iter().enumerate() {
            let last = at + 1 == files.len();
            let (begins, from) = match at {
                0 => (known.next == 0 || *first <= known.first, known.first),
                _ => (*first == log.next, log.next),
            };
            if !begins {
                let file = (*name).clone();
                return Err(Error::MissingRecords { file, from });
            }
            let bytes = self.disk.inner.read(name).map_err(Error::Disk)?;
            if *first == known.segment && (bytes.len() as u64) < known.length {
                return Err(Error::CutOff {
                    file: (*name).clone(),
                    found: bytes.len() as u64,
                    expected: known.length,
                });
            }
            let damaged = |damage| Error::Damaged {
                file: (*name).clone(),
                damage,
            };
            let mut scan = match Scan::new(&bytes) {
                Ok(scan) => scan,
                // A crash interrupted the creation of this file, so no record in it was reported as
                // stored.
                Err(Damage::TornHeader) if last && (at > 0 || *first == 0) => {
                    check_end(name, log.next, known)?;
                    self.disk.inner.remove(name).map_err(Error::Disk)?;
                    break;
                }
                Err(damage) => return Err(damaged(damage)),
            };
            check_header(scan.header(), volume, *first, name)?;
            while let Some(record) = scan.next().map_err(damaged)? {
                visit(Recovered::Record {
                    volume: id,
                    number: record.number,
                    bytes: record.bytes,
                });
            }
            if scan.is_torn() && !last {
                return Err(damaged(Damage::Corrupt {
                    offset: scan.intact_len(),
                    what: "it ends within a batch, but another file follows",
                }));
            }
            log.push_segment(*first);
            log.reserved = bytes.len() as u64;
            log.length = scan.intact_len() as u64;
            log.next = scan.number();
            log.batches = scan.batches();
            if last {
                check_end(name, log.next, known)?;
                log.open = true;
                log.name.clone_from(name);
                // Keep the file's length, or the next recovery would report it as truncated.
                let length = scan.intact_len();
                let is_torn = scan.is_torn();
                let mut bytes = bytes;
                bytes[length..].fill(0);
                let copies = is_torn && bytes.len() as u64 <= self.room_for_copy();
                if copies && let Some(copy) = self.try_copy(name, &bytes).map_err(Error::Disk)? {
                    self.disk.inner.rename(&copy, name).map_err(Error::Disk)?;
                } else {
                    while let Err(error) = self.disk.inner.write(name, 0, &bytes) {
                        if !self.disk.inner.is_out_of_space(&error) || !wait() {
                            return Err(Error::Disk(error));
                        }
                    }
                    self.disk.sync(name).map_err(Error::Disk)?;
                }
            }
        }
        Ok(log)
    }

    /// Durably writes the next contents of a file under another name, and returns that name.
    /// Returns `None` if they do not fit.
    #[cold]
    fn try_copy(&mut self, name: &str, bytes: &[u8]) -> Result<Option<String>, D::Error> {
        let new = temporary(name);
        if !self.disk.try_write(&new, 0, bytes)? {
            self.disk.remove_attempt(&new)?;
            return Ok(None);
        }
        self.disk.sync(&new)?;
        Ok(Some(new))
    }

    /// Removes all that the store can spare, after a write has found no space.
    #[cold]
    fn make_room(&mut self) -> Result<(), D::Error> {
        self.spares.remove_all(&mut self.disk)?;
        self.free_space = Some(0);
        while let Some((name, length)) = self.unneeded.pop_front() {
            self.retire(&name, length)?;
        }
        (0..self.logs.len()).try_for_each(|index| self.remove_unfinished(index))
    }

    /// Removes the chunks of a volume's next snapshot, if there are any.
    #[cold]
    fn remove_unfinished(&mut self, index: usize) -> Result<(), D::Error> {
        if core::mem::take(&mut self.logs[index].unfinished) == 0 {
            return Ok(());
        }
        let name = snapshot_name(&self.volumes[index]);
        self.disk.remove_attempt(&temporary(&name))
    }

    /// Replaces the contents of a file atomically. Durable once the directory is synced.
    #[cold]
    fn replace(&mut self, name: &str, bytes: &[u8]) -> Result<(), Error<D::Error>> {
        let new = temporary(name);
        if !self.disk.try_write(&new, 0, bytes).map_err(Error::Disk)? {
            self.make_room().map_err(Error::Disk)?;
            self.disk.write(&new, 0, bytes).map_err(Error::Disk)?;
        }
        self.disk.sync(&new).map_err(Error::Disk)?;
        self.disk.rename(&new, name).map_err(Error::Disk)
    }

    fn open_snapshot(
        &mut self,
        id: VolumeId,
        volume: &Volume,
        names: &[String],
        known: Extent,
        visit: &mut dyn FnMut(Recovered<'_>),
    ) -> Result<u64, Error<D::Error>> {
        let name = snapshot_name(volume);
        if !names.contains(&name) {
            return match known.next {
                0 => Ok(0),
                expected => Err(Error::Shortened {
                    file: name,
                    found: None,
                    expected,
                }),
            };
        }
        let bytes = self.disk.inner.read(&name).map_err(Error::Disk)?;
        let damaged = |damage| Error::Damaged {
            file: name.clone(),
            damage,
        };
        let mut scan = Scan::new(&bytes).map_err(damaged)?;
        let first = scan.number();
        check_header(scan.header(), volume, first, &name)?;
        check_end(&name, first + 1, known)?;
        let Some(record) = scan.next().map_err(damaged)? else {
            return Err(damaged(Damage::Corrupt {
                offset: BLOCK_SIZE,
                what: "the snapshot is incomplete",
            }));
        };
        visit(Recovered::Record {
            volume: id,
            number: record.number,
            bytes: record.bytes,
        });
        if scan.next().map_err(damaged)?.is_some() || scan.is_torn() {
            return Err(damaged(Damage::Corrupt {
                offset: scan.intact_len(),
                what: "data follows the snapshot",
            }));
        }
        Ok(first + 1)
    }

    /// Rewrites the extents file.
    ///
    /// The volumes are synced first, so after a power failure the file may lag behind them but is
    /// never ahead. `sync` is therefore needed in only two cases: after creating a file, so that
    /// its loss is detectable, and before deleting records, which stale extents would report as
    /// missing.
    #[cold]
    fn write_extents(&mut self, sync: bool) -> Result<(), Error<D::Error>> {
        let Some(name) = &self.extents else {
            return Ok(());
        };
        self.buffer.clear();
        extent::encode(
            self.volumes,
            self.logs.iter().map(Log::extent),
            &mut self.buffer,
        );
        self.disk
            .write(name, 0, &self.buffer)
            .map_err(Error::Disk)?;
        if sync {
            self.disk.sync(name).map_err(Error::Disk)
        } else {
            Ok(())
        }
    }

    /// Makes a batch durable, then removes or recycles a discarded segment, if there is one. After a
    /// return without an error, the records that [`Batcher::finish`](crate::Batcher::finish) reports
    /// survive a power failure. If the batch [has stalled](Batch::is_stalled), the next call must be
    /// for the same batch.
    ///
    /// # Errors
    /// If the disk failed, or a file is [lost](Disk::is_lost). The store must then not be used any
    /// more; only opening it again shows what is durable.
    pub fn commit(&mut self, batch: &Batch) -> Result<(), Error<D::Error>> {
        self.disk.resume().map_err(Error::Disk)?;
        if !self.is_committing && !self.disk.is_waiting() {
            self.is_committing = true;
            self.begin_commit(batch)?;
        }
        self.is_committing &= self.disk.is_waiting();
        batch.is_stalled.set(self.disk.is_waiting());
        self.free_space = self.disk.inner.free_space();
        // Leaving out a block lets each removal raise the report, which makes the next one due.
        let unneeded = self.unneeded.iter();
        let unneeded = unneeded.map(|(_, length)| length.saturating_sub(BLOCK_SIZE as u64));
        let unfinished = self.logs.iter().map(|log| log.unfinished);
        self.counts_as_free = unneeded.chain(unfinished).sum::<u64>() + self.spares.size();
        Ok(())
    }

    /// Makes all calls of a commit, of which some may have to wait for space.
    fn begin_commit(&mut self, batch: &Batch) -> Result<(), Error<D::Error>> {
        if batch.checks_files {
            self.check_files()?;
        }
        for &(volume, number) in &batch.abandoned {
            let index = volume.index();
            match self.volumes.get(index).map(|volume| volume.kind) {
                Some(VolumeKind::Log) => self.logs[index].abandoned.insert(number),
                Some(VolumeKind::Snapshot) => self.remove_unfinished(index).map_err(Error::Disk)?,
                None => {}
            }
        }
        // This comes first, because the batch may need the space.
        if let Some(index) = self.logs.iter().position(|log| !log.abandoned.is_empty()) {
            self.free_abandoned(index)?;
        }
        self.write_batch(batch)
    }

    /// Fails if a file that the next recovery needs is lost.
    #[cold]
    fn check_files(&mut self) -> Result<(), Error<D::Error>> {
        let volumes = self.volumes.iter().zip(&self.logs);
        for (volume, log) in volumes.filter(|(_, log)| log.next > 0) {
            let segments = log.segments.iter();
            let segments = segments.map(|first| segment_name(volume, *first));
            let snapshot = (volume.kind == VolumeKind::Snapshot).then(|| snapshot_name(volume));
            if let Some(file) = segments
                .chain(snapshot)
                .find(|f| self.disk.inner.is_lost(f))
            {
                return Err(Error::Shortened {
                    file,
                    found: None,
                    expected: log.next,
                });
            }
        }
        Ok(())
    }

    /// Replaces at most one segment of a log by a copy without its abandoned records.
    #[cold]
    fn free_abandoned(&mut self, index: usize) -> Result<(), Error<D::Error>> {
        let room = self.room_for_copy();
        let volume = &self.volumes[index];
        let log = &mut self.logs[index];
        let first = log.extent().first;
        log.abandoned.forget(0..first);
        while let Some((at, records)) = log.abandoned.next_segment(&log.segments, room) {
            let name = segment_name(volume, records.start);
            let file = self.disk.inner.read(&name).map_err(Error::Disk)?;
            match log.abandoned.copy(volume, &records, file) {
                Some(copy) if copy.len() as u64 > room => {
                    log.abandoned.postpone(records.start, copy.len() as u64);
                }
                Some(copy) => {
                    let Some(new) = self.try_copy(&name, &copy).map_err(Error::Disk)? else {
                        // A quota hides how much room there is, so wait until more seems free.
                        self.logs[index]
                            .abandoned
                            .postpone(records.start, room.saturating_add(1));
                        return Ok(());
                    };
                    let log = &mut self.logs[index];
                    log.abandoned.forget(records);
                    log.lengths[at] = copy.len() as u64;
                    self.disk.rename(&new, &name).map_err(Error::Disk)?;
                    return self.disk.sync_names().map_err(Error::Disk);
                }
                None => log.abandoned.forget(records),
            }
        }
        Ok(())
    }

    fn write_batch(&mut self, batch: &Batch) -> Result<(), Error<D::Error>> {
        // Whether files were created or replaced, and whether they became longer.
        let mut names = false;
        let mut longer = false;
        let files = self.files();
        let has_bytes = |part: &&Part| part.count > 0 || part.chunk.is_some();
        for part in batch.parts.iter().filter(has_bytes) {
            match part.kind {
                VolumeKind::Snapshot if part.chunk.is_some() => names |= self.write_chunk(part)?,
                VolumeKind::Log => {
                    let length = self.logs[part.volume.index()].reserved;
                    names |= self.append(part)?;
                    longer |= self.logs[part.volume.index()].reserved != length;
                }
                VolumeKind::Snapshot => {
                    let volume = &self.volumes[part.volume.index()];
                    let mut file = Vec::with_capacity(2 * BLOCK_SIZE);
                    encode_header(volume, part.last(), &mut file);
                    encode_batch(1, &part.bytes, &mut file);
                    self.replace(&snapshot_name(volume), &file)?;
                    self.logs[part.volume.index()].next = part.last() + 1;
                    names = true;
                }
            }
        }
        for part in batch.parts.iter().filter(|part| part.count > 0) {
            if part.kind == VolumeKind::Log {
                let file = &self.logs[part.volume.index()].name;
                self.disk.sync(file).map_err(Error::Disk)?;
            }
        }
        if names {
            self.disk.sync_names().map_err(Error::Disk)?;
            self.removed = false;
        }
        let is_new = names && self.files() > files;
        let before = self.unneeded.len();
        for part in &batch.parts {
            if let Some(through) = part.discard {
                self.discard(part.volume, through);
            }
        }
        let discards = self.unneeded.len() > before;
        if names || longer || discards {
            self.write_extents(is_new || discards)?;
        }
        if batch.parts.iter().any(|part| part.has_barrier) {
            return self.remove_discarded().map_err(Error::Disk);
        }
        while self.is_nearly_full()
            && let Some((name, length)) = self.unneeded.pop_front()
        {
            self.retire(&name, length).map_err(Error::Disk)?;
            self.free_space = self.free_space.map(|free| free + length);
        }
        // Otherwise retire at most one segment per commit: deleting a large file takes longer
        // than a sync, and delays the next batch.
        match self.unneeded.pop_front() {
            Some((name, length)) => self.retire(&name, length),
            None if self.is_nearly_full() => self.spares.remove_all(&mut self.disk),
            None => self.erase_spare(batch),
        }
        .map_err(Error::Disk)
    }

    /// Durably removes every file that has only discarded records.
    #[cold]
    fn remove_discarded(&mut self) -> Result<(), D::Error> {
        while let Some((name, length)) = self.unneeded.pop_front() {
            self.retire(&name, length)?;
        }
        self.spares.remove_unerased(&mut self.disk)?;
        self.removed = false;
        self.disk.sync_names()
    }

    /// Removes a segment, or keeps its file as a spare, to be zeroed and reused for a later
    /// segment.
    #[cold]
    fn retire(&mut self, name: &str, length: u64) -> Result<(), D::Error> {
        // Removals may become durable in any order. If only the later one did, records would be
        // missing between two files.
        if core::mem::replace(&mut self.removed, true) {
            self.disk.sync_names()?;
        }
        if !self.spares.has_room() || self.is_nearly_full() {
            return self.disk.remove(name);
        }
        let spare = temporary(name);
        self.disk.rename(name, &spare)?;
        self.spares.add(spare, length);
        Ok(())
    }

    /// Zeroes a part of a spare file, at a pace proportional to the bytes appended to logs.
    fn erase_spare(&mut self, batch: &Batch) -> Result<(), D::Error> {
        let logs = batch
            .parts
            .iter()
            .filter(|part| part.kind == VolumeKind::Log);
        let appended = logs.map(|part| part.bytes.len().next_multiple_of(BLOCK_SIZE));
        let appended = appended.sum::<usize>() as u64;
        let chunk = self.preallocation.size_for(appended);
        if let Some(chunk) = chunk.map(|chunk| chunk.min(self.segment))
            && self.spares.is_due(appended, chunk)
        {
            if core::mem::take(&mut self.removed) {
                self.disk.sync_names()?;
            }
            self.spares.erase(&mut self.disk, chunk)?;
        }
        Ok(())
    }

    /// Returns the number of segments and snapshots.
    fn files(&self) -> usize {
        let files = |log: &Log| log.segments.len().max((log.next > 0).into());
        self.logs.iter().map(files).sum()
    }

    /// Writes one chunk of a snapshot to a temporary file. After the final chunk, renames that file
    /// over the current snapshot and returns true. A snapshot without space is dropped, so that
    /// the logs need not wait for it.
    #[cold]
    fn write_chunk(&mut self, part: &Part) -> Result<bool, Error<D::Error>> {
        let Some(Chunk { at, start }) = &part.chunk else {
            return Ok(false);
        };
        let volume = &self.volumes[part.volume.index()];
        let name = snapshot_name(volume);
        let mut blocks = Vec::new();
        let new = temporary(&name);
        // The file's header occupies block 0.
        let mut offset = (1 + at) * BLOCK_SIZE;
        if *at == 1 {
            // Reserve space for the header and the first block, which are written last.
            blocks.resize(offset, 0);
            offset = 0;
        }
        encode_blocks(1, &part.bytes, start.is_some(), &mut blocks);
        let index = part.volume.index();
        let end = (offset + blocks.len()) as u64;
        let written = core::mem::replace(&mut self.logs[index].unfinished, end);
        let continues = written == offset as u64;
        if !continues
            || !self
                .disk
                .try_write(&new, written, &blocks)
                .map_err(Error::Disk)?
        {
            part.is_dropped.set(true);
            self.make_room().map_err(Error::Disk)?;
            return Ok(false);
        }
        if let Some(start) = start {
            self.logs[index].unfinished = 0;
            blocks.clear();
            encode_header(volume, part.last(), &mut blocks);
            encode_blocks(1, start, false, &mut blocks);
            self.disk.write(&new, 0, &blocks).map_err(Error::Disk)?;
        }
        self.disk.sync(&new).map_err(Error::Disk)?;
        if start.is_some() {
            self.disk.rename(&new, &name).map_err(Error::Disk)?;
            self.logs[part.volume.index()].next = part.last() + 1;
        }
        Ok(start.is_some())
    }

    /// Writes the records of a log to its last segment. Returns whether a new segment was created.
    fn append(&mut self, part: &Part) -> Result<bool, Error<D::Error>> {
        let preallocates = !self.is_nearly_full();
        let fitting = self.free_space.unwrap_or(u64::MAX) / MIN_SEGMENTS_THAT_FIT;
        let max_length = self.segment.min(fitting.max(MIN_SEGMENT_SIZE));
        let volume = &self.volumes[part.volume.index()];
        let log = &mut self.logs[part.volume.index()];
        debug_assert_eq!(log.next, part.first, "records are in order");
        log.next = part.last() + 1;
        // Abandoned records can be freed only once their segment is no longer the last.
        let has_abandoned = log.abandoned.has_any_from(log.extent().segment);
        let continues = log.length < max_length && !part.has_barrier && !has_abandoned;
        let segment = match log.segments.back() {
            // Keep using an empty segment, because a new one would get the same name.
            Some(first) if log.open && (continues || *first == part.first) => *first,
            Some(_) | None => part.first,
        };
        let mut bytes = core::mem::take(&mut self.buffer);
        bytes.clear();
        let created = log.segments.back() != Some(&segment);
        if created {
            encode_header(volume, segment, &mut bytes);
            log.push_segment(segment);
            log.name = segment_name(volume, segment);
            log.open = true;
            log.length = 0;
            log.reserved = 0;
            log.batches = 1;
            if let Some((spare, length)) = self.spares.take() {
                self.disk.rename(&spare, &log.name).map_err(Error::Disk)?;
                log.reserved = length;
            }
        }
        encode_batch(log.batches, &part.bytes, &mut bytes);
        let offset = log.length;
        log.length += bytes.len() as u64;
        log.batches += 1;
        self.preallocation.note_batch(bytes.len() as u64);
        let needed = bytes.len();
        let unpadded = log.reserved.max(log.length);
        if log.length > log.reserved {
            log.reserved = log.length;
            if preallocates && let Some(reserve) = self.preallocation.size_for(bytes.len() as u64) {
                log.reserved += reserve.min(max_length.saturating_sub(log.length));
                pad(&mut bytes, (log.reserved - offset) as usize);
            }
        }
        if !self
            .disk
            .try_write(&log.name, offset, &bytes)
            .map_err(Error::Disk)?
        {
            log.reserved = unpadded;
            let name = log.name.clone();
            self.make_room().map_err(Error::Disk)?;
            self.disk
                .write(&name, offset, &bytes[..needed])
                .map_err(Error::Disk)?;
        }
        if bytes.capacity() as u64 <= SEGMENT_SIZE {
            self.buffer = bytes;
        }
        Ok(created)
    }

    /// Queues fully discarded segments for removal. The last segment is always kept.
    #[cold]
    fn discard(&mut self, volume: VolumeId, through: u64) {
        let log = &mut self.logs[volume.index()];
        while let (Some(first), Some(next)) = (log.segments.front(), log.segments.get(1))
            && *next <= through.saturating_add(1)
        {
            let name = segment_name(&self.volumes[volume.index()], *first);
            self.unneeded
                .extend(log.lengths.pop_front().map(|length| (name, length)));
            log.segments.pop_front();
        }
    }
}

fn segment_name(volume: &Volume, first: u64) -> String {
    // Padding with `format!` is slow enough to show in a simulation's profile.
    let mut buffer = core::fmt::NumBuffer::new();
    let digits = first.format_into(&mut buffer);
    let zeros = &"00000000000000000000"[digits.len()..];
    [volume.name, "-", zeros, digits, ".log"].concat()
}

fn temporary(name: &str) -> String {
    [name, TEMP_SUFFIX].concat()
}

/// Returns the number of the first record, if `name` is a segment of `volume`.
fn segment_of(volume: &Volume, name: &str) -> Option<u64> {
    let number = name.strip_prefix(volume.name)?.strip_prefix('-')?;
    let number = number.strip_suffix(".log")?;
    let digits = number.len() == 20 && number.bytes().all(|b| b.is_ascii_digit());
    number.parse().ok().filter(|_| digits)
}

fn snapshot_name(volume: &Volume) -> String {
    [volume.name, ".snapshot"].concat()
}

/// Checks that recovery reached the end that the extents file records. `file` names the volume's
/// last file in the error.
fn check_end<E>(file: &str, next: u64, known: Extent) -> Result<(), Error<E>> {
    if next >= known.next {
        return Ok(());
    }
    Err(Error::Shortened {
        file: file.to_string(),
        found: Some(next),
        expected: known.next,
    })
}

fn check_header<E>(
    header: &Header,
    volume: &Volume,
    first: u64,
    file: &str,
) -> Result<(), Error<E>> {
    if header.name == volume.name && header.kind == volume.kind && header.first == first {
        return Ok(());
    }
    let describe = |kind: VolumeKind, name: &str, first: u64| {
        let kind = match kind {
            VolumeKind::Log => "log",
            VolumeKind::Snapshot => "snapshot",
        };
        format!("the {kind} {name:?} starting at record {first}")
    };
    Err(Error::HeaderMismatch {
        file: file.to_string(),
        found: describe(header.kind, &header.name, header.first),
        expected: describe(volume.kind, volume.name, first),
    })
}
