//! Saves and reports runs that violate a property.
//!
//! A *plan* lists the requests and faults of one simulated run, and so reproduces it.

use chatroom_host::failure::Failure;
use chatroom_host::output::{print_error, print_line, shell_path};
use chatroom_sim::failure::Failure as FailedRun;
use chatroom_sim::generate::Profile;
use chatroom_sim::observer::Violation;
use chatroom_sim::plan::Plan;
use chatroom_sim::subject::{AnySubject, sweep_seed};
use chatroom_simulation::advice::announce_shrinking;
use clap::Args;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The note of a saved plan that has the options with which it ran.
const OPTIONS: &str = "options";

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

/// Returns the line of a report that says how to continue shrinking the plan at `path`.
pub(crate) fn shrink_further(program: &str, subject: &dyn AnySubject, path: &Path) -> String {
    let options = subject.options();
    let path = shell_path(path);
    format!("shrink further: {program} shrink{options} {path} --time 60s")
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
    let Some(violation) = sweep_seed(subject, seed, profile).violation else {
        return Err(Failure::denied(
            format!("seed {seed} violated a property, but passed when it ran again"),
            format!("the run is not deterministic: `{program} check-determinism` finds such seeds"),
        ));
    };
    report_violation(subject, program, (seed, profile), violation, folder)
}

/// Shrinks and saves the plan of a seed that was seen to cause `violation`, and prints the failure.
pub(crate) fn report_violation(
    subject: &dyn AnySubject,
    program: &str,
    (seed, profile): (u64, Profile),
    violation: Violation,
    folder: &Path,
) -> Result<ExitCode, Failure> {
    announce_shrinking(seed, &violation);
    let replay = replay(program, subject);
    let mut failed = FailedRun::of_violation(subject, seed, profile, violation, &replay);
    note_options(subject, &mut failed.plan);
    failed
        .save(folder)
        .map_err(|error| write_error(folder, &error))?;
    let view = failed.save_view(subject);
    let unfinished = failed.path.clone().filter(|_| failed.is_unfinished);
    print_failure(failed)?;
    if let Some(path) = unfinished {
        print_line(shrink_further(program, subject, &path))?;
    }
    match view {
        Ok(Some(path)) => print_line(format_args!("view: {}", path.display()))?,
        Ok(None) => {}
        Err(error) => print_error(format!("warning: cannot save the view: {error}\n").as_bytes()),
    }
    let options = subject.options();
    print_line(format_args!(
        "full plan: {program} run{options} --seed {seed} --profile {profile} --output FILE"
    ))?;
    Ok(ExitCode::FAILURE)
}

/// Records the subject's options in a plan, so that a replay without them can say so.
pub(crate) fn note_options(subject: &dyn AnySubject, plan: &mut Plan) {
    let options = subject.options();
    plan.notes.remove(OPTIONS);
    if !options.is_empty() && !options.contains(char::is_control) {
        plan.notes.insert(OPTIONS.into(), options.trim().into());
    }
}

/// Returns a remark if a plan was saved for options or injected bugs that are not in effect.
pub(crate) fn inactive_options(subject: &dyn AnySubject, plan: &Plan) -> Option<String> {
    let options = subject.options();
    let is_active = |word: &str| options.split([' ', '=']).any(|given| given == word);
    if let Some(saved) = plan.notes.get(OPTIONS) {
        let is_same = saved.split([' ', '=']).all(is_active);
        return (!is_same)
            .then(|| format!("this plan was saved with `{saved}`, which is not in effect"));
    }
    // This note lists pairs of a bug and the property that it violates.
    let found = plan.notes.get("finds")?.split(',');
    let bugs: Vec<_> = found
        .filter_map(|pair| pair.split_whitespace().next())
        .collect();
    let names = bugs.join(" or ");
    (!bugs.into_iter().any(is_active))
        .then(|| format!("this plan exposes the injected bug {names}, which is not active"))
}
