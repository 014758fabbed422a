//! `chatroom test`: runs an application's entities in the simulator.

mod capture;
pub(crate) mod confinement;
mod consent;
mod coverage;
mod export;
mod git;
mod hint;
mod ignored;
mod interrupt;
mod old;
mod processes;
mod progress;
mod scratch;
mod search;
mod turns;
mod workers;

use super::backup::open_entities;
use chatroom_agents::Composition;
use chatroom_cli::sim::range;
use chatroom_host::failure::Failure;
use chatroom_host::input::{duration, read, size, utf8};
use chatroom_host::output::print_line;
use chatroom_run::Program;
use chatroom_serve::{GridFile, agents};
use chatroom_sim::plan::{MAX_TEXT, Plan};
use chatroom_test::{Acceptance, Backup, Counterexample, Limit};
use clap::{Args, value_parser};
use interrupt::Interrupt;
use old::Old;
use progress::Progress;
use search::{Search, Verdict};
use std::fs::{File, Permissions};
use std::io::{IsTerminal, Write};
use std::ops::Range;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs, io};
use workers::Workers;

/// The variable for [`pass_on_warnings`]. It is private, so its name lacks the prefix `CHATROOM_`.
const WARNINGS_FILE: &str = "_ENTITY_TEST_WARNINGS";
const HANG_AFTER: &str = "10s";

/// Test an application's entities under simulated crashes, partitions and repeated calls.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    Search for a failure, and run it again after a fix:

        chatroom test bank.py --seeds 1000
        chatroom test bank.py --replay sim-failures/bank-seed-7.plan

    Simulate an upgrade from the last commit to your changes, using the data in a backup:

        chatroom test bank.py --old HEAD --from bank.backup

EXIT STATUS
    0  no violation, and no error except accepted ones
    1  a violation, such as a broken invariant or a failed handler; or an error: data was lost, or
       something was not judged; or, with --deny-warnings, a warning
    2  the command line is wrong, or the application, the plan or the backup could not be loaded")]
pub(crate) struct Test {
    /// The application: a Python file, or an executable built with chatroom-entity.
    #[arg(value_name = "APP")]
    application: PathBuf,
    /// The seeds: the first N, or from A up to but not including B. Each seed generates different
    /// calls and faults. Further seeds run if these miss a handler or an invariant.
    #[arg(long, value_parser = range, value_name = "N|A..B", default_value = "0..100")]
    seeds: Range<u64>,
    /// Replay the calls and faults that a failed test saved in this file. On a terminal, Python's
    /// breakpoint() opens the debugger.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seeds", "failures"])]
    replay: Option<PathBuf>,
    /// Show every line of a failure's trace, instead of collapsing repeated lines.
    #[arg(long)]
    full: bool,
    /// Show the application's output for every seed, not only for the failing run.
    #[arg(short = 's', long)]
    no_capture: bool,
    /// Simulate an upgrade from this version to APP. Give the old main file or executable, a
    /// directory that contains it, or a git revision of a Python application. Use REVISION:PATH if
    /// the file has moved.
    #[arg(long, value_name = "FILE|REVISION")]
    old: Option<PathBuf>,
    /// After the upgrade, also roll back to the old version.
    #[arg(long, requires = "old")]
    rollback: bool,
    /// Start from the entities in this backup, including their timers, tasks and in-flight
    /// messages.
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// How far into the future to simulate when starting from a backup. The default is 30d.
    #[arg(long, value_parser = horizon, value_name = "TIME", requires = "from")]
    horizon: Option<Duration>,
    /// Also fail on a warning, which is advice about a possible mistake. Notes never fail a test.
    #[arg(long)]
    deny_warnings: bool,
    /// Accept all errors or warnings with this name, or only those about one subject, as in
    /// renamed-field:Order.total. May be repeated.
    #[arg(long, value_name = "NAME[:SUBJECT]")]
    accept: Vec<Acceptance>,
    /// An additional Python file with invariants, workloads or mocks. May be repeated.
    #[arg(long, value_name = "FILE")]
    tests: Vec<PathBuf>,
    /// A grid file that defines the agents that entities send requests to, and the routes to those
    /// agents.
    #[arg(long, value_name = "FILE")]
    grid: Option<PathBuf>,
    /// The directory in which failures are saved.
    #[arg(long, value_name = "FOLDER", default_value = "sim-failures")]
    failures: PathBuf,
    /// The wall-clock time after which a handler is considered hung, such as 30s or 2m.
    #[arg(long, value_parser = timeout, value_name = "TIME", default_value = HANG_AFTER)]
    hang_after: Duration,
    /// How long a Python handler may sleep before it is stopped and retried, as with
    /// `chatroom run`. The default is 30s. Unless you set this option, a handler that always needs
    /// longer causes only a warning.
    #[arg(long, value_parser = timeout, value_name = "TIME")]
    call_timeout: Option<Duration>,
    /// Lower a limit, as in state=2KiB for each state, or quota=10KiB for all data of a type. May
    /// be repeated. Unless state= is set, the test also checks for unbounded collections.
    #[arg(long, value_parser = limit, value_name = "NAME=SIZE", conflicts_with = "replay")]
    limit: Vec<Limit>,
    /// The number of seeds to run in parallel, each in its own worker. The default is 1, or the
    /// number of processors with --from. This does not affect the report, unless the seeds share
    /// files.
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=256))]
    jobs: Option<u16>,
    #[command(flatten)]
    confinement: confinement::Options,
}

/// Parses a duration above zero. A bare number counts seconds.
fn timeout(text: &str) -> Result<Duration, String> {
    let timeout = match text.parse::<u32>() {
        Ok(seconds) => Duration::from_secs(seconds.into()),
        Err(_) => duration(text)?,
    };
    if timeout.is_zero() {
        return Err("expected a time above zero, such as 30s".into());
    }
    Ok(timeout)
}

fn horizon(text: &str) -> Result<Duration, String> {
    const MAX_DAYS: u64 = 3_650;
    match timeout(text)? {
        time if time.as_secs() <= MAX_DAYS * 24 * 3_600 => Ok(time),
        _ => Err(format!("expected at most {MAX_DAYS}d")),
    }
}

fn limit(text: &str) -> Result<Limit, String> {
    let bytes = |text, most| match size::<u32>(text)? {
        bytes if (1..=most).contains(&bytes) => Ok(bytes),
        _ => Err(format!("expected 1 to {most} bytes")),
    };
    match text.split_once('=') {
        Some(("state", size)) => bytes(size, Limit::MAX_STATE).map(Limit::State),
        Some(("quota", size)) => bytes(size, u32::MAX).map(Limit::Quota),
        Some(_) | None => Err("expected state=SIZE or quota=SIZE, such as state=2KiB".into()),
    }
}

impl Test {
    pub(crate) fn run(&self) -> Result<ExitCode, Failure> {
        let seeds = self.seeds.clone();
        let agents = match &self.grid {
            Some(path) => GridFile::read(path)?.agents(&agents::types())?,
            None => Composition::default(),
        };
        self.check_python_options()?;
        let program = Program::new(&self.application).map_err(|error| self.unusable(error))?;
        let plan = self.replay.as_deref().map(read_plan).transpose()?;
        let interrupt = Interrupt::catch().map_err(|error| self.unusable(error))?;
        let old = self
            .old
            .as_ref()
            .map(|old| Old::find(old, &self.application));
        let old = old.transpose()?;
        let export = old.as_ref().and_then(Old::export);
        // Only a plan that begins with entities of a backup has a date.
        let is_from_backup = |plan: &Plan| plan.notes.contains_key("date");
        let has_real_data = self.from.is_some() || plan.as_ref().is_some_and(is_from_backup);
        let confinement = confinement::Confinement::new(&self.confinement, &self.application)?;
        let workers = Workers::new(confinement, export.cloned());
        let progress = Progress::new();
        let work = || {
            progress.set("reading the backup", None);
            let search = Search {
                options: self,
                agents,
                program,
                old: old.as_ref(),
                backup: self
                    .from
                    .as_deref()
                    .map(read_backup)
                    .transpose()?
                    .map(Arc::new),
                plan: plan.as_ref(),
                has_real_data,
                workers: &workers,
                progress: &progress,
            };
            Ok(match &plan {
                Some(plan) => search.replay(plan),
                None => search.run(&seeds),
            })
        };
        let verdict: Result<_, Failure> = interrupt.watch(
            work,
            || {
                // `simulate` would make it a part of the report.
                if !is_under_simulate() {
                    progress.tick(columns(&io::stderr()));
                }
            },
            || progress.make_way(|| workers.stop()),
            || workers.clean_up(),
        );
        progress.make_way(|| {});
        if matches!(verdict, Ok(Err(_))) {
            workers.confinement().explain_limits();
        }
        workers.confinement().keep_coverage()?;
        let hide = |text: String| export.map_or(text.clone(), |export| export.hide(&text));
        let columns = columns(&io::stdout());
        match verdict?.map_err(|error| self.unusable(hide(error.to_string())))? {
            Verdict::Violated(mut found) => {
                if self.full {
                    found.unfold();
                }
                // A Python test may search the exception for the reason.
                let report = if is_under_simulate() {
                    format!("{found:#columns$}")
                } else {
                    format!("{found:columns$}")
                };
                print_line(hide(report))?;
                workers.confinement().explain_limits();
                if plan.is_none() {
                    let hint = hint::replay(self, old.as_ref(), &found, &self.save(&found)?);
                    print_line(format_args!("replay: {hint}"))?;
                }
                Ok(ExitCode::FAILURE)
            }
            Verdict::Passed(summary) => {
                let scope = match (&self.replay, seeds.end - seeds.start) {
                    (Some(path), _) => path.display().to_string(),
                    (None, 1) => "1 seed".into(),
                    (None, count) => format!("{count} seeds"),
                };
                print_line(hide(summary.report(
                    &scope,
                    is_python(&self.application),
                    columns,
                )))?;
                if let Some(reason) = summary.failure(self.deny_warnings) {
                    workers.confinement().explain_limits();
                    print_line(format_args!("failed: {reason}"))?;
                    return Ok(ExitCode::FAILURE);
                }
                pass_on_warnings(&hide(summary.warnings().join("\n")))?;
                Ok(ExitCode::SUCCESS)
            }
        }
    }

    fn check_python_options(&self) -> Result<(), Failure> {
        let (option, hint) = if is_python(&self.application) {
            return Ok(());
        } else if !self.tests.is_empty() {
            (
                "--tests",
                "an executable contains its own invariants, workloads and mocks",
            )
        } else if self.call_timeout.is_some() {
            (
                "--call-timeout",
                "an executable's handlers take real time, which --hang-after limits",
            )
        } else {
            return Ok(());
        };
        let name = self.application.display();
        Err(Failure::usage(
            format!("{option} with {name}: expected a Python application"),
            hint,
        ))
    }

    fn unusable(&self, error: impl std::fmt::Display) -> Failure {
        Failure::usage(
            format!("cannot test {}: {error}", self.application.display()),
            "docs/entities/simulation.md and docs/entities/rehearsal.md in Chatroom's source describe tests",
        )
    }

    /// Saves the plan of a failure, and returns where.
    fn save(&self, found: &Counterexample) -> Result<PathBuf, Failure> {
        let stem = self.application.file_stem().unwrap_or_default().display();
        let path = self
            .failures
            .join(format!("{stem}-seed-{}.plan", found.plan.seed));
        fs::create_dir_all(&self.failures)
            .and_then(|()| {
                let mut file = File::create(&path)?;
                // It holds real data.
                if self.from.is_some() {
                    file.set_permissions(Permissions::from_mode(0o600))?;
                }
                file.write_all(found.plan.to_string().as_bytes())
            })
            .map_err(|error| {
                Failure::denied(
                    format!("cannot write {}: {error}", path.display()),
                    "name another folder with --failures",
                )
            })?;
        Ok(path)
    }
}

fn is_python(application: &Path) -> bool {
    application.extension() == Some("py".as_ref())
}

fn is_under_simulate() -> bool {
    env::var_os(WARNINGS_FILE).is_some()
}

/// Returns how wide the lines on a stream may be.
fn columns(stream: &impl IsTerminal) -> usize {
    const DEFAULT: u16 = 100;
    /// A narrower line could tell nothing.
    const MIN: u16 = 40;
    let chosen = env::var("COLUMNS").ok().and_then(|text| text.parse().ok());
    let terminal = stream.is_terminal().then(crossterm::terminal::window_size);
    let columns = chosen.or_else(|| Some(terminal?.ok()?.columns));
    columns
        .filter(|columns| *columns > 0)
        .unwrap_or(DEFAULT)
        .max(MIN)
        .into()
}

/// Python's `simulate` names a file in which it gets the notes and warnings, one on each line, so
/// that it need not search the report.
fn pass_on_warnings(warnings: &str) -> Result<(), Failure> {
    let Some(path) = env::var_os(WARNINGS_FILE) else {
        return Ok(());
    };
    fs::write(&path, warnings).map_err(|error| {
        let hint = format!("remove the variable {WARNINGS_FILE}");
        Failure::denied(format!("cannot write {}: {error}", path.display()), hint)
    })
}

fn read_backup(path: &Path) -> Result<Backup, Failure> {
    const HINT: &str = "--from takes a whole file that `chatroom backup` has written of entities";
    // Any other status would be taken for a violation.
    open_entities(path).map_err(|failure| Failure::usage(failure.message(), HINT))
}

fn read_plan(path: &Path) -> Result<Plan, Failure> {
    const HINT: &str = "--replay takes a file that a failed `chatroom test` has saved";
    let text = read(path, MAX_TEXT).map_err(|error| {
        Failure::usage(format!("cannot read {}: {error}", path.display()), HINT)
    })?;
    Plan::parse(&utf8(text))
        .map_err(|error| Failure::usage(format!("{}: {error}", path.display()), HINT))
}
