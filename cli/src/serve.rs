//! A minimal `serve` command for a custom protocol. Use [`run`](crate::run) instead to get all
//! options of `chatroom serve`.

pub use chatroom_host::process::{
    CRASHED, LIMITS, Runtime, UNFINISHED, abort_on_panic, check_exposure, failure, incarnation,
    stop, stop_and_hangups,
};

use crate::failure::Failure;
use crate::logging::Verbosity;
use chatroom_core::{Node, Protocol};
use chatroom_host::parts::{self, Service};
use clap::{Args, ValueEnum};
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;

/// Run one server of a grid (a fully connected cluster).
#[derive(Debug, Args)]
pub struct Serve {
    /// The server's id, from 0 to N - 1.
    #[arg(value_name = "ID")]
    pub id: u16,
    /// The number of servers in the grid.
    #[arg(value_name = "N")]
    pub servers: u16,
    /// The port for clients.
    #[arg(value_name = "PORT")]
    pub port: u16,
    /// The IP address on which all servers of the grid listen. An address that other machines can
    /// reach also requires --expose and --insecure.
    #[arg(long, default_value = "127.0.0.1")]
    pub host: IpAddr,
    /// The port on which server 0 accepts links from peers. Server ID uses this port + ID.
    #[arg(long, default_value_t = 20_000)]
    pub base_port: u16,
    /// The server's I/O runtime. The choice makes no difference to clients and peers.
    #[arg(long, value_enum, default_value = "std")]
    pub runtime: Runtime,
    /// The directory for persistent state.
    #[arg(long, value_name = "DIR")]
    pub state: Option<PathBuf>,
    /// The log level on standard error.
    #[arg(long, value_enum, default_value = "info")]
    pub log: Verbosity,
    /// Serve Prometheus metrics, `/healthz` and `/readyz` on this address. An address that other
    /// machines can reach also requires --expose.
    #[arg(long, value_name = "ADDRESS")]
    pub metrics: Option<SocketAddr>,
}

/// The flags that allow a server to listen on non-loopback addresses, as in `chatroom serve`.
#[derive(Clone, Copy, Debug, Default, Args)]
#[non_exhaustive]
pub struct Exposure {
    /// Allow listening on addresses that other machines can reach. Such a --host also requires
    /// --insecure.
    #[arg(long)]
    pub expose: bool,
    /// With --expose, allow a --host that other machines can reach. There is no TLS, so anyone who
    /// can reach the ports can run all commands.
    #[arg(long)]
    pub insecure: bool,
}

/// Run one server of a grid (a fully connected cluster).
#[derive(Debug, Args)]
pub(crate) struct ServeCommand {
    #[command(flatten)]
    pub(crate) serve: Serve,
    #[command(flatten)]
    pub(crate) exposure: Exposure,
}

impl Serve {
    /// Runs a node until a signal or a crash stops it, on loopback addresses only. `make` builds
    /// the node from the server's id, the number of servers and the [`incarnation`].
    ///
    /// # Errors
    /// If other machines could reach an address, `make` fails, or the system cannot run the server.
    pub fn run<P, E>(
        &self,
        make: impl FnOnce(u32, u32, u64) -> Result<Node<P>, E>,
    ) -> Result<ExitCode, Failure>
    where
        P: Protocol,
        Node<P>: Send,
        E: Display,
    {
        self.run_exposed(Exposure::default(), make)
    }

    /// Runs the node like [`run`](Self::run), at addresses that `exposure` allows.
    ///
    /// # Errors
    /// If `exposure` does not allow an address, `make` fails, or the system cannot run the server.
    pub fn run_exposed<P, E>(
        &self,
        exposure: Exposure,
        make: impl FnOnce(u32, u32, u64) -> Result<Node<P>, E>,
    ) -> Result<ExitCode, Failure>
    where
        P: Protocol,
        Node<P>: Send,
        E: Display,
    {
        let Exposure { expose, insecure } = exposure;
        let hint = "use --expose and --insecure to allow this; see `serve --help`";
        check_exposure(self.host, expose && insecure, hint)?;
        let log = self.log.to_possible_value();
        let log = log.as_ref().map_or("info", |level| level.get_name());
        let mut options = vec![
            self.id.to_string(),
            self.servers.to_string(),
            self.port.to_string(),
            format!("--host={}", self.host),
            format!("--base-port={}", self.base_port),
            format!("--runtime={}", self.runtime.name()),
            format!("--log={log}"),
        ];
        options.extend(self.metrics.map(|at| format!("--metrics={at}")));
        options.extend(expose.then(|| "--expose".to_owned()));
        options.extend(insecure.then(|| "--insecure".to_owned()));
        let serve: parts::Serve = parts::parse_options(options)?;
        serve.run_node(Service::default(), self.state.clone(), make)
    }
}
