//! Keeps backups and temporary files from filling a disk, which a server may share.

use rustix::fs::fstatvfs;
use std::fs::File;
use std::io::{self, ErrorKind, Write};

/// A command leaves as many bytes free as it has written, up to this many.
const MAX_RESERVE: u64 = 64 << 20;

/// The bytes that a command has written to a disk, in any number of files.
#[derive(Default)]
pub(super) struct DiskUsage(u64);

impl DiskUsage {
    /// Counts `more` bytes on the disk of `file`, and fails if they would nearly fill it.
    pub(super) fn add(&mut self, file: &File, more: u64) -> io::Result<()> {
        self.0 += more;
        // A file system without a limit reports no blocks at all.
        let Some(disk) = fstatvfs(file).ok().filter(|disk| disk.f_blocks > 0) else {
            return Ok(());
        };
        let reserve = MAX_RESERVE.min(self.0);
        if disk.f_bavail.saturating_mul(disk.f_frsize) >= reserve + more {
            return Ok(());
        }
        let reason = format!(
            "it would leave less than {} MiB free on its disk, which a server may need",
            reserve.div_ceil(1 << 20)
        );
        Err(io::Error::new(ErrorKind::StorageFull, reason))
    }

    /// Writes `bytes`, unless they would nearly fill the disk.
    pub(super) fn write(&mut self, mut file: &File, bytes: &[u8]) -> io::Result<()> {
        self.add(file, bytes.len() as u64)?;
        file.write_all(bytes)
    }
}
