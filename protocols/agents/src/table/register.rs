//! The metadata agent: a compare-and-set register for the table. It accepts a proposed table only
//! if that has the next version number.
//!
//! Servers also register the ids of their disks here, so that a server can learn that its disk
//! replaces an earlier one.

use crate::agent::{Agent, Turn};
use crate::codec::{CHUNK_SIZE, Read, Write};
use crate::keys::hash;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

/// The first word of the answer to a server whose disk differs from the first that it registered.
pub(crate) const REPLACEMENT: &str = "replacement";
/// The read that the metadata agent answers with `table VERSION`.
pub(crate) const VERSION_QUERY: &[u8] = b"";
/// The total length that marks a message as a disk registration. No upload reaches it, so the data
/// is never taken for a table.
const ENDLESS: u64 = u64::MAX;
/// The size in bytes of a disk's identity.
const DISK_SIZE: usize = size_of::<u64>();

/// The state of the metadata agent. It replies `applied VERSION` or `outdated` to the last
/// [chunk](put) of a proposed table, and `table VERSION` or `replacement VERSION` to a [disk
/// registration](register_disk). `VERSION` is the version number of its current table.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Register {
    /// The encoded current table, which starts with its version number.
    pub(crate) table: Vec<u8>,
    /// Each server's partly uploaded table, by server id. The bitwise complement of a server's id
    /// is the key for that server's disk ids.
    drafts: BTreeMap<u32, Vec<u8>>,
}

/// Returns the messages with which a server proposes a table.
pub(crate) fn put(server: u32, table: &[u8]) -> Vec<Vec<u8>> {
    let checksum = hash(table);
    let message = |(index, chunk): (usize, &[u8])| {
        let mut out = Vec::new();
        let at = (index * CHUNK_SIZE) as u64;
        let length = table.len() as u64;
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
/// The message is encoded as the second chunk of a table upload, so that releases without disk
/// registration store the same bytes: the server's first disk id, then its latest.
pub(crate) fn register_disk(server: u32, disk: u64) -> Vec<u8> {
    let mut out = Vec::new();
    for number in [(!server).into(), DISK_SIZE as u64, ENDLESS, 0] {
        out.number(number);
    }
    out.bytes(&disk.to_le_bytes());
    out
}

/// Returns the version number in an answer to a registration or to [`VERSION_QUERY`].
pub(crate) fn reported_version(answer: &[u8]) -> Option<u64> {
    str::from_utf8(answer)
        .ok()?
        .rsplit(' ')
        .next()?
        .parse()
        .ok()
}

fn version(mut table: &[u8]) -> u64 {
    table.number().unwrap_or_default()
}

impl Register {
    /// Returns the disk id that each server has registered last.
    pub(crate) fn disks(&self) -> BTreeMap<u32, u64> {
        let registrations = self.drafts.range(!chatroom_core::MAX_SERVERS..);
        registrations
            .filter_map(|(key, ids)| Some((!key, u64::from_le_bytes(*ids.last_chunk()?))))
            .collect()
    }

    /// Returns whether `message` has registered a disk that differs from its server's first one.
    fn is_replacement(&self, mut message: &[u8]) -> Option<bool> {
        let from = &mut message;
        let key = from.small()?;
        from.number()?;
        let length = from.number()?;
        let (first, latest) = self.drafts.get(&key)?.split_at_checked(DISK_SIZE)?;
        Some(length == ENDLESS && !latest.is_empty() && first != latest)
    }

    /// Adds a chunk of a proposed table. After the last chunk, returns whether the table was
    /// accepted.
    fn add(&mut self, mut message: &[u8]) -> Option<bool> {
        let from = &mut message;
        let server = from.small()?;
        let at = from.number()?;
        let length = from.number()?;
        let checksum = from.number()?;
        let chunk = from.bytes()?;
        let draft = self.drafts.entry(server).or_default();
        draft.truncate(at.try_into().ok()?);
        draft.extend_from_slice(chunk);
        if at + (chunk.len() as u64) < length {
            return None;
        }
        // Chunks may be missing, because a server abandons requests that time out.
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

    fn changes(message: &[u8]) -> bool {
        message != VERSION_QUERY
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
        let table = from.bytes()?.into();
        let mut drafts = BTreeMap::new();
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
        assert_eq!(register.disks(), [(0, 10), (1, 8)].into());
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
