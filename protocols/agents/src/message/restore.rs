//! The log entries that load a backup into a group. `state/restoration.rs` applies them.

use crate::codec::{Read, Write};
use alloc::vec::Vec;
use chatroom_store::KeyValue;

/// The error for requests to a group that is being restored.
pub(crate) const RESTORING: &str = KeyValue::RESTORING;

/// How a backup is loaded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mode {
    /// The agent is restored by itself, and keeps its message streams instead of those in the
    /// backup.
    pub(crate) is_isolated: bool,
    /// Despite that, it gets the backup's streams between its own buckets.
    pub(crate) loads_own_streams: bool,
    /// The agent's data is discarded, and is no reason to refuse.
    pub(crate) overwrites: bool,
    /// The events of entities get new numbers.
    pub(crate) renumbers_events: bool,
}

impl Mode {
    fn to_byte(self) -> u8 {
        u8::from(self.is_isolated)
            | u8::from(self.loads_own_streams) << 1
            | u8::from(self.overwrites) << 2
            | u8::from(self.renumbers_events) << 3
    }

    const fn from_byte(byte: u8) -> Self {
        Self {
            is_isolated: byte & 1 != 0,
            loads_own_streams: byte & 1 << 1 != 0,
            overwrites: byte & 1 << 2 != 0,
            renumbers_events: byte & 1 << 3 != 0,
        }
    }
}

/// A log entry of a restore. It has no effect if it is repeated or out of order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Step<'a> {
    /// The id of the backup.
    pub(crate) backup: u64,
    /// The number from which lock tokens, lease ids and revisions count after the restore. It also
    /// identifies the attempt.
    pub(crate) first_id: u64,
    pub(crate) mode: Mode,
    /// Counts the steps of this attempt in this group.
    pub(crate) number: u64,
    pub(crate) action: Action<'a>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action<'a> {
    Begin,
    /// Loads these [records](crate::backup_format::Record).
    Load(&'a [u8]),
    Finish,
    /// Finishes, and leaves the group vacant.
    FinishVacant,
}

impl<'a> Step<'a> {
    pub(crate) fn write(self, out: &mut Vec<u8>) {
        for number in [self.backup, self.first_id, self.number] {
            out.number(number);
        }
        out.push(self.mode.to_byte());
        match self.action {
            Action::Begin => out.push(0),
            Action::Load(records) => {
                out.push(1);
                out.bytes(records);
            }
            Action::Finish => out.push(2),
            Action::FinishVacant => out.push(3),
        }
    }

    pub(crate) fn read(from: &mut &'a [u8]) -> Option<Self> {
        Some(Self {
            backup: from.number()?,
            first_id: from.number()?,
            number: from.number()?,
            mode: Mode::from_byte(from.byte()?),
            action: match from.byte()? {
                0 => Action::Begin,
                1 => Action::Load(from.bytes()?),
                2 => Action::Finish,
                3 => Action::FinishVacant,
                _ => return None,
            },
        })
    }
}
