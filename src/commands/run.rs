//! `chatroom run`: runs an application of entities.

use super::connection::Tls;
use chatroom_host::failure::Failure;
use clap::Args;
use std::process::ExitCode;

/// Run an application of durable entities, in Python or Rust.
///
/// This starts servers on this machine, which store the entities, and a worker process with the
/// application's code. It restarts them if they crash, and replaces the worker when the code changes
/// or on SIGHUP. With --grid it starts only workers, for a server that runs separately.
///
/// Once the application is serving calls, the command prints a line that begins with `ready:`.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    chatroom run bank.py --http 127.0.0.1:8080
    chatroom run target/release/bank --servers 3
    chatroom run bank.py --grid grid.toml --id 0

EXIT STATUS
    0  stopped by SIGINT or SIGTERM
    1  the application, a local server or the HTTP gateway cannot start
    2  the command line or the grid file is wrong")]
pub(crate) struct Run {
    #[command(flatten)]
    options: chatroom_run::Options,
    #[command(flatten)]
    tls: Tls,
}

impl Run {
    pub(crate) fn run(&self) -> Result<ExitCode, Failure> {
        chatroom_run::run(&self.options, self.tls.read()?).map(|()| ExitCode::SUCCESS)
    }
}
