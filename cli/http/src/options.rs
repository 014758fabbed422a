//! The gateway's command-line options.

use chatroom_replica::units::parse_duration;
use chatroom_tls::rustls::pki_types::DnsName;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The options of the HTTP gateway, to be flattened into a command line.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "HTTP")]
#[group(id = "http-options")]
pub struct Options {
    /// Serve calls and events over HTTP at IP:PORT, or at a PORT of 127.0.0.1.
    ///
    /// If the grid uses TLS, this is HTTPS, and each client needs a certificate of the grid.
    #[arg(long, value_name = "ADDRESS", value_parser = parse_address)]
    http: Option<SocketAddr>,
    /// Also serve the files in this directory, such as a web page that calls entities.
    #[arg(long = "static", value_name = "DIR", requires = "http")]
    pub(crate) static_files: Option<PathBuf>,
    /// Accept plain HTTP requests for this host name, besides localhost and IP addresses. May be
    /// repeated.
    #[arg(long, value_name = "NAME", requires = "http", value_parser = parse_host)]
    pub(crate) http_host: Vec<String>,
    /// Allow plain HTTP at an address other than loopback. Whoever reaches it can call every public
    /// handler, and read all events.
    #[arg(long, requires = "http")]
    http_insecure: bool,
    /// How long to wait for a call's result, for a request's head or body, and for a client that
    /// has stopped reading.
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_timeout)]
    pub(crate) http_timeout: Duration,
    /// The maximum number of HTTP connections. Event streams may take seven eighths of them.
    #[arg(long, value_name = "N", default_value_t = 16_384)]
    #[arg(value_parser = clap::value_parser!(u32).range(8..=MAX_CONNECTIONS))]
    pub(crate) http_max_connections: u32,
    #[arg(skip)]
    pub(crate) application: Option<PathBuf>,
}

/// Each connection may have one request open at the server.
const MAX_CONNECTIONS: i64 = chatroom_client::entities::sans_io::MAX_OPEN as i64;

impl Options {
    /// Returns the address of `--http`, if the option was given.
    #[must_use]
    pub const fn address(&self) -> Option<SocketAddr> {
        self.http
    }

    /// Names the application's file, so that `--static` does not publish the data beside it.
    #[must_use]
    pub fn with_application(&self, path: &Path) -> Self {
        Self {
            application: Some(path.into()),
            ..self.clone()
        }
    }

    /// Refuses to serve other hosts without TLS, unless the user has opted in.
    pub(crate) fn check_exposure(&self, has_tls: bool) -> io::Result<()> {
        let is_exposed = |address: &SocketAddr| !address.ip().to_canonical().is_loopback();
        match self.http.filter(is_exposed) {
            Some(address) if !has_tls && !self.http_insecure => Err(io::Error::other(format!(
                "--http {address} would let other hosts call handlers without authentication: \
                 expected a loopback address, a grid with TLS, or --http-insecure"
            ))),
            _ => Ok(()),
        }
    }
}

fn parse_address(text: &str) -> Result<SocketAddr, &'static str> {
    match text.strip_prefix("localhost:").unwrap_or(text).parse() {
        Ok(port) => Ok(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port)),
        Err(_) => text.parse().map_err(|_| "expected PORT or IP:PORT"),
    }
}

fn parse_host(text: &str) -> Result<String, &'static str> {
    DnsName::try_from(text).map_err(|_| "expected a DNS name without a scheme and a port")?;
    Ok(text.into())
}

fn parse_timeout(text: &str) -> Result<Duration, &'static str> {
    let timeout = parse_duration(text).filter(|time| !time.is_zero());
    timeout.ok_or("expected a time above zero, such as 500ms, 30s or 5m")
}

#[test]
fn other_hosts_need_tls_or_an_opt_in() {
    use clap::{Args, Command, FromArgMatches};
    for (line, is_allowed) in [
        ("run --http 80", true),
        ("run --http localhost:80", true),
        ("run --http [::1]:80", true),
        ("run --http 0.0.0.0:80", false),
        ("run --http [::]:80", false),
        ("run --http 0.0.0.0:80 --http-insecure", true),
    ] {
        let matches = Options::augment_args(Command::new("run")).get_matches_from(line.split(' '));
        let options = Options::from_arg_matches(&matches).unwrap();
        assert_eq!(options.check_exposure(false).is_ok(), is_allowed, "{line}");
        assert!(options.check_exposure(true).is_ok());
    }
}
