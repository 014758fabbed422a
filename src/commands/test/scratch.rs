//! Temporary files and folders that only this user can read.

use std::fs::{self, DirBuilder, File};
use std::hash::{BuildHasher, RandomState};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::{env, io, process};

/// A folder that is removed when it is dropped.
pub(super) struct Folder(PathBuf);

impl Folder {
    pub(super) fn new() -> io::Result<Self> {
        let path = create(|path| DirBuilder::new().mode(0o700).create(path))?.0;
        // Python's messages have the real path.
        Ok(Self(fs::canonicalize(&path).unwrap_or(path)))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    pub(super) fn remove(&self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        self.remove();
    }
}

/// Returns a file without a name, for appending and reading.
pub(super) fn file() -> io::Result<File> {
    let mut options = File::options();
    options.read(true).append(true).create_new(true).mode(0o600);
    let (path, file) = create(|path| options.open(path))?;
    fs::remove_file(path).map(|()| file)
}

fn create<T>(make: impl Fn(&Path) -> io::Result<T>) -> io::Result<(PathBuf, T)> {
    let random = RandomState::new().hash_one(process::id());
    let path = env::temp_dir().join(format!("chatroom-{random:016x}"));
    match make(&path) {
        Ok(made) => Ok((path, made)),
        Err(error) => Err(io::Error::other(format!(
            "cannot create {}: {error}: expected TMPDIR to name a folder that you may write to",
            path.display()
        ))),
    }
}
