//! Replaces a file atomically, by renaming a temporary file (the *draft*) `FILE.NUMBER.partial`.
//!
//! The number is random, since process ids repeat in containers. A writer locks its draft, so one
//! without a lock was left by a killed process. The next writer removes it before it needs the
//! room.

use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{self, Path, PathBuf};

const SUFFIX: &str = ".partial";

/// A file's future contents, which only its owner may read. Dropping it leaves the file unchanged.
pub(super) struct Draft {
    pub(super) file: File,
    path: PathBuf,
    target: PathBuf,
}

impl Draft {
    pub(super) fn of(target: &Path) -> io::Result<Self> {
        let target = path::absolute(target)?;
        if fs::symlink_metadata(&target).is_ok_and(|found| !found.is_file()) {
            return Err(io::Error::other("it is not a regular file"));
        }
        remove_abandoned(target.parent().unwrap_or(&target), &target);
        let (file, path) = create(&target)?;
        Ok(Self { file, path, target })
    }

    /// Replaces the file, durably.
    pub(super) fn commit(self) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.path, &self.target)?;
        File::open(self.target.parent().unwrap_or(&self.target))?.sync_all()
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        // After a commit it is gone already. Otherwise the next writer removes what remains.
        let _ = fs::remove_file(&self.path);
    }
}

/// Creates and locks a draft of `path`.
fn create(path: &Path) -> io::Result<(File, PathBuf)> {
    let mut options = File::options();
    options.read(true).write(true).create_new(true).mode(0o600);
    loop {
        let mut draft = path.to_owned();
        let number = RandomState::new().hash_one(()) % 1_000_000;
        draft.as_mut_os_string().push(format!(".{number}{SUFFIX}"));
        let file = match options.open(&draft) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => continue,
            opened => opened?,
        };
        // On a file system without locks, no other writer gets the lock either.
        let _ = file.lock();
        // Another writer may have removed the draft before it was locked.
        if draft.try_exists()? {
            return Ok((file, draft));
        }
    }
}

/// Removes the drafts of `path` that no process has locked. Errors are ignored, since a leftover
/// draft blocks no later backup.
fn remove_abandoned(folder: &Path, path: &Path) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let draft = entry.path();
        // NFS locks only files that are open for writing.
        if is_draft_of(&draft, path)
            && entry.file_type().is_ok_and(|kind| kind.is_file())
            && let Ok(file) = File::options().write(true).open(&draft)
            && file.try_lock().is_ok()
        {
            let _ = fs::remove_file(&draft);
        }
    }
}

fn is_draft_of(draft: &Path, path: &Path) -> bool {
    let rest = draft.as_os_str().as_bytes();
    let rest = rest.strip_prefix(path.as_os_str().as_bytes());
    let number = rest.and_then(|rest| rest.strip_prefix(b".")?.strip_suffix(SUFFIX.as_bytes()));
    number.is_some_and(|digits| !digits.is_empty() && digits.iter().all(u8::is_ascii_digit))
}
