//! The agent that decides the versions of the table: it takes each one that follows its own.

use crate::agent::{Agent, Turn};
use crate::codec::{CHUNK_SIZE, Read, Write};
use crate::keys::hash;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

/// The first word of the answer to a server that has registered another disk before.
pub(crate) const REPLACEMENT: &str = "replacement";
/// The length of a draft that never becomes a table.
const ENDLESS: u64 = u64::MAX;
/// The size in bytes of a disk's identity.
const DISK_SIZE: usize = size_of::<u64>();

/// Answers `applied VERSION` to the last [piece](put) of a table that it takes, and `table VERSION` or
/// `replacement VERSION` to a [disk](register_disk).
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Register {
    /// Begins with its version.
    pub(crate) table: Vec<u8>,
    /// What has arrived of each server's last proposal, and under the complement of its id its disks.
    drafts: BTreeMap<u32, Vec<u8>>,
}

/// Returns the messages with which a server proposes a table.
pub(crate) fn put(server: u32, table: &[u8]) -> Vec<Vec<u8>> {
    let checksum = hash(table);
    let message = |(index, chunk): (usize, &[u8])| {
        let mut out = Vec::new();
        let (at, length) = ((index * CHUNK_SIZE) as u64, table.len() as u64);
        for number in [server.into(), at, length, checksum] {
            out.number(number);
        }
        out.bytes(chunk);
        out
    };
    table.chunks(CHUNK_SIZE).enumerate().map(message).collect()
}

/// Returns the message with which a server registers its disk.
///
/// It has the form of a draft's second piece, so that the replicas of every release store the same: the first
/// disk that the server ever registered, then its latest.
pub(crate) fn register_disk(server: u32, disk: u64) -> Vec<u8> {
    let mut out = Vec::new();
    for number in [(!server).into(), DISK_SIZE as u64, ENDLESS, 0] {
        out.number(number);
    }
    out.bytes(&disk.to_le_bytes());
    out
}

fn version(mut table: &[u8]) -> u64 {
    table.number().unwrap_or_default()
}

impl Register {
    /// Returns whether a message has registered another disk than its server's first.
    fn is_replacement(&self, mut message: &[u8]) -> Option<bool> {
        let from = &mut message;
        let (key, _, length) = (from.small()?, from.number()?, from.number()?);
        let (first, latest) = self.drafts.get(&key)?.split_at_checked(DISK_SIZE)?;
        Some(length == ENDLESS && !latest.is_empty() && first != latest)
    }

    /// Handles a piece. Returns whether the table was taken, if it is the last one.
    fn add(&mut self, mut message: &[u8]) -> Option<bool> {
        let from = &mut message;
        let (server, at, length) = (from.small()?, from.number()?, from.number()?);
        let (checksum, chunk) = (from.number()?, from.bytes()?);
        let draft = self.drafts.entry(server).or_default();
        draft.truncate(at.try_into().ok()?);
        draft.extend_from_slice(chunk);
        if at + (chunk.len() as u64) < length {
            return None;
        }
        // A server gives up messages that wait for too long, so pieces may be missing.
        let draft = self.drafts.remove(&server)?;
        let follows = hash(&draft) == checksum && version(&draft) == version(&self.table) + 1;
        if follows {
            self.table = draft;
        }
        Some(follows)
    }
}

impl Agent for Register {
    const MESSAGES: &'static [&'static str] = &[];

    fn handle(&mut self, turn: &mut Turn<'_>, message: &[u8]) {
        match self.add(message) {
            Some(true) => turn.reply(format!("applied {}", version(&self.table))),
            Some(false) => turn.reply("outdated"),
            None if self.is_replacement(message) == Some(true) => {
                turn.reply(format!("{REPLACEMENT} {}", version(&self.table)));
            }
            None => turn.reply(format!("table {}", version(&self.table))),
        }
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        out.bytes(&self.table);
        for (server, draft) in &self.drafts {
            out.number((*server).into());
            out.bytes(draft);
        }
    }

    fn restore(mut snapshot: &[u8]) -> Option<Self> {
        let from = &mut snapshot;
        let (table, mut drafts) = (from.bytes()?.into(), BTreeMap::new());
        while !from.is_empty() {
            drafts.insert(from.small()?, from.bytes()?.into());
        }
        Some(Self { table, drafts })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn every_disk_but_the_first_of_a_server_is_a_replacement() {
        let mut register = Register::default();
        let disks = [(0, 7), (0, 7), (1, 8), (0, 9), (0, 9), (0, 10), (1, 8)];
        let answers = disks.map(|(server, disk)| {
            let message = register_disk(server, disk);
            assert_eq!(register.add(&message), None);
            register.is_replacement(&message).unwrap()
        });
        assert_eq!(answers, [false, false, false, true, true, true, false]);
    }

    #[test]
    fn only_a_whole_table_that_follows_is_taken() {
        let mut register = Register::default();
        let mut propose = |version, missing| {
            let chunks = put(0, &vec![version; 3 * CHUNK_SIZE])
                .into_iter()
                .enumerate();
            let chunks = chunks.filter(|(index, _)| *index != missing);
            let taken: Vec<_> = chunks
                .filter_map(|(_, chunk)| register.add(&chunk))
                .collect();
            taken
        };
        assert_eq!(propose(2, 9), [false]);
        assert_eq!(propose(1, 1), [false]);
        assert_eq!(propose(1, 2), [false; 0]);
        assert_eq!(propose(1, 9), [true]);
        assert_eq!(propose(1, 9), [false]);
    }
}
