//! The command line of `chatroom`. A program can embed it to add its own types of agents
//! (replicated services).
#![forbid(unsafe_code)]
// These macros panic if the stream is closed. Use `output` to print.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod commands;
mod help;
#[cfg(feature = "tools")]
mod people;
#[cfg(feature = "tools")]
mod recorded;

use chatroom_host::failure::Failure;
use chatroom_host::output;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use commands::Command;
use std::env;
use std::process::ExitCode;

/// Servers in a full mesh: a chat, atomic commit, Paxos, a replicated store, and composed services.
///
/// The servers form a cluster, called a grid. Every server has a link to every other server, and a
/// separate port for clients. A broadcast reaches every server that is up, and the messages of one
/// server arrive everywhere in the order in which it sent them.
#[derive(Debug, Parser)]
#[command(
    name = "chatroom",
    version,
    propagate_version = true,
    disable_help_subcommand = true,
    max_term_width = help::WIDTH
)]
#[command(after_long_help = "\
EXAMPLE
    A grid of two servers, each with its own client port, and a message from one to the other:

        chatroom serve 0 2 10000 &
        chatroom serve 1 2 10001 &
        until chatroom status --server 10000,10001; do sleep 0.2; done
        chatroom say --server 10000 hello
        chatroom watch --server 10001 --past 1 --count 1

EXIT STATUS
    0  success
    1  the command failed
    2  the command line is wrong
    3  a client sent `crash` to the server
    4  the server was stopped before all accepted messages were delivered
    5  the server's stored state is damaged, or does not match the options or the program")]
struct Arguments<C: Subcommand> {
    #[command(subcommand)]
    command: C,
}

/// The command line of a server. Including the other subcommands would cost memory and delay the
/// start.
#[derive(Debug, Subcommand)]
enum Server {
    Serve(Box<chatroom_serve::Serve>),
}

/// Parses the full command line, and runs a subcommand other than `serve`.
fn run() -> Result<ExitCode, Failure> {
    let options = help::grouped(Arguments::<Command>::command());
    let mut options = chatroom_host::parts::without_empty_variables(options);
    let matches = options.try_get_matches_from_mut(env::args_os());
    let matches = matches.unwrap_or_else(|error| output::exit_with(&error));
    let Arguments { command } = Arguments::<Command>::from_arg_matches(&matches)
        .unwrap_or_else(|error| output::exit_with(&error.format(&mut options)));
    chatroom_host::parts::check_environment(&options)?;
    command.run()
}

/// Runs the command line with additional agent `types`. `program` is the executable's name, for the
/// commands that the output suggests.
#[cfg(feature = "tools")]
pub fn main_with(
    program: &str,
    types: impl IntoIterator<Item = chatroom_agents::AgentType>,
) -> ExitCode {
    chatroom_sim_commands::set_program(program);
    chatroom_serve::agents::register(types);
    main()
}

/// Runs the command line.
pub fn main() -> ExitCode {
    let outcome = match env::args_os().nth(1) {
        Some(word) if word == "serve" => chatroom_serve::run(Arguments::<Server>::command),
        #[cfg(feature = "tools")]
        Some(word) if word == chatroom_up::SERVE_SHOP => {
            let arguments = env::args_os().skip(2);
            chatroom_up::serve_shop(
                arguments.map(|argument| argument.to_string_lossy().into_owned()),
            )
        }
        #[cfg(feature = "tools")]
        Some(word) if word == chatroom_run::IN_SESSION => Err(chatroom_run::exec_in_session()),
        #[cfg(feature = "tools")]
        Some(word) if word == commands::test::confinement::CONFINED => {
            commands::test::confinement::exec_confined()
        }
        _ => run(),
    };
    outcome.unwrap_or_else(|failure| failure.report())
}
