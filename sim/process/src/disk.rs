//! Adapts a simulated disk to the driver.

use chatroom_driver::DiskError;
use chatroom_sim::disk::{self, SimDisk};
use chatroom_storage::Disk;
use std::io;

/// A host's disk that returns the driver's type of errors.
#[derive(Debug)]
pub(crate) struct DriverDisk(pub(crate) SimDisk);

fn failed(doing: &'static str, name: &str) -> impl FnOnce(disk::DiskError) -> DiskError {
    move |error| {
        let kind = if error == disk::DiskError::Full {
            io::ErrorKind::StorageFull
        } else {
            io::ErrorKind::Other
        };
        DiskError::new(doing, name.into(), io::Error::new(kind, error))
    }
}

impl Disk for DriverDisk {
    type Error = DiskError;

    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        self.0.list().map_err(failed("read the directory", ""))
    }

    fn read(&mut self, name: &str) -> Result<Vec<u8>, DiskError> {
        self.0.read(name).map_err(failed("read", name))
    }

    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let written = self.0.write(name, offset, bytes);
        written.map_err(failed("write to", name))
    }

    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        self.0.sync(name).map_err(failed("sync", name))
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.0.rename(from, to).map_err(failed("rename", from))
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.0.remove(name).map_err(failed("remove", name))
    }

    fn sync_names(&mut self) -> Result<(), DiskError> {
        self.0
            .sync_names()
            .map_err(failed("sync the directory", ""))
    }

    fn is_out_of_space(&self, error: &DiskError) -> bool {
        error.is_out_of_space()
    }

    fn free_space(&mut self) -> Option<u64> {
        self.0.free_space()
    }

    fn is_lost(&mut self, name: &str) -> bool {
        self.0.is_lost(name)
    }
}
