//! An application's file, and how to start a worker from it.

use crate::python::Python;
use chatroom_entity_protocol::PROTOCOL_VARIABLE;
use std::fs::File;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::{self, Path, PathBuf};
use std::process::{Child, Command};
use std::{fs, io};

/// What a worker is started for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// To run the calls of real servers, concurrently.
    Serve,
    /// To run the calls of the simulator, one at a time and deterministically.
    Test,
}

/// The code of an application: a Python file, or an executable that speaks the worker protocol.
#[derive(Clone, Debug)]
pub struct Program {
    pub(crate) path: PathBuf,
    pub(crate) python: Option<Python>,
}

/// The code that a worker has loaded, which outlasts a change on disk.
#[derive(Debug)]
pub(crate) enum Code {
    /// The message `code` of a Python worker, with its modules' sources.
    Sources(String),
    /// A deploy replaces this file, since the system refuses to overwrite one that runs.
    Executable(File),
}

impl Program {
    /// Checks the file at `path` and, if its name ends in `.py`, finds an interpreter for it.
    ///
    /// # Errors
    /// The file is missing or can't be run, or there is no suitable Python. The message names the
    /// file at fault.
    pub fn new(path: &Path) -> io::Result<Self> {
        let wrong = |kind, why: &str| io::Error::new(kind, format!("{}: {why}", path.display()));
        let file = fs::metadata(path).map_err(|error| wrong(error.kind(), &error.to_string()))?;
        let is_python = path.extension().is_some_and(|extension| extension == "py");
        if !file.is_file() || !is_python && file.permissions().mode() & 0o111 == 0 {
            let why = "expected a file whose name ends in .py, or an executable";
            return Err(wrong(io::ErrorKind::InvalidInput, why));
        }
        if path.ends_with("chatroom.py") {
            let why = "this name hides the Python package `chatroom`: rename the file";
            return Err(wrong(io::ErrorKind::InvalidInput, why));
        }
        // Symbolic links stay unresolved, since a deploy may redirect them.
        let path = path::absolute(path)?;
        let python = is_python.then(|| Python::find(&path)).transpose()?;
        Ok(Self { path, python })
    }

    /// Starts a worker, and returns its process and the socket for its messages. The worker exits
    /// when the socket closes. `adjust` may first redirect its output, or add to its environment.
    ///
    /// # Errors
    /// The process can't be started.
    pub fn spawn(
        &self,
        mode: Mode,
        adjust: impl FnOnce(&mut Command),
    ) -> io::Result<(Child, UnixStream)> {
        let (ours, theirs) = UnixStream::pair()?;
        let mut command = self.command(mode, None)?;
        adjust(&mut command);
        Ok((command.stdin(OwnedFd::from(theirs)).spawn()?, ours))
    }

    /// Opens the executable, if the application is one and can later be started from the open file.
    pub(crate) fn executable(&self) -> Option<Code> {
        if self.python.is_some() || cfg!(not(target_os = "linux")) {
            return None;
        }
        File::open(&self.path).ok().map(Code::Executable)
    }

    /// Returns the command for a worker with the `saved` code, or else with that on disk.
    pub(crate) fn command(&self, mode: Mode, saved: Option<&Code>) -> io::Result<Command> {
        let mut command = match (&self.python, saved) {
            (Some(python), _) if mode == Mode::Test => python.worker(&self.path, &[]),
            (Some(python), None) => python.worker(&self.path, &["-Xchatroom_code=send"]),
            (Some(python), Some(_)) => python.worker(&self.path, &["-Xchatroom_code=receive"]),
            (None, Some(Code::Executable(file))) => {
                let own = fs::canonicalize("/proc/self")?;
                Command::new(own.join(format!("fd/{}", file.as_raw_fd())))
            }
            (None, _) => Command::new(&self.path),
        };
        command.env(PROTOCOL_VARIABLE, "2");
        command.env(
            "CHATROOM_TIME_ZONES",
            chatroom_manifest::built_in_zones().join(" "),
        );
        match mode {
            Mode::Serve => command.env("CHATROOM_WORKER", "serve"),
            Mode::Test => command.envs([("CHATROOM_WORKER", "test"), ("PYTHONHASHSEED", "0")]),
        };
        Ok(command)
    }
}
