//! How every client names its servers: `--server`, or `--grid`.

use super::connection::{Dialler, Stream, Tls};
use chatroom_host::failure::Failure;
use chatroom_serve::ClientAddresses;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::path::PathBuf;

const VARIABLE: &str = "CHATROOM_SERVERS";
const DEFAULT: &str = "127.0.0.1:10000";
pub(crate) const HINT: &str = "give --server as in 10000,10001 or alpha.example.org:10000";

/// The servers to connect to.
#[derive(Clone, Debug, Args)]
pub(crate) struct Servers {
    /// The client ports of the servers, as HOST:PORT, or PORT on this machine. Ignored with --grid.
    #[arg(
        long = "server",
        value_name = "ADDRESS",
        env = VARIABLE,
        value_delimiter = ',',
        default_value = DEFAULT
    )]
    pub(crate) names: Vec<String>,
    /// Use the servers in this grid file. The file's certificate is used too, unless --tls-cert is
    /// given.
    #[arg(long, value_name = "FILE")]
    grid: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) tls: Tls,
}

impl Servers {
    /// Reads the grid's file, if one was given.
    pub(crate) fn grid(&self) -> Result<Option<ClientAddresses>, Failure> {
        self.grid.as_deref().map(ClientAddresses::read).transpose()
    }

    /// Reads the certificates that the options name, or else those of `grid`.
    pub(crate) fn dialler(&self, grid: Option<&ClientAddresses>) -> Result<Dialler, Failure> {
        let dialler = self.tls.dialler()?;
        match grid {
            Some(grid) => dialler.for_grid(grid),
            None => Ok(dialler),
        }
    }

    /// Resolves the addresses of the servers in `grid`, or else those of `--server`.
    pub(crate) fn addresses(
        &self,
        grid: Option<&ClientAddresses>,
    ) -> Result<Vec<SocketAddr>, Failure> {
        let Some(grid) = grid else {
            let resolve = |name: &String| {
                address(name).map_err(|why| Failure::usage(format!("server {name:?}: {why}"), HINT))
            };
            return self.names.iter().map(resolve).collect();
        };
        resolve_grid(grid)
    }

    /// Returns all that is needed to connect.
    pub(crate) fn resolve(&self) -> Result<(Dialler, Vec<SocketAddr>), Failure> {
        let grid = self.grid()?;
        Ok((self.dialler(grid.as_ref())?, self.addresses(grid.as_ref())?))
    }
}

/// Resolves the addresses of a grid's servers. Leaves out those that have none now, as is usual
/// for the name of a container that is down.
pub(crate) fn resolve_grid(grid: &ClientAddresses) -> Result<Vec<SocketAddr>, Failure> {
    let names: Vec<_> = grid.remotes()?.iter().map(ToString::to_string).collect();
    let found: Vec<_> = names.iter().filter_map(|name| address(name).ok()).collect();
    if found.is_empty() {
        let what = format!("no server's name has an address: {}", names.join(", "));
        return Err(Failure::denied(what, HINT));
    }
    Ok(found)
}

/// [`Servers`] for the commands that also take addresses as arguments.
#[derive(Clone, Debug)]
pub(crate) struct ServersOrArguments(pub(crate) Servers);

const ARGUMENTS: &str = "addresses";

impl Args for ServersOrArguments {
    fn augment_args(command: Command) -> Command {
        let arguments = Arg::new(ARGUMENTS)
            .help("The same as --server")
            .value_name("ADDRESS")
            .action(ArgAction::Append)
            .value_delimiter(',')
            .env(VARIABLE)
            .default_value(DEFAULT);
        Servers::augment_args(command.arg(arguments))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for ServersOrArguments {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut servers = Servers::from_arg_matches(matches)?;
        let is_typed = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
        if is_typed(ARGUMENTS) {
            if servers.grid.is_some() {
                let what = "the argument '--grid <FILE>' cannot be used with '[ADDRESS]...'";
                return Err(clap::Error::raw(
                    clap::error::ErrorKind::ArgumentConflict,
                    what,
                ));
            }
            if !is_typed("names") {
                servers.names.clear();
            }
            let arguments = matches.get_many(ARGUMENTS).unwrap_or_default();
            servers.names.extend(arguments.cloned());
        }
        Ok(Self(servers))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|servers| *self = servers)
    }
}

/// Parses HOST:PORT, or a port on this machine.
pub(crate) fn address(text: &str) -> Result<SocketAddr, String> {
    if let Ok(port) = text.parse::<u16>() {
        return Ok((Ipv4Addr::LOCALHOST, port).into());
    }
    let found = text.to_socket_addrs().map(|mut found| found.next());
    match found {
        Ok(Some(address)) => Ok(address),
        Ok(None) => Err("the host has no address".to_owned()),
        Err(e) if e.kind() == ErrorKind::InvalidInput => {
            Err("expected HOST:PORT, or a port of this machine".to_owned())
        }
        Err(e) => Err(format!(
            "expected HOST:PORT, or a port of this machine: {e}"
        )),
    }
}

/// Connects to the first of `servers` that responds. Returns its address, too.
pub(crate) fn connect_by(
    dialler: &Dialler,
    servers: &[SocketAddr],
) -> Result<(Stream, SocketAddr), Failure> {
    Stream::connect_any(servers, dialler.0.as_ref()).map_err(|error| {
        Failure::denied(
            error.message,
            "use the client port of a server: for `chatroom serve 0 1 10000`, it is 127.0.0.1:10000",
        )
    })
}
