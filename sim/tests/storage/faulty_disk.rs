//! Injects storage bugs through a layer between the store and its disk.

use chatroom_machine::{Volume, VolumeKind};
use chatroom_sim::disk::{DiskError, SimDisk};
use chatroom_storage::{Damage, Disk, RECORD_OVERHEAD, Scan, encode_batch, encode_record};

/// A bug injected into the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoreBug {
    Nothing,
    /// Files are never synced.
    SyncSkipped,
    /// The directory is never synced.
    NamesNotSynced,
    /// A snapshot overwrites the old one in place.
    SnapshotInPlace,
    /// A torn record is treated as if it had been stored.
    TornTaken,
    /// Recovered data is used without being written again.
    NotWrittenAgain,
    /// A torn end is left in place, and new records are written after it.
    TornLeft,
    /// Corrupt data is cut off as if it were torn, and nothing shows that the volume is incomplete.
    CorruptCutOff,
    /// The extents file, which reveals that a volume is incomplete, is not read.
    ExtentsIgnored,
}

/// The end of the name of the file that says how far volumes reach.
const EXTENTS: &str = "-18446744073709551615.log.new";

/// A disk with a fault.
pub(crate) struct FaultyDisk {
    disk: SimDisk,
    bug: StoreBug,
}

impl FaultyDisk {
    pub(crate) const fn new(disk: SimDisk, bug: StoreBug) -> Self {
        Self { disk, bug }
    }

    /// Returns the snapshot to overwrite in place, if `name` is the file for its next content.
    fn in_place<'a>(&self, name: &'a str) -> Option<&'a str> {
        let snapshot = name.strip_suffix(".new")?;
        let in_place = self.bug == StoreBug::SnapshotInPlace && snapshot.ends_with(".snapshot");
        in_place.then_some(snapshot)
    }

    /// Returns whether this is the copy of a log's file that should replace a torn one.
    fn is_left(&self, name: &str) -> bool {
        self.bug == StoreBug::TornLeft && name.ends_with(".log.new") && !name.ends_with(EXTENTS)
    }
}

/// Turns the torn end of a file into a record, as a store would that trusts it.
fn completed(file: Vec<u8>) -> Vec<u8> {
    let Ok(mut scan) = Scan::new(&file) else {
        return file;
    };
    while let Ok(Some(_)) = scan.next() {}
    if !scan.is_torn() {
        return file;
    }
    let torn = file[scan.intact_len()..].iter().copied();
    let mut record: Vec<u8> = torn.skip(RECORD_OVERHEAD).take(64).collect();
    record.resize(64, 0);
    let mut batch = Vec::new();
    encode_record(scan.number(), &record, &mut batch);
    let mut whole = file[..scan.intact_len()].to_vec();
    encode_batch(scan.batches(), &batch, &mut whole);
    whole
}

/// Returns the valid beginning of a file.
fn cut(file: Vec<u8>) -> Vec<u8> {
    let Ok(mut scan) = Scan::new(&file) else {
        return file;
    };
    loop {
        match scan.next() {
            Ok(Some(_)) => {}
            Ok(None) => return file,
            Err(Damage::Corrupt { offset, .. }) => return file[..offset].to_vec(),
            Err(_) => return file,
        }
    }
}

impl Disk for FaultyDisk {
    type Error = DiskError;

    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        self.disk.list()
    }

    fn read(&mut self, name: &str) -> Result<Vec<u8>, DiskError> {
        let file = self.disk.read(name)?;
        let ignores_extents =
            matches!(self.bug, StoreBug::ExtentsIgnored | StoreBug::CorruptCutOff);
        if ignores_extents && name.ends_with(EXTENTS) {
            return Ok(Vec::new());
        }
        if !name.ends_with(".log") {
            return Ok(file);
        }
        Ok(match self.bug {
            StoreBug::TornTaken => completed(file),
            StoreBug::CorruptCutOff => cut(file),
            StoreBug::Nothing
            | StoreBug::SyncSkipped
            | StoreBug::NamesNotSynced
            | StoreBug::SnapshotInPlace
            | StoreBug::NotWrittenAgain
            | StoreBug::TornLeft
            | StoreBug::ExtentsIgnored => file,
        })
    }

    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        if let Some(name) = self.in_place(name) {
            if self.disk.list()?.iter().any(|each| each == name) {
                self.disk.remove(name)?;
            }
            return self.disk.write(name, offset, bytes);
        }
        // Only a recovery writes an existing file from its beginning.
        let again = || {
            self.disk
                .clone()
                .read(name)
                .is_ok_and(|there| !there.is_empty())
        };
        let skipped = self.bug == StoreBug::NotWrittenAgain && offset == 0 && again();
        if skipped || self.is_left(name) {
            return Ok(());
        }
        self.disk.write(name, offset, bytes)
    }

    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        if self.bug == StoreBug::SyncSkipped || self.is_left(name) {
            return Ok(());
        }
        let name = self.in_place(name).unwrap_or(name);
        self.disk.sync(name)
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        if self.in_place(from).is_some() || self.is_left(from) {
            return Ok(());
        }
        self.disk.rename(from, to)
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.disk.remove(name)
    }

    fn sync_names(&mut self) -> Result<(), DiskError> {
        if self.bug == StoreBug::NamesNotSynced {
            return Ok(());
        }
        self.disk.sync_names()
    }

    fn is_out_of_space(&self, error: &DiskError) -> bool {
        self.disk.is_out_of_space(error)
    }

    fn is_lost(&mut self, name: &str) -> bool {
        self.disk.is_lost(name)
    }
}

#[test]
fn a_torn_record_can_be_completed() {
    let volume = Volume {
        name: "adds",
        kind: VolumeKind::Log,
    };
    let mut file = Vec::new();
    chatroom_storage::encode_header(&volume, 0, &mut file);
    for (number, record) in [(0, &b"one"[..]), (1, &[7; 64])] {
        let mut batch = Vec::new();
        encode_record(number, record, &mut batch);
        encode_batch(number + 1, &batch, &mut file);
    }
    file.truncate(file.len() - 482);
    let whole = completed(file);
    let mut scan = Scan::new(&whole).unwrap();
    assert_eq!(scan.next().unwrap().unwrap().bytes, b"one");
    assert_eq!(scan.next().unwrap().unwrap().bytes[..22], [7; 22]);
    assert_eq!(scan.next(), Ok(None));
}
