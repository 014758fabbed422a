//! The command line of a program that defines custom agents: state machines that the servers
//! replicate, and that exchange messages.

pub use crate::agent_types::{register, types};

use crate::agent_types::guarded;
use crate::grid_command::GridCommand;
use crate::grid_file::GridFile;
use crate::protocols;
use crate::replay::replay;
use crate::serve::Serve;
use chatroom_agents::{AgentType, Agents};
use chatroom_host::failure::Failure;
use chatroom_host::output;
use chatroom_host::parts::{
    check_environment, hide_options, read_options, recordings, refuse_options, replay_command,
    serve_command,
};
use chatroom_host::process;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches, value_parser};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Runs the command line of a program with these custom agent types in addition to those of
/// [`types`]. Its command `serve` runs one server with the agents in the grid's file, `grid` checks
/// that file, and `replay` replays a server's recording.
///
/// ```no_run
/// use chatroom_agents::{Agent, AgentType, Turn};
/// use std::process::ExitCode;
///
/// #[derive(Clone, Debug, Default, Hash)]
/// struct Greeter;
///
/// impl Agent for Greeter {
///     const MESSAGES: &'static [&'static str] = &["greet NAME"];
///
///     fn handle(&mut self, turn: &mut Turn<'_>, _message: &[u8]) {
///         turn.reply("hello");
///     }
///
///     fn snapshot(&self, _out: &mut Vec<u8>) {}
///
///     fn restore(_snapshot: &[u8]) -> Option<Self> {
///         Some(Self)
///     }
/// }
///
/// fn main() -> ExitCode {
///     chatroom_serve::agents::main("hello", [AgentType::of::<Greeter>("greeter")])
/// }
/// ```
pub fn main(program: &'static str, types: impl IntoIterator<Item = AgentType>) -> ExitCode {
    let command = || command(program);
    let matches = command().try_get_matches();
    let matches = matches.unwrap_or_else(|error| output::exit_with(&error));
    let given = matches.subcommand().expect("clap requires a command");
    run(command, given, types).unwrap_or_else(|failure| failure.report())
}

/// Returns the command line of [`main`], to which a program may add commands.
#[must_use]
pub(crate) fn command(program: &'static str) -> Command {
    let program = Command::new(program).subcommand_required(true);
    program.arg_required_else_help(true).subcommands(commands())
}

/// Replays the recordings in `files`. `grid` must define the agents that the recorded servers ran,
/// and `zone` is their `--zone` option, if they had one.
///
/// # Errors
/// The grid's file is unreadable or invalid, or writing to standard output fails.
pub fn replay_agents(
    files: &[PathBuf],
    grid: &Path,
    zone: Option<String>,
    types: &[AgentType],
) -> Result<ExitCode, Failure> {
    let mut composition = GridFile::read(grid)?.agents(&guarded(types))?;
    composition.own_zone = zone.unwrap_or_default();
    replay::<Agents>(files, |_| composition.clone())
}

/// Returns the commands `serve`, `replay` and `grid`.
#[must_use]
pub(crate) fn commands() -> Vec<Command> {
    let grid = Arg::new("grid").long("grid").value_name("GRID");
    let grid = grid.required(true).value_parser(value_parser!(PathBuf));
    let grid = grid.help("The grid file, with the agents that the recorded servers had");
    let zone = Arg::new("zone").long("zone").value_name("NAME");
    let zone = zone.help("The --zone of the recorded server, if it had one");
    vec![
        serve(),
        replay_command().args([grid, zone]),
        GridCommand::augment_args(Command::new("grid")).after_long_help(None),
    ]
}

/// Runs one of [`commands`]. `given` is the subcommand's name and its parsed arguments. `program`
/// builds the whole command line, which `serve` parses again with the defaults from the grid's
/// file.
///
/// # Errors
/// The options conflict, the grid's file has a mistake, or the system denied a resource.
pub(crate) fn run(
    program: impl Fn() -> Command,
    given: (&str, &ArgMatches),
    types: impl IntoIterator<Item = AgentType>,
) -> Result<ExitCode, Failure> {
    let types = types.into_iter().chain(self::types());
    let types: Vec<_> = types.collect();
    if let ("grid", given) = given {
        let grid = GridCommand::from_arg_matches(given);
        let mut grid = grid.unwrap_or_else(|error| output::exit_with(&error));
        grid.types = types;
        return grid.run();
    }
    if let ("replay", given) = given {
        let path: &PathBuf = given.get_one("grid").expect("clap requires it");
        let zone = given.get_one("zone").cloned();
        return replay_agents(&recordings(given), path, zone, &types);
    }
    process::abort_on_panic();
    check_environment(&serve())?;
    let mut serve: Serve = read_options(program, |given, in_file| {
        refuse_options(given, in_file, is_foreign)
    })?;
    serve.types = types;
    protocols::agents(&serve, false)
}

fn serve() -> Command {
    hide_options(serve_command::<Serve>(), is_foreign)
}

/// Returns whether an option belongs to `chatroom serve`, but not to a program with custom agents.
fn is_foreign(option: &str) -> bool {
    let kept = ["state", "record", "suspend-agent", "accept-replay"];
    protocols::is_protocol_option(option) && !kept.contains(&option)
}
