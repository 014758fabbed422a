//! A host's simulated disk: the file contents that a process sees, and which of them survive a
//! power cut.

use crate::random::Choice;
use chatroom_machine::Duration;
use chatroom_storage::{BLOCK_SIZE, Disk};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::rc::Rc;

/// The minimum latency of a commit (a batch of writes and its sync) on a healthy disk, and the
/// random addition to it, in microseconds.
const LATENCY: u64 = 50;
const JITTER: u64 = 450;
/// The number of file system calls in a commit that creates a segment, replaces a snapshot and
/// erases a spare file.
const COMMIT_CALLS: u64 = 13;

/// A simulated directory of files, shared by the engine and the incarnation that uses it.
///
/// It simulates the failures that POSIX allows:
///
/// - After a power cut, any subset of the unsynced blocks survives. If unsynced writes extended a
///   file, the file may have any length between the old and the new one, with zeros in place of
///   lost blocks.
/// - A prefix of the unsynced creations, renames and removals survives, independently of the files'
///   contents. Removals within that prefix may be lost too.
/// - When a process dies, everything that it wrote remains, but it may die in the middle of a
///   write.
/// - After a failed sync the bytes remain visible, but later syncs do not persist them unless they
///   are written again (Rebello et al., "Can Applications Recover from fsync Failures?", ATC 2020).
#[derive(Clone, Debug, Default)]
pub struct SimDisk(Rc<RefCell<Image>>);

/// The reason why a call on a simulated disk failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DiskError {
    /// The disk is full.
    Full,
    /// The sync failed.
    SyncFailed,
    /// The file does not exist.
    NoFile,
    /// The process is dead, so nobody sees this error.
    Dead,
}

impl fmt::Display for DiskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Full => "there is no space left on the disk",
            Self::SyncFailed => "the sync failed",
            Self::NoFile => "there is no such file",
            Self::Dead => "the process is dead",
        })
    }
}

impl std::error::Error for DiskError {}

#[derive(Debug, Default)]
struct Image {
    files: Vec<Content>,
    /// The files that a process sees.
    names: BTreeMap<Name, usize>,
    /// The files that survive a power cut.
    durable: BTreeMap<Name, usize>,
    /// The changes to `names` that `durable` does not contain yet.
    changes: Vec<NameChange>,
    full: bool,
    /// How many bytes the files may have together, if that is limited.
    capacity: Option<u64>,
    has_overflowed: bool,
    /// Whether a store is told that a lack of space is an error like any other.
    hides_lack_of_space: bool,
    /// How much longer each commit takes.
    slow: Duration,
    /// Whether the disk hangs, so that no commit completes.
    hangs: bool,
    sync_fails: bool,
    /// How many calls the process completes before it dies, if it does.
    calls_until_crash: Option<u64>,
    drawn: u64,
    choice: Option<Choice>,
    /// The latest disk image, from which a rollback restores the files.
    copy: Option<BTreeMap<Name, Vec<u8>>>,
    /// The last two names that were looked up, with their files: a segment and the extents take turns.
    recent: [Option<(Name, usize)>; 2],
}

type Name = Rc<str>;

#[derive(Debug, Default)]
struct Content {
    /// The bytes that a process sees.
    bytes: Vec<u8>,
    /// The bytes that survive a power cut.
    durable: Vec<u8>,
    /// The changes to `bytes` that `durable` does not contain yet.
    changes: Vec<ByteChange>,
    /// The bytes of those changes, one after the other.
    unsynced: Vec<u8>,
    /// Whether a process created the file by continuing to write to one that was removed.
    is_lost: bool,
}

#[derive(Clone, Debug)]
enum NameChange {
    Link(Name, usize),
    Remove(Name),
}

/// The offset in a file at which a range of its unsynced bytes was written.
#[derive(Clone, Debug)]
struct ByteChange(usize, Range<usize>);

fn write(bytes: &mut Vec<u8>, offset: usize, new: &[u8]) {
    if bytes.len() < offset {
        bytes.resize(offset, 0);
    }
    let (over, beyond) = new.split_at(new.len().min(bytes.len() - offset));
    bytes[offset..offset + over.len()].copy_from_slice(over);
    bytes.extend_from_slice(beyond);
}

impl NameChange {
    fn apply(&self, names: &mut BTreeMap<Name, usize>) {
        match self {
            Self::Link(name, file) => {
                names.insert(name.clone(), *file);
            }
            Self::Remove(name) => {
                names.remove(name);
            }
        }
    }
}

impl Content {
    /// Returns the size without the zeros at the end.
    fn used(&self) -> usize {
        let last = self.bytes.iter().rposition(|byte| *byte != 0);
        last.map_or(0, |at| at + 1)
    }

    /// Applies the unsynced changes to `bytes`, and forgets them.
    fn flush_to(&mut self, bytes: &mut Vec<u8>) {
        for ByteChange(offset, range) in self.changes.drain(..) {
            write(bytes, offset, &self.unsynced[range]);
        }
        self.unsynced.clear();
    }

    fn lose_power(&mut self, choice: Choice) {
        if self.changes.is_empty() {
            return self.bytes.clone_from(&self.durable);
        }
        let mut written = self.durable.clone();
        self.flush_to(&mut written);
        let old = self.durable.len();
        let new = written.len();
        // In half of the cases, everything or nothing survives.
        let (length, permille) = match choice.on("how").below(4) {
            0 => (old, 0),
            1 => (new, 1000),
            _ => {
                let more = choice.on("kept").below((new - old) as u64 + 1);
                (old + usize::try_from(more).unwrap_or(0), 500)
            }
        };
        self.durable.resize(length, 0);
        let blocks = self.durable.chunks_mut(BLOCK_SIZE);
        for (at, (block, written)) in (0..).zip(blocks.zip(written.chunks(BLOCK_SIZE))) {
            if choice.on("block").at(at).chance(permille) {
                block.copy_from_slice(&written[..block.len()]);
            }
        }
        self.bytes.clone_from(&self.durable);
    }
}

impl Image {
    fn draw(&mut self) -> Choice {
        self.drawn += 1;
        let choice = self.choice.unwrap_or(Choice::seed(0));
        choice.at(self.drawn)
    }

    /// Counts one file system call towards the process's death, and fails if the process is dead.
    fn call(&mut self) -> Result<(), DiskError> {
        match &mut self.calls_until_crash {
            Some(0) => Err(DiskError::Dead),
            Some(calls) => {
                *calls -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Returns the name as it is stored, and the index of its file.
    fn find(&mut self, name: &str) -> Result<&(Name, usize), DiskError> {
        let has_name = |entry: &Option<(Name, usize)>| {
            entry.as_ref().is_some_and(|(known, _)| **known == *name)
        };
        if !has_name(&self.recent[0]) {
            self.recent.swap(0, 1);
            if !has_name(&self.recent[0]) {
                let found = self.names.get_key_value(name);
                self.recent[0] = found.map(|(name, file)| (name.clone(), *file));
            }
        }
        self.recent[0].as_ref().ok_or(DiskError::NoFile)
    }

    fn file(&mut self, name: &str) -> Result<&mut Content, DiskError> {
        let file = self.find(name)?.1;
        Ok(&mut self.files[file])
    }

    /// Maps `number`, modulo the total stored size, to a file and an offset in it. `units` is 8 to
    /// count in bits and 1 to count in bytes. Temporary `.new` files are skipped.
    fn locate(&self, number: u64, units: usize) -> Option<(Name, usize)> {
        let files = self
            .names
            .iter()
            .filter(|(name, _)| !name.ends_with(".new"));
        let sizes = files.map(|(name, file)| (name, self.files[*file].used() * units));
        let total: usize = sizes.clone().map(|(_, size)| size).sum();
        let mut at = usize::try_from(number.checked_rem(total as u64)?).unwrap_or(0);
        for (name, size) in sizes {
            if at < size {
                return Some((name.clone(), at));
            }
            at -= size;
        }
        None
    }

    fn used(&self) -> u64 {
        let files = self.names.values().map(|file| &self.files[*file]);
        files.map(|file| file.bytes.len() as u64).sum()
    }

    fn free_space(&self) -> Option<u64> {
        Some(self.capacity?.saturating_sub(self.used()))
    }

    fn change(&mut self, change: NameChange) {
        let (NameChange::Link(name, _) | NameChange::Remove(name)) = &change;
        for entry in &mut self.recent {
            entry.take_if(|(known, _)| known == name);
        }
        change.apply(&mut self.names);
        self.changes.push(change);
    }
}

impl SimDisk {
    /// Creates an empty disk whose choices are drawn from `choice`.
    #[must_use]
    pub fn new(choice: Choice) -> Self {
        let disk = Self::default();
        disk.0.borrow_mut().choice = Some(choice);
        disk
    }

    pub(crate) fn draw(&self) -> Choice {
        self.0.borrow_mut().draw()
    }

    /// Loses a random part of the unsynced changes, as in a power cut.
    pub fn lose_power(&self) {
        let mut image = self.0.borrow_mut();
        let choice = image.draw();
        let image = &mut *image;
        for (at, file) in (0..).zip(&mut image.files) {
            file.lose_power(choice.on("file").at(at));
        }
        let changes = std::mem::take(&mut image.changes);
        let kept = choice.on("names").below(changes.len() as u64 + 1);
        for (at, change) in (0..kept).zip(&changes) {
            // A removal may be lost although later changes survive.
            let removes = matches!(change, NameChange::Remove(_));
            if !(removes && choice.on("removal").at(at).chance(300)) {
                change.apply(&mut image.durable);
            }
        }
        image.names.clone_from(&image.durable);
        image.recent = Default::default();
    }

    /// Returns the latency of a commit that begins now: 50 to 500 µs, plus any slow-disk delay.
    #[must_use]
    pub fn latency(&self) -> Duration {
        let mut image = self.0.borrow_mut();
        let jitter = image.draw().below(JITTER + 1);
        Duration::from_micros(LATENCY + jitter) + image.slow
    }

    /// Adds the delay `by` to every commit that begins from now on.
    pub(crate) fn set_slow(&self, by: Duration) {
        self.0.borrow_mut().slow = by;
    }

    /// Sets whether the disk hangs. While it does, neither current nor new commits complete.
    pub(crate) fn set_hanging(&self, on: bool) {
        self.0.borrow_mut().hangs = on;
    }

    /// Returns whether the disk hangs, so that no commit completes.
    #[must_use]
    pub fn is_hanging(&self) -> bool {
        self.0.borrow().hangs
    }

    /// Returns whether the next write or sync fails.
    pub(crate) fn is_failing(&self) -> bool {
        let image = self.0.borrow();
        image.full || image.sync_fails
    }

    pub(crate) fn has_files(&self) -> bool {
        !self.0.borrow().names.is_empty()
    }

    /// Deletes all files. Any [copy](Self::copy) of the disk is kept.
    pub(crate) fn clear(&self) {
        let image = &mut *self.0.borrow_mut();
        image.files.clear();
        image.names.clear();
        image.recent = Default::default();
        image.durable.clear();
        image.changes.clear();
    }

    /// Copies all files as a process sees them, replacing any earlier copy.
    pub(crate) fn copy(&self) {
        let image = &mut *self.0.borrow_mut();
        let files = image.names.iter();
        let files = files.map(|(name, file)| (name.clone(), image.files[*file].bytes.clone()));
        image.copy = Some(files.collect());
    }

    /// Returns whether there is a [copy](Self::copy).
    #[must_use]
    pub(crate) fn is_copied(&self) -> bool {
        self.0.borrow().copy.is_some()
    }

    /// Replaces all files by those of the last [copy](Self::copy), if there is one.
    pub(crate) fn restore(&self) {
        let Some(copy) = self.0.borrow().copy.clone() else {
            return;
        };
        self.clear();
        let image = &mut *self.0.borrow_mut();
        for (at, (name, bytes)) in copy.into_iter().enumerate() {
            image.files.push(Content {
                durable: bytes.clone(),
                bytes,
                ..Content::default()
            });
            image.names.insert(name, at);
        }
        image.durable.clone_from(&image.names);
    }

    /// Sets whether the disk is full. While it is, writes that lengthen a file fail partway
    /// through, and the free space does not show it, as with a quota.
    pub(crate) fn set_full(&self, full: bool) {
        self.0.borrow_mut().full = full;
    }

    /// Limits the disk's capacity so that `bytes` are free now, as if other files occupied the
    /// rest. Servers are then told how much space is free, and a write that needs more fails
    /// partway through.
    pub fn set_free_space(&self, bytes: u64) {
        let mut image = self.0.borrow_mut();
        image.capacity = Some(image.used().saturating_add(bytes));
    }

    /// Returns whether a write has ever exceeded the [capacity](Self::set_free_space).
    #[must_use]
    pub fn has_overflowed(&self) -> bool {
        self.0.borrow().has_overflowed
    }

    /// Injects a bug: the store takes a lack of space for a failure of the disk.
    pub fn hide_lack_of_space(&self) {
        self.0.borrow_mut().hides_lack_of_space = true;
    }

    /// Sets whether the next sync of a file fails.
    pub(crate) fn fail_sync(&self, fails: bool) {
        self.0.borrow_mut().sync_fails = fails;
    }

    /// Flips a stored bit: bit `number`, modulo the number of stored bits. The zeros at the end of
    /// a file do not count.
    pub(crate) fn flip(&self, number: u64) {
        let image = &mut *self.0.borrow_mut();
        let Some((name, bit)) = image.locate(number, 8) else {
            return;
        };
        let content = &mut image.files[image.names[&name]];
        for bytes in [&mut content.bytes, &mut content.durable] {
            if let Some(byte) = bytes.get_mut(bit / 8) {
                *byte ^= 1 << (bit % 8);
            }
        }
    }

    /// Truncates a file just before stored byte `number`, modulo the number of stored bytes.
    pub(crate) fn cut_file(&self, number: u64) {
        let image = &mut *self.0.borrow_mut();
        if let Some((name, end)) = image.locate(number, 1) {
            let content = &mut image.files[image.names[&name]];
            content.bytes.truncate(end);
            content.durable.clone_from(&content.bytes);
            content.changes.clear();
        }
    }

    /// Removes the file that contains a stored byte: byte `number`, modulo the number of stored
    /// bytes.
    pub(crate) fn lose_file(&self, number: u64) {
        let image = &mut *self.0.borrow_mut();
        if let Some((name, _)) = image.locate(number, 1) {
            image.change(NameChange::Remove(name));
            for change in std::mem::take(&mut image.changes) {
                change.apply(&mut image.durable);
            }
        }
    }

    /// Runs `work`, and simulates a crash of the process after a random number of file system
    /// calls. Later calls fail. The crash may also come after `work` is done.
    pub fn interrupt(&self, work: impl FnOnce()) {
        let calls_until_crash = self.draw().below(COMMIT_CALLS + 1);
        self.crash_after(Some(calls_until_crash));
        work();
        self.crash_after(None);
    }

    /// Makes the process die after `calls_until_crash` more calls; `None` cancels that.
    fn crash_after(&self, calls_until_crash: Option<u64>) {
        self.0.borrow_mut().calls_until_crash = calls_until_crash;
    }
}

impl Disk for SimDisk {
    type Error = DiskError;

    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        Ok(self
            .0
            .borrow()
            .names
            .keys()
            .map(|name| name.to_string())
            .collect())
    }

    fn read(&mut self, name: &str) -> Result<Vec<u8>, DiskError> {
        Ok(self.0.borrow_mut().file(name)?.bytes.clone())
    }

    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let mut image = self.0.borrow_mut();
        if image.find(name).is_err() {
            image.call()?;
            let file = image.files.len();
            image.files.push(Content {
                is_lost: offset > 0,
                ..Content::default()
            });
            image.change(NameChange::Link(name.into(), file));
        }
        let index = image.find(name)?.1;
        let size = image.files[index].bytes.len();
        let grows = offset + bytes.len() as u64 > size as u64;
        let mut failure = match image.call() {
            Err(dead) => Some(dead),
            Ok(()) => (image.full && grows).then_some(DiskError::Full),
        };
        let mut bytes = bytes;
        if failure.is_some() {
            // A failed write still writes a random prefix of its bytes.
            let count = image.draw().below(bytes.len() as u64);
            bytes = &bytes[..usize::try_from(count).unwrap_or(0)];
        }
        let offset = usize::try_from(offset).unwrap_or(usize::MAX);
        if let Some(free) = image
            .free_space()
            .and_then(|free| usize::try_from(free).ok())
        {
            let fitting = size.saturating_sub(offset).saturating_add(free);
            if fitting < bytes.len() {
                bytes = &bytes[..fitting];
                failure = failure.or(Some(DiskError::Full));
                image.has_overflowed = true;
            }
        }
        let file = &mut image.files[index];
        write(&mut file.bytes, offset, bytes);
        let start = file.unsynced.len();
        file.unsynced.extend_from_slice(bytes);
        file.changes
            .push(ByteChange(offset, start..file.unsynced.len()));
        failure.map_or(Ok(()), Err)
    }

    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        let mut image = self.0.borrow_mut();
        image.call()?;
        let fails = std::mem::take(&mut image.sync_fails);
        let file = image.file(name)?;
        if fails {
            file.changes.clear();
            return Err(DiskError::SyncFailed);
        }
        let mut durable = std::mem::take(&mut file.durable);
        file.flush_to(&mut durable);
        file.durable = durable;
        Ok(())
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        let mut image = self.0.borrow_mut();
        image.call()?;
        let (from, file) = image.find(from)?.clone();
        // In this order, as a power cut may keep only the first change: the file then has both
        // names, rather than none.
        image.change(NameChange::Link(to.into(), file));
        image.change(NameChange::Remove(from));
        Ok(())
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        let mut image = self.0.borrow_mut();
        image.call()?;
        let name = image.find(name)?.0.clone();
        image.change(NameChange::Remove(name));
        Ok(())
    }

    fn sync_names(&mut self) -> Result<(), DiskError> {
        let image = &mut *self.0.borrow_mut();
        image.call()?;
        for change in image.changes.drain(..) {
            change.apply(&mut image.durable);
        }
        Ok(())
    }

    fn is_out_of_space(&self, error: &DiskError) -> bool {
        *error == DiskError::Full && !self.0.borrow().hides_lack_of_space
    }

    fn free_space(&mut self) -> Option<u64> {
        self.0.borrow().free_space()
    }

    fn is_lost(&mut self, name: &str) -> bool {
        let mut image = self.0.borrow_mut();
        image.file(name).map_or(true, |file| file.is_lost)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk() -> SimDisk {
        SimDisk::new(Choice::seed(3))
    }

    #[test]
    fn a_power_cut_keeps_synced_bytes_and_a_prefix() {
        let mut all = 0;
        let mut some = 0;
        let mut none = 0;
        let mut zeros = 0;
        for seed in 0..400 {
            let mut disk = SimDisk::new(Choice::seed(seed));
            disk.write("a", 0, b"synced").unwrap();
            disk.sync("a").unwrap();
            disk.sync_names().unwrap();
            disk.write("a", 6, b", and not").unwrap();
            disk.lose_power();
            let left = disk.read("a").unwrap();
            let text: Vec<u8> = left.iter().copied().take_while(|b| *b != 0).collect();
            assert!(text.starts_with(b"synced") && b"synced, and not".starts_with(&text));
            all += u32::from(text.len() == 15);
            none += u32::from(text.len() == 6);
            some += u32::from((7..15).contains(&text.len()));
            zeros += u32::from(left.len() > text.len());
        }
        assert!(all > 50 && none > 50 && some > 50 && zeros > 10);
    }

    #[test]
    fn a_power_cut_keeps_any_overwritten_blocks() {
        let mut kept = std::collections::BTreeSet::new();
        for seed in 0..100 {
            let mut disk = SimDisk::new(Choice::seed(seed));
            disk.write("a", 0, &[1; 3 * BLOCK_SIZE]).unwrap();
            disk.sync("a").unwrap();
            disk.sync_names().unwrap();
            disk.write("a", 0, &[2; 3 * BLOCK_SIZE]).unwrap();
            disk.lose_power();
            let left = disk.read("a").unwrap();
            assert_eq!(left.len(), 3 * BLOCK_SIZE);
            let blocks = left.chunks(BLOCK_SIZE).map(|block| {
                assert!(block.iter().all(|byte| *byte == block[0]));
                block[0]
            });
            kept.insert(blocks.collect::<Vec<_>>());
        }
        assert_eq!(kept.len(), 8);
    }

    #[test]
    fn a_power_cut_never_loses_both_names_of_a_rename() {
        let mut old = 0;
        let mut new = 0;
        for seed in 0..100 {
            let mut disk = SimDisk::new(Choice::seed(seed));
            for (name, bytes) in [("a", b"old"), ("b", b"new")] {
                disk.write(name, 0, bytes).unwrap();
                disk.sync(name).unwrap();
            }
            disk.sync_names().unwrap();
            disk.rename("b", "a").unwrap();
            disk.write("c", 0, b"gone or empty").unwrap();
            disk.lose_power();
            match &*disk.read("a").unwrap() {
                b"old" => old += 1,
                b"new" => new += 1,
                other => panic!("{other:?}"),
            }
        }
        assert!(old > 10 && new > 10);
    }

    #[test]
    fn a_power_cut_keeps_any_removals() {
        let mut left = std::collections::BTreeSet::new();
        for seed in 0..100 {
            let mut disk = SimDisk::new(Choice::seed(seed));
            for name in ["a", "b"] {
                disk.write(name, 0, b"bytes").unwrap();
            }
            disk.sync_names().unwrap();
            for name in ["a", "b"] {
                disk.remove(name).unwrap();
            }
            disk.lose_power();
            left.insert(disk.list().unwrap());
        }
        assert_eq!(left.len(), 4);
    }

    #[test]
    fn a_sync_after_a_failed_one_writes_nothing() {
        let mut disk = disk();
        disk.write("a", 0, b"bytes").unwrap();
        disk.sync_names().unwrap();
        disk.fail_sync(true);
        assert_eq!(disk.sync("a"), Err(DiskError::SyncFailed));
        assert_eq!(disk.sync("a"), Ok(()));
        assert_eq!(disk.read("a").unwrap(), b"bytes");
        disk.write("a", 2, b"t").unwrap();
        disk.sync("a").unwrap();
        disk.lose_power();
        assert_eq!(disk.read("a").unwrap(), b"\0\0t");
    }

    #[test]
    fn a_cleared_disk_stays_empty() {
        let mut disk = disk();
        disk.write("a", 0, b"bytes").unwrap();
        disk.sync("a").unwrap();
        disk.sync_names().unwrap();
        disk.clear();
        disk.lose_power();
        assert_eq!(disk.list(), Ok(Vec::new()));
        disk.write("a", 0, b"new").unwrap();
        assert_eq!(disk.read("a").unwrap(), b"new");
    }

    #[test]
    fn a_process_that_dies_in_a_write_leaves_a_prefix() {
        let mut disk = disk();
        disk.write("a", 0, b"").unwrap();
        disk.crash_after(Some(0));
        assert_eq!(disk.write("a", 0, b"many bytes"), Err(DiskError::Dead));
        assert_eq!(disk.sync("a"), Err(DiskError::Dead));
        disk.crash_after(None);
        let left = disk.read("a").unwrap();
        assert!(left.len() < 10 && b"many bytes".starts_with(&left));
    }

    #[test]
    fn a_disk_goes_back_to_its_copy() {
        let mut disk = disk();
        disk.write("a", 0, b"old").unwrap();
        disk.restore();
        assert_eq!(disk.read("a").unwrap(), b"old", "there is no copy");
        disk.copy();
        disk.write("a", 0, b"new").unwrap();
        disk.write("b", 0, b"new").unwrap();
        disk.restore();
        disk.lose_power();
        assert_eq!(disk.list().unwrap(), ["a"]);
        assert_eq!(disk.read("a").unwrap(), b"old");
    }

    #[test]
    fn a_full_disk_accepts_a_partial_write() {
        let mut disk = disk();
        disk.set_full(true);
        assert_eq!(disk.write("a", 0, b"four"), Err(DiskError::Full));
        assert!(disk.read("a").unwrap().len() < 4);
        disk.set_full(false);
        assert_eq!(disk.write("a", 0, b"four"), Ok(()));
    }

    #[test]
    fn a_cut_or_lost_file_stays_so() {
        let mut disk = disk();
        disk.write("a", 0, b"four").unwrap();
        disk.write("b", 0, b"bytes").unwrap();
        disk.write("c.new", 0, b"more").unwrap();
        disk.cut_file(4 + 3);
        disk.lose_file(1);
        for _ in 0..2 {
            assert_eq!(disk.read("b").unwrap(), b"byt");
            assert_eq!(disk.read("a"), Err(DiskError::NoFile));
            disk.lose_power();
        }
    }

    #[test]
    fn a_flipped_bit_stays_flipped() {
        let mut disk = disk();
        disk.flip(9);
        disk.write("a", 0, b"a").unwrap();
        disk.write("b", 0, b"b").unwrap();
        disk.sync("b").unwrap();
        disk.sync_names().unwrap();
        disk.flip(8);
        assert_eq!(disk.read("a").unwrap(), b"a");
        assert_eq!(disk.read("b").unwrap(), b"c");
        disk.lose_power();
        assert_eq!(disk.read("b").unwrap(), b"c");
    }
}
