//! Describes the records that a crash may lose. No event shows them, since most still wait for their write.

use super::{Recorder, shown};
use crate::engine::panics;
use crate::names::Host;
use crate::observer::DiskEvent;
use crate::wire::{abridged, is_binary};
use chatroom_machine::{Machine, VolumeId};

/// How many records of a volume are shown.
const SHOWN_RECORDS: usize = 8;

/// See [`World::describe_record`](crate::engine::World::describe_record).
pub(crate) type DescribeRecord<'a> = &'a dyn Fn(VolumeId, &[u8]) -> Option<String>;

impl Recorder {
    pub(super) fn note_durable(&mut self, host: Host, event: DiskEvent<'_>) {
        match event {
            DiskEvent::RecoveryDone { volume, next } => {
                self.first_unsynced.insert((host, volume), next);
            }
            DiskEvent::Stored {
                volume,
                first,
                count,
            } => {
                self.first_unsynced
                    .insert((host, volume), first + count as u64);
            }
            _ => {}
        }
    }

    /// Returns a text for each volume that has unsaved records.
    pub(super) fn describe_unsynced(
        &self,
        host: Host,
        machine: &impl Machine,
        describe: DescribeRecord<'_>,
    ) -> Vec<String> {
        let volumes = (0..=u8::MAX).map(VolumeId).zip(machine.volumes());
        let texts = volumes.filter_map(|(id, volume)| {
            let first = self.first_unsynced.get(&(host, id))?;
            let records = (0..SHOWN_RECORDS).map_while(|skip| machine.unsaved(id, skip));
            let own = |record| panics::catch(|| describe(id, record)).ok().flatten();
            let describe =
                |record| own(record).map_or_else(|| as_text(record), |text| abridged(&text));
            let records: Vec<_> = records.map(describe).collect();
            let text = format!(
                "volume {} from record {first}: {}",
                volume.name,
                records.join(" | ")
            );
            (!records.is_empty()).then_some(text)
        });
        texts.collect()
    }
}

fn as_text(record: &[u8]) -> String {
    if is_binary(record) || str::from_utf8(record).is_err() {
        format!("{} bytes", record.len())
    } else {
        shown(record)
    }
}
