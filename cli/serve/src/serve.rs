//! The command `chatroom serve`: the host's options, and those of our protocols.

use crate::choice::Choice;
use crate::grid_file::GridFile;
use crate::protocol_options::ProtocolOptions;
use crate::settings::ChatLimits;
use crate::supervisor::{Calls, Recovery};
use chatroom_agents::AgentType;
use chatroom_core::{Node, Protocol};
use chatroom_host::failure::Failure;
use chatroom_host::parts::{self, ServeCommand, Service};
use clap::{ArgMatches, Args, Command, FromArgMatches};
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::OnceLock;

/// Run one server of a grid.
///
/// A grid is a cluster in which every server has a connection, called a link, to every other
/// server. Each server accepts links from servers with higher ids on port BASE + ID, dials the
/// servers with lower ids, and accepts commands from clients on PORT, one per line. The chat's
/// commands are `get`, `alive`, `broadcast TEXT`, `crash` and `watch`.
///
/// On SIGINT, SIGTERM or SIGHUP the server sends all messages that it has accepted, then exits.
/// Under `nohup`, SIGHUP stays ignored.
///
/// With --grid, SIGHUP reloads the grid file instead. The server updates its links to peers that
/// were added, removed or moved, and keeps all other links open.
///
/// Every option can also be set by the environment variable shown with it. An empty variable counts
/// as unset; an unknown one that begins with CHATROOM_ is an error. A flag is switched on by 1,
/// true, yes, on, t or y, and off by 0, false, no, off, f or n.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    Server 1 of a grid of 3, on another address, with a log of its connections:

        chatroom serve 1 3 10001 --host 127.0.0.2 --log info

    The same, configured by environment variables:

        CHATROOM_HOST=127.0.0.2 CHATROOM_LOG=info chatroom serve 1 3 10001

UNITS
    Sizes and times accept a unit, as in 256MiB or 2s.

EXIT STATUS
    0  shut down by SIGINT, SIGTERM or SIGHUP
    1  a port is in use, or a resource is not available
    2  the command line is wrong
    3  a client sent `crash`
    4  shut down by a signal before all accepted messages were delivered, or while hung
    5  the stored state (--state) is damaged, or does not match the options or the program")]
pub struct Serve {
    #[command(flatten)]
    pub(crate) options: ProtocolOptions,
    #[command(flatten)]
    pub(crate) host: parts::Serve,
    #[command(flatten)]
    pub(crate) chat: ChatLimits,
    #[command(flatten)]
    pub(crate) recovery: Recovery,
    /// The contents of the grid's file.
    #[arg(skip)]
    pub(crate) file: Option<GridFile>,
    /// The agent types that the grid's file may use.
    #[arg(skip = crate::agent_types::types())]
    pub(crate) types: Vec<AgentType>,
    /// Tracks calls into custom agents for the watchdog. Unset if the server runs no custom types.
    #[arg(skip)]
    pub(crate) calls: OnceLock<&'static Calls>,
}

impl Serve {
    /// Parses the options of a server as on the command line, but without the environment.
    ///
    /// # Errors
    /// Names the first invalid option.
    pub fn of(options: impl IntoIterator<Item = String>) -> Result<Self, Failure> {
        parts::parse_options(options)
    }

    /// Returns the options of server `id` as set in the file, without the environment.
    pub(crate) fn from_file(file: &GridFile, id: u32) -> Result<(Self, ArgMatches), Failure> {
        let options = parts::without_environment::<Self>();
        let line = ["serve", "--grid", "FILE", "--id", &id.to_string()].map(str::to_owned);
        let matches = file.set_defaults(id, options).try_get_matches_from(line);
        let serve = matches.and_then(|matches| Ok((Self::from_arg_matches(&matches)?, matches)));
        let (mut serve, matches) = serve.map_err(|error| {
            Failure::usage(
                error.to_string().trim_end(),
                "each option can have only one value in a file",
            )
        })?;
        serve.use_grid(file.clone(), &matches);
        Ok((serve, matches))
    }

    /// Returns the grid's file, if one is used, and the id of this server in it.
    ///
    /// The positional arguments (the id, the number of servers and the client port) take precedence
    /// over a file from the environment.
    ///
    /// # Errors
    /// The file cannot be read, is invalid, or has no such server.
    pub fn read_grid(&self, given: &ArgMatches) -> Result<Option<(GridFile, u32)>, Failure> {
        self.host.read_grid_with(given, GridFile::read)
    }

    /// Attaches the grid's file to this server. `given` must have been parsed with the file's
    /// options as defaults: see [`GridFile::set_defaults`].
    pub fn use_grid(&mut self, file: GridFile, given: &ArgMatches) {
        self.host.use_grid(file.host.clone(), given);
        self.file = Some(file);
    }

    /// Runs a custom node until a signal or a crash stops it. `make` builds the node from the
    /// server's id, the number of servers and the [incarnation](chatroom_host::process::incarnation()).
    /// `state` is the directory for the node's files. The options for limits and timeouts have no
    /// effect.
    ///
    /// # Errors
    /// The options conflict, `make` fails, or the system denied a resource.
    pub fn run_node<P, E>(
        &self,
        state: Option<PathBuf>,
        make: impl FnOnce(u32, u32, u64) -> Result<Node<P>, E>,
    ) -> Result<ExitCode, Failure>
    where
        P: Protocol,
        Node<P>: Send,
        E: Display,
    {
        let service = self.complete(Service::default());
        self.host.run_node(service, state, make)
    }

    /// Like [`run_node`](Self::run_node), but calls `tap` with each event of the protocol before
    /// the server sends or stores anything that follows from that event.
    ///
    /// # Errors
    /// As `run_node`.
    pub fn run_tapped<P, E>(
        &self,
        state: Option<PathBuf>,
        make: impl FnOnce(u32, u32, u64) -> Result<Node<P>, E>,
        tap: impl FnMut(&P::Event) + Send + 'static,
    ) -> Result<ExitCode, Failure>
    where
        P: Protocol,
        Node<P>: Send,
        E: Display,
    {
        let service = self.complete(Service::default());
        self.host.run_tapped(service, state, make, tap)
    }

    /// Adds to `service` what the host must know of these options while the server runs.
    pub(crate) fn complete(&self, service: Service) -> Service {
        let warnings = self.recovery.given().map(|(option, agent)| {
            format!("running with {option} {agent}: remove the option once the agent is repaired")
        });
        let calls = self.calls.get().copied();
        let started_with = self.file.clone();
        let reread = move |path: &Path| {
            let file = GridFile::read(path)?;
            let is_edited = started_with
                .as_ref()
                .is_some_and(|old| !file.has_agents_of(old));
            let warning = "the file has other agents or servers now: `chatroom grid apply` puts that into effect";
            Ok((file.host, is_edited.then_some(warning)))
        };
        Service {
            warnings: warnings.collect(),
            running_call: calls.map(|calls| Box::new(|| calls.running()) as _),
            // In the chain replication lab, the number of servers is only an upper bound for the
            // ids of future replicas.
            has_spare_ids: self.options.protocol == Choice::Chain && self.file.is_none(),
            reread: Some(Box::new(reread)),
            ..service
        }
    }
}

impl ServeCommand for Serve {
    type File = GridFile;

    fn read_grid(&self, given: &ArgMatches) -> Result<Option<(GridFile, u32)>, Failure> {
        self.read_grid(given)
    }

    fn set_defaults(file: &GridFile, id: u32, serve: Command) -> Command {
        file.set_defaults(id, serve)
    }

    fn use_grid(&mut self, file: GridFile, given: &ArgMatches) {
        self.use_grid(file, given);
    }
}
