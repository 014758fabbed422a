//! The subcommands `serve` and `replay` of a program for one protocol.

use crate::environment::is_given;
use crate::failure::Failure;
use clap::{Arg, ArgMatches, Command, value_parser};
use std::path::PathBuf;

/// Returns the subcommand `replay`.
#[must_use]
pub fn replay_command() -> Command {
    let files = Arg::new("FILE").required(true).num_args(1..);
    let files = files.value_parser(value_parser!(PathBuf));
    Command::new("replay")
        .about("Replay recordings and compare all outputs")
        .arg(files.help("The recordings, made by `serve --record FILE`"))
}

/// Returns the files that were given to [`replay_command`].
#[must_use]
pub fn recordings(given: &ArgMatches) -> Vec<PathBuf> {
    let files = given.get_many("FILE").into_iter().flatten();
    files.cloned().collect()
}

/// Returns the subcommand `serve` with the options `S`, and with defaults that suit a program of
/// the user's own.
#[must_use]
pub fn serve_command<S: clap::Args>() -> Command {
    S::augment_args(Command::new("serve"))
        .about("Run one server of a grid")
        .long_about(None)
        .after_long_help(None)
        .mut_arg("master_port", |port| port.help("The port for clients"))
        .mut_arg("base_port", |port| port.default_value("20000"))
        .mut_arg("log", |level| level.default_value("info"))
}

/// Leaves the options that belong to other protocols out of the help.
#[must_use]
pub fn hide_options(serve: Command, is_foreign: fn(&str) -> bool) -> Command {
    serve.mut_args(|arg| {
        if is_foreign(arg.get_id().as_str()) {
            arg.hide(true)
        } else {
            arg
        }
    })
}

/// Rejects the options that belong to other protocols. `in_file` returns whether the grid's file
/// sets an option.
///
/// # Errors
/// Names such an option.
pub fn refuse_options(
    given: &ArgMatches,
    in_file: &dyn Fn(&str) -> bool,
    is_foreign: fn(&str) -> bool,
) -> Result<(), Failure> {
    let ids = given.ids().map(|id| id.as_str());
    let mut foreign = ids.filter(|id| is_foreign(id));
    match foreign.find(|id| is_given(given, id) || in_file(id)) {
        None => Ok(()),
        Some(option) => Err(Failure::usage(
            format!("--{option} is an option of `chatroom serve`, not of this program"),
            "remove it; it may also come from its environment variable or the grid's file",
        )),
    }
}
