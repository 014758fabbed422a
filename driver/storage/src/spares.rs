//! Files of discarded segments, which become later segments.
//!
//! Blocks that a file already has are much faster to write than new ones, above all on virtual disks, and
//! removing a file stalls the disk. Under full load this gives the replicated store a tenth more puts.
//!
//! A file is used only once it is all zeros on the disk, so recovery can't tell it from a new one. Until
//! then it has the name of an unfinished file, which every release removes when it starts.

use crate::disk::Disk;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

/// How many are kept. Further files are removed.
const MAX_SPARES: usize = 4;
/// How many bytes are erased for each one that is appended to a log.
const PACE: u64 = 2;

#[derive(Debug, Default)]
pub(crate) struct Spares {
    /// In the order in which they are erased.
    files: VecDeque<Spare>,
    /// How many bytes are due to be erased.
    due: u64,
    /// The largest piece so far. It is never written to, so it need not be cleared again.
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

    /// Notes that bytes were appended to a log. Returns whether a piece of this size is to be erased now.
    pub(crate) fn is_due(&mut self, appended: u64, piece: u64) -> bool {
        self.due = match self.files.iter().all(Spare::is_erased) {
            true => 0,
            false => self.due + PACE * appended,
        };
        self.due >= piece
    }

    /// Erases the next piece. The names of all spares must be durable: otherwise a segment could reappear
    /// without its records.
    #[cold]
    pub(crate) fn erase<D: Disk>(&mut self, disk: &mut D, piece: u64) -> Result<(), D::Error> {
        self.due = 0;
        if let Some(spare) = self.files.iter_mut().find(|spare| !spare.is_erased()) {
            let piece = piece.min(spare.length - spare.erased);
            if self.zeros.len() < piece as usize {
                self.zeros = vec![0; piece as usize];
            }
            disk.write(&spare.name, spare.erased, &self.zeros[..piece as usize])?;
            disk.sync(&spare.name)?;
            spare.erased += piece;
        }
        Ok(())
    }
}
