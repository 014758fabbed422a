//! Names the real files that the workers of a test have changed.
//!
//! Before a Python worker first writes to a path, it adds a line to a journal, with what is there.
//! So a temporary file, or a database that was only read, can be told from a changed file.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{env, fs};

/// The variable that names the journal.
pub(super) const JOURNAL: &str = "_ENTITY_TEST_JOURNAL";
const MAX_NAMES: usize = 5;

/// A file's inode, its size, and the nanosecond of its last change.
type Stamp = (u64, u64, i128);

/// Returns a line for the summary, if a file has changed.
pub(super) fn note(journal: &Path) -> Option<String> {
    let mut before = BTreeMap::<PathBuf, Option<Stamp>>::new();
    for line in fs::read_to_string(journal).ok()?.lines() {
        if let Ok((path, stamp)) = serde_json::from_str(line) {
            before.entry(path).or_insert(stamp);
        }
    }
    before.retain(|path, before| stamp(path) != *before);
    let current = env::current_dir().unwrap_or_default();
    let names: Vec<_> = before
        .keys()
        .take(MAX_NAMES)
        .map(|path| path.strip_prefix(&current).unwrap_or(path))
        .map(Path::to_string_lossy)
        .collect();
    let names = names.join(", ");
    match before.len() {
        0 => None,
        1 => Some(format!(
            "note: the test wrote or deleted a real file: {names}"
        )),
        count @ 2..=MAX_NAMES => Some(format!(
            "note: the test wrote or deleted {count} real files: {names}"
        )),
        count => Some(format!(
            "note: the test wrote or deleted {count} real files: {names}, …"
        )),
    }
}

fn stamp(path: &Path) -> Option<Stamp> {
    let file = path.symlink_metadata().ok()?;
    let changed = i128::from(file.ctime()) * 1_000_000_000 + i128::from(file.ctime_nsec());
    Some((file.ino(), file.size(), changed))
}
