//! Stores and transfers the state machine's [history index](StateMachine::past_index) along with
//! each snapshot. The index lets a server replay past messages to watchers.
//!
//! The index is kept outside the snapshot, because servers compare checksums of their snapshots, but
//! their indexes may differ: a server that started from a snapshot without an index has a shorter
//! one for a while.
//!
//! - On disk, the index follows the log's checksum in the [`SUM`](crate::SUM) record. That record
//!   and the snapshot are in different files, which become durable in any order, so the record is
//!   stored before the snapshot, and has an entry for the previous snapshot too. After a crash, one
//!   of the entries fits.
//! - In a transfer, `~LENGTH INDEX` precedes the snapshot, with the index's length in bytes.

use crate::state::State;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_store::replica::numbers::number;
use chatroom_store::replica::state_machine::StateMachine;

/// Separates the entries of a record.
const SEPARATOR: &str = " \n";

/// Encodes the history index that precedes a snapshot in a transfer. Returns nothing if the index
/// is empty.
pub(crate) fn prefix(index: &str) -> Vec<u8> {
    if index.is_empty() {
        return Vec::new();
    }
    format!("~{} {index}", index.len()).into_bytes()
}

/// Splits a transfer into the index, which may be empty, and the snapshot.
pub(crate) fn split(transfer: &[u8]) -> Option<(&str, &[u8])> {
    let Some(mut rest) = transfer.strip_prefix(b"~") else {
        return Some(("", transfer));
    };
    let length = usize::try_from(number(&mut rest)?).ok()?;
    let (index, snapshot) = rest.split_at_checked(length)?;
    Some((str::from_utf8(index).ok()?, snapshot))
}

/// The contents of the [`SUM`](crate::SUM) volume: an entry `SLOT FROM SUM [INDEX]` for the durable
/// snapshot, and one for each snapshot that is on its way to the disk. `SUM` is the checksum of the
/// log from position `FROM` to just before `SLOT`, where the snapshot ends.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct ChecksumRecord(String);

impl ChecksumRecord {
    /// Returns the record of one snapshot. `checksum` is from [`State::write_checksum`].
    pub(crate) fn new(checksum: String, index: &str) -> Self {
        if index.is_empty() {
            return Self(checksum);
        }
        Self(format!("{checksum} {index}"))
    }

    /// Restores the log checksum and history index of a state just loaded from its snapshot.
    /// Returns the entry of `record` that matches the snapshot, if there is one.
    pub(crate) fn recover<S: StateMachine>(record: &[u8], state: &mut State<S>) -> Option<Self> {
        let slot = format!("{} ", state.next);
        let mut entries = str::from_utf8(record).ok()?.split(SEPARATOR);
        let entry = entries.find(|entry| entry.starts_with(&slot))?;
        state.recover_checksum(entry.as_bytes());
        let index = entry.splitn(4, ' ').nth(3).unwrap_or_default();
        state.machine.restore_past_index(index);
        Some(Self(entry.into()))
    }

    pub(crate) fn append(&mut self, next: &Self) {
        self.0.extend([SEPARATOR, &next.0]);
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}
