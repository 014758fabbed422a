//! The data directory of a machine (a server's logic without I/O), locked for exclusive use by one
//! process.

use crate::error::{DiskError, Error};
use crate::{Stop, predecessor};
use chatroom_storage::Disk;
use rustix::fs::{AtFlags, Dir, Mode, OFlags, fstat, fstatvfs, openat, renameat, statat, unlinkat};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::fs::{DirBuilder, File, Permissions, TryLockError};
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// A file that contains the id of the process. It is locked too, since some network file systems
/// can't lock a directory.
const LOCK: &str = "lock";
/// A file with the addresses on which the machine listens, one on each line. It identifies the
/// server that owns the directory, even after either was renamed.
const ADDRESSES: &str = "addresses";
/// The maximum number of files that are kept open. One per volume would be enough.
const MAX_OPEN: usize = 16;
/// The permission bits for group and others. They are cleared on all files, which hold clients'
/// data.
const NOT_OWNER: u32 = 0o077;

/// A data directory that this process has locked. Each file that it writes there is locked as well.
///
/// All file operations are relative to the directory's descriptor, so they are unaffected if the
/// directory is renamed and another one takes its path.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    /// Locks are released when files are closed, which also happens if the process is killed.
    handle: File,
    _lock: File,
    open: BTreeMap<String, File>,
}

/// Returns a function for `map_err` that names the operation and its file.
fn failed(operation: &'static str, path: PathBuf) -> impl FnOnce(io::Error) -> DiskError {
    move |cause| DiskError::new(operation, path, cause)
}

/// Lets a server start on a full disk without a file that only improves diagnoses.
fn omit_if_full(error: DiskError) -> Result<(), DiskError> {
    if error.is_out_of_space() {
        Ok(())
    } else {
        Err(error)
    }
}

/// Locks a file; returns `false` if another process has locked it.
fn lock(file: &File) -> io::Result<bool> {
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(cause)) => Err(cause),
    }
}

const fn is_locked(error: &TryLockError) -> bool {
    matches!(error, TryLockError::WouldBlock)
}

/// Opens a file that only its owner may use.
fn open(directory: &File, name: &str, flags: OFlags) -> io::Result<File> {
    let mode = Mode::from_raw_mode(0o600);
    let file = File::from(openat(directory, name, flags | OFlags::CLOEXEC, mode)?);
    // Earlier releases left the mode to the umask. Recovery opens every file that it keeps.
    let found = file.metadata()?;
    let mode = found.permissions().mode();
    if found.is_file() && mode & NOT_OWNER != 0 {
        // A file of another owner, or on a file system without modes, is still usable.
        let _ = file.set_permissions(Permissions::from_mode(mode & !NOT_OWNER));
    }
    Ok(file)
}

/// Repeats a call while it fails for lack of space, and `wait` returns true.
fn patiently<T>(
    wait: &mut dyn FnMut() -> bool,
    mut call: impl FnMut() -> Result<T, DiskError>,
) -> Result<T, DiskError> {
    loop {
        match call() {
            Err(error) if error.is_out_of_space() && wait() => {}
            result => return result,
        }
    }
}

/// Creates what a new server needs before its driver can lock the directory `path`. If the disk is
/// full, calls `report` once, and waits for space until `stop` is requested.
///
/// # Errors
/// [`Error::Storage`].
pub fn prepare_directory(path: &Path, stop: &Stop, report: impl FnOnce()) -> Result<(), Error> {
    let mut report = Some(report);
    let mut wait = || {
        if let Some(report) = report.take() {
            report();
        }
        !stop.pause()
    };
    let lock = create(path, &mut wait)
        .and_then(|handle| patiently(&mut wait, || open_lock(&handle, path)));
    lock.map(drop).map_err(|cause| Error::Storage {
        path: path.to_owned(),
        cause: chatroom_storage::Error::Disk(cause),
    })
}

fn open_lock(directory: &File, path: &Path) -> Result<File, DiskError> {
    open(directory, LOCK, OFlags::RDWR | OFlags::CREATE).map_err(failed("open", path.join(LOCK)))
}

/// Opens a directory, and creates it for its owner alone if it does not exist.
fn create(path: &Path, wait: &mut dyn FnMut() -> bool) -> Result<File, DiskError> {
    let missing = path.ancestors().take_while(|new| !new.is_dir());
    let missing: Vec<_> = missing.filter(|new| *new != Path::new("")).collect();
    // Each new directory's entry in its parent must be durable before anything is created in it.
    // Otherwise a power failure could remove the whole directory.
    for new in missing.into_iter().rev() {
        // Servers of other users may share the directories above it.
        let mode = if new == path { 0o700 } else { 0o777 };
        patiently(wait, || {
            let created = DirBuilder::new().recursive(true).mode(mode).create(new);
            created.map_err(failed("create the directory", new.to_owned()))
        })?;
        let parent = new.parent().filter(|parent| *parent != Path::new(""));
        let parent = parent.unwrap_or(Path::new("."));
        File::open(parent)
            .and_then(|parent| parent.sync_all())
            .map_err(failed("sync the directory", parent.to_owned()))?;
    }
    File::open(path).map_err(failed("open the directory", path.to_owned()))
}

impl Directory {
    /// Creates the directory if it does not exist, and locks it for a machine that listens on
    /// `addresses`.
    ///
    /// # Errors
    /// [`Error::Locked`] if another process has locked it.
    pub(crate) fn lock(path: &Path, addresses: &[SocketAddr]) -> Result<Self, Error> {
        let storage = |cause| Error::Storage {
            path: path.to_owned(),
            cause: chatroom_storage::Error::Disk(cause),
        };
        let locked = |by: Option<File>| {
            let mut pid = String::new();
            // The other process may not have written its id yet.
            let _ = by.map(|mut by| by.read_to_string(&mut pid));
            Error::Locked {
                path: path.to_owned(),
                pid: pid.trim().parse().ok(),
            }
        };
        let handle = create(path, &mut || false).map_err(storage)?;
        // Some network file systems lock files but no directories.
        if !lock(&handle).unwrap_or(true) {
            return Err(locked(open(&handle, LOCK, OFlags::RDONLY).ok()));
        }
        let at = || path.join(LOCK);
        let mut file = open_lock(&handle, path).map_err(storage)?;
        if !lock(&file).map_err(failed("lock", at())).map_err(storage)? {
            return Err(locked(Some(file)));
        }
        let pid = format!("{}\n", std::process::id());
        file.set_len(0)
            .and_then(|()| file.write_all(pid.as_bytes()))
            .map_err(failed("write to", at()))
            .or_else(omit_if_full)
            .map_err(storage)?;
        let mut directory = Self {
            path: path.to_owned(),
            handle,
            _lock: file,
            open: BTreeMap::new(),
        };
        let lines: String = addresses.iter().map(|at| format!("{at}\n")).collect();
        let known = directory.read(ADDRESSES).unwrap_or_default();
        if known != lines.as_bytes() {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC;
            open(&directory.handle, ADDRESSES, flags)
                .and_then(|mut file| file.write_all(lines.as_bytes()))
                .map_err(failed("write to", path.join(ADDRESSES)))
                .or_else(omit_if_full)
                .map_err(storage)?;
        }
        Ok(directory)
    }

    /// Makes a call on a file, which is created if it does not exist, and kept open.
    fn with_file<T>(
        &mut self,
        operation: &'static str,
        name: &str,
        call: impl FnOnce(&File) -> io::Result<T>,
    ) -> Result<T, DiskError> {
        let at = || self.path.join(name);
        if let Some(file) = self.open.get(name) {
            return call(file).map_err(|cause| failed(operation, at())(cause));
        }
        let file = open(&self.handle, name, OFlags::WRONLY | OFlags::CREATE)
            .map_err(failed("open", at()))?;
        // Lock the file itself, since it may be hard-linked into another server's directory, as
        // after `cp -l`. Retry, since an exiting server may release its directory before its files.
        let locked = predecessor::retry(|| file.try_lock(), is_locked);
        if locked.is_err_and(|error| is_locked(&error)) {
            let cause = io::Error::new(ErrorKind::WouldBlock, "another server writes to it");
            return Err(DiskError::new("use", at(), cause));
        }
        if self.open.len() >= MAX_OPEN {
            self.open.clear();
        }
        self.open.insert(name.to_owned(), file);
        self.with_file(operation, name, call)
    }
}

impl Disk for Directory {
    type Error = DiskError;

    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        let mut names = Vec::new();
        let listed = Dir::read_from(&self.handle).and_then(|entries| {
            for entry in entries {
                // Skip names that are not UTF-8, which cannot belong to the store.
                names.extend(entry?.file_name().to_str().ok().map(str::to_owned));
            }
            Ok(())
        });
        listed
            .map_err(io::Error::from)
            .map_err(failed("read the directory", self.path.clone()))?;
        Ok(names)
    }

    fn read(&mut self, name: &str) -> Result<Vec<u8>, DiskError> {
        let mut bytes = Vec::new();
        open(&self.handle, name, OFlags::RDONLY)
            .and_then(|mut file| file.read_to_end(&mut bytes))
            .map_err(failed("read", self.path.join(name)))?;
        Ok(bytes)
    }

    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.with_file("write to", name, |file| file.write_all_at(bytes, offset))
    }

    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        self.with_file("sync", name, File::sync_data)
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.open.remove(from);
        self.open.remove(to);
        renameat(&self.handle, from, &self.handle, to)
            .map_err(io::Error::from)
            .map_err(failed("rename", self.path.join(from)))
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.open.remove(name);
        unlinkat(&self.handle, name, AtFlags::empty())
            .map_err(io::Error::from)
            .map_err(failed("remove", self.path.join(name)))
    }

    fn sync_names(&mut self) -> Result<(), DiskError> {
        let synced = self.handle.sync_all();
        synced.map_err(failed("sync the directory", self.path.clone()))
    }

    fn is_out_of_space(&self, error: &DiskError) -> bool {
        error.is_out_of_space()
    }

    fn free_space(&mut self) -> Option<u64> {
        let found = fstatvfs(&self.handle).ok()?;
        // A file system without a limit reports no blocks at all.
        (found.f_blocks > 0).then(|| found.f_bavail.saturating_mul(found.f_frsize))
    }

    fn is_lost(&mut self, name: &str) -> bool {
        match statat(&self.handle, name, AtFlags::empty()) {
            Ok(named) => {
                let written = self.open.get(name).and_then(|file| fstat(file).ok());
                written.is_some_and(|written| written.st_ino != named.st_ino)
            }
            Err(error) => error == Errno::NOENT,
        }
    }
}
