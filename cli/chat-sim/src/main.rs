//! `chatroom sim` for the chat alone, so that a first simulation does not wait for the whole program.

#[path = "../../sim/src/checks.rs"]
mod checks;
#[path = "../../sim/src/script/mod.rs"]
mod script;

use chatroom_chat_world::chat::{self, ChatServers, server};
use chatroom_cli::sim::{Replay, Run, Shrink, Trace};
use chatroom_cli::sweep::{Merge, SweepSeeds};
use chatroom_host::output::exit_with;
use clap::{Parser, Subcommand};
use std::process::ExitCode;

/// How the commands that a report suggests begin.
const PROGRAM: &str = "cargo run -p chatroom-chat-sim";

/// Simulate the chat from random seeds or a saved plan. `chatroom sim` also has the other
/// protocols and the injected bugs.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    checks: checks::Checks,
}

#[derive(Subcommand)]
enum Command {
    Run(Run),
    Sweep(SweepSeeds),
    Merge(Merge),
    Replay(Replay),
    Script(script::Script),
    Shrink(Shrink),
    Trace(Trace),
}

fn main() -> ExitCode {
    let arguments = Arguments::try_parse().unwrap_or_else(|error| exit_with(&error));
    let servers = ChatServers::new(server).without(&arguments.checks.skipped());
    let result = match arguments.command {
        Command::Run(command) => command.run(&servers, PROGRAM),
        Command::Sweep(command) => command.run(&servers, PROGRAM),
        Command::Merge(command) => command.run(),
        Command::Replay(command) => command.run(&servers, PROGRAM),
        Command::Script(command) => command.run(PROGRAM),
        Command::Shrink(command) => command.run(&servers, PROGRAM),
        Command::Trace(command) => command.run(&servers, PROGRAM),
    };
    result.unwrap_or_else(|failure| failure.report())
}
