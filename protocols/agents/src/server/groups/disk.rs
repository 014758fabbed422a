//! The identity of this server's disk, to which peers tie the votes of its replicas. It is stored
//! in a record of its own in the journal.

use crate::codec::{Read, Write};
use crate::table::Group;
use alloc::vec::Vec;

#[derive(Debug, Default)]
pub(crate) struct OwnDisk {
    /// 0 if the server stores nothing.
    pub(crate) id: u64,
    /// The journal position of the first record with the id, until that is durable.
    pub(crate) storing: Option<u64>,
    /// Whether this server has had the latest table at some time since its disk was empty. It runs
    /// no agents before that, because an old table could make it bootstrap a group that has since
    /// moved.
    pub(crate) is_confirmed: bool,
    pub(crate) history: DiskHistory,
}

impl OwnDisk {
    /// Returns the id, or 0 until that is durable.
    pub(crate) const fn durable_id(&self) -> u64 {
        if self.storing.is_none() { self.id } else { 0 }
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.number(self.id);
        out.push(self.is_confirmed.into());
        self.history.write(out);
    }

    /// The records of earlier releases end early.
    pub(crate) fn read(mut from: &[u8]) -> Self {
        Self {
            id: from.number().unwrap_or_default(),
            storing: None,
            is_confirmed: from.flag().unwrap_or_default(),
            history: DiskHistory::read(&mut from).unwrap_or_default(),
        }
    }
}

/// How this server's disk relates to its earlier ones. Stored with the identity of the disk.
#[derive(Debug, Default)]
pub(crate) struct DiskHistory {
    /// Whether the disk is registered with the metadata agent.
    pub(crate) is_registered: bool,
    /// Whether the server may have run agents on another disk.
    pub(crate) is_replacement: bool,
    /// The version of the table with which the server began to run agents on this disk.
    pub(crate) first_version: u64,
}

impl DiskHistory {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend([self.is_registered, self.is_replacement].map(u8::from));
        out.number(self.first_version);
    }

    fn read(from: &mut &[u8]) -> Option<Self> {
        Some(Self {
            is_registered: from.flag()?,
            is_replacement: from.flag()?,
            first_version: from.number()?,
        })
    }

    /// Returns whether an earlier disk of `server` may have had a state of the group.
    pub(crate) fn may_have_lost(&self, group: &Group, server: u32) -> bool {
        self.is_replacement && !group.is_spare && group.since(server) <= Some(self.first_version)
    }
}
