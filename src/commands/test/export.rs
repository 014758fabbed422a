//! Writes the files of a git commit into a temporary folder.
//!
//! It only reads the repository's objects, so the working tree and the index stay as they are, and
//! no hook or filter runs.

use super::git::Git;
use super::ignored;
use super::scratch::{self, Folder};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{OpenOptionsExt, symlink};
use std::path::{Component, Path, PathBuf};
use std::process::Stdio;
use std::sync::OnceLock;

/// Any Python file may be imported, so all are written. Of the others, which the code might read,
/// a large repository gives only the nearest, up to this number and size.
pub(super) const MAX_DATA_FILES: usize = 3_000;
pub(super) const MAX_DATA_BYTES: u64 = 64 << 20;

const EXECUTABLE: &str = "100755";
const LINK: &str = "120000";
const SUBMODULE: &str = "160000";

pub(super) struct Export {
    folder: Folder,
    /// The root of the working tree.
    repository: PathBuf,
    commit: String,
    /// The application's file, from the root.
    file: PathBuf,
    /// The paths in the folder that come from the working tree, and not from the commit.
    ignored: OnceLock<BTreeSet<PathBuf>>,
}

/// A line of `git ls-tree --long`.
struct Entry {
    mode: String,
    object: String,
    size: u64,
    path: PathBuf,
}

/// Is told how many of how many files are written, and may stop the export with an error.
type Observer<'a> = &'a dyn Fn(usize, usize) -> io::Result<()>;

impl Export {
    pub(super) fn new(repository: PathBuf, commit: String, file: PathBuf) -> io::Result<Self> {
        Ok(Self {
            folder: Folder::new()?,
            repository,
            commit,
            file,
            ignored: OnceLock::new(),
        })
    }

    /// Returns where the application's file is, once it is written.
    pub(super) fn application(&self) -> PathBuf {
        self.folder.path().join(&self.file)
    }

    /// Returns the exported folder, and the one for which it stands.
    pub(super) fn folders(&self) -> (&Path, &Path) {
        (self.folder.path(), &self.repository)
    }

    pub(super) fn write(&self, observe: Observer<'_>) -> io::Result<()> {
        let (folder, repository) = self.folders();
        let ignored = write_commit(repository, &self.commit, folder, &self.file, observe)?;
        self.ignored.get_or_init(|| ignored);
        Ok(())
    }

    /// Returns whether a path in the folder stands for one that git ignores.
    pub(super) fn is_ignored(&self, path: &Path) -> bool {
        self.ignored.get().is_some_and(|paths| paths.contains(path))
    }

    pub(super) fn remove(&self) {
        self.folder.remove();
    }

    /// Returns the variable that tells a worker which folder of the new version this one stands for.
    pub(super) fn variable(&self) -> (&'static str, String) {
        let roots = [&self.repository, self.folder.path()].map(Path::to_string_lossy);
        ("_ENTITY_TEST_EXPORT", serde_json::json!(roots).to_string())
    }

    /// Rewrites the paths into the temporary folder as git would name them: `COMMIT:PATH`.
    pub(super) fn hide(&self, text: &str) -> String {
        let folder = self.folder.path().display();
        let commit = format!("{:.8}:", self.commit);
        text.replace(&format!("{folder}/"), &commit)
            .replace(&folder.to_string(), &commit)
    }
}

/// Returns the paths that it has added for ignored files.
fn write_commit(
    repository: &Path,
    commit: &str,
    folder: &Path,
    application: &Path,
    observe: Observer<'_>,
) -> io::Result<BTreeSet<PathBuf>> {
    let git = Git(repository);
    let listing = git.output(["ls-tree", "-r", "-z", "--long", commit])?;
    let entries = listing.split(|byte| *byte == 0).filter_map(Entry::parse);
    let (submodules, files): (Vec<_>, _) = entries.partition(|entry| entry.mode == SUBMODULE);
    let mut ignored_files = BTreeSet::new();
    for Entry { object, path, .. } in submodules {
        // One that is not checked out is missing from the new version too.
        if repository.join(&path).join(".git").exists() {
            let repository = repository.join(&path);
            let folder = folder.join(&path);
            let added = write_commit(&repository, &object, &folder, Path::new(""), observe)?;
            ignored_files.extend(added);
        }
    }
    write_files(git, &select(files, application), folder, observe)?;
    let added = ignored::add(repository, folder, application)?;
    ignored_files.extend(added);
    Ok(ignored_files)
}

impl Entry {
    fn parse(line: &[u8]) -> Option<Self> {
        let tab = line.iter().position(|byte| *byte == b'\t')?;
        let mut fields = str::from_utf8(&line[..tab]).ok()?.split_whitespace();
        let entry = Self {
            mode: fields.next()?.into(),
            object: fields.nth(1)?.into(),
            size: fields.next()?.parse().unwrap_or(0),
            path: OsStr::from_bytes(&line[tab + 1..]).into(),
        };
        let is_inside = entry
            .path
            .components()
            .all(|part| matches!(part, Component::Normal(_)));
        is_inside.then_some(entry)
    }
}

pub(super) fn is_module(path: &Path) -> bool {
    path.extension()
        .is_some_and(|extension| extension == "py" || extension == "so")
}

/// Returns how far the way from the application to a path leads down, and then how far up.
pub(super) fn distance(path: &Path, application: &Path) -> (usize, Reverse<usize>) {
    let folders = path.iter().zip(application);
    let shared = folders.take_while(|(one, other)| one == other).count();
    (path.iter().count() - shared, Reverse(shared))
}

/// Returns the files to write. Links come last, so that nothing is written through one.
fn select(files: Vec<Entry>, application: &Path) -> Vec<Entry> {
    let (mut chosen, mut data): (Vec<_>, Vec<_>) = files
        .into_iter()
        .partition(|file| is_module(&file.path) || file.mode == LINK);
    let with_code: BTreeSet<_> = chosen.iter().map(|file| file.path.parent()).collect();
    data.sort_by_cached_key(|file| {
        let has_code = with_code.contains(&file.path.parent());
        (!has_code, distance(&file.path, application), file.size)
    });
    let mut room = MAX_DATA_BYTES;
    let fits = |file: &Entry| {
        room.checked_sub(file.size)
            .map(|rest| room = rest)
            .is_some()
    };
    chosen.extend(data.into_iter().filter(fits).take(MAX_DATA_FILES));
    chosen.sort_by_key(|file| file.mode == LINK);
    chosen
}

fn write_files(
    git: Git<'_>,
    files: &[Entry],
    folder: &Path,
    observe: Observer<'_>,
) -> io::Result<()> {
    scratch::check_room(files.iter().map(|file| file.size).sum())?;
    let mut requests = scratch::file()?;
    let objects: String = files.iter().flat_map(|file| [&file.object, "\n"]).collect();
    requests.write_all(objects.as_bytes())?;
    requests.rewind()?;
    let mut command = git.command(["cat-file", "--batch", "--buffer"]);
    let mut child = command.stdin(requests).stdout(Stdio::piped()).spawn()?;
    let mut objects = BufReader::new(child.stdout.take().expect("a pipe"));
    let result = files.iter().enumerate().try_for_each(|(index, file)| {
        observe(index, files.len())?;
        write_file(file, &mut objects, folder)
            .map_err(|error| io::Error::other(format!("{}: {error}", file.path.display())))
    });
    drop(objects);
    child.wait()?;
    result
}

/// Writes the next object of `git cat-file --batch`.
fn write_file(file: &Entry, objects: &mut impl BufRead, folder: &Path) -> io::Result<()> {
    let mut header = String::new();
    objects.read_line(&mut header)?;
    if header != format!("{} blob {}\n", file.object, file.size) {
        return Err(io::Error::other(format!(
            "git sent {header:?}: expected the file"
        )));
    }
    let mut contents = Vec::new();
    objects.take(file.size).read_to_end(&mut contents)?;
    objects.read_exact(&mut [0])?;
    let path = folder.join(&file.path);
    fs::create_dir_all(path.parent().expect("a file in a folder"))?;
    if file.mode == LINK {
        return symlink(OsStr::from_bytes(&contents), path);
    }
    let mode = if file.mode == EXECUTABLE {
        0o700
    } else {
        0o600
    };
    let mut options = File::options();
    options.write(true).create(true).truncate(true).mode(mode);
    options.open(path)?.write_all(&contents)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_repository_gives_all_code_and_the_nearest_data() {
        let assets = (0..MAX_DATA_FILES).map(|index| (format!("shop/assets/{index}.png"), 1));
        let others = [
            ("shop/video.mp4", MAX_DATA_BYTES + 1),
            ("shop/app.py", 1),
            ("far/away/money.py", 1),
            ("far/away/rates.json", 9),
            ("settings.toml", 9),
            ("far/other/notes.txt", 1),
        ];
        let files = assets.chain(others.map(|(path, size)| (path.into(), size)));
        let line = |(path, size)| format!("100644 blob 1f {size}\t{path}");
        let files = files.map(|file| Entry::parse(line(file).as_bytes()).unwrap());
        let chosen = select(files.collect(), Path::new("shop/app.py"));
        let is_chosen = |path| chosen.iter().any(|file| file.path == Path::new(path));
        assert_eq!(
            others.map(|(path, _)| is_chosen(path)),
            [false, true, true, true, true, false]
        );
    }
}
