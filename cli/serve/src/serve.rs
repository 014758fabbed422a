//! The command `chatroom serve`: a server's options together with the grid's file that they name.

use crate::failure::Failure;
use crate::grid_file::GridFile;
use crate::options::ServeOptions;
use crate::supervisor::Calls;
use chatroom_agents::AgentType;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, FromArgMatches};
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
FORMER NAMES
    These names from earlier releases still work, including as keys in the grid file:

    --masters       is now --clients       [env: CHATROOM_MASTERS=]
    --max-masters   is now --max-clients   [env: CHATROOM_MAX_MASTERS=]
    --max-text      is now --max-message   [env: CHATROOM_MAX_TEXT=]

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
    pub(crate) options: ServeOptions,
    /// The contents of the grid's file.
    #[arg(skip)]
    pub(crate) file: Option<GridFile>,
    /// The agent types that the grid's file may use.
    #[arg(skip = crate::agent_types::types())]
    pub(crate) types: Vec<AgentType>,
    /// Tracks calls into custom agents for the watchdog. Unset if the server runs no custom types.
    #[arg(skip)]
    pub(crate) calls: OnceLock<&'static Calls>,
    /// Whether the routes come from the command line or the environment, not from the file.
    #[arg(skip)]
    pub(crate) has_own_routes: bool,
}

impl Serve {
    /// Parses the options of a server as on the command line, but without the environment.
    ///
    /// # Errors
    /// Names the first invalid option.
    pub fn of(options: impl IntoIterator<Item = String>) -> Result<Self, Failure> {
        let command = ServeOptions::command().no_binary_name(true);
        let matches = command.try_get_matches_from(options);
        let serve = matches.and_then(|matches| Self::from_arg_matches(&matches));
        serve.map_err(|error| Failure::usage(error.to_string().trim_end(), "see `serve --help`"))
    }

    /// Returns the options of server `id` as set in the file, without the environment.
    pub(crate) fn from_file(file: &GridFile, id: u32) -> Result<(Self, ArgMatches), Failure> {
        let options = ServeOptions::command();
        let line = ["serve", "--grid", "FILE", "--id", &id.to_string()].map(str::to_owned);
        let matches = file.set_defaults(id, options).try_get_matches_from(line);
        let serve = matches.and_then(|matches| Ok((Self::from_arg_matches(&matches)?, matches)));
        let (mut serve, matches) = serve.map_err(|error| {
            Failure::usage(
                error.to_string().trim_end(),
                "each option can have only one value in a file",
            )
        })?;
        serve.file = Some(file.clone());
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
        let is_given = |id| given.value_source(id) == Some(ValueSource::CommandLine);
        let Some(path) = &self.options.grid else {
            if is_given("id") {
                return Err(Failure::usage(
                    "--id conflicts with ID, N and PORT",
                    "--id selects a server in a grid's file: use it with --grid",
                ));
            }
            return Ok(None);
        };
        if self.options.servers.is_some() {
            return match given.value_source("grid") {
                Some(ValueSource::CommandLine) => Err(Failure::usage(
                    "--grid conflicts with ID, N and PORT",
                    "the grid's file contains these values: use --id instead",
                )),
                _ => Ok(None),
            };
        }
        if is_given("host") || is_given("base_port") {
            return Err(Failure::usage(
                "--grid conflicts with --host and --base-port",
                "the grid's file contains the addresses: --listen and --clients override them",
            ));
        }
        let file = GridFile::read(path)?;
        let id = self.options.own_id()?;
        if id >= file.servers() {
            return Err(Failure::usage(
                format!("{} has no server {id}", path.display()),
                format!("its servers are 0 to {}", file.servers() - 1),
            ));
        }
        Ok(Some((file, id)))
    }

    /// Attaches the grid's file to this server. `given` must have been parsed with the file's
    /// options as defaults: see [`GridFile::set_defaults`].
    pub fn use_grid(&mut self, file: GridFile, given: &ArgMatches) {
        self.file = Some(file);
        self.has_own_routes = matches!(
            given.value_source("route"),
            Some(ValueSource::CommandLine | ValueSource::EnvVariable)
        );
    }
}
