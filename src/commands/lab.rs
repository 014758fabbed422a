//! `chatroom lab`, `master` and `grade`: the lab without a checkout.
//!
//! The executable embeds the lab's files (src/build.rs), and unpacks them into a folder that looks
//! like a built checkout. The folder gets its own copy of the executable, so that its `stopall`
//! kills only servers started from there, and the grader's sandbox needs nothing outside it.

use chatroom_host::failure::Failure;
use chatroom_host::output;
use clap::Args;
use std::ffi::OsString;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, iter};

static ARCHIVE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/lab"));
/// Where the lab's scripts expect the program.
const PROGRAM: &str = "target/release/chatroom";

/// Write the labs' assignments, starter servers, scripts and test cases to a directory.
///
/// The directory also gets a copy of this program, so master.py, grading.py, process and stopall
/// work there as in a checkout. Existing files are never overwritten.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    chatroom lab course
    cd course
    cat lab/assignments/README.md
    python3 master.py < tests/message.input

EXIT STATUS
    0  the files were written
    1  a file could not be written, or exists with other contents
    2  the command line is wrong")]
pub(crate) struct Lab {
    /// The directory, which is created if it is missing.
    #[arg(value_name = "DIR")]
    folder: PathBuf,
}

impl Lab {
    pub(crate) fn run(&self) -> Result<ExitCode, Failure> {
        unpack(&self.folder, &program()?, "choose another folder")?;
        let folder = self.folder.display();
        let summary = format!(
            "The lab is in {folder}, its cases in tests/ there\n\
             The assignments are in lab/assignments/: begin with README.md\n\
             The starter servers, in Python, are in lab/starter/\n"
        );
        output::print(summary.as_bytes())?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Run a lab's script from standard input on a real grid.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Master {
    /// The options that --help lists.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

impl Master {
    pub(crate) fn run(&self) -> Result<ExitCode, Failure> {
        run_script("master.py", &self.arguments)
    }
}

/// Grade servers with a lab's cases.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Grade {
    /// The options that --help lists.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

impl Grade {
    pub(crate) fn run(&self) -> Result<ExitCode, Failure> {
        // The default is beside the script, where nobody would look. A later --output wins.
        let here = ["--output".into(), "test_output".into()];
        run_script("grading.py", &[&here, &self.arguments[..]].concat())
    }
}

/// Replaces this process with one of the lab's scripts, so that signals and the exit status are the
/// script's.
fn run_script(name: &str, arguments: &[OsString]) -> Result<ExitCode, Failure> {
    with_python(name, |python| Err(python.args(arguments).exec()))
}

/// Calls `start` with a command that runs one of the lab's scripts, for each Python until one is
/// found.
pub(super) fn with_python<T>(
    name: &str,
    start: impl Fn(&mut Command) -> io::Result<T>,
) -> Result<T, Failure> {
    let program = program()?;
    let script = cached_lab(&program)?.join(name);
    // A virtual environment has its interpreter beside the program, and need not be activated.
    let beside = program.with_file_name("python3");
    for python in [beside.as_path(), "python3".as_ref(), "python2".as_ref()] {
        let mut command = Command::new(python);
        // With this, help and hints name our subcommands instead of the scripts (lab/installed.py).
        command.env("LAB_PROGRAM", program.file_name().unwrap_or_default());
        match start(command.arg(&script)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            started => return started.map_err(failed(python, "check your Python")),
        }
    }
    Err(Failure::denied(
        "this command needs Python, and there is no python3 on the PATH",
        "install Python 3.8 or later",
    ))
}

fn program() -> Result<PathBuf, Failure> {
    env::current_exe().map_err(failed("this program".as_ref(), "is /proc mounted?"))
}

fn failed(path: &Path, hint: &str) -> impl FnOnce(io::Error) -> Failure {
    move |error| Failure::denied(format!("{}: {error}", path.display()), hint)
}

/// Returns the lab's folder in the user's cache. Each installed program has one, which is written
/// again after an upgrade.
fn cached_lab(program: &Path) -> Result<PathBuf, Failure> {
    const HINT: &str = "set XDG_CACHE_HOME to a folder that you may write to";
    let cache = env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let home = env::home_dir().map(|home| home.join(".cache"));
    let cache = cache
        .into_iter()
        .chain(home)
        .find(|path| path.is_absolute());
    let cache = cache.ok_or_else(|| Failure::denied("there is no home directory", HINT))?;
    let cache = cache.join("chatroom");
    let mut hasher = DefaultHasher::new();
    program.hash(&mut hasher);
    let folder = cache.join(format!("lab-{:016x}", hasher.finish()));

    // Commands that start together wait for the one that unpacks.
    let locked = || -> io::Result<File> {
        fs::create_dir_all(&cache)?;
        let lock = File::create(folder.with_extension("lock"))?;
        lock.lock().map(|()| lock)
    };
    let _lock = locked().map_err(failed(&cache, HINT))?;
    let file = fs::metadata(program).map_err(failed(program, "run the command again"))?;
    // Installers may preserve a file's mtime, but they can't set its ctime.
    let size = file.len();
    let seconds = file.ctime();
    let nanoseconds = file.ctime_nsec();
    let unpacked = folder.join(format!("unpacked-{size}-{seconds}-{nanoseconds}"));
    if !unpacked.exists() {
        if folder.exists() {
            fs::remove_dir_all(&folder).map_err(failed(&folder, HINT))?;
        }
        unpack(&folder, program, HINT)?;
        fs::write(&unpacked, "").map_err(failed(&unpacked, HINT))?;
    }
    Ok(folder)
}

/// Returns the path and the contents of each file in the archive.
fn files<'a>() -> impl Iterator<Item = (&'a str, &'a [u8])> {
    let mut rest = ARCHIVE;
    iter::from_fn(move || {
        let end = rest.iter().position(|byte| *byte == b'\n')?;
        let header = str::from_utf8(&rest[..end]).expect("the build script wrote it");
        let (length, path) = header.split_once(' ').expect("LENGTH PATH");
        let bytes;
        (bytes, rest) = rest[end + 1..].split_at(length.parse().expect("LENGTH PATH"));
        Some((path, bytes))
    })
}

/// Writes the lab's files that `folder` lacks. Fails before writing if one exists with other
/// contents.
fn unpack(folder: &Path, program: &Path, hint: &str) -> Result<(), Failure> {
    let copy = fs::read(program).map_err(failed(program, "this program must be readable"))?;
    let mut missing = Vec::new();
    for (name, bytes) in files().chain([(PROGRAM, &copy[..])]) {
        let path = folder.join(name);
        match fs::read(&path) {
            Ok(found) if found == bytes => {}
            Ok(_) => {
                let message = format!("{} exists, and is not the lab's", path.display());
                return Err(Failure::denied(message, hint));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound && !path.is_symlink() => {
                missing.push((path, bytes, name == PROGRAM || bytes.starts_with(b"#!")));
            }
            Err(error) => return Err(failed(&path, hint)(error)),
        }
    }
    for (path, bytes, is_program) in missing {
        create(&path, bytes, is_program).map_err(failed(&path, hint))?;
    }
    Ok(())
}

fn create(path: &Path, bytes: &[u8], is_program: bool) -> io::Result<()> {
    fs::create_dir_all(path.parent().expect("a file in a folder"))?;
    let mode = if is_program { 0o777 } else { 0o666 };
    // Write under a temporary name: the next attempt would refuse to replace a truncated file.
    let draft = path.with_file_name(".chatroom-lab.partial");
    // The draft of a killed run may have another mode.
    let _ = fs::remove_file(&draft);
    let mut options = File::options();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&draft)?;
    file.write_all(bytes)
        .and_then(|()| fs::rename(&draft, path))
        .inspect_err(|_| drop(fs::remove_file(&draft)))
}
