//! Keeps workers that hold real data from real files, sockets and processes.
//!
//! Such a worker starts as this program, which confines itself and then becomes the worker: the
//! standard library can't do that for a child without `unsafe`. The confinement is meant for
//! ordinary code with real effects, and not for code that tries to escape.

#[cfg(all(
    target_os = "linux",
    any(target_arch = "x86_64", target_arch = "aarch64")
))]
mod linux;

use chatroom_host::failure::Failure;
use chatroom_sim_entities::ApplicationTest;
#[cfg(all(
    target_os = "linux",
    any(target_arch = "x86_64", target_arch = "aarch64")
))]
use linux::{enter_copy, enter_read_only, watch_copies};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::{env, io};

/// The first argument with which this program calls [`exec_confined`].
pub(crate) const CONFINED: &str = "exec-confined";

/// Names the only folder in which a Python worker lets the application write.
const WRITABLE: &str = "_ENTITY_TEST_WRITABLE";
/// Has a Python worker do its runs in a fork, so that it can begin anew without another import.
const FORKS: &str = "_ENTITY_TEST_FORKS";
/// This works even after an upgrade has removed the program's file.
const OWN_PROGRAM: &str = "/proc/self/exe";
const COPY: &str = "copy";
const READ_ONLY: &str = "read-only";
const MANUAL: &str = "see \"Real files and services\" in docs/entities/rehearsal.md";

/// The best that this system can do.
pub(super) enum Confinement {
    /// Each worker has a copy-on-write view of all files, and a network of its own.
    Copy,
    /// Workers can write only in the scratch folder, and can't connect.
    ReadOnly { why: String },
    /// Only Python's audit events stand in the way.
    Unavailable { why: String },
}

impl Confinement {
    /// Tries each level in a process of its own. A worker that then fails to enter the chosen one
    /// does not start.
    pub(super) fn probe(scratch: &Path) -> io::Result<Self> {
        if !Path::new(OWN_PROGRAM).exists() {
            let why = "that needs Linux, with /proc".into();
            return Ok(Self::Unavailable { why });
        }
        let obstacle = |level| -> io::Result<Option<String>> {
            let output = starter(level, scratch).stdin(Stdio::null()).output()?;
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
            Some(why) => Self::Unavailable { why },
        })
    }

    /// Returns what the user must know before the application runs. It does not bear on the verdict,
    /// so it is not called a warning.
    pub(super) fn notice(&self) -> Option<String> {
        match self {
            Self::Copy => None,
            Self::ReadOnly { why } => Some(format!(
                "note: the application gets no private copy of the files here ({why}), so it can \
                 write only in $TMPDIR: mock other writes, or allow user namespaces; {MANUAL}\n"
            )),
            Self::Unavailable { why } => Some(format!(
                "caution: this system cannot confine the application ({why}). Python's own \
                 functions write only in $TMPDIR, but an executable or a C library can change real \
                 files and reach real services: mock them; {MANUAL}\n"
            )),
        }
    }

    /// Has each run of a test begin with the same private files, if there are any.
    pub(super) fn isolate_runs(&self, test: &mut ApplicationTest) {
        if matches!(self, Self::Copy) {
            watch_copies(test);
        }
    }

    /// Changes a command that has only a program, arguments and variables, so that it runs confined.
    pub(super) fn confine(&self, worker: &mut Command, scratch: &Path) {
        if matches!(self, Self::Copy) {
            worker.env(FORKS, "1");
        } else {
            worker.envs([("TMPDIR", scratch), (WRITABLE, scratch)]);
        }
        let mut command = match self {
            Self::Copy => starter(COPY, scratch),
            Self::ReadOnly { .. } => starter(READ_ONLY, scratch),
            Self::Unavailable { .. } => return,
        };
        command.arg(worker.get_program()).args(worker.get_args());
        let variables = worker.get_envs();
        command.envs(variables.filter_map(|(name, value)| Some((name, value?))));
        *worker = command;
    }
}

fn starter(level: &str, scratch: &Path) -> Command {
    let mut command = Command::new(OWN_PROGRAM);
    command.args([CONFINED, level]).arg(scratch);
    command
}

/// Takes the further arguments `LEVEL SCRATCH [PROGRAM ARGUMENT…]`, enters that level, and becomes
/// the program. Without one, it only prints what has kept it from the level.
pub(crate) fn exec_confined() -> Result<ExitCode, Failure> {
    let mut words = env::args_os().skip(2);
    let entered = match (words.next(), words.next()) {
        (Some(level), Some(scratch)) if level == COPY => enter_copy(scratch.as_ref()),
        (Some(level), Some(scratch)) if level == READ_ONLY => enter_read_only(scratch.as_ref()),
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
fn unsupported(_scratch: &Path) -> io::Result<()> {
    Err(io::Error::other("that needs Linux on x86-64 or ARM64"))
}

#[cfg(not(all(
    target_os = "linux",
    any(target_arch = "x86_64", target_arch = "aarch64")
)))]
fn watch_copies(_test: &mut ApplicationTest) {}
