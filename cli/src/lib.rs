//! Builds a command-line program for any protocol. [`run_with`] provides the server and the
//! simulator's commands, and [`Simulation`] defines what to simulate and check.
//!
//! The [simulator's commands](sim) over a [`Subject`] are public too, for programs that have their
//! own command line.
#![forbid(unsafe_code)]
#![deny(missing_docs)]

mod activity;
mod failures;
mod given;
pub mod output_format;
pub mod serve;
pub mod sim;
pub mod simulation;
pub mod sweep;

use crate::simulation::Simulation;
use chatroom_core::{Config, Node, Protocol};
use chatroom_host::failure::Failure;
use chatroom_host::{output, own};
use chatroom_sim::subject::Subject;
use chatroom_simulation::advice;
use clap::{ArgMatches, Args, Command, FromArgMatches, Subcommand};
use std::process::ExitCode;

/// Runs the whole command line of a program for the protocol `P`. The `serve` command runs one
/// server; it accepts the options of `chatroom serve`, and passes `options` to the protocol.
/// `replay` replays a server's recording. `sim` runs the protocol in the deterministic simulator,
/// with the setup and checks that `S` defines.
pub fn run<S, P>(program: &'static str, options: P::Options) -> ExitCode
where
    S: Subject + Args + Sync,
    P: Protocol,
    Node<P>: Send,
{
    let command = || commands::<S>(program, own::commands::<P>());
    let mut config = Config::new(0, 3);
    config.protocol = options.clone();
    let subject = |subject: S, _: &ArgMatches| {
        advice::warn_of_mistakes::<P>(&config);
        subject
    };
    let serve = |given: (&str, &ArgMatches)| own::run::<P>(command, given, options);
    execute(program, command(), subject, serve)
}

/// Like [`run`], but `sim` runs the [`Simulation`] that `simulation` returns. The argument of
/// `simulation` holds extra options for the `sim` commands, such as a bug to inject. Use `()` if
/// there are none.
///
/// The simulated protocol `S` is usually `P`, or a wrapper around it that injects bugs.
pub fn run_with<P, A, S>(
    program: &'static str,
    options: P::Options,
    simulation: impl FnOnce(A) -> Simulation<S>,
) -> ExitCode
where
    P: Protocol,
    Node<P>: Send,
    A: Args,
    S: Protocol + 'static,
{
    let command = || commands::<A>(program, own::commands::<P>());
    let subject = |flags, matches: &ArgMatches| {
        let simulation = simulation(flags).selected_by(given::options::<A>(matches));
        simulation.warn_of_mistakes();
        simulation
    };
    let serve = |given: (&str, &ArgMatches)| own::run::<P>(command, given, options);
    execute(program, command(), subject, serve)
}

/// Builds the program's command line from `sim` and the subcommands in `others`.
fn commands<S: Args>(program: &'static str, others: impl IntoIterator<Item = Command>) -> Command {
    let sim = sim::Commands::<S>::augment_subcommands(Command::new("sim"));
    let sim = sim
        .about("Simulate a grid from random seeds or a saved plan")
        .long_about(None);
    let sim = sim.subcommand_required(true).arg_required_else_help(true);
    let program = Command::new(program).subcommand_required(true);
    program
        .arg_required_else_help(true)
        .subcommands(others)
        .subcommand(sim)
}

/// Runs the command that was given: `sim`, or one of the `others`. `subject` makes the system under
/// test from the options of a `sim` command.
fn execute<A: Args, S: Subject + Sync>(
    program: &str,
    command: Command,
    subject: impl FnOnce(A, &ArgMatches) -> S,
    others: impl FnOnce((&str, &ArgMatches)) -> Result<ExitCode, Failure>,
) -> ExitCode {
    let matches = command.try_get_matches();
    let matches = matches.unwrap_or_else(|error| output::exit_with(&error));
    let result = match matches.subcommand() {
        Some(("sim", given)) => match sim::Commands::<A>::from_arg_matches(given) {
            Ok(commands) => {
                let (_, given) = given.subcommand().expect("clap requires a command");
                commands.run(&format!("{program} sim"), |flags| subject(flags, given))
            }
            Err(error) => output::exit_with(&error),
        },
        Some(given) => others(given),
        None => unreachable!("clap requires a command"),
    };
    result.unwrap_or_else(|failure| failure.report())
}
