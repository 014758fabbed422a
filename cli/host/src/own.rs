//! The command line of a program that runs a custom protocol, with the features of `chatroom
//! serve`.

use crate::command_line::read_options;
use crate::environment::check_environment;
use crate::failure::Failure;
use crate::output;
use crate::process;
use crate::replay::replay;
use crate::serve::Serve;
use crate::service::Service;
use crate::subcommand::{hide_options, recordings, refuse_options, replay_command, serve_command};
use chatroom_core::{Node, Protocol};
use clap::{ArgMatches, Command};
use std::process::ExitCode;

/// Runs the whole command line of a program. Its command `serve` runs one server of a grid with the
/// protocol `P` and these `options`, and `replay` replays a server's recording.
pub fn main<P>(program: &'static str, options: P::Options) -> ExitCode
where
    P: Protocol,
    Node<P>: Send,
{
    let command = || {
        let program = Command::new(program).subcommand_required(true);
        let program = program.arg_required_else_help(true);
        program.subcommands(commands::<P>())
    };
    let matches = command().try_get_matches();
    let matches = matches.unwrap_or_else(|error| output::exit_with(&error));
    let given = matches.subcommand().expect("clap requires a command");
    run::<P>(command, given, options).unwrap_or_else(|failure| failure.report())
}

/// Returns the subcommands `serve` and `replay`. `serve` has the options of `chatroom serve`,
/// except those that are specific to the built-in protocols.
#[must_use]
pub fn commands<P: Protocol>() -> Vec<Command> {
    vec![serve::<P>(), replay_command()]
}

/// Runs one of [`commands`]. `given` is the subcommand's name and its parsed arguments. `program`
/// builds the whole command line, which `serve` parses again with the defaults from the grid's
/// file.
///
/// # Errors
/// The options conflict, or the system denied a resource.
pub fn run<P>(
    program: impl Fn() -> Command,
    given: (&str, &ArgMatches),
    options: P::Options,
) -> Result<ExitCode, Failure>
where
    P: Protocol,
    Node<P>: Send,
{
    if let ("replay", given) = given {
        return replay::<P>(&recordings(given), &|_| Ok(options.clone()));
    }
    process::abort_on_panic();
    check_environment(&serve::<P>())?;
    let serve: Serve = read_options(program, |given, in_file| {
        refuse_options(given, in_file, is_foreign::<P>)
    })?;
    let service = Service::of::<P>();
    serve.check_service(&service)?;
    serve.serve::<P>(serve.config::<P>(options, false)?, service)
}

fn serve<P: Protocol>() -> Command {
    hide_options(serve_command::<Serve>(), is_foreign::<P>)
}

/// Returns whether `P` has no use for one of the host's options.
fn is_foreign<P: Protocol>(option: &str) -> bool {
    option == "state" && P::VOLUMES.is_empty()
}
