//! Recycles the files of discarded log segments as new segments.
//!
//! Overwriting allocated blocks is much faster than allocating new ones, especially on virtual
//! disks, and deleting a file stalls the disk. Under full load, recycling raises the replicated
//! store's put throughput by a tenth.
//!
//! A spare file is reused only after it has been durably zeroed, so that recovery cannot tell it
//! from a new file. Until then it has a temporary name, which every release deletes at startup.

use crate::disk::Disk;
use crate::patient::PatientDisk;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

/// The maximum number of spare files. Further discarded segments are deleted.
const MAX_SPARES: usize = 4;
/// How many bytes of spare files are zeroed for each byte appended to a log.
const PACE: u64 = 2;

#[derive(Debug, Default)]
pub(crate) struct Spares {
    /// The spare files, in the order in which they are zeroed.
    files: VecDeque<Spare>,
    /// How many bytes are due to be erased.
    due: u64,
    /// A reusable buffer of zeros, as large as the largest chunk so far.
    zeros: Vec<u8>,
}

#[derive(Debug)]
struct Spare {
    name: String,
    length: u64,
    /// How many bytes at its start are zeros, durably.
    erased: u64,
}

impl Spare {
    const fn is_erased(&self) -> bool {
        self.erased == self.length
    }
}

impl Spares {
    pub(crate) fn has_room(&self) -> bool {
        self.files.len() < MAX_SPARES
    }

    pub(crate) fn size(&self) -> u64 {
        self.files.iter().map(|spare| spare.length).sum()
    }

    pub(crate) fn add(&mut self, name: String, length: u64) {
        let erased = 0;
        self.files.push_back(Spare {
            name,
            length,
            erased,
        });
    }

    /// Returns the name and length of a file that has only zeros, if there is one.
    pub(crate) fn take(&mut self) -> Option<(String, u64)> {
        self.files.front().filter(|spare| spare.is_erased())?;
        let spare = self.files.pop_front()?;
        Some((spare.name, spare.length))
    }

    /// Removes the files that still hold records.
    pub(crate) fn remove_unerased<D: Disk>(
        &mut self,
        disk: &mut PatientDisk<D>,
    ) -> Result<(), D::Error> {
        for spare in self.files.iter().filter(|spare| !spare.is_erased()) {
            disk.remove(&spare.name)?;
        }
        self.files.retain(Spare::is_erased);
        Ok(())
    }

    pub(crate) fn remove_all<D: Disk>(
        &mut self,
        disk: &mut PatientDisk<D>,
    ) -> Result<(), D::Error> {
        self.files
            .drain(..)
            .try_for_each(|spare| disk.remove(&spare.name))
    }

    /// Accounts for `appended` bytes written to a log. Returns whether it is time to zero another
    /// `chunk` bytes of a spare file.
    pub(crate) fn is_due(&mut self, appended: u64, chunk: u64) -> bool {
        self.due = if self.files.iter().all(Spare::is_erased) {
            0
        } else {
            self.due + PACE * appended
        };
        self.due >= chunk
    }

    /// Zeroes the next chunk of a spare file. The renames of all spares must be durable first, or a
    /// crash could bring back a segment under its old name with its records erased.
    #[cold]
    pub(crate) fn erase<D: Disk>(
        &mut self,
        disk: &mut PatientDisk<D>,
        chunk: u64,
    ) -> Result<(), D::Error> {
        self.due = 0;
        if let Some(spare) = self.files.iter_mut().find(|spare| !spare.is_erased()) {
            let chunk = chunk.min(spare.length - spare.erased);
            if self.zeros.len() < chunk as usize {
                self.zeros = vec![0; chunk as usize];
            }
            disk.write(&spare.name, spare.erased, &self.zeros[..chunk as usize])?;
            disk.sync(&spare.name)?;
            spare.erased += chunk;
        }
        Ok(())
    }
}
