//! Saves and reports runs that violate a property.
//!
//! A *plan* lists the requests and faults of one simulated run, and so reproduces it.

use crate::failure::Failure;
use crate::output::{print_line, shell_path};
use chatroom_sim::failure::Failure as FailedRun;
use chatroom_sim::generate::Profile;
use chatroom_sim::shrink::Budget;
use chatroom_sim::subject::AnySubject;
use clap::Args;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Where plans of failing runs are saved.
#[derive(Debug, Args)]
pub struct Failures {
    /// The directory in which to save a failing run's plan (its schedule of requests and faults).
    #[arg(long, value_name = "FOLDER", default_value = "sim-failures")]
    pub failures: PathBuf,
}

/// Returns the command that replays a plan, without the plan's path. `program` is the text before a
/// command's name, as in `chatroom sim`.
pub(crate) fn replay(program: &str, subject: &dyn AnySubject) -> String {
    format!("{program} replay{}", subject.options())
}

/// Prints a failure, and the command that replays its plan, if that is in a file.
pub(crate) fn print_failure(mut failed: FailedRun) -> Result<(), Failure> {
    // The simulator knows no shell, so it would leave the path unquoted.
    let Some(path) = failed.path.take() else {
        return print_line(failed);
    };
    print_line(format_args!(
        "{failed}\nplan: {}\nreplay: {} {}",
        path.display(),
        failed.replay,
        shell_path(&path)
    ))
}

/// The error for a file that cannot be written.
#[must_use]
pub fn write_error(path: &Path, error: &io::Error) -> Failure {
    Failure::denied(
        format!("cannot write {}: {error}", path.display()),
        "give a path that can be written to",
    )
}

/// Runs a failing seed again, shrinks and saves its plan, and prints the failure.
///
/// # Errors
/// The plan cannot be saved, or the seed passes when it runs again.
pub fn report_failure(
    subject: &dyn AnySubject,
    program: &str,
    seed: u64,
    profile: Profile,
    folder: &Path,
) -> Result<ExitCode, Failure> {
    match FailedRun::of_seed(
        subject,
        seed,
        profile,
        Budget::default(),
        &replay(program, subject),
    ) {
        Some(mut failed) => {
            failed
                .save(folder)
                .map_err(|error| write_error(folder, &error))?;
            print_failure(failed)?;
            let options = subject.options();
            print_line(format_args!(
                "full plan: {program} run{options} --seed {seed} --profile {profile} --output FILE"
            ))?;
            Ok(ExitCode::FAILURE)
        }
        None => Err(Failure::denied(
            format!("seed {seed} violated a property, but passed when it ran again"),
            format!("the run is not deterministic: `{program} check-determinism` finds such seeds"),
        )),
    }
}
