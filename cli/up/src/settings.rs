//! Which grid the page shows, and where its servers run.

use crate::networks::Networks;
use crate::recorded_event::RecordedEvent;
use chatroom_tls::{Credentials, Role};
use std::path::PathBuf;
use std::process::Command;

pub use chatroom_serve::Choice as Protocol;

/// The grid to show, and the port of the page.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The number of servers, from 1 to [`MAX_SERVERS`].
    pub servers: u16,
    /// The protocol of the servers.
    pub protocol: Protocol,
    /// The port of the page, or 0 for any free one.
    pub port: u16,
    /// Where the servers run.
    pub source: Source,
}

/// Where the servers run.
#[derive(Clone, Debug)]
pub enum Source {
    /// On this machine. They are started for the page and end with it.
    Started(Started),
    /// On this machine too, but others wrote them.
    Foreign(Foreign),
    /// Elsewhere.
    Watched(Watched),
    /// In the past. These events are ordered by time.
    Recorded(Vec<RecordedEvent>),
}

/// Servers that are started on this machine.
#[derive(Clone, Debug)]
pub struct Started {
    /// The program whose `serve` command runs a server. For agents, it must call [`serve_shop`] if its
    /// first argument is [`SERVE_SHOP`].
    pub binary: PathBuf,
    /// The runtime of the servers, a value of `serve --runtime`.
    pub runtime: &'static str,
    /// The directory for their persistent state. It is created at the start and removed at the end.
    pub state: PathBuf,
}

/// Servers that others wrote, started on this machine.
#[derive(Clone, Debug)]
pub struct Foreign {
    /// The absolute path of the directory in which they run. Its program `process` gets the
    /// arguments `ID N PORT`.
    pub directory: PathBuf,
    /// A network for each server. Without them the servers share that of this machine, and their
    /// links can neither be seen nor cut.
    pub networks: Option<Networks>,
}

impl Foreign {
    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(self.directory.join("process"));
        command.current_dir(&self.directory);
        // Otherwise Python keeps what a server prints until it ends.
        command.env("PYTHONUNBUFFERED", "1");
        command
    }
}

/// Servers that run elsewhere.
#[derive(Clone, Debug)]
pub struct Watched {
    /// The grid's name.
    pub name: String,
    /// The address on which each server accepts clients, by id, as `HOST:PORT`.
    pub addresses: Vec<String>,
    /// What the page may do.
    pub role: Role,
    /// The page's credentials, if the servers use TLS.
    pub credentials: Option<Credentials>,
}
