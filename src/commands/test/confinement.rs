//! Keeps the workers of a test from real files, sockets and processes.
//!
//! A worker starts as this program, which confines itself and then becomes the worker: the
//! standard library can't do that for a child without `unsafe`. The confinement is meant for
//! ordinary code with real effects, and not for code that tries to escape.

#[cfg(all(
    target_os = "linux",
    any(target_arch = "x86_64", target_arch = "aarch64")
))]
mod linux;

use super::consent;
use super::coverage::Coverage;
use super::scratch::Folder;
use chatroom_host::failure::Failure;
use chatroom_host::output::print_error;
use chatroom_test::ApplicationTest;
use clap::Args;
#[cfg(all(
    target_os = "linux",
    any(target_arch = "x86_64", target_arch = "aarch64")
))]
use linux::{enter_copy, enter_read_only, watch_copies};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::{env, fs, io};

/// The first argument with which this program calls [`exec_confined`].
pub(crate) const CONFINED: &str = "exec-confined";

/// Lists the only folders in which a Python worker lets the application write.
const WRITABLE: &str = "_ENTITY_TEST_WRITABLE";
/// Has a Python worker do its runs in a fork, so that it can begin anew without another import.
const FORKS: &str = "_ENTITY_TEST_FORKS";
/// This works even after an upgrade has removed the program's file.
const OWN_PROGRAM: &str = "/proc/self/exe";
const COPY: &str = "copy";
const READ_ONLY: &str = "read-only";
pub(super) const MANUAL: &str = "see \"Real files and services\" in docs/entities/simulation.md";

#[derive(Debug, Args)]
pub(super) struct Options {
    /// Let the application change the real files in this directory, and use the Unix sockets in it.
    /// All other files are safe from the test. May be repeated.
    #[arg(long, value_name = "FOLDER", value_parser = existing_folder)]
    pub(super) share: Vec<PathBuf>,
    /// Run even if this system can't keep the application from real files and services, as on
    /// macOS. A system that can confine the application still does.
    #[arg(long)]
    pub(super) allow_unconfined: bool,
}

fn existing_folder(text: &str) -> Result<PathBuf, String> {
    let folder = fs::canonicalize(text).ok().filter(|path| path.is_dir());
    folder.ok_or_else(|| "expected an existing directory".into())
}

/// The best that this system can do.
enum Level {
    /// Each worker has a copy-on-write view of all files, and a network of its own. This needs
    /// user namespaces, or root with `CAP_SYS_ADMIN`.
    Copy,
    /// Workers can write only in the scratch folder, and can't connect.
    ReadOnly { why: String },
    /// Only Python's audit events stand in the way.
    Unavailable { why: String },
}

impl Level {
    /// Tries each level in a process of its own. A worker that then fails to enter the chosen one
    /// does not start.
    fn probe(scratch: &Path) -> io::Result<Self> {
        if !Path::new(OWN_PROGRAM).exists() {
            let why = "that needs Linux, with /proc".into();
            return Ok(Self::Unavailable { why });
        }
        let obstacle = |level| -> io::Result<Option<String>> {
            let output = starter(level, scratch, &[]).stdin(Stdio::null()).output()?;
            let said = String::from_utf8_lossy(&output.stdout);
            Ok(match said.trim() {
                _ if output.status.success() => None,
                "" => Some(output.status.to_string()),
                reason => Some(reason.into()),
            })
        };
        let Some(why) = obstacle(COPY)? else {
            return Ok(Self::Copy);
        };
        Ok(match obstacle(READ_ONLY)? {
            None => Self::ReadOnly { why },
            Some(more) if more == why => Self::Unavailable { why },
            Some(more) => Self::Unavailable {
                why: format!("{why}; {more}"),
            },
        })
    }
}

/// What all workers of a test are confined to.
pub(super) struct Confinement {
    level: Level,
    scratch: Folder,
    coverage: Coverage,
    /// The real folders in which workers may write.
    shared: Vec<PathBuf>,
}

impl Confinement {
    /// Fails if this system can't confine a worker, unless the user has agreed to that.
    pub(super) fn new(options: &Options, application: &Path) -> Result<Self, Failure> {
        let unprepared = |error| Failure::usage(format!("cannot prepare a test: {error}"), MANUAL);
        let scratch = Folder::new().map_err(unprepared)?;
        let level = Level::probe(scratch.path()).map_err(unprepared)?;
        if let Level::Unavailable { why } = &level
            && !options.allow_unconfined
        {
            consent::require(application, why)?;
        }
        let coverage = Coverage::new().map_err(unprepared)?;
        let shared = options.share.iter().cloned().chain(coverage.folders());
        Ok(Self {
            level,
            scratch,
            shared: shared.collect(),
            coverage,
        })
    }

    /// Tells the user of a failed test what may have caused the failure. Python explains a refused
    /// write, but an executable or a C library gets only an error code.
    pub(super) fn explain_limits(&self) {
        if let Level::ReadOnly { why } = &self.level {
            let note = format!(
                "note: the application gets no private copy of the files here ({why}), so it can \
                 write only in $TMPDIR and in directories named by --share; {MANUAL}\n"
            );
            print_error(note.as_bytes());
        }
    }

    /// Has each run of a test begin with the same private files, if there are any.
    pub(super) fn isolate_runs(&self, test: &mut ApplicationTest) {
        if matches!(self.level, Level::Copy) {
            watch_copies(test);
        }
    }

    /// Changes a command that has only a program, arguments and variables, so that it runs confined.
    pub(super) fn confine(&self, worker: &mut Command) {
        let scratch = self.scratch.path();
        worker.envs(self.coverage.variables());
        if matches!(self.level, Level::Copy) {
            worker.env(FORKS, "1");
        } else {
            let folders = self.shared.iter().map(PathBuf::as_path);
            let folders = [scratch].into_iter().chain(folders);
            let folders: Vec<_> = folders.map(Path::to_string_lossy).collect();
            worker.env("TMPDIR", scratch);
            worker.env(WRITABLE, serde_json::json!(folders).to_string());
        }
        let mut command = match self.level {
            Level::Copy => starter(COPY, scratch, &self.shared),
            Level::ReadOnly { .. } => starter(READ_ONLY, scratch, &self.shared),
            Level::Unavailable { .. } => return,
        };
        command.arg(worker.get_program()).args(worker.get_args());
        let variables = worker.get_envs();
        command.envs(variables.filter_map(|(name, value)| Some((name, value?))));
        *worker = command;
    }

    /// Saves what coverage tools have measured, once the workers have ended.
    pub(super) fn keep_coverage(&self) -> Result<(), Failure> {
        self.coverage.keep()
    }

    /// Removes the temporary folders, for a process that ends without dropping them.
    pub(super) fn remove(&self) {
        self.scratch.remove();
        self.coverage.remove();
    }
}

fn starter(level: &str, scratch: &Path, shared: &[PathBuf]) -> Command {
    let mut command = Command::new(OWN_PROGRAM);
    command.args([CONFINED, level]);
    command.arg(scratch).args(shared).arg("--");
    command
}

/// Takes the further arguments `LEVEL SCRATCH [SHARED…] -- [PROGRAM ARGUMENT…]`, enters that level,
/// and becomes the program. Without one, it only prints what has kept it from the level.
pub(crate) fn exec_confined() -> Result<ExitCode, Failure> {
    let mut words = env::args_os().skip(2);
    let level = words.next().unwrap_or_default();
    let folders = words.by_ref().take_while(|word| word != "--");
    let folders: Vec<_> = folders.map(PathBuf::from).collect();
    let entered = match folders.split_first() {
        Some((scratch, shared)) if level == COPY => enter_copy(scratch, shared),
        Some((scratch, shared)) if level == READ_ONLY => enter_read_only(scratch, shared),
        _ => Err(io::Error::other("expected a level and a folder")),
    };
    match (entered, words.next()) {
        (Ok(()), None) => Ok(ExitCode::SUCCESS),
        (Err(error), None) => {
            chatroom_host::output::print_line(error)?;
            Ok(ExitCode::FAILURE)
        }
        (Ok(()), Some(program)) => {
            let error = Command::new(&program).args(words).exec();
            let hint = "`chatroom test` expects a Python file, or an executable for this system";
            Err(Failure::denied(format!("cannot be executed: {error}"), hint).at(program.display()))
        }
        (Err(error), Some(_)) => Err(Failure::denied(
            format!("cannot confine the worker: {error}"),
            MANUAL,
        )),
    }
}

#[cfg(not(all(
    target_os = "linux",
    any(target_arch = "x86_64", target_arch = "aarch64")
)))]
use {unsupported as enter_copy, unsupported as enter_read_only};

#[cfg(not(all(
    target_os = "linux",
    any(target_arch = "x86_64", target_arch = "aarch64")
)))]
fn unsupported(_scratch: &Path, _shared: &[PathBuf]) -> io::Result<()> {
    Err(io::Error::other("that needs Linux on x86-64 or ARM64"))
}

#[cfg(not(all(
    target_os = "linux",
    any(target_arch = "x86_64", target_arch = "aarch64")
)))]
fn watch_copies(_test: &mut ApplicationTest) {}
