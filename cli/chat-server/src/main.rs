//! `chatroom serve` for the chat alone, which is all that the first run of master.py needs.
//!
//! `chatroom accepts ARGUMENTS` tells by its exit status whether this program can stand in for the
//! whole one with these arguments and the current environment. `./process` asks that first.

use chatroom_chat::{Chat, Options};
use chatroom_host::failure::Failure;
use chatroom_host::parts::{self, Serve, Service};
use chatroom_host::process::abort_on_panic;
use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, Args, Command};
use std::env;
use std::process::ExitCode;

fn program() -> Command {
    let protocol = Arg::new("protocol")
        .long("protocol")
        .env("CHATROOM_PROTOCOL");
    let protocol = protocol.value_parser(["chat"]).help("The protocol to run");
    let serve = Serve::augment_args(Command::new("serve")).arg(protocol);
    Command::new("chatroom")
        .version(env!("CARGO_PKG_VERSION"))
        .propagate_version(true)
        .subcommand_required(true)
        .subcommand(serve)
}

/// Returns whether this program knows the command, its options and the protocol. It reports other
/// mistakes, such as a missing argument, just as the whole program does.
fn accepts() -> bool {
    if parts::check_environment(&program()).is_err() {
        return false;
    }
    let program = parts::without_empty_variables(program());
    match program.try_get_matches_from(env::args_os().skip(1)) {
        // A grid's file may name another protocol, and only other protocols have state.
        Ok(given) => given
            .subcommand_matches("serve")
            .is_some_and(|serve| !serve.contains_id("grid") && !serve.contains_id("state")),
        Err(error) if error.kind() == ErrorKind::InvalidValue => error
            .get(ContextKind::InvalidArg)
            .is_some_and(|option| !option.to_string().starts_with("--protocol")),
        Err(error) => !matches!(
            error.kind(),
            ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument | ErrorKind::DisplayHelp
        ),
    }
}

fn serve() -> Result<ExitCode, Failure> {
    abort_on_panic();
    let serve: Serve = parts::read_options(program, |given, in_file| {
        parts::refuse_options(given, in_file, |option| option == "state")
    })?;
    if parts::has_variables() {
        parts::check_environment(&program())?;
    }
    let service = Service::of::<Chat>();
    serve.check_client_port()?;
    serve.check_service(&service)?;
    serve.serve::<Chat>(serve.config::<Chat>(Options::default(), false)?, service)
}

fn main() -> ExitCode {
    match env::args_os().nth(1) {
        Some(word) if word == "accepts" => ExitCode::from(u8::from(!accepts())),
        _ => serve().unwrap_or_else(|failure| failure.report()),
    }
}
