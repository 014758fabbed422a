//! The file operations that a store needs.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

/// A flat directory of files: a real one, or a simulated one that loses what was not synced.
///
/// Calls may block. After a call fails, the store makes no more, unless the disk was
/// [out of space](Disk::is_out_of_space).
pub trait Disk {
    /// The error of a failed call.
    type Error;

    /// Returns the names of all files, in any order.
    ///
    /// # Errors
    /// If the directory can't be read.
    fn list(&mut self) -> Result<Vec<String>, Self::Error>;

    /// Returns the contents of a file.
    ///
    /// # Errors
    /// If it can't be read.
    fn read(&mut self, name: &str) -> Result<Vec<u8>, Self::Error>;

    /// Writes `bytes` at `offset`, which is at most the file's length. Creates the file if it does
    /// not exist.
    ///
    /// # Errors
    /// If not all bytes could be written, as on a full disk.
    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), Self::Error>;

    /// Makes everything written to a file durable, but not its name.
    ///
    /// # Errors
    /// If the sync failed. What is on the disk is then unknown, and a later sync does not change
    /// that.
    fn sync(&mut self, name: &str) -> Result<(), Self::Error>;

    /// Renames a file and atomically replaces any file that had the new name. Not durable before
    /// [`sync_names`](Disk::sync_names).
    ///
    /// # Errors
    /// If it can't be renamed.
    fn rename(&mut self, from: &str, to: &str) -> Result<(), Self::Error>;

    /// Removes a file.
    ///
    /// # Errors
    /// If it can't be removed.
    fn remove(&mut self, name: &str) -> Result<(), Self::Error>;

    /// Makes created, renamed and removed names durable.
    ///
    /// # Errors
    /// If the sync failed.
    fn sync_names(&mut self) -> Result<(), Self::Error>;

    /// Returns whether a write, a rename or a removal failed only because the disk or a quota is
    /// full. The store then repeats it later. Returns `false`, the default, if that is unknown.
    fn is_out_of_space(&self, error: &Self::Error) -> bool {
        let _ = error;
        false
    }

    /// Returns how many more bytes can be written, or `None`, the default, if that is unknown.
    fn free_space(&mut self) -> Option<u64> {
        None
    }

    /// Returns whether someone else has deleted or replaced a file. Writes to such a file may still
    /// succeed, but no recovery would find them. Returns `false`, the default, if that is unknown.
    fn is_lost(&mut self, name: &str) -> bool {
        let _ = name;
        false
    }
}

impl<D: Disk + ?Sized> Disk for Box<D> {
    type Error = D::Error;

    fn list(&mut self) -> Result<Vec<String>, D::Error> {
        (**self).list()
    }

    fn read(&mut self, name: &str) -> Result<Vec<u8>, D::Error> {
        (**self).read(name)
    }

    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), D::Error> {
        (**self).write(name, offset, bytes)
    }

    fn sync(&mut self, name: &str) -> Result<(), D::Error> {
        (**self).sync(name)
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), D::Error> {
        (**self).rename(from, to)
    }

    fn remove(&mut self, name: &str) -> Result<(), D::Error> {
        (**self).remove(name)
    }

    fn sync_names(&mut self) -> Result<(), D::Error> {
        (**self).sync_names()
    }

    fn is_out_of_space(&self, error: &D::Error) -> bool {
        (**self).is_out_of_space(error)
    }

    fn free_space(&mut self) -> Option<u64> {
        (**self).free_space()
    }

    fn is_lost(&mut self, name: &str) -> bool {
        (**self).is_lost(name)
    }
}
