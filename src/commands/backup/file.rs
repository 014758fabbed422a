//! The file of a backup: a line with its version and the checksum of the rest, which is a snapshot
//! of the store as text.

use super::draft;
use chatroom_cli::failure::Failure;
use chatroom_machine::RECORD_MAX;
use chatroom_paxos::{KeyValue, StateMachine};
use std::fs::File;
use std::io::Read;
use std::path::Path;

const MAGIC: &str = "chatroom-backup ";
const VERSION: &str = "1";

fn checksum(snapshot: &str) -> String {
    let crc32 = crc::Crc::<u32>::new(&crc::CRC_32_ISCSI).checksum(snapshot.as_bytes());
    format!("{crc32:08x}")
}

pub(super) fn write(path: &Path, store: &KeyValue) -> Result<(), Failure> {
    let mut snapshot = String::new();
    store.snapshot(&mut snapshot);
    let text = format!("{MAGIC}{VERSION} {}\n{snapshot}", checksum(&snapshot));
    draft::replace(path, &text).map_err(|error| {
        let hint = "name a file in a folder that has room, and that you may write to";
        Failure::denied(format!("cannot write {}: {error}", path.display()), hint)
    })
}

/// Parses a backup, or says what the bytes are instead.
fn parse(bytes: &[u8]) -> Result<KeyValue, &'static str> {
    const DAMAGED: &str = "is damaged or cut short: its checksum is wrong";
    let rest = bytes.strip_prefix(MAGIC.as_bytes());
    let rest = str::from_utf8(rest.ok_or("is not a backup")?).map_err(|_| DAMAGED)?;
    let (version, rest) = rest.split_once(' ').ok_or(DAMAGED)?;
    if version != VERSION {
        return Err("is a backup of a later release");
    }
    let (crc32, snapshot) = rest.split_once('\n').ok_or(DAMAGED)?;
    let is_whole = crc32 == checksum(snapshot);
    let store = is_whole.then(|| KeyValue::restore(snapshot));
    store.flatten().ok_or(DAMAGED)
}

pub(super) fn read(path: &Path) -> Result<KeyValue, Failure> {
    let (mut bytes, shown) = (Vec::new(), path.display());
    let hint = "name a file as `chatroom backup` wrote it";
    // No store has a larger snapshot.
    let read =
        File::open(path).and_then(|file| file.take(RECORD_MAX as u64).read_to_end(&mut bytes));
    read.map_err(|error| Failure::denied(format!("cannot read {shown}: {error}"), hint))?;
    parse(&bytes).map_err(|why| Failure::denied(format!("{shown} {why}"), hint))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_damage_is_noticed() {
        let whole = format!("chatroom-backup 1 {}\n1 a 1 ", checksum("1 a 1 ")).into_bytes();
        assert_eq!(parse(&whole).map(|store| store.size().0), Ok(1));
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[at] ^= 1;
            assert!(parse(&flipped).is_err() && parse(&whole[..at]).is_err());
        }
        let later = parse(b"chatroom-backup 2 ").map(drop);
        assert_eq!(later, Err("is a backup of a later release"));
    }
}
