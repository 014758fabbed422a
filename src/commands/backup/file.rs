//! The file of a backup. Its first line is `chatroom-backup VERSION WORD`.
//!
//! - Versions 1 and 2 hold a key-value store: `WORD` is the checksum of the rest, a snapshot. In
//!   version 2 the snapshot is binary.
//! - Version 3 holds agents (named, replicated state machines), as a sequence of blocks: one with
//!   the manifest that lists the agents, one for each *part* (chunk) of their state, and an empty
//!   one that marks the end. `WORD` is `agents`. A block begins with its length and the CRC-32C of
//!   the contents of all blocks up to and including this one, as two little-endian `u32`.

use super::draft::Draft;
use crate::commands::disk_usage::DiskUsage;
use chatroom_agents::backup::Manifest;
use chatroom_host::failure::Failure;
use chatroom_machine::RECORD_MAX;
use chatroom_paxos::{KeyValue, StateMachine};
use crc32c::{crc32c, crc32c_append};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

const MAGIC: &str = "chatroom-backup ";
const AGENTS: &[u8] = b"chatroom-backup 3 agents\n";
const DAMAGED: &str = "is damaged or cut short: its checksum is wrong";
const HINT: &str = "use an unmodified file written by `chatroom backup`";
/// A backup is synced after this many bytes. One sync of gigabytes would stall a server that
/// shares the disk.
const SYNC_INTERVAL: usize = 16 << 20;

pub(super) enum Contents {
    Store(Box<KeyValue>),
    Agents(Manifest, Reader),
}

impl Contents {
    pub(super) fn has_data(&self) -> bool {
        match self {
            Self::Store(store) => store.size().0 > 0,
            Self::Agents(manifest, _) => manifest.agents.iter().any(|agent| agent.has_data),
        }
    }
}

fn checksum(snapshot: &[u8]) -> String {
    format!("{:08x}", crc32c(snapshot))
}

pub(super) fn unwritable(path: &Path, error: &io::Error) -> Failure {
    let hint = "name a file in a folder that has room, and that you may write to";
    Failure::denied(format!("cannot write {}: {error}", path.display()), hint)
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    if error.kind() == io::ErrorKind::UnexpectedEof {
        return invalid(path, DAMAGED);
    }
    Failure::denied(format!("cannot read {}: {error}", path.display()), HINT)
}

pub(super) fn invalid(path: &Path, why: &str) -> Failure {
    Failure::denied(format!("{} {why}", path.display()), HINT)
}

pub(super) fn write(path: &Path, store: &KeyValue) -> Result<(), Failure> {
    let mut snapshot = Vec::new();
    let mut cursor = Vec::new();
    while !store.write_snapshot(&mut cursor, usize::MAX, &mut snapshot) {}
    let written = Draft::of(path).and_then(|mut draft| {
        writeln!(draft.file, "{MAGIC}2 {}", checksum(&snapshot))?;
        DiskUsage::default().write(&draft.file, &snapshot)?;
        draft.commit()
    });
    written.map_err(|error| unwritable(path, &error))
}

/// Parses the backup of a store, or says what the bytes are instead.
fn parse(bytes: &[u8]) -> Result<KeyValue, &'static str> {
    let rest = bytes
        .strip_prefix(MAGIC.as_bytes())
        .ok_or("is not a backup")?;
    let mut words = rest.splitn(3, |byte| b" \n".contains(byte));
    match (words.next(), words.next(), words.next()) {
        (Some(b"1" | b"2"), Some(sum), Some(snapshot)) if sum == checksum(snapshot).as_bytes() => {
            KeyValue::restore(snapshot).ok_or(DAMAGED)
        }
        (Some(b"1" | b"2" | b"3"), ..) | (_, None, _) => Err(DAMAGED),
        _ => Err("is a backup of a later release"),
    }
}

pub(super) fn read(path: &Path) -> Result<Contents, Failure> {
    let file = File::open(path).map_err(|error| unreadable(path, &error))?;
    read_from(file, path)
}

/// Reads an open file, which errors call `path`.
pub(super) fn read_from(file: File, path: &Path) -> Result<Contents, Failure> {
    let failed = |error| unreadable(path, &error);
    let mut bytes = Vec::new();
    (&file)
        .take(AGENTS.len() as u64)
        .read_to_end(&mut bytes)
        .map_err(failed)?;
    if bytes == AGENTS {
        let mut reader = Reader {
            file,
            path: path.into(),
            checksum: 0,
        };
        let manifest = reader
            .next_block()?
            .and_then(|block| Manifest::read(&block));
        return Ok(Contents::Agents(
            manifest.ok_or_else(|| invalid(path, DAMAGED))?,
            reader,
        ));
    }
    // No store has a larger snapshot.
    file.take(RECORD_MAX as u64)
        .read_to_end(&mut bytes)
        .map_err(failed)?;
    Ok(Contents::Store(
        parse(&bytes).map_err(|why| invalid(path, why))?.into(),
    ))
}

/// Writes the backup of a grid of agents.
pub(super) struct Writer<'a> {
    file: &'a File,
    usage: DiskUsage,
    checksum: u32,
    unsynced: usize,
}

impl<'a> Writer<'a> {
    pub(super) fn new(file: &'a File, manifest: &Manifest) -> io::Result<Self> {
        let mut writer = Self {
            file,
            usage: DiskUsage::default(),
            checksum: 0,
            unsynced: 0,
        };
        writer.file.write_all(AGENTS)?;
        writer.add(&manifest.to_bytes())?;
        Ok(writer)
    }

    pub(super) fn add(&mut self, block: &[u8]) -> io::Result<()> {
        self.checksum = crc32c_append(self.checksum, block);
        let header = [block.len() as u32, self.checksum].map(u32::to_le_bytes);
        self.file.write_all(header.as_flattened())?;
        self.usage.write(self.file, block)?;
        self.unsynced += block.len();
        if self.unsynced >= SYNC_INTERVAL {
            self.unsynced = 0;
            self.file.sync_data()?;
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<()> {
        self.add(&[])
    }
}

/// Reads the parts of a backup of agents.
pub(super) struct Reader {
    file: File,
    path: PathBuf,
    checksum: u32,
}

impl Reader {
    /// Returns the size of the file in bytes, or 0 if it is unknown.
    pub(super) fn size(&self) -> u64 {
        self.file.metadata().map_or(0, |file| file.len())
    }

    pub(super) fn next_block(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        let failed = |error| unreadable(&self.path, &error);
        let mut header = [[0; 4]; 2];
        self.file
            .read_exact(header.as_flattened_mut())
            .map_err(failed)?;
        let [length, expected] = header.map(u32::from_le_bytes);
        let mut block = vec![0; RECORD_MAX.min(length as usize)];
        self.file.read_exact(&mut block).map_err(failed)?;
        self.checksum = crc32c_append(self.checksum, &block);
        if self.checksum != expected {
            return Err(invalid(&self.path, DAMAGED));
        }
        Ok((length > 0).then_some(block))
    }

    /// Goes back to the first part.
    pub(super) fn rewind(&mut self) -> Result<(), Failure> {
        let start = SeekFrom::Start(AGENTS.len() as u64);
        self.file
            .seek(start)
            .map_err(|error| unreadable(&self.path, &error))?;
        self.checksum = 0;
        self.next_block().map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_damage_is_noticed() {
        let whole = format!("chatroom-backup 1 {}\n1 a 1 ", checksum(b"1 a 1 ")).into_bytes();
        assert_eq!(parse(&whole).map(|store| store.size().0), Ok(1));
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[at] ^= 1;
            assert!(parse(&flipped).is_err() && parse(&whole[..at]).is_err());
        }
        let later = parse(b"chatroom-backup 4 ").map(drop);
        assert_eq!(later, Err("is a backup of a later release"));
    }
}
