//! Hands the machine's unsaved records to the runtime in batches, and tells the machine when they
//! are durable.

use super::connections::ignore_stale;
use super::{Change, Driver, Observer};
use crate::error::Error;
use crate::storage::Files;
use crate::{Stop, System};
use chatroom_machine::Machine;
use chatroom_storage::{Batch, Recovered};

impl<M: Machine, O: Observer<M>, S: System> Driver<M, O, S> {
    /// Passes the contents of the machine's storage volumes to the machine.
    pub(super) fn recover(&mut self, stop: Option<&Stop>) -> Result<(), Error> {
        let Some(disk) = self.disk.take() else {
            return Ok(());
        };
        let now = self.system.now();
        let machine = &mut self.machine;
        let batcher = &mut self.batcher;
        let volumes = machine.volumes();
        let files = Files::open(
            disk,
            self.state.clone(),
            volumes,
            &mut |found| match found {
                Recovered::Record {
                    volume,
                    number,
                    bytes,
                } => machine.handle_recovered(now, volume, number, bytes),
                Recovered::End { volume, next } => {
                    batcher.set_next(volume, next);
                    machine.handle_recovery_done(now, volume, next);
                }
            },
            &mut || {
                if !std::mem::replace(&mut self.is_disk_full, true) {
                    self.observer.handle_disk_full(true);
                }
                stop.is_some_and(|stop| !stop.pause())
            },
        )?;
        self.free_space.clone_from(&files.free_space);
        self.files = Some(files);
        Ok(())
    }

    pub(super) fn report_free_space(&mut self) {
        if let Some(free) = &self.free_space {
            self.batcher
                .report_free_space(&mut self.machine, self.now, free.bytes());
        }
    }

    /// Returns the machine's files, once, after [`start`](Driver::start); `None` if it has no
    /// volumes.
    pub fn take_files(&mut self) -> Option<Files<S::Disk>> {
        self.files.take()
    }

    /// Returns a batch to make durable with [`Files::commit`] and then pass to
    /// [`stored`](Driver::stored). `None` if there is nothing to store, or if a batch is in
    /// progress. There is one after [`Change::Store`].
    pub fn take_batch(&mut self) -> Option<Batch> {
        self.store_reported = false;
        if self.outcome.is_some() {
            return None;
        }
        self.batcher.take(&self.machine)
    }

    /// Tells the machine that a batch is durable. The next one may be available immediately. A batch
    /// that has found no space is kept instead, and offered again later.
    pub fn stored(&mut self, batch: Batch) {
        self.read_clock();
        if self.is_disk_full != batch.is_stalled() {
            self.is_disk_full = batch.is_stalled();
            self.observer.handle_disk_full(self.is_disk_full);
        }
        let stored = self.batcher.finish(batch);
        if self.outcome.is_some() {
            return;
        }
        self.report_free_space();
        for (volume, count) in stored {
            ignore_stale(self.machine.handle_stored(self.now, volume, count));
            self.batcher.recheck(&self.machine, volume);
        }
        self.drain();
    }

    /// Reports [`Change::Store`] if there is a batch that the runtime was not told about.
    pub(super) fn report_store(&mut self) {
        self.batcher.plan_upkeep(&mut self.machine, self.now);
        if !self.store_reported && self.batcher.is_ready() {
            self.store_reported = true;
            self.changes.push(Change::Store);
        }
    }
}
