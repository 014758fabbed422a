//! Reads the options of a server: from the command line, then the environment, then the grid's
//! file.

use crate::failure::Failure;
use crate::grid_file::GridFile;
use crate::output;
use clap::{ArgMatches, Args, Command};
use std::env;
use std::ffi::OsStr;

/// The options of a `serve` command: the host's own, or those of a program that adds to them.
pub trait ServeCommand: Args {
    /// The contents of a grid's file for this command.
    type File: AsRef<GridFile>;

    /// Returns the grid's file, if one is used, and the id of this server in it.
    ///
    /// # Errors
    /// The file cannot be read, is invalid, or has no such server.
    fn read_grid(&self, given: &ArgMatches) -> Result<Option<(Self::File, u32)>, Failure>;

    /// Makes the file's options for server `id` the defaults of `serve`.
    fn set_defaults(file: &Self::File, id: u32, serve: Command) -> Command;

    /// Attaches the grid's file. `given` must have been parsed with the file's defaults.
    fn use_grid(&mut self, file: Self::File, given: &ArgMatches);
}

/// Returns a parser for the options `S` that ignores environment variables.
#[must_use]
pub fn without_environment<S: Args>() -> Command {
    S::augment_args(Command::new("serve")).mut_args(|arg| arg.env(None))
}

/// Parses the options of a server as on the command line, but without the environment.
///
/// # Errors
/// Names the first invalid option.
pub fn parse_options<S: Args>(options: impl IntoIterator<Item = String>) -> Result<S, Failure> {
    let command = without_environment::<S>().no_binary_name(true);
    let matches = command.try_get_matches_from(options);
    let serve = matches.and_then(|matches| S::from_arg_matches(&matches));
    serve.map_err(|error| Failure::usage(error.to_string().trim_end(), "see `serve --help`"))
}

/// Makes empty environment variables count as unset for all subcommands.
#[must_use]
pub fn without_empty_variables(program: Command) -> Command {
    let is_empty = |name: &OsStr| env::var_os(name).is_some_and(|value| value.is_empty());
    program.mut_subcommands(|command| {
        command.mut_args(|arg| {
            if arg.get_env().is_some_and(is_empty) {
                arg.env(None)
            } else {
                arg
            }
        })
    })
}

/// Parses the subcommand `serve` of `program`, and exits the process if parsing fails. `check`
/// validates the parsed options; its second argument tells whether the grid's file sets an option.
///
/// # Errors
/// The grid's file is invalid, or `check` fails.
pub fn read_options<S: ServeCommand>(
    program: impl Fn() -> Command,
    check: impl Fn(&ArgMatches, &dyn Fn(&str) -> bool) -> Result<(), Failure>,
) -> Result<S, Failure> {
    let parse = |program: Command| {
        let mut program = without_empty_variables(program);
        let matches = program.try_get_matches_from_mut(env::args_os());
        let mut matches = matches.unwrap_or_else(|error| output::exit_with(&error));
        let (_, given) = matches.remove_subcommand().expect("`serve` was given");
        match S::from_arg_matches(&given) {
            Ok(serve) => (serve, given),
            Err(error) => output::exit_with(&error.format(&mut program)),
        }
    };
    let (serve, given) = parse(program());
    let Some((file, id)) = serve.read_grid(&given)? else {
        check(&given, &|_| false)?;
        return Ok(serve);
    };
    // The file's values are defaults, so the command line is parsed again and takes precedence.
    let options = program().mut_subcommand("serve", |serve| S::set_defaults(&file, id, serve));
    let (mut serve, given) = parse(options);
    check(&given, &|option| file.as_ref().sets(id, option))?;
    serve.use_grid(file, &given);
    Ok(serve)
}
