//! The options that a server has with any protocol. The command line, the environment and the
//! grid's file all use these definitions.

use crate::failure::Failure;
use crate::logging::{LogFormat, Verbosity};
use crate::metrics::Ready;
use crate::process;
use crate::runtimes::NamedRuntime;
use crate::settings::Settings;
use crate::site::Route;
use crate::switch::Switch;
use crate::tls::Tls;
use clap::Args;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::path::PathBuf;
use std::str::FromStr;

/// The options of one server.
#[derive(Debug, Args)]
#[group(skip)]
pub struct ServeOptions {
    /// The id of this server, starting at 0.
    #[arg(
        id = "ID",
        required_unless_present = "grid",
        allow_negative_numbers = true,
        value_parser = expecting::<u32>("a number from 0, below N")
    )]
    pub(crate) id: Option<u32>,
    /// The number of servers in the grid.
    #[arg(
        value_name = "N",
        required_unless_present = "grid",
        requires = "master_port",
        allow_negative_numbers = true,
        value_parser = expecting::<u32>("a number from 1 to 1024")
    )]
    pub(crate) servers: Option<u32>,
    /// The port for clients, at least 10000.
    #[arg(
        id = "master_port",
        value_name = "PORT",
        required_unless_present = "grid",
        allow_negative_numbers = true,
        value_parser = expecting::<u16>("a port from 10000 to 65535")
    )]
    pub(crate) client_port: Option<u16>,

    /// Read the grid from a file, instead of N and PORT.
    ///
    /// The file contains the grid's name and the addresses and options of its servers;
    /// `chatroom grid example 3` prints one. The command line takes precedence, then the
    /// environment, then the server's own table in the file, then the file's options for all
    /// servers.
    #[arg(
        long,
        env = "CHATROOM_GRID",
        value_name = "FILE",
        help_heading = "Grid"
    )]
    pub(crate) grid: Option<PathBuf>,
    /// Reload the grid file whenever it changes, not only on SIGHUP. The file is checked once a
    /// second.
    #[arg(
        long,
        env = "CHATROOM_WATCH_GRID",
        value_parser = Switch,
        help_heading = "Grid"
    )]
    pub(crate) watch_grid: bool,
    /// The id of this server in the grid file.
    #[arg(
        id = "id",
        long = "id",
        env = "CHATROOM_ID",
        value_name = "ID",
        help_heading = "Grid",
        value_parser = expecting::<u32>("the id of a server in the grid's file")
    )]
    own_id: Option<u32>,
    /// Take the id from the end of the host name, as in `chatroom-2` in a StatefulSet.
    #[arg(
        id = "id-from-hostname",
        long = "id-from-hostname",
        env = "CHATROOM_ID_FROM_HOSTNAME",
        value_parser = Switch,
        help_heading = "Grid"
    )]
    id_from_hostname: bool,
    /// The address on which this server accepts links from other servers.
    #[arg(
        long,
        env = "CHATROOM_LISTEN",
        value_name = "ADDRESS:PORT",
        help_heading = "Grid",
        value_parser = expecting::<SocketAddr>("an address with a port, such as 127.0.0.1:3000 or [::1]:3000")
    )]
    pub(crate) listen: Option<SocketAddr>,
    /// The address on which this server accepts clients.
    #[arg(
        long,
        env = "CHATROOM_CLIENTS",
        value_name = "ADDRESS:PORT",
        help_heading = "Grid",
        value_parser = expecting::<SocketAddr>("an address with a port, such as 127.0.0.1:10000 or [::1]:10000")
    )]
    pub(crate) clients: Option<SocketAddr>,
    /// Override the address at which a peer is dialled, as in `0=192.0.2.1:3000`.
    ///
    /// Use this with relays, or when servers reach each other at different addresses. A host name
    /// is resolved again when it is dialled.
    #[arg(
        long,
        env = "CHATROOM_ROUTE",
        value_name = "ID=HOST:PORT",
        help_heading = "Grid",
        value_delimiter = ',',
        value_parser = Route::from_str
    )]
    pub(crate) route: Vec<Route>,

    /// The directory for persistent state, if the protocol has any.
    ///
    /// Each server uses its own subdirectory of DIR: HOST/BASE-PROTOCOL-ID, or GRID-PROTOCOL-ID
    /// with --grid. If that subdirectory is missing, but another one was written by a server with
    /// the same id and port, the server refuses to start, so that renaming a grid does not lose its
    /// data. Only the server's user may read the files.
    ///
    /// There is no default, unless the program runs from cargo's `target` directory, in which case
    /// it uses `target/state`.
    #[arg(long, env = "CHATROOM_STATE", value_name = "DIR")]
    pub state: Option<PathBuf>,
    /// The server's I/O runtime. The choice makes no difference to clients and peers.
    #[arg(long, env = "CHATROOM_RUNTIME", value_enum, default_value_t)]
    pub(crate) runtime: NamedRuntime,
    /// The IP address on which all servers of the grid accept links and clients when --grid is not
    /// used.
    ///
    /// All servers then run on one machine. An address that is not a loopback address also requires
    /// --expose.
    #[arg(
        long,
        env = "CHATROOM_HOST",
        value_name = "ADDRESS",
        default_value = "127.0.0.1",
        value_parser = expecting::<IpAddr>("an IP address, such as 127.0.0.1 or ::1")
    )]
    pub(crate) host: IpAddr,
    /// Allow addresses that other machines can reach.
    ///
    /// Without TLS, such addresses for links and clients also require --insecure.
    #[arg(long, env = "CHATROOM_EXPOSE", value_parser = Switch)]
    pub(crate) expose: bool,
    /// Allow --expose without TLS.
    ///
    /// Traffic is then neither encrypted nor authenticated: anyone who can reach the ports can read
    /// every message, broadcast in any server's name, and crash the server.
    #[arg(long, env = "CHATROOM_INSECURE", value_parser = Switch)]
    pub(crate) insecure: bool,
    /// The port on which server 0 accepts links from peers. Server ID uses BASE + ID.
    #[arg(
        long,
        env = "CHATROOM_BASE_PORT",
        value_name = "BASE",
        default_value = "3000",
        value_parser = expecting::<NonZeroU16>("a port from 1 to 65535")
    )]
    pub(crate) base_port: NonZeroU16,
    /// The log level on standard error.
    #[arg(
        long,
        env = "CHATROOM_LOG",
        value_name = "LEVEL",
        value_enum,
        default_value = "warn"
    )]
    pub(crate) log: Verbosity,
    /// The format of the log.
    #[arg(
        long,
        env = "CHATROOM_LOG_FORMAT",
        value_name = "HOW",
        value_enum,
        default_value = "text"
    )]
    pub(crate) log_format: LogFormat,
    /// The seed for the random jitter between connection attempts.
    #[arg(long, env = "CHATROOM_SEED", default_value_t = 0)]
    pub(crate) seed: u64,
    /// Record every call into the protocol and its outputs in FILE.
    ///
    /// FILE must not exist. If it is a directory, a new file is created in it.
    #[arg(long, env = "CHATROOM_RECORD", value_name = "FILE")]
    pub record: Option<PathBuf>,
    /// Serve `GET /metrics` on this address, in the Prometheus text format or as OpenMetrics.
    ///
    /// `/healthz` and `/readyz` are served too, for `chatroom health`.
    ///
    /// The scraper's Accept header selects the format. The values are updated when the server is
    /// active, at most four times a second, so they are at most 250 ms plus one heartbeat interval
    /// old. An address that is not a loopback address also requires --expose.
    #[arg(
        long,
        env = "CHATROOM_METRICS",
        value_name = "ADDRESS:PORT",
        value_parser = expecting::<SocketAddr>("an address with a port, such as 127.0.0.1:9100 or [::1]:9100")
    )]
    pub(crate) metrics: Option<SocketAddr>,
    /// The servers that must be up for `GET /readyz` to succeed.
    #[arg(
        long,
        env = "CHATROOM_READY",
        value_name = "WHO",
        value_enum,
        default_value = "majority"
    )]
    pub(crate) ready: Ready,

    #[command(flatten)]
    pub(crate) tls: Tls,
    #[command(flatten)]
    pub(crate) settings: Settings,
}

/// Returns a value parser whose error says what was expected.
pub fn expecting<T: FromStr>(what: &'static str) -> impl Fn(&str) -> Result<T, String> + Clone {
    move |text| text.parse().map_err(|_| format!("expected {what}"))
}

impl ServeOptions {
    /// Rejects an address that other machines can reach, unless --expose is given.
    pub(crate) fn check_exposure(&self, address: IpAddr) -> Result<(), Failure> {
        let hint = "use --expose to allow this; see `chatroom serve --help`";
        process::check_exposure(address, self.expose, hint)
    }

    /// Returns the id of this server in the grid's file.
    pub(crate) fn own_id(&self) -> Result<u32, Failure> {
        if let Some(id) = self.id.or(self.own_id) {
            return Ok(id);
        }
        if !self.id_from_hostname {
            return Err(Failure::usage(
                "the id of this server is missing",
                "add it, as in `serve 0 --grid FILE`, or use --id-from-hostname if the host name ends in it",
            ));
        }
        let uname = rustix::system::uname();
        let host = uname.nodename().to_string_lossy();
        id_of_host(&host).ok_or_else(|| {
            Failure::usage(
                format!("the host name {host} does not end in a server id"),
                "expected a name such as chatroom-2; or use --id ID",
            )
        })
    }
}

/// Parses the id at the end of the first label of a host name.
fn id_of_host(name: &str) -> Option<u32> {
    let (_, id) = name.split('.').next()?.rsplit_once('-')?;
    id.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_name_ends_in_the_id() {
        for (name, id) in [
            ("chatroom-2", Some(2)),
            ("a-b-10.chatroom.default.svc", Some(10)),
            ("chatroom", None),
            ("chatroom-x", None),
            ("chatroom2", None),
            ("", None),
        ] {
            assert_eq!(id_of_host(name), id, "{name}");
        }
    }
}
