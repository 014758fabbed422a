//! Reads the options of a server: from the command line, then the environment, then the grid's
//! file.

use crate::failure::Failure;
use crate::output;
use crate::protocols::check_options;
use crate::serve::Serve;
use clap::{ArgMatches, Command, FromArgMatches};
use std::env;
use std::ffi::OsStr;
use std::process::ExitCode;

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

/// Runs the subcommand `serve` of `program`, which was given on the command line.
///
/// # Errors
/// The options conflict, or the system denied a resource.
pub fn run(program: impl Fn() -> Command) -> Result<ExitCode, Failure> {
    read(program, |given, in_file| check_options(given, in_file))?.run()
}

/// Parses the subcommand `serve` of `program`, and exits the process if parsing fails. `check`
/// validates the parsed options; its second argument tells whether the grid's file sets an option.
pub(crate) fn read(
    program: impl Fn() -> Command,
    check: impl Fn(&ArgMatches, &dyn Fn(&str) -> bool) -> Result<(), Failure>,
) -> Result<Serve, Failure> {
    let parse = |program: Command| {
        let mut program = without_empty_variables(program);
        let matches = program.try_get_matches_from_mut(env::args_os());
        let mut matches = matches.unwrap_or_else(|error| output::exit_with(&error));
        let (_, given) = matches.remove_subcommand().expect("`serve` was given");
        match Serve::from_arg_matches(&given) {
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
    let options = program().mut_subcommand("serve", |serve| file.set_defaults(id, serve));
    let (mut serve, given) = parse(options);
    check(&given, &|option| file.sets(id, option))?;
    serve.use_grid(file, &given);
    Ok(serve)
}
