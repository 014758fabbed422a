//! Tells from outside whether a worker has changed its private copy of the files.

use crate::commands::test::descriptors::open_for_writing;
use std::collections::BTreeSet;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// Returns a hash of the files that the worker with this process id has written or deleted. It
/// leaves out logs, which every run would change, and none reads.
pub(crate) fn fingerprint(worker: u32) -> u64 {
    let mut logs = open_for_writing(worker);
    logs.retain(|file| file.is_append_only);
    // The worker's root is a folder in the file system that holds its changes.
    let memory = PathBuf::from(format!("/proc/{worker}/root/.."));
    let Ok(device) = memory.metadata().map(|memory| memory.dev()) else {
        return 0;
    };
    // Each folder there stands for some mount, so only the end of a real path is known.
    let depth = memory.iter().count() + 1;
    let is_log = |path: PathBuf, file: &fs::Metadata| {
        let in_mount: PathBuf = path.iter().skip(depth).collect();
        logs.iter()
            .any(|log| log.path.ends_with(&in_mount) && stamp(&log.metadata) == stamp(file))
    };
    let mut stamps = BTreeSet::new();
    let mut folders = vec![memory];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            match entry.metadata() {
                Ok(file) if file.dev() != device => {}
                Ok(file) if file.is_dir() => folders.push(entry.path()),
                Ok(file) if !is_log(entry.path(), &file) => {
                    stamps.insert((entry.path(), stamp(&file)));
                }
                Ok(_) | Err(_) => {}
            }
        }
    }
    let mut hasher = DefaultHasher::new();
    stamps.hash(&mut hasher);
    hasher.finish()
}

fn stamp(file: &fs::Metadata) -> (u64, i64, i64) {
    (file.size(), file.ctime(), file.ctime_nsec())
}
