//! Volumes: the logs and snapshots that a machine keeps across restarts.

use alloc::vec::Vec;
use core::fmt;

/// A named log or snapshot in which a machine persists records, declared by [`Machine::volumes`].
///
/// [`Machine::volumes`]: crate::Machine::volumes
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Volume {
    /// The name, unique within the machine, from which a driver derives file names: 1 to 32 bytes,
    /// each a lower-case ASCII letter, a digit or `-`.
    pub name: &'static str,
    /// What happens to older records.
    pub kind: VolumeKind,
}

/// What happens to a volume's older records when newer ones are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum VolumeKind {
    /// An append-only log: records stay until [`Action::Discard`](crate::Action::Discard).
    Log,
    /// Each record atomically replaces the one before: after a crash either the old or the new one
    /// is intact. Only the newest is ever recovered, and a driver may skip records that were
    /// replaced before it wrote them.
    Snapshot,
}

/// A volume of a machine: an index into [`Machine::volumes`](crate::Machine::volumes).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VolumeId(pub u8);

impl VolumeId {
    /// Returns the index into the list of volumes.
    #[must_use]
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

impl fmt::Display for VolumeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A list of log records, each identified by its volume and number: see
/// [`Machine::take_abandoned`](crate::Machine::take_abandoned).
pub type Abandoned = Vec<(VolumeId, u64)>;

/// The maximum size of a record in bytes. A driver may treat a longer one like a failed write.
pub const RECORD_MAX: usize = 256 << 20;

/// A special log record that forces discarded records to be removed from the disk, where they could
/// otherwise remain indefinitely. It is stored and recovered like any other record.
///
/// The machine stores one barrier, discards all records before it, and stores a second barrier.
/// Once the second barrier is reported as stored, no file holds the discarded records.
pub const LOG_BARRIER: &[u8] = b"\xffchatroom log barrier";
