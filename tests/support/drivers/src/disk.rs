//! A disk in memory, from which a server can recover.

use chatroom_machine::{Instant, Machine, VolumeId, VolumeKind};
use std::collections::BTreeMap;

/// The durable records of each volume.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    volumes: BTreeMap<VolumeId, Volume>,
    /// How often records were made durable.
    pub syncs: u32,
}

#[derive(Clone, Debug, Default)]
struct Volume {
    records: BTreeMap<u64, Vec<u8>>,
    next: u64,
}

impl Disk {
    /// Returns a disk with these records in one volume.
    #[must_use]
    pub fn of(id: VolumeId, records: &[&str]) -> Self {
        let mut disk = Self::default();
        for record in records {
            disk.store(id, VolumeKind::Log, record.as_bytes());
        }
        disk
    }

    /// Returns how many records a volume holds.
    #[must_use]
    pub fn count(&self, id: VolumeId) -> usize {
        let volume = self.volumes.get(&id);
        volume.map_or(0, |volume| volume.records.len())
    }

    /// Passes all records to a machine that has yet to start.
    pub fn recover(&self, machine: &mut impl Machine, now: Instant) {
        for id in (0..machine.volumes().len() as u8).map(VolumeId) {
            let volume = self.volumes.get(&id).cloned().unwrap_or_default();
            for (number, record) in &volume.records {
                machine.handle_recovered(now, id, *number, record);
            }
            machine.handle_recovery_done(now, id, volume.next);
        }
    }

    pub(crate) fn store(&mut self, id: VolumeId, kind: VolumeKind, record: &[u8]) {
        let volume = self.volumes.entry(id).or_default();
        if kind == VolumeKind::Snapshot {
            volume.records.clear();
        }
        volume.records.insert(volume.next, record.into());
        volume.next += 1;
    }

    pub(crate) fn discard(&mut self, id: VolumeId, through: u64) {
        let volume = self.volumes.entry(id).or_default();
        volume.records.retain(|number, _| *number > through);
    }
}
