//! The version of the agents' records and messages, and of the rules by which a log is applied.
//!
//! Stored logs are replayed, so a change to what an entry does must not alter the meaning of older
//! entries. A format therefore takes effect in two steps. First the servers agree that all of them
//! support it (`server/upgrade.rs`), and may then send and store what it adds. Then each group's
//! leader proposes an [`Entry::Format`](crate::message::Entry::Format), and the new rules apply to
//! the entries after that one.
//!
//! A server's other output changes only with the format too, so that the recording of an earlier
//! release replays to the same bytes.
//!
//! A *group* is the replicas that share one log.

use crate::codec::Read;
use alloc::vec::Vec;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Format {
    /// Records that carry no version.
    #[default]
    V0,
    V1,
    V2,
    V3,
    V4,
    /// Adds only the import of entities, and reports of disk space.
    V5,
}

impl Format {
    pub(crate) const LATEST: Self = Self::V5;

    /// Returns the first version of Chatroom that reads this format.
    pub(crate) const fn release(self) -> &'static str {
        match self {
            Self::V0 | Self::V1 | Self::V2 => "0.1.0",
            Self::V3 => "0.1.1",
            Self::V4 => "0.1.2",
            Self::V5 => "0.1.3",
        }
    }

    pub(crate) fn write(self, out: &mut Vec<u8>) {
        out.push(self as u8);
    }

    /// Returns `None` for the format of a later release.
    pub(crate) fn read(from: &mut &[u8]) -> Option<Self> {
        Self::numbered(from.byte()?.into())
    }

    /// Returns the format that a version of messages stands for, unless it is a later release's.
    pub(crate) fn numbered(version: u32) -> Option<Self> {
        [Self::V0, Self::V1, Self::V2, Self::V3, Self::V4, Self::V5]
            .get(version as usize)
            .copied()
    }
}
