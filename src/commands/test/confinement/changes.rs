//! Tells from outside whether a worker has changed its private copy of the files.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// `O_WRONLY | O_APPEND` on Linux.
const APPEND_ONLY: u32 = 0o2001;

/// Returns a hash of the files that the worker with this process id has written or deleted. It
/// leaves out logs, which every run would change, and none reads.
pub(crate) fn fingerprint(worker: u32) -> u64 {
    let process = PathBuf::from(format!("/proc/{worker}"));
    let logs = open_for_appending(&process);
    // The worker's root is a folder in the file system that holds its changes.
    let memory = process.join("root/..");
    let Ok(device) = memory.metadata().map(|memory| memory.dev()) else {
        return 0;
    };
    let mut stamps = BTreeSet::new();
    let mut folders = vec![memory];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            match entry.metadata() {
                Ok(file) if file.dev() != device => {}
                Ok(file) if file.is_dir() => folders.push(entry.path()),
                Ok(file) if !logs.contains(&entry.file_name()) => {
                    stamps.insert((entry.path(), file.size(), file.ctime(), file.ctime_nsec()));
                }
                Ok(_) | Err(_) => {}
            }
        }
    }
    let mut hasher = DefaultHasher::new();
    stamps.hash(&mut hasher);
    hasher.finish()
}

/// Returns the names, without their folders, of the files to which a process can only append.
fn open_for_appending(process: &Path) -> BTreeSet<OsString> {
    let name_of_log = |descriptor: OsString| {
        let info = fs::read_to_string(process.join("fdinfo").join(&descriptor)).ok()?;
        let flags = info.lines().find_map(|line| line.strip_prefix("flags:"))?;
        let flags = u32::from_str_radix(flags.trim(), 8).ok()?;
        if flags & APPEND_ONLY != APPEND_ONLY {
            return None;
        }
        let file = fs::read_link(process.join("fd").join(descriptor)).ok()?;
        file.file_name().map(OsString::from)
    };
    let descriptors = fs::read_dir(process.join("fd")).into_iter().flatten();
    descriptors
        .filter_map(|entry| name_of_log(entry.ok()?.file_name()))
        .collect()
}
