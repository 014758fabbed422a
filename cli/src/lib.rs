//! Builds a command-line program for any protocol. [`run_with`] provides the server and the
//! simulator's commands, and [`Simulation`] defines what to simulate and check.
//!
//! The building blocks are public too: the [simulator's commands](sim) over a [`Subject`], errors
//! with hints, logging to standard error, and, on Unix, metrics and the handling of shutdown
//! signals.
//!
//! An error consists of a sentence and a hint:
//!
//! ```
//! use chatroom_cli::failure::Failure;
//!
//! fn check(servers: u32) -> Result<(), Failure> {
//!     match servers {
//!         1..=5 => Ok(()),
//!         _ => Err(Failure::usage(format!("{servers} servers: expected 1 to 5"), "use fewer")),
//!     }
//! }
//! assert_eq!(check(7).unwrap_err().message(), "7 servers: expected 1 to 5");
//! ```
#![forbid(unsafe_code)]
#![deny(missing_docs)]

mod activity;
mod failures;
mod given;
pub mod output_format;
#[cfg(unix)]
pub mod serve;
pub mod sim;
pub mod simulation;
pub mod sweep;

#[doc(inline)]
pub use chatroom_host::{commit_by, order};
pub use chatroom_host::{failure, input, logging, output, switch};
#[cfg(unix)]
pub use chatroom_host::{metrics, signals};

use crate::failure::Failure;
use crate::simulation::Simulation;
use chatroom_core::{Config, Node, Protocol};
use chatroom_host::own;
use chatroom_sim::subject::Subject;
use chatroom_simulation::advice;
use clap::{ArgMatches, Args, Command, FromArgMatches, Subcommand};
use std::fmt::Display;
use std::process::ExitCode;

/// Runs the whole command line of a program for the protocol `P`. The `serve` command (Unix only)
/// runs one server; it accepts the options of `chatroom serve`, and passes `options` to the
/// protocol. `replay` replays a server's recording. `sim` runs the protocol in the deterministic
/// simulator, with the setup and checks that `S` defines.
#[must_use]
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
#[must_use]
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

/// Like [`run`], but `serve` has only the options of [`Serve`](serve::Serve), and runs the node
/// that `make` returns for an id, a number of servers and an incarnation. The incarnation differs
/// each time that a server is started.
#[must_use]
pub fn main<S, P, E>(
    program: &'static str,
    make: impl FnOnce(u32, u32, u64) -> Result<Node<P>, E>,
) -> ExitCode
where
    S: Subject + Args + Sync,
    P: Protocol,
    Node<P>: Send,
    E: Display,
{
    #[cfg(unix)]
    let serve = Some(serve::ServeCommand::augment_args(Command::new("serve")));
    #[cfg(not(unix))]
    let serve = None;
    let command = commands::<S>(program, serve);
    let subject = |subject: S, _: &ArgMatches| {
        advice::warn_of_mistakes::<P>(&Config::new(0, 3));
        subject
    };
    execute(program, command, subject, |(_, given)| {
        #[cfg(unix)]
        {
            let command = serve::ServeCommand::from_arg_matches(given);
            let command = command.unwrap_or_else(|error| output::exit_with(&error));
            command.serve.run_exposed(command.exposure, make)
        }
        #[cfg(not(unix))]
        unreachable!("{given:?} {}", std::mem::size_of_val(&make))
    })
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
                commands.run_on(&format!("{program} sim"), |flags| subject(flags, given))
            }
            Err(error) => output::exit_with(&error),
        },
        Some(given) => others(given),
        None => unreachable!("clap requires a command"),
    };
    result.unwrap_or_else(|failure| failure.report())
}
