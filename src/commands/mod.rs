//! The subcommands for operating a server, one file each, and the other tools behind them.

#[cfg(unix)]
pub(crate) mod ask;
#[cfg(unix)]
pub(crate) mod cert;
#[cfg(unix)]
pub(crate) mod connection;
#[cfg(unix)]
mod grid;
#[cfg(unix)]
mod group;
#[cfg(unix)]
mod health;
#[cfg(unix)]
#[cfg_attr(
    not(feature = "tools"),
    allow(dead_code, reason = "only the tools chat")
)]
pub(crate) mod servers;
#[cfg(unix)]
mod status;

use chatroom_serve::failure::Failure;
use clap::Subcommand;
use std::process::ExitCode;

/// The subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[cfg(unix)]
    Serve(Box<chatroom_serve::Serve>),
    #[cfg(unix)]
    Grid(grid::Grid),
    #[cfg(unix)]
    Cert(cert::Cert),
    #[cfg(unix)]
    Health(health::Health),
    #[cfg(unix)]
    Status(status::Status),
    #[cfg(feature = "tools")]
    #[command(flatten)]
    Tool(crate::tools::Tool),
}

impl Command {
    pub(crate) fn run(self) -> Result<ExitCode, Failure> {
        match self {
            #[cfg(unix)]
            Self::Serve(serve) => serve.run(),
            #[cfg(unix)]
            Self::Grid(grid) => grid.run(),
            #[cfg(unix)]
            Self::Cert(cert) => cert.run(),
            #[cfg(unix)]
            Self::Health(health) => health.run(),
            #[cfg(unix)]
            Self::Status(status) => status.run(),
            #[cfg(feature = "tools")]
            Self::Tool(tool) => tool.run(),
        }
    }
}
