//! Finds the version that `--old` names: a file, a folder or a git revision.

use super::export::Export;
use super::git::Git;
use super::is_python;
use chatroom_host::failure::Failure;
use std::ffi::OsString;
use std::fs;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

pub(super) enum Old {
    File(PathBuf),
    /// A commit, and a value of `--old` that will always name it.
    Revision(Arc<Export>, OsString),
}

impl Old {
    pub(super) fn find(given: &Path, application: &Path) -> Result<Self, Failure> {
        let name = Path::new(application.file_name().unwrap_or_default());
        // A folder may also be another checkout.
        let inside = [name, application]
            .into_iter()
            .filter(|path| path.is_relative());
        let mut files = [given.into()]
            .into_iter()
            .chain(inside.map(|path| given.join(path)));
        if let Some(file) = files.find(|file: &PathBuf| file.is_file()) {
            return Ok(Self::File(file));
        }
        let wrong = |why: &str, hint: &str| {
            Failure::usage(format!("--old {}: {why}", given.display()), hint)
        };
        let no_file = if given.is_dir() {
            format!("the folder has no {}", name.display())
        } else {
            "there is no such file".into()
        };
        if !is_python(application) {
            return Err(wrong(
                &format!("{no_file}, and only a Python application can be taken from git"),
                "build the old revision, as in a folder from `git worktree add`, and name its executable",
            ));
        }
        let unknown = |why: &str| {
            let hint =
                "name the old version's main file, or a revision such as HEAD or origin/main";
            wrong(&format!("{no_file}, and {why}"), hint)
        };
        let folder = Path::new(".").join(application);
        let git = Git(folder.parent().expect("a file in a folder"));
        let ask = |option| {
            let answer = git.line(["rev-parse", option]).map(PathBuf::from);
            answer.map_err(|error| unknown(&error.to_string()))
        };
        let root = ask("--show-toplevel")?;
        let (commit, moved) = given
            .to_str()
            .and_then(|text| revision(git, text))
            .ok_or_else(|| unknown(&format!("no such revision in {}", root.display())))?;
        let file = match moved {
            Some(path) => from_root(Path::new(path), &root),
            None => ask("--show-prefix")?.join(name),
        };
        let mut object = OsString::from(format!("{commit}:"));
        object.push(&file);
        let exists = git
            .output(["cat-file".as_ref(), "-e".as_ref(), &*object])
            .is_ok();
        if !exists || !is_python(&file) {
            return Err(wrong(
                &format!(
                    "the commit {commit:.8} has no Python file {}",
                    file.display()
                ),
                "if the application has moved, name its old place from the repository's root: --old REVISION:PATH",
            ));
        }
        let pinned = if moved.is_some() {
            object
        } else {
            commit.clone().into()
        };
        let export = Export::new(root, commit, file);
        let export = export.map_err(|error| wrong(&error.to_string(), "or name a file"))?;
        Ok(Self::Revision(Arc::new(export), pinned))
    }

    pub(super) fn application(&self) -> PathBuf {
        match self {
            Self::File(file) => file.clone(),
            Self::Revision(export, _) => export.application(),
        }
    }

    /// Returns whether the Python application is this very version, as `HEAD` is after a commit. A
    /// revision must have been exported.
    pub(super) fn is_same_as(&self, application: &Path) -> bool {
        let files = [&self.application(), application].map(fs::canonicalize);
        let [Ok(old), Ok(new)] = files else {
            return false;
        };
        let folders = match self {
            Self::File(_) => package_root(&old).zip(package_root(&new)),
            Self::Revision(export, _) => Some(export.folders()),
        };
        let is_ignored = |path: &Path| self.export().is_some_and(|export| export.is_ignored(path));
        let is_contained = |old: &Path, new: &Path| is_contained(old, new, &is_ignored);
        let has_same_main = old.file_name() == new.file_name() && is_contained(&old, &new);
        is_python(application)
            && has_same_main
            && folders.is_some_and(|(old, new)| old == new || is_contained(old, new))
    }

    pub(super) const fn export(&self) -> Option<&Arc<Export>> {
        match self {
            Self::File(_) => None,
            Self::Revision(export, _) => Some(export),
        }
    }
}

fn package_root(file: &Path) -> Option<&Path> {
    let mut folders = file.ancestors().skip(1);
    folders.find(|folder| !folder.join("__init__.py").exists())
}

/// Returns whether `new` has the file `old`, or each file of that folder, with the same contents.
fn is_contained(old: &Path, new: &Path, is_ignored: &dyn Fn(&Path) -> bool) -> bool {
    if is_ignored(old) {
        return true;
    }
    if old.is_symlink() {
        return fs::read_link(old).ok() == fs::read_link(new).ok();
    }
    let Ok(mut entries) = fs::read_dir(old) else {
        let size = |file: &Path| file.metadata().ok().map(|metadata| metadata.len());
        return size(old) == size(new) && fs::read(old).ok() == fs::read(new).ok();
    };
    entries.all(|entry| {
        entry.is_ok_and(|entry| {
            let name = entry.file_name();
            name == "__pycache__" || is_contained(&entry.path(), &new.join(name), is_ignored)
        })
    })
}

/// Resolves `REVISION` or `REVISION:PATH`. A revision may have colons of its own.
fn revision<'a>(git: Git<'_>, text: &'a str) -> Option<(String, Option<&'a str>)> {
    if let Some(commit) = git.commit(text) {
        return Some((commit, None));
    }
    let (revision, path) = text.rsplit_once(':')?;
    Some((git.commit(revision)?, Some(path)))
}

/// As for git, a path is from the root unless it begins with `./` or `../`.
fn from_root(path: &Path, root: &Path) -> PathBuf {
    let is_relative = path.starts_with(".") || path.starts_with("..");
    let here = fs::canonicalize(".").unwrap_or_default();
    let mut file = match here.strip_prefix(root) {
        Ok(here) if is_relative => here.to_owned(),
        Ok(_) | Err(_) => PathBuf::new(),
    };
    for part in path.components() {
        match part {
            Component::ParentDir => drop(file.pop()),
            Component::Normal(name) => file.push(name),
            Component::CurDir | Component::RootDir | Component::Prefix(_) => {}
        }
    }
    file
}
