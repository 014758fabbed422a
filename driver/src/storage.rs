//! A machine's files: blocking calls on its volumes.

use crate::directory::Directory;
use crate::error::{DiskError, Error};
use chatroom_machine::Volume;
use chatroom_storage::{Batch, Disk, Recovered, Store};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The free bytes on the disk after the last commit, which the driver reads on its own thread.
#[derive(Clone, Debug)]
pub(crate) struct FreeSpace(Arc<AtomicU64>);

impl FreeSpace {
    pub(crate) fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A machine's volumes on disk. Every call blocks.
///
/// A runtime takes it from [`Driver::take_files`](crate::Driver::take_files) and calls
/// [`commit`](Files::commit) on a thread that may block.
#[derive(Debug)]
pub struct Files<D = Directory> {
    store: Store<D>,
    path: PathBuf,
    /// `None` if the disk can't tell.
    pub(crate) free_space: Option<FreeSpace>,
}

impl<D: Disk<Error = DiskError>> Files<D> {
    /// Passes the contents of the disk to `report`. `path` is for errors, and `wait` for a full disk.
    pub(crate) fn open(
        disk: D,
        path: PathBuf,
        volumes: &'static [Volume],
        report: &mut dyn FnMut(Recovered<'_>),
        wait: &mut dyn FnMut() -> bool,
    ) -> Result<Self, Error> {
        match Store::open_patiently(disk, volumes, report, wait) {
            Ok(store) => Ok(Self {
                free_space: store
                    .free_space()
                    .map(|bytes| FreeSpace(Arc::new(bytes.into()))),
                store,
                path,
            }),
            Err(cause) => Err(Error::Storage { path, cause }),
        }
    }

    /// Makes a batch durable. Blocks until that is done, or the disk is out of space. In both cases,
    /// pass the batch to [`Driver::stored`](crate::Driver::stored).
    ///
    /// # Errors
    /// [`Error::Storage`], with the file and the system's error. The run must end: the contents of
    /// the disk are unknown, and a retry could hide that data is missing (Rebello et al., "Can
    /// Applications Recover from fsync Failures?", USENIX ATC 2020).
    pub fn commit(&mut self, batch: &Batch) -> Result<(), Error> {
        self.store.commit(batch).map_err(|cause| Error::Storage {
            path: self.path.clone(),
            cause,
        })?;
        if let Some((shared, bytes)) = self.free_space.as_ref().zip(self.store.free_space()) {
            shared.0.store(bytes, Ordering::Relaxed);
        }
        Ok(())
    }
}
