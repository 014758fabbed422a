//! The command line of a program that runs a custom protocol, with the features of `chatroom
//! serve`.

#[cfg(unix)]
use crate::command_line;
#[cfg(unix)]
use crate::environment::check_environment;
use crate::failure::Failure;
use crate::output;
#[cfg(unix)]
use crate::process;
#[cfg(unix)]
use crate::protocols::is_protocol_option;
use crate::replay::replay;
#[cfg(unix)]
use crate::serve::Serve;
#[cfg(unix)]
use crate::service::Service;
use chatroom_core::{Node, Protocol};
#[cfg(unix)]
use clap::Args;
use clap::{Arg, ArgMatches, Command, value_parser};
use std::path::PathBuf;
use std::process::ExitCode;

/// Runs the whole command line of a program. Its command `serve` runs one server of a grid with the
/// protocol `P` and these `options`, and `replay` replays a server's recording.
#[must_use]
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
    let files = Arg::new("FILE").required(true).num_args(1..);
    let files = files.value_parser(value_parser!(PathBuf));
    let replay = Command::new("replay").about("Replay recordings and compare all outputs");
    vec![
        #[cfg(unix)]
        serve::<P>(),
        replay.arg(files.help("The recordings, made by `serve --record FILE`")),
    ]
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
        let files: Vec<PathBuf> = given
            .get_many("FILE")
            .into_iter()
            .flatten()
            .cloned()
            .collect();
        return replay::<P>(&files, |_| options.clone());
    }
    #[cfg(unix)]
    {
        process::abort_on_panic();
        check_environment(&serve::<P>())?;
        let serve = command_line::read(program, check::<P>)?;
        serve.serve(Service::<P>::new(options), false)
    }
    #[cfg(not(unix))]
    unreachable!("{} has no other command", program())
}

#[cfg(unix)]
pub(crate) fn serve<P: Protocol>() -> Command {
    let serve = Serve::augment_args(Command::new("serve"))
        .about("Run one server of a grid")
        .long_about(None)
        .after_long_help(None)
        .mut_arg("master_port", |port| port.help("The port for clients"))
        .mut_arg("base_port", |port| port.default_value("20000"))
        .mut_arg("log", |level| level.default_value("info"));
    serve.mut_args(|arg| {
        if is_foreign::<P>(arg.get_id().as_str()) {
            arg.hide(true)
        } else {
            arg
        }
    })
}

/// Rejects an option that belongs to the protocols of `chatroom serve`.
#[cfg(unix)]
pub(crate) fn check<P: Protocol>(
    given: &ArgMatches,
    in_file: &dyn Fn(&str) -> bool,
) -> Result<(), Failure> {
    let ids = given.ids().map(|id| id.as_str());
    let mut foreign = ids.filter(|id| is_foreign::<P>(id));
    match foreign.find(|id| crate::environment::is_given(given, id) || in_file(id)) {
        None => Ok(()),
        Some(option) => Err(Failure::usage(
            format!("--{option} is an option of `chatroom serve`, not of this program"),
            "remove it; it may also come from its environment variable or the grid's file",
        )),
    }
}

/// Returns whether an option belongs to the protocols of `chatroom serve`, but not to `P`.
#[cfg(unix)]
fn is_foreign<P: Protocol>(option: &str) -> bool {
    match option {
        "state" => P::VOLUMES.is_empty(),
        "record" => false,
        "suspend-agent" | "accept-replay" => P::WORD != chatroom_agents::Agents::WORD,
        _ => is_protocol_option(option),
    }
}
