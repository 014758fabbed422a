//! A server's options together with the grid's file that they name.

use crate::command_line::ServeCommand;
use crate::failure::Failure;
use crate::grid_file::GridFile;
use crate::options::ServeOptions;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command};
use std::path::Path;

/// Run one server of a grid.
#[derive(Debug, Args)]
#[group(skip)]
pub struct Serve {
    /// The options from the command line, the environment and the grid's file.
    #[command(flatten)]
    pub options: ServeOptions,
    /// The contents of the grid's file.
    #[arg(skip)]
    pub(crate) file: Option<GridFile>,
    /// Whether the routes come from the command line or the environment, not from the file.
    #[arg(skip)]
    pub(crate) has_own_routes: bool,
}

impl Serve {
    /// Returns the grid's file, if one is used, and the id of this server in it. `read` reads the
    /// file.
    ///
    /// The positional arguments (the id, the number of servers and the client port) take precedence
    /// over a file from the environment.
    ///
    /// # Errors
    /// The file cannot be read, is invalid, or has no such server.
    pub fn read_grid_with<F: AsRef<GridFile>>(
        &self,
        given: &ArgMatches,
        read: fn(&Path) -> Result<F, Failure>,
    ) -> Result<Option<(F, u32)>, Failure> {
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
        let file = read(path)?;
        let id = self.options.own_id()?;
        let servers = file.as_ref().servers();
        if id >= servers {
            return Err(Failure::usage(
                format!("{} has no server {id}", path.display()),
                format!("its servers are 0 to {}", servers - 1),
            ));
        }
        Ok(Some((file, id)))
    }
}

impl ServeCommand for Serve {
    type File = GridFile;

    fn read_grid(&self, given: &ArgMatches) -> Result<Option<(GridFile, u32)>, Failure> {
        self.read_grid_with(given, GridFile::read)
    }

    fn set_defaults(file: &GridFile, id: u32, serve: Command) -> Command {
        file.set_defaults(id, serve)
    }

    fn use_grid(&mut self, file: GridFile, given: &ArgMatches) {
        self.file = Some(file);
        self.has_own_routes = matches!(
            given.value_source("route"),
            Some(ValueSource::CommandLine | ValueSource::EnvVariable)
        );
    }
}
