//! The subject of a measurement: our binary on one of its runtimes, or another server.

use chatroom_kit::master_port;
use std::path::PathBuf;
use std::process::{Command, Stdio};

#[derive(Clone, Debug)]
pub(crate) struct Subject {
    pub(crate) name: String,
    how: How,
}

#[derive(Clone, Debug)]
enum How {
    Ours { binary: PathBuf, runtime: String },
    Foreign(PathBuf),
}

impl Subject {
    pub(crate) fn ours(binary: PathBuf, runtime: &str) -> Self {
        let name = runtime.to_owned();
        let runtime = runtime.to_owned();
        let how = How::Ours { binary, runtime };
        Self { name, how }
    }

    /// Parses `NAME=DIR` or `DIR`. The folder has an executable `process`, whose arguments are the
    /// server's id, the number of servers and the client port. It must become the server by `exec`,
    /// since its process is the one that is measured.
    pub(crate) fn foreign(text: &str) -> Self {
        let (name, dir) = match text.split_once('=') {
            Some((name, dir)) => (name.to_owned(), PathBuf::from(dir)),
            None => {
                let dir = PathBuf::from(text);
                let name = dir.file_name().map_or(text.into(), |n| n.to_string_lossy());
                (name.into_owned(), dir)
            }
        };
        let how = How::Foreign(dir);
        Self { name, how }
    }

    /// Whether the server understands the commands that only ours have.
    pub(crate) fn is_ours(&self) -> bool {
        matches!(self.how, How::Ours { .. })
    }

    /// Returns the command that starts a server, without the arguments that say which.
    pub(crate) fn program(&self) -> Command {
        match &self.how {
            How::Ours { binary, runtime } => {
                let mut command = Command::new(binary);
                command.args(["serve", "--runtime", runtime]);
                command
            }
            How::Foreign(dir) => {
                let mut command = Command::new("./process");
                command.current_dir(dir);
                command
            }
        }
    }

    pub(crate) fn command(&self, id: usize, n: usize) -> Command {
        let mut command = self.program();
        command
            .args([id, n, master_port(id).into()].map(|number| number.to_string()))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        command
    }
}
