//! Gives the export of a commit the files that git ignores, such as `.env` or `_version.py`. No
//! commit has them, so those of the working tree must do.
//!
//! They are copied, so that the old code does not see what the new code writes. What is too large
//! for that is linked.

use super::export::{MAX_DATA_BYTES, MAX_DATA_FILES, distance, is_module};
use super::git::Git;
use super::scratch;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// How many more files and folders may be copied, and how many bytes.
#[derive(Clone, Copy)]
struct Room {
    entries: usize,
    bytes: u64,
}

/// Adds the ignored files of `repository` to `export`, beginning with those near `application`.
/// Returns the paths that it has created.
pub(super) fn add(
    repository: &Path,
    export: &Path,
    application: &Path,
) -> io::Result<Vec<PathBuf>> {
    let listing = Git(repository).output([
        "ls-files",
        "-z",
        "--others",
        "--ignored",
        "--exclude-standard",
        "--directory",
    ])?;
    let names = listing.split(|byte| *byte == 0);
    let mut paths: Vec<PathBuf> = names
        .filter(|name| !name.is_empty())
        .map(|name| Path::new(OsStr::from_bytes(name)).iter().collect())
        .collect();
    paths.sort_by_cached_key(|path| (repository.join(path).is_dir(), distance(path, application)));
    let mut room = Room {
        entries: MAX_DATA_FILES,
        bytes: MAX_DATA_BYTES,
    };
    let to_copy = paths.iter().map(|path| {
        if is_module(path) && repository.join(path).is_file() {
            Some(vec![path.clone()])
        } else {
            list(repository, path, &mut room)
        }
    });
    let to_copy: Vec<_> = to_copy.collect();
    scratch::check_room(MAX_DATA_BYTES - room.bytes)?;
    let mut added = Vec::new();
    for (path, entries) in paths.into_iter().zip(to_copy) {
        let real = repository.join(&path);
        // A file that can't be read is of no use to the new code either.
        match entries {
            Some(entries) => {
                for path in entries {
                    let _ = create(export, &path, &mut added, |copy| {
                        match repository.join(&path) {
                            real if real.is_dir() => fs::create_dir(copy),
                            real => fs::copy(real, copy).map(drop),
                        }
                    });
                }
            }
            None => {
                let _ = create(export, &path, &mut added, |link| symlink(&real, link));
            }
        }
    }
    Ok(added)
}

/// Returns `path` and all that is below it, if there is room for that, and then takes the room.
fn list(repository: &Path, path: &Path, room: &mut Room) -> Option<Vec<PathBuf>> {
    let mut left = *room;
    let mut entries = Vec::new();
    let mut unread = vec![path.to_owned()];
    while let Some(path) = unread.pop() {
        let real = repository.join(&path);
        match real.metadata() {
            Ok(file) if file.is_file() => left.bytes = left.bytes.checked_sub(file.len())?,
            Ok(file) if file.is_dir() && !belongs_to_tool(&real) => {
                let below = fs::read_dir(real).into_iter().flatten().flatten();
                unread.extend(
                    below
                        .take(left.entries)
                        .map(|entry| path.join(entry.file_name())),
                );
            }
            Ok(_) | Err(_) => continue,
        }
        left.entries = left.entries.checked_sub(1)?;
        entries.push(path);
    }
    *room = left;
    Some(entries)
}

/// Returns whether a folder is a repository, a cache, a virtual environment, or the state of
/// `chatroom run`.
fn belongs_to_tool(folder: &Path) -> bool {
    let names = [".git", "__pycache__", "node_modules", "site-packages"];
    let marks = ["CACHEDIR.TAG", "pyvenv.cfg"];
    names.iter().any(|name| folder.ends_with(name))
        || folder.extension() == Some("state".as_ref())
        || marks.iter().any(|mark| folder.join(mark).exists())
}

/// Has `make` create a path in the export, unless the commit has it, or a link on the way to it.
fn create(
    export: &Path,
    path: &Path,
    added: &mut Vec<PathBuf>,
    make: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let copy = export.join(path);
    if copy.exists() || path.ancestors().any(|way| export.join(way).is_symlink()) {
        return Ok(());
    }
    fs::create_dir_all(copy.parent().expect("a path in a folder"))?;
    added.push(copy.clone());
    make(&copy)
}
