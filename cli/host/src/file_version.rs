//! Tells whether a file has changed.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Identifies the contents of a file by device, inode, ctime (seconds and nanoseconds) and length.
/// `None` if the file's metadata cannot be read.
///
/// The mtime would not do: `cp -p`, `tar`, `rsync` and `touch` copy or set it, so a new file may
/// have the mtime of the old one.
pub(crate) type Version = Option<(u64, u64, i64, i64, u64)>;

pub(crate) fn version(path: &Path) -> Version {
    let found = path.metadata().ok()?;
    Some((
        found.dev(),
        found.ino(),
        found.ctime(),
        found.ctime_nsec(),
        found.len(),
    ))
}
