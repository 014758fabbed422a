//! The gateway's command-line options.

use crate::http::Application;
use crate::http::cors::parse_origin;
use chatroom_core::units::parse_duration;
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
    /// Serve calls and events over HTTP on IP:PORT, or on 127.0.0.1 if only PORT is given.
    ///
    /// If the grid uses TLS, the gateway serves HTTPS, and each client needs a certificate issued
    /// for the grid.
    #[arg(long, value_name = "ADDRESS", value_parser = parse_address)]
    http: Option<SocketAddr>,
    /// Also serve the files in this directory, such as a web page that calls entities.
    #[arg(long = "static", value_name = "DIR", requires = "http")]
    pub(crate) static_files: Option<PathBuf>,
    /// Accept plain HTTP requests for this host name, besides localhost and IP addresses. May be
    /// repeated. Needs an authorization hook in the application, or --http-insecure.
    #[arg(long, value_name = "NAME", requires = "http", value_parser = parse_host)]
    pub(crate) http_host: Vec<String>,
    /// Let web pages from this origin, such as `https://shop.example.org`, use entities. May be
    /// repeated.
    #[arg(long, value_name = "ORIGIN", requires = "http", value_parser = parse_origin)]
    pub(crate) http_origin: Vec<String>,
    /// Allow plain HTTP on a non-loopback address, or --http-host or HTTPS without client
    /// authentication. Unless the application has an authorization hook, anyone who can reach the
    /// address can call every public handler and read all events.
    #[arg(long, requires = "http")]
    http_insecure: bool,
    /// How long to wait for a call's result, for a request's headers or body, and for a client that
    /// has stopped reading.
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_timeout)]
    pub(crate) http_timeout: Duration,
    /// The maximum number of HTTP connections. Event streams may use up to seven eighths of them.
    #[arg(long, value_name = "N", default_value_t = 16_384)]
    #[arg(value_parser = clap::value_parser!(u32).range(8..=MAX_CONNECTIONS))]
    pub(crate) http_max_connections: u32,
    /// Log each HTTP request at info level, with its route, type, handler, status, duration and the
    /// client's address. Keys, arguments, headers and callers are not logged.
    #[arg(long, requires = "http")]
    pub(crate) http_access_log: bool,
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

    /// Names the application's file, so that `--static` can refuse a directory that contains it.
    #[must_use]
    pub fn with_application(&self, path: &Path) -> Self {
        Self {
            application: Some(path.into()),
            ..self.clone()
        }
    }

    /// Refuses to serve other hosts without TLS, unless the user has opted in.
    pub(crate) fn check_exposure(&self, has_tls: bool) -> io::Result<()> {
        match self.http.filter(is_exposed) {
            Some(address) if !has_tls && !self.http_insecure => Err(io::Error::other(format!(
                "--http {address} would let other hosts call handlers without TLS: expected a \
                 loopback address, a grid with TLS, --http-cert and a hook in the application, or \
                 --http-insecure"
            ))),
            _ => Ok(()),
        }
    }

    /// Makes a public name depend on the application's hook, unless the user has opted out. A proxy
    /// brings strangers to such a name even on a loopback address.
    pub(crate) fn check_public_names(&self, application: &Application) -> io::Result<()> {
        match self.http_host.iter().find(|name| !is_local(name)) {
            Some(name) if !self.http_insecure && !application.demand_hook() => {
                Err(io::Error::other(format!(
                    "--http-host {name} would let anybody who can reach that name call handlers: \
                     expected a hook in the application, such as @chatroom.authorize, or \
                     --http-insecure"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Makes HTTPS without client certificates depend on the application's hook, unless the user has
    /// opted out, or its clients could as well reach the servers themselves.
    pub(crate) fn check_open_https(
        &self,
        servers_have_tls: bool,
        application: &Application,
    ) -> io::Result<()> {
        let is_exposed = servers_have_tls || self.http.as_ref().is_some_and(is_exposed);
        if !is_exposed || self.http_insecure || application.demand_hook() {
            return Ok(());
        }
        Err(io::Error::other(
            "HTTPS without client certificates would let anybody call handlers: expected a hook in \
             the application, such as @chatroom.authorize, or --http-insecure",
        ))
    }
}

fn is_exposed(address: &SocketAddr) -> bool {
    !address.ip().to_canonical().is_loopback()
}

/// Returns whether a host name is `localhost` or below it, which always means the client's machine.
fn is_local(name: &str) -> bool {
    let last = name.trim_end_matches('.').rsplit('.').next();
    last.is_some_and(|label| label.eq_ignore_ascii_case("localhost"))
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
    use chatroom_manifest::Manifest;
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
        let is_open = |servers_have_tls, authorizes| {
            let application = Application::new(|_, _| ());
            application.set_manifest(
                Manifest {
                    authorizes,
                    ..Manifest::default()
                }
                .into(),
            );
            options
                .check_open_https(servers_have_tls, &application)
                .is_ok()
        };
        assert_eq!(is_open(false, false), is_allowed, "{line}");
        assert_eq!(is_open(true, false), options.http_insecure, "{line}");
        assert!(is_open(false, true) && is_open(true, true));
    }
}

#[test]
fn a_public_name_needs_a_hook_or_an_opt_in() {
    use chatroom_manifest::Manifest;
    use clap::{Args, Command, FromArgMatches};
    for (names, needs_hook) in [
        ("localhost", false),
        ("shop.LOCALHOST.", false),
        ("shop.test --http-insecure", false),
        ("shop.test", true),
        ("localhost.test", true),
        ("localhost --http-host shop", true),
    ] {
        let line = format!("run --http 80 --http-host {names}");
        let matches = Options::augment_args(Command::new("run")).get_matches_from(line.split(' '));
        let options = Options::from_arg_matches(&matches).unwrap();
        for authorizes in [false, true] {
            let application = Application::new(|_, _| ());
            let manifest = Manifest {
                authorizes,
                ..Manifest::default()
            };
            application.set_manifest(manifest.into());
            let starts = options.check_public_names(&application).is_ok();
            assert_eq!(starts, authorizes || !needs_hook, "{line}");
        }
    }
}
