//! Names the real files that the workers of a test have changed.
//!
//! Before a Python worker first writes to a path, it adds a line to a journal, with what is there.
//! So a temporary file, or a database that was only read, can be told from a changed file.
//!
//! An executable or a C library keeps no journal, and to trace its system calls would break
//! debuggers and setuid programs. So the files nearby, and those that a worker keeps open, are
//! compared too. That does not tell who has changed them, so they get a line of their own.

use super::descriptors::open_for_writing;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::{env, fs, io, process};

/// The variable that names the journal.
pub(super) const JOURNAL: &str = "_ENTITY_TEST_JOURNAL";
const MAX_NAMES: usize = 5;
/// How many entries of folders are looked at, the nearest first.
const MAX_ENTRIES: usize = 10_000;

/// A file's inode, its size, and the nanosecond of its last change.
type Stamp = (u64, u64, i128);

/// What the files were like when the test began.
pub(super) struct Baseline {
    pub(super) journal: PathBuf,
    /// By the clock that stamps the files.
    began: i128,
    folders: BTreeSet<PathBuf>,
    nearby: BTreeMap<PathBuf, Option<Stamp>>,
    kept_open: Mutex<BTreeSet<PathBuf>>,
}

impl Baseline {
    /// Looks at the working directory and the application's folder. `scratch` must be new.
    pub(super) fn take(application: &Path, scratch: &Path) -> io::Result<Self> {
        let folders = application.parent().into_iter().chain([Path::new(".")]);
        let folders = folders.flat_map(fs::canonicalize).collect();
        let nearby = files_below(&folders).into_iter();
        Ok(Self {
            journal: scratch.join("journal"),
            began: changed_at(&scratch.metadata()?),
            nearby: nearby.map(|path| (path.clone(), stamp(&path))).collect(),
            folders,
            kept_open: Mutex::default(),
        })
    }

    /// Adds the files that the worker with this process id has open, wherever they are.
    pub(super) fn add_open_files(&self, worker: u32) {
        let paths = open_for_writing(worker).into_iter().map(|file| file.path);
        self.kept_open.lock().expect("no panic").extend(paths);
    }

    /// Returns the summary's lines about the files that have changed since.
    pub(super) fn notes(&self) -> Vec<String> {
        let written = self.written_by_python();
        let mut changed = files_below(&self.folders);
        changed.extend(self.nearby.keys().cloned());
        changed.extend(self.kept_open.lock().expect("no panic").iter().cloned());
        changed.retain(|path| !written.contains(path) && self.has_changed(path));
        changed.remove(&self.journal);
        for output in open_for_writing(process::id()) {
            changed.remove(&output.path);
        }
        let notes = [
            note("the test", &written),
            note("the test, or another program meanwhile,", &changed),
        ];
        notes.into_iter().flatten().collect()
    }

    fn written_by_python(&self) -> BTreeSet<PathBuf> {
        let journal = fs::read_to_string(&self.journal).unwrap_or_default();
        let mut before = BTreeMap::<PathBuf, Option<Stamp>>::new();
        for (path, stamp) in journal.lines().flat_map(serde_json::from_str) {
            before.entry(path).or_insert(stamp);
        }
        before.retain(|path, before| stamp(path) != *before);
        before.into_keys().collect()
    }

    fn has_changed(&self, path: &Path) -> bool {
        match self.nearby.get(path) {
            Some(before) => stamp(path) != *before,
            None => stamp(path).is_some_and(|(_, _, changed)| changed >= self.began),
        }
    }
}

fn files_below(folders: &BTreeSet<PathBuf>) -> BTreeSet<PathBuf> {
    let mut files = BTreeSet::new();
    let mut unread: VecDeque<_> = folders.iter().cloned().collect();
    let mut room = MAX_ENTRIES;
    while let Some(folder) = unread.pop_front().filter(|_| room > 0) {
        let entries = fs::read_dir(folder).into_iter().flatten().flatten();
        for entry in entries.take(room) {
            room -= 1;
            let path = entry.path();
            if !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                files.insert(path);
            } else if !folders.contains(&path) && !belongs_to_tool(&path) {
                unread.push_back(path);
            }
        }
    }
    files
}

/// Returns whether a folder is a repository, a cache, or the state of `chatroom run`.
pub(super) fn belongs_to_tool(folder: &Path) -> bool {
    let names = [".git", "__pycache__", "node_modules", "site-packages"];
    names.iter().any(|name| folder.ends_with(name))
        || folder.extension() == Some("state".as_ref())
        || folder.join("CACHEDIR.TAG").exists()
}

fn note(writer: &str, files: &BTreeSet<PathBuf>) -> Option<String> {
    let current = env::current_dir().unwrap_or_default();
    let names: Vec<_> = files
        .iter()
        .take(MAX_NAMES)
        .map(|path| path.strip_prefix(&current).unwrap_or(path))
        .map(Path::to_string_lossy)
        .collect();
    let names = names.join(", ");
    let files = match files.len() {
        0 => return None,
        1 => format!("a real file: {names}"),
        count @ 2..=MAX_NAMES => format!("{count} real files: {names}"),
        count => format!("{count} real files: {names}, …"),
    };
    Some(format!("note: {writer} wrote or deleted {files}"))
}

fn stamp(path: &Path) -> Option<Stamp> {
    let file = path.symlink_metadata().ok()?;
    Some((file.ino(), file.size(), changed_at(&file)))
}

fn changed_at(file: &fs::Metadata) -> i128 {
    i128::from(file.ctime()) * 1_000_000_000 + i128::from(file.ctime_nsec())
}
