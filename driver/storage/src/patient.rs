//! Turns a disk without space into a disk that hangs, without blocking its caller.
//!
//! A call that fails for lack of space waits in a queue, and so does every later one. The files
//! therefore go through the same states as if that call had been slow, and a crash in between needs
//! no recovery of its own. A sync is never repeated: its failure is returned, whatever the cause.

use crate::disk::Disk;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;

#[derive(Debug)]
enum Call {
    Write(String, u64, Vec<u8>),
    Sync(String),
    Rename(String, String),
    Remove(String),
    SyncNames,
}

/// A disk whose changes have happened only once it no longer [waits](Self::is_waiting).
#[derive(Debug)]
pub(crate) struct PatientDisk<D> {
    pub(crate) inner: D,
    /// At most the calls of one commit, since the store begins no other meanwhile.
    waiting: VecDeque<Call>,
}

impl<D> PatientDisk<D> {
    pub(crate) const fn new(inner: D) -> Self {
        let waiting = VecDeque::new();
        Self { inner, waiting }
    }

    pub(crate) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }
}

impl<D: Disk> PatientDisk<D> {
    /// Returns whether the call with this result had the space that it needed.
    fn had_space(&self, result: Result<(), D::Error>) -> Result<bool, D::Error> {
        match result {
            Err(error) if self.inner.is_out_of_space(&error) => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Writes without waiting. Returns `false` if there is no space, and a part may be written.
    pub(crate) fn try_write(
        &mut self,
        name: &str,
        offset: u64,
        bytes: &[u8],
    ) -> Result<bool, D::Error> {
        if self.is_waiting() {
            return Ok(false);
        }
        let result = self.inner.write(name, offset, bytes);
        self.had_space(result)
    }

    /// Makes the calls that wait, as far as there is space.
    pub(crate) fn resume(&mut self) -> Result<(), D::Error> {
        while let Some(call) = self.waiting.front() {
            let result = match call {
                Call::Write(name, offset, bytes) => self.inner.write(name, *offset, bytes),
                Call::Rename(from, to) => self.inner.rename(from, to),
                Call::Remove(name) => self.inner.remove(name),
                Call::Sync(name) => Ok(self.inner.sync(name)?),
                Call::SyncNames => Ok(self.inner.sync_names()?),
            };
            if !self.had_space(result)? {
                break;
            }
            self.waiting.pop_front();
        }
        Ok(())
    }

    fn call(&mut self, call: Call) -> Result<(), D::Error> {
        let was_waiting = self.is_waiting();
        self.waiting.push_back(call);
        if was_waiting { Ok(()) } else { self.resume() }
    }

    pub(crate) fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), D::Error> {
        if !self.try_write(name, offset, bytes)? {
            self.waiting
                .push_back(Call::Write(name.into(), offset, bytes.into()));
        }
        Ok(())
    }

    pub(crate) fn sync(&mut self, name: &str) -> Result<(), D::Error> {
        if self.is_waiting() {
            self.call(Call::Sync(name.into()))
        } else {
            self.inner.sync(name)
        }
    }

    pub(crate) fn rename(&mut self, from: &str, to: &str) -> Result<(), D::Error> {
        self.call(Call::Rename(from.into(), to.into()))
    }

    pub(crate) fn remove(&mut self, name: &str) -> Result<(), D::Error> {
        self.call(Call::Remove(name.into()))
    }

    /// Removes what a write without space has left, which may not even be a file.
    pub(crate) fn remove_attempt(&mut self, name: &str) -> Result<(), D::Error> {
        if self.inner.list()?.iter().any(|file| file == name) {
            self.remove(name)?;
        }
        Ok(())
    }

    pub(crate) fn sync_names(&mut self) -> Result<(), D::Error> {
        if self.is_waiting() {
            self.call(Call::SyncNames)
        } else {
            self.inner.sync_names()
        }
    }
}
