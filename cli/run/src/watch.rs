//! Notices when an application's code changes.

use crate::program::Program;
use crate::python::top_package;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, thread};

/// How often the files are checked.
const INTERVAL: Duration = Duration::from_millis(300);
/// How many directory entries one check visits at most, in case the application is in a large folder.
const MAX_ENTRIES: usize = 5000;

/// Each file's inode, size and time of last change. Tools may preserve an mtime, but not a ctime.
type Stamps = Vec<(u64, u64, i64, i64)>;

#[derive(Debug)]
pub(crate) struct Watch {
    program: Program,
    loaded: Stamps,
}

impl Watch {
    pub(crate) fn new(program: Program) -> Self {
        let loaded = stamps(&program);
        Self { program, loaded }
    }

    /// Blocks until the code has changed, and an editor or linker has finished writing it.
    pub(crate) fn wait(&mut self) {
        let mut previous = self.loaded.clone();
        loop {
            thread::sleep(INTERVAL);
            let current = stamps(&self.program);
            if current == previous && current != self.loaded && self.program.path.exists() {
                self.loaded = current;
                return;
            }
            previous = current;
        }
    }
}

fn stamps(program: &Program) -> Stamps {
    let mut files = vec![program.path.clone()];
    if program.python.is_some() {
        // The package comes first, in case the folder around it has too many entries.
        let package = top_package(&program.path);
        let root = package.unwrap_or(&program.path).parent();
        files.extend(package.into_iter().chain(root).flat_map(modules));
    }
    files.sort();
    files.dedup();
    let files = files.iter().filter_map(|path| fs::metadata(path).ok());
    files
        .map(|file| (file.ino(), file.len(), file.ctime(), file.ctime_nsec()))
        .collect()
}

/// Returns the Python files in a folder and in its packages.
fn modules(folder: &Path) -> Vec<PathBuf> {
    let mut folders = vec![folder.to_owned()];
    let mut found = Vec::new();
    let mut budget = MAX_ENTRIES;
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder)
            .into_iter()
            .flatten()
            .flatten()
            .take(budget)
        {
            budget -= 1;
            let path = entry.path();
            match path.extension() {
                Some(extension) if extension == "py" => found.push(path),
                None if path.join("__init__.py").exists() => folders.push(path),
                _ => {}
            }
        }
    }
    found
}
