//! Temporary files and folders that only this user can read.

use crate::commands::disk_usage::DiskUsage;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::{env, io};
use tempfile::{Builder, TempDir};

/// A folder that is removed when it is dropped.
pub(super) struct Folder(TempDir);

impl Folder {
    pub(super) fn new() -> io::Result<Self> {
        // Python's messages have the real path.
        let parent = env::temp_dir();
        let parent = fs::canonicalize(&parent).unwrap_or(parent);
        Builder::new()
            .prefix("chatroom-")
            .rand_bytes(16)
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(parent)
            .map(Self)
            .map_err(with_hint)
    }

    pub(super) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(super) fn remove(&self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Returns a file without a name, for appending and reading.
pub(super) fn file() -> io::Result<File> {
    let named = Builder::new().append(true).tempfile().map_err(with_hint)?;
    Ok(named.into_file())
}

/// Fails if temporary files of this size would nearly fill their disk.
pub(super) fn check_room(bytes: u64) -> io::Result<()> {
    DiskUsage::default().add(&file()?, bytes).map_err(|error| {
        io::Error::other(format!(
            "cannot write {bytes} bytes to {}: {error}: expected TMPDIR to name a folder with more room",
            env::temp_dir().display()
        ))
    })
}

fn with_hint(error: io::Error) -> io::Error {
    io::Error::other(format!(
        "cannot create temporary files: {error}: expected TMPDIR to name a folder that you may write to"
    ))
}
