//! Which grid the web UI shows, and where its servers run.

use crate::networks::Networks;
use crate::recorded_event::RecordedEvent;
use crate::script::Script;
use chatroom_agents::injected_bugs::Flaw;
use chatroom_tls::{Credentials, Role};
use std::path::PathBuf;
use std::process::Command;

pub use chatroom_serve::Choice as Protocol;

/// The grid to show, and the port of the web UI.
#[derive(Debug)]
pub struct Settings {
    /// The number of servers, from 1 to [`MAX_SERVERS`](crate::MAX_SERVERS).
    pub servers: u16,
    /// The protocol of the servers.
    pub protocol: Protocol,
    /// The port of the web UI, or 0 for any free one.
    pub port: u16,
    /// Where the servers run.
    pub source: Source,
}

/// Where the servers run.
#[derive(Debug)]
pub enum Source {
    /// Chatroom's own servers, which are started on this machine and stopped when the web UI exits.
    Started(Started),
    /// Third-party servers, which are started on this machine.
    Foreign(Foreign),
    /// Servers that are already running, to which the web UI connects as a client.
    Watched(Watched),
    /// A past run, given as its events in order of time.
    Recorded(Vec<RecordedEvent>),
    /// Servers that a lab's master starts and controls. The web UI can touch none of them.
    Script(Script),
}

/// Servers that are started on this machine.
#[derive(Clone, Debug)]
pub struct Started {
    /// The program whose `serve` command runs a server. For agents, it must call
    /// [`crate::serve_shop`] if its first argument is [`crate::SERVE_SHOP`].
    pub binary: PathBuf,
    /// The runtime of the servers, a value of `serve --runtime`.
    pub runtime: &'static str,
    /// The directory for their persistent state. It is created at the start and removed at the end.
    pub state: PathBuf,
    /// A bug to inject, if the servers run agents.
    pub injected_bug: Option<Flaw>,
}

/// Third-party servers, such as a student's solution of a lab, that are started on this machine.
#[derive(Clone, Debug)]
pub struct Foreign {
    /// The absolute path of the servers' working directory. The executable `process` in it is run
    /// with three arguments: the server's id, the number of servers, and its port for clients.
    pub directory: PathBuf,
    /// A network namespace for each server. With `None`, the servers share the host's network, and
    /// the web UI can neither show nor cut their links.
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
    /// What the web UI may do.
    pub role: Role,
    /// The web UI's credentials, if the servers use TLS.
    pub credentials: Option<Credentials>,
}
