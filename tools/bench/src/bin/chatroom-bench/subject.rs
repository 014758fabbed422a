//! The subject of a measurement: our binary on one of its runtimes.

use chatroom_kit::master_port;
use std::path::PathBuf;
use std::process::{Command, Stdio};

#[derive(Clone, Debug)]
pub(crate) struct Subject {
    /// The runtime's name.
    pub(crate) name: String,
    binary: PathBuf,
}

impl Subject {
    pub(crate) fn new(binary: PathBuf, runtime: &str) -> Self {
        let name = runtime.to_owned();
        Self { name, binary }
    }

    /// Returns the command that starts a server, without the arguments that say which.
    pub(crate) fn program(&self) -> Command {
        let mut command = Command::new(&self.binary);
        command.args(["serve", "--runtime", &self.name]);
        command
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
