//! The options of `chatroom run`.

use chatroom_host::input::duration;
use chatroom_host::logging::{LogFormat, Verbosity};
use chatroom_host::parts::NamedRuntime;
use clap::{Args, value_parser};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

/// The options of `chatroom run`, except those for TLS.
#[derive(Debug, Args)]
#[group(skip)]
pub struct Options {
    /// The application: a Python file, or an executable that was built with `chatroom-entity`.
    #[arg(value_name = "APP", required = true)]
    pub(crate) application: Option<PathBuf>,
    /// The timeout for one attempt to run a handler. A call that exceeds it is stopped and retried.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = positive_duration)]
    pub(crate) call_timeout: Duration,
    /// The number of worker processes. Use more than one if handlers are CPU-bound.
    #[arg(long, value_name = "N", default_value = "1", value_parser = value_parser!(u8).range(1..=32))]
    pub(crate) workers: u8,
    /// The maximum number of calls that one worker runs concurrently. Further calls are queued, and
    /// time in the queue does not count towards their timeout.
    ///
    /// The gateway's authorization hook has a separate limit of the same size, so that the hook can
    /// call entities.
    #[arg(long, value_name = "N", default_value = "4096", value_parser = value_parser!(u16).range(1..=4096))]
    pub(crate) concurrency: u16,
    /// Do not watch the code for changes. SIGHUP still reloads it.
    #[arg(long)]
    pub(crate) no_reload: bool,
    /// The log level on standard error [default: info, and warn for local servers].
    #[arg(
        long,
        env = "CHATROOM_LOG",
        value_name = "LEVEL",
        value_enum,
        hide_possible_values = true
    )]
    pub(crate) log: Option<Verbosity>,
    /// The format of the log.
    #[arg(
        long,
        env = "CHATROOM_LOG_FORMAT",
        value_name = "HOW",
        value_enum,
        default_value = "text"
    )]
    pub(crate) log_format: LogFormat,
    /// Serve Prometheus metrics for this process and its HTTP gateway at `GET /metrics` on this
    /// address. Anyone who can reach the address can read them.
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub(crate) metrics: Option<SocketAddr>,
    /// Run as the process that kills a supervisor's children after the supervisor exits.
    #[arg(long, hide = true, exclusive = true)]
    pub(crate) reaper: bool,
    #[command(flatten)]
    pub(crate) http: crate::http::Options,
    #[command(flatten)]
    pub(crate) https: HttpsOptions,
    #[command(flatten)]
    pub(crate) local: LocalOptions,
    #[command(flatten)]
    pub(crate) attach: AttachOptions,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "HTTP")]
pub(crate) struct HttpsOptions {
    /// Serve HTTPS with this certificate, in PEM [default: in a grid with TLS, the server's
    /// `tls-cert`].
    #[arg(long, value_name = "FILE", requires_all = ["http", "http_key"])]
    pub(crate) http_cert: Option<PathBuf>,
    /// The private key for --http-cert, in PEM.
    #[arg(long, value_name = "FILE", requires = "http_cert")]
    pub(crate) http_key: Option<PathBuf>,
    /// In a grid with TLS, do not ask HTTPS clients for certificates. The application's
    /// authorization hook then decides who may do what.
    #[arg(long, requires = "http")]
    pub(crate) http_no_client_certs: bool,
}

impl HttpsOptions {
    /// Returns the certificate and its key.
    pub(crate) fn pair(&self) -> Option<(PathBuf, PathBuf)> {
        self.http_cert.clone().zip(self.http_key.clone())
    }
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Local servers")]
#[group(conflicts_with = "grid")]
pub(crate) struct LocalOptions {
    /// The directory for the data and for grid.toml, which records the number and addresses of the
    /// servers [default: bank.state for bank.py, shop.main.state for the module shop.main].
    #[arg(long, value_name = "DIR")]
    pub(crate) state: Option<PathBuf>,
    /// The number of servers, when a new state directory is created [default: 1].
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=9))]
    pub(crate) servers: Option<u16>,
    /// The loopback address of the servers [default: 127.0.0.1].
    #[arg(long, value_name = "ADDRESS", value_parser = loopback)]
    pub(crate) host: Option<IpAddr>,
    /// The client port of server 0. Server ID uses PORT + ID [default: 10000].
    #[arg(long, value_parser = value_parser!(u16).range(1..=65500))]
    pub(crate) port: Option<u16>,
    /// The port on which server 0 accepts links from peers. Server ID uses BASE + ID [default:
    /// 3000].
    #[arg(long, value_name = "BASE", value_parser = value_parser!(u16).range(1..=65500))]
    pub(crate) base_port: Option<u16>,
    /// The runtime of the servers [default: std].
    #[arg(long, value_enum)]
    pub(crate) runtime: Option<NamedRuntime>,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "A server that runs separately")]
pub(crate) struct AttachOptions {
    /// Instead of starting servers, attach to the server in this grid file that runs on this host.
    #[arg(long, value_name = "FILE")]
    pub(crate) grid: Option<PathBuf>,
    /// The id of the server to attach to.
    #[arg(long, requires = "grid")]
    pub(crate) id: Option<u32>,
    /// Take the id from the end of the host name, as in `chatroom-2` in a StatefulSet.
    #[arg(long, requires = "grid", conflicts_with = "id")]
    pub(crate) id_from_hostname: bool,
}

fn positive_duration(text: &str) -> Result<Duration, String> {
    let time = Some(duration(text)?).filter(|time| !time.is_zero());
    time.ok_or_else(|| "expected at least 1ms".into())
}

fn loopback(text: &str) -> Result<IpAddr, &'static str> {
    let address = text.parse().ok().filter(IpAddr::is_loopback);
    address.ok_or("expected a loopback address, such as 127.0.0.2; for a network, use --grid")
}
