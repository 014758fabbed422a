//! Finds a Python interpreter, and gives it the package `chatroom` unless that is installed.

use std::cmp::Reverse;
use std::ffi::OsString;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs, io, process};

/// The package, as packed by build.rs.
static ARCHIVE: &str = include_str!(concat!(env!("OUT_DIR"), "/python"));

/// Exits with 0 if the package is installed and has a worker, and with 3 if not. Importing the
/// package would take several times as long. No file of the working directory may run in place of
/// the standard library's, since the probe is not confined.
const PROBE: &str = "\
import sys
if sys.version_info < (3, 9): sys.exit(4)
whole, sys.path = sys.path, list(filter(None, sys.path))
import importlib.util, os
sys.path = whole
folders = getattr(importlib.util.find_spec('chatroom'), 'submodule_search_locations', None) or []
sys.exit(0 if any(os.path.exists(folder + '/_worker.py') for folder in folders) else 3)";

/// Runs the source in its first argument. Files in the working directory must not stand in for
/// the standard library.
const RUN_SOURCE: &str = "\
import sys
if sys.version_info < (3, 9): sys.exit(4)
sys.path[:] = filter(None, sys.path)
exec(sys.argv.pop(1))";

/// An interpreter that can import `chatroom`.
#[derive(Clone, Debug)]
pub(crate) struct Python {
    interpreter: PathBuf,
    /// The value for `PYTHONPATH`, if the package is not installed.
    search_path: Option<OsString>,
}

impl Python {
    /// Chooses the interpreter that has the most of what `application` imports.
    pub(crate) fn find(application: &Path) -> io::Result<Self> {
        let mut candidates = candidates()?;
        if candidates.len() > 1 {
            candidates.sort_by_cached_key(|each| Reverse(suitability(each, application)));
        }
        let interpreter = candidates.remove(0);
        let unusable = |why: String| {
            let shown = interpreter.display();
            io::Error::other(format!("{shown}: {why}: expected Python 3.9 or later"))
        };
        let mut probe = Command::new(&interpreter);
        let status = probe.args(["-c", PROBE]).stdin(Stdio::null()).status();
        let status = status.map_err(|error| unusable(error.to_string()))?;
        let search_path = match status.code() {
            Some(0) => None,
            Some(3) => {
                let mut path = package_folder()?.into_os_string();
                if let Some(rest) = env::var_os("PYTHONPATH").filter(|rest| !rest.is_empty()) {
                    path.extend([":".into(), rest]);
                }
                Some(path)
            }
            Some(4) => return Err(unusable("too old".into())),
            _ => return Err(unusable(status.to_string())),
        };
        Ok(Self {
            interpreter,
            search_path,
        })
    }

    /// Returns the command that runs the entities of `file`, with the interpreter's `options`.
    pub(crate) fn worker(&self, file: &Path, options: &[&str]) -> Command {
        let mut command = Command::new(&self.interpreter);
        command.args(options);
        command.args(["-m", "chatroom._worker"]).arg(file);
        command.envs(self.search_path.iter().map(|path| ("PYTHONPATH", path)));
        command
    }
}

/// Returns one or two interpreters, of which the first wins a tie.
///
/// An active conda environment may be meant for the application, or be left from other work. And
/// this program's virtual environment may be the project's, or one that pipx has made for it alone.
fn candidates() -> io::Result<Vec<PathBuf>> {
    let is_virtual = |folder: &PathBuf| folder.join("pyvenv.cfg").exists();
    let interpreter = |folder: PathBuf| folder.join("bin/python3");
    let active = env::var_os("VIRTUAL_ENV").map(PathBuf::from);
    if let Some(active) = active.filter(is_virtual) {
        return Ok(vec![interpreter(active)]);
    }
    let conda = conda_environment().map(interpreter);
    let own = env::current_exe()?.ancestors().nth(2).map(Path::to_owned);
    if let Some(own) = own.filter(is_virtual) {
        return Ok([interpreter(own)].into_iter().chain(conda).collect());
    }
    let path = env::var_os("PATH").unwrap_or_default();
    let mut on_path = env::split_paths(&path).map(|folder| folder.join("python3"));
    let first = on_path.find(|file| file.exists());
    let conda = conda.filter(|conda| Some(conda) != first.as_ref());
    Ok(conda.into_iter().chain(["python3".into()]).collect())
}

/// Returns the numbers that imports.py prints, or `None` if the interpreter is too old or broken.
fn suitability(interpreter: &Path, application: &Path) -> Option<Vec<u32>> {
    let mut command = Command::new(interpreter);
    command.args(["-c", RUN_SOURCE, include_str!("imports.py")]);
    command.arg(application);
    let output = command
        .output()
        .ok()
        .filter(|output| output.status.success())?;
    // A `sitecustomize` may have printed something before.
    let text = String::from_utf8_lossy(&output.stdout);
    let numbers = text.lines().last()?.split(' ');
    numbers.map(|number| number.parse().ok()).collect()
}

/// Returns the active conda environment, if it has a Python. Conda activates `base` in every shell,
/// so that one is nobody's choice.
fn conda_environment() -> Option<PathBuf> {
    let is_base = env::var_os("CONDA_DEFAULT_ENV").is_some_and(|name| name == "base");
    let folder = PathBuf::from(env::var_os("CONDA_PREFIX")?);
    (!is_base && folder.is_absolute() && folder.join("bin/python3").exists()).then_some(folder)
}

/// Returns the outermost package that a Python file belongs to, if it belongs to one.
pub(crate) fn top_package(file: &Path) -> Option<&Path> {
    let folders = file.ancestors().skip(1);
    let is_package = |folder: &&Path| folder.join("__init__.py").exists();
    folders.take_while(is_package).last()
}

/// Returns a folder that contains this program's copy of the package.
fn package_folder() -> io::Result<PathBuf> {
    let cache = env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let home = env::home_dir().map(|home| home.join(".cache"));
    let unpacked = match cache
        .into_iter()
        .chain(home)
        .find(|path| path.is_absolute())
    {
        Some(cache) => {
            unpack(&cache.join("chatroom")).map_err(|error| format!("{}: {error}", cache.display()))
        }
        None => Err("there is no home directory".into()),
    };
    unpacked.map_err(|why| {
        io::Error::other(format!(
            "cannot unpack the Python package: {why}: install Chatroom's wheel, or set \
             XDG_CACHE_HOME to a folder that you may write to"
        ))
    })
}

/// Writes the package to a folder in `cache` that is named after its contents, unless that exists.
fn unpack(cache: &Path) -> io::Result<PathBuf> {
    let mut hasher = DefaultHasher::new();
    ARCHIVE.hash(&mut hasher);
    let folder = cache.join(format!("python-{:016x}", hasher.finish()));
    let mut parts = ARCHIVE.split('\0');
    while let (Some(name), Some(text)) = (parts.next(), parts.next()) {
        let path = folder.join(name);
        // Comparing each file also repairs a cache that was partly cleaned.
        if !fs::read(&path).is_ok_and(|found| found == text.as_bytes()) {
            fs::create_dir_all(path.parent().expect("a file in a folder"))?;
            // Another process may be importing the file.
            let draft = path.with_extension(format!("{}.partial", process::id()));
            fs::write(&draft, text)?;
            fs::rename(draft, path)?;
        }
    }
    Ok(folder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unpacking_repairs_a_damaged_cache() {
        let cache = tempfile::tempdir().unwrap();
        let file = unpack(cache.path()).unwrap().join("chatroom/_worker.py");
        let text = fs::read_to_string(&file).unwrap();
        assert!(text.contains("import"));
        fs::write(&file, "").unwrap();
        unpack(cache.path()).unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), text);
    }
}
