//! The explorer's storage model: a record becomes durable at any later step, or is lost in a crash.

use super::state::{State, Stored};
use super::{Cause, EventReporter, Model, unsupported};
use crate::observer::{DiskEvent, Event, Violation, volume_name};
use chatroom_machine::{Checked, Instant, Machine, Volume, VolumeId, VolumeKind};
use std::rc::Rc;

impl<M: Model> State<M> {
    /// Reports the durable records to a machine (a server's logic without I/O) that is about to
    /// start.
    pub(super) fn recover(
        &mut self,
        host: u8,
        machine: &mut Checked<M::Server>,
        reporter: &mut EventReporter<'_, M>,
    ) -> Result<(), Violation> {
        let who = self.who(host);
        if let Some(recorder) = &mut reporter.recorder {
            recorder.volumes.insert(who.host, machine.volumes());
        }
        let disk = &mut self.nodes[usize::from(host)].disk;
        disk.resize_with(machine.volumes().len(), Stored::default);
        for (volume, stored) in (0..).map(VolumeId).zip(&*disk) {
            for (number, record) in (stored.gone..).zip(&stored.records) {
                let event = DiskEvent::Recovered {
                    volume,
                    number,
                    bytes: record,
                };
                reporter.report(&Event::Disk { who, event })?;
                machine.handle_recovered(Instant::ZERO, volume, number, record);
            }
            let next = stored.next();
            let event = DiskEvent::RecoveryDone { volume, next };
            reporter.report(&Event::Disk { who, event })?;
            machine.handle_recovery_done(Instant::ZERO, volume, next);
        }
        Ok(())
    }

    /// Returns the volumes of a server, if it is running.
    pub(super) fn volumes(&self, host: u8) -> &'static [Volume] {
        self.live(host).map_or(&[], |live| live.machine.volumes())
    }

    /// Makes the first unsaved record of a storage volume durable, and tells its server.
    pub(super) fn store(
        &mut self,
        host: u8,
        volume: u8,
        reporter: &mut EventReporter<'_, M>,
    ) -> Result<(), Violation> {
        let who = self.who(host);
        let volume = VolumeId(volume);
        let live = self.live_mut(host);
        let kind = live.machine.volumes()[volume.index()].kind;
        let Some(record) = live.machine.unsaved(volume, 0) else {
            unreachable!("nothing is unsaved in volume {volume} of server {host}");
        };
        let record: Rc<[u8]> = record.into();
        let stored = &mut self.nodes[usize::from(host)].disk[volume.index()];
        let first = stored.next();
        stored.records.push_back(record);
        if kind == VolumeKind::Snapshot && first > 0 {
            stored.discard(first - 1);
        }
        let event = DiskEvent::Stored {
            volume,
            first,
            count: 1,
        };
        reporter.report(&Event::Disk { who, event })?;
        let live = self.live_mut(host);
        // An error is a breach, which `settle` reports.
        let _ = live.machine.handle_stored(live.now, volume, 1);
        self.settle(host, Cause::Other, reporter)
    }

    /// Discards records that a server no longer needs.
    pub(super) fn discard(
        &mut self,
        host: u8,
        volume: VolumeId,
        through: u64,
    ) -> Result<(), Violation> {
        let stored = self.nodes[usize::from(host)].disk.get_mut(volume.index());
        match stored {
            Some(stored) if through < stored.next() => {
                stored.discard(through);
                Ok(())
            }
            Some(_) | None => {
                let volume = volume_name(self.volumes(host), volume);
                let text = format!(
                    "server {host} discards record {through} of volume {volume}, which is not stored"
                );
                unsupported(text)
            }
        }
    }
}
