//! `chatroom test`: runs an application's entities in the simulator.

use chatroom_agents::Composition;
use chatroom_cli::input::{duration, read, utf8};
use chatroom_cli::sim::range;
use chatroom_run::{Mode, Program};
use chatroom_serve::failure::Failure;
use chatroom_serve::output::print_line;
use chatroom_serve::{GridFile, agents};
use chatroom_sim::plan::{MAX_TEXT, Plan};
use chatroom_sim_entities::{ApplicationTest, Counterexample, Coverage};
use clap::Args;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use std::{env, fs, io};

/// The variable for [`report_warnings`]. It is private, so its name lacks the prefix `CHATROOM_`.
const WARNINGS_FILE: &str = "_ENTITY_TEST_WARNINGS";

/// Test an application's entities under simulated crashes, partitions and repeated calls.
#[derive(Debug, Args)]
#[command(after_long_help = "\
EXAMPLE
    Search for a failure, and run it again after a fix:

        chatroom test bank.py --seeds 1000
        chatroom test bank.py --replay sim-failures/bank-seed-7.plan

EXIT STATUS
    0  no violation
    1  an invariant was violated, a handler failed, or a call was never answered
    2  the command line is wrong, or the application or the plan could not be loaded")]
pub(crate) struct Test {
    /// The application: a Python file, or an executable built with chatroom-entity.
    #[arg(value_name = "APP")]
    application: PathBuf,
    /// The seeds: the first N, or from A up to but not including B. Each generates other calls and
    /// faults.
    #[arg(long, value_parser = range, value_name = "N|A..B", default_value = "0..100")]
    seeds: Range<u64>,
    /// The older spelling of A in `--seeds A..B`.
    #[arg(long, value_name = "SEED")]
    first_seed: Option<u32>,
    /// Run only the calls and faults that a failed test has saved in this file.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seeds", "first_seed", "failures"])]
    replay: Option<PathBuf>,
    /// A further Python file with invariants, workloads or mocks. May be repeated.
    #[arg(long, value_name = "FILE")]
    tests: Vec<PathBuf>,
    /// A grid file with the agents that entities ask, and the routes to them.
    #[arg(long, value_name = "FILE")]
    grid: Option<PathBuf>,
    /// The folder in which a failure is saved.
    #[arg(long, value_name = "FOLDER", default_value = "sim-failures")]
    failures: PathBuf,
    /// After how much real time a handler counts as hanging, such as 30s or 2m.
    #[arg(long, value_parser = timeout, value_name = "TIME", default_value = "10s")]
    hang_after: Duration,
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

impl Test {
    fn seeds(&self) -> Result<Range<u64>, Failure> {
        let Range { start, end } = self.seeds;
        match self.first_seed.map(u64::from) {
            None => Ok(start..end),
            Some(first) if start == 0 => Ok(first..first.saturating_add(end)),
            Some(first) => Err(Failure::usage(
                format!(
                    "--first-seed {first} with --seeds {start}..{end}: both name the first seed"
                ),
                "leave --first-seed out",
            )),
        }
    }

    pub(crate) fn run(&self) -> Result<ExitCode, Failure> {
        let seeds = self.seeds()?;
        let name = self.application.display();
        let unusable = |error: io::Error| {
            Failure::usage(
                format!("cannot test {name}: {error}"),
                "docs/entities/ENTITIES.md in Chatroom's source describes applications and their tests",
            )
        };
        let agents = match &self.grid {
            Some(path) => GridFile::read(path)?.agents(&agents::types())?,
            None => Composition::default(),
        };
        if !self.tests.is_empty() && self.application.extension() != Some("py".as_ref()) {
            return Err(Failure::usage(
                format!("--tests with {name}: expected a Python application"),
                "an executable contains its own invariants, workloads and mocks",
            ));
        }
        let program = Program::new(&self.application).map_err(unusable)?;
        let timeout = self.hang_after;
        let mut test = ApplicationTest::new(move || program.spawn(Mode::Test), agents, timeout)
            .map_err(unusable)?;
        for file in &self.tests {
            test.load_tests(file).map_err(unusable)?;
        }
        let scope = if let Some(path) = &self.replay {
            if let Some(found) = test.replay(&read_plan(path)?).map_err(unusable)? {
                print_line(found)?;
                return Ok(ExitCode::FAILURE);
            }
            path.display().to_string()
        } else {
            for seed in seeds.clone() {
                if let Some(found) = test.run_seed(seed).map_err(unusable)? {
                    print_line(&found)?;
                    self.save(&found)?;
                    return Ok(ExitCode::FAILURE);
                }
            }
            counted(seeds.end - seeds.start, "seed")
        };
        let totals = test.totals();
        print_line(format_args!(
            "no violation in {scope}: {} calls ({} got an error), {} handler runs ({} repeated), {}",
            totals.calls,
            totals.errors,
            totals.runs,
            totals.repeats,
            test.coverage()
                .map_or("invariants not reported by this worker".into(), evaluated)
        ))?;
        report_warnings(&test.coverage().map(warnings).unwrap_or_default())?;
        Ok(ExitCode::SUCCESS)
    }

    /// Saves the plan of a failure, and prints the command that replays it.
    fn save(&self, found: &Counterexample) -> Result<(), Failure> {
        let stem = self.application.file_stem().unwrap_or_default().display();
        let path = self
            .failures
            .join(format!("{stem}-seed-{}.plan", found.plan.seed));
        fs::create_dir_all(&self.failures)
            .and_then(|()| fs::write(&path, found.plan.to_string()))
            .map_err(|error| {
                Failure::denied(
                    format!("cannot write {}: {error}", path.display()),
                    "name another folder with --failures",
                )
            })?;
        let grid = self
            .grid
            .as_ref()
            .map(|grid| format!(" --grid {}", grid.display()));
        let tests = self
            .tests
            .iter()
            .map(|file| format!(" --tests {}", file.display()));
        print_line(format_args!(
            "replay: chatroom test {}{}{} --replay {}",
            self.application.display(),
            tests.collect::<String>(),
            grid.unwrap_or_default(),
            path.display()
        ))
    }
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn evaluated(coverage: &Coverage) -> String {
    let counts = coverage.invariants.iter().map(|(_, count)| *count);
    let invariants = counts.clone().filter(|count| *count > 0).count();
    format!(
        "{} evaluated ({})",
        counted(invariants as u64, "invariant"),
        counted(counts.fold(0, u64::saturating_add), "time")
    )
}

fn warnings(coverage: &Coverage) -> Vec<String> {
    let mut warnings = Vec::new();
    if coverage.invariants.is_empty() {
        warnings.push("found no invariant, so only the built-in properties were checked".into());
    }
    for (name, _) in coverage.invariants.iter().filter(|(_, count)| *count == 0) {
        warnings.push(format!(
            "the invariant {name} was never evaluated: no entity of its type stored a state"
        ));
    }
    warnings.extend_from_slice(&coverage.warnings);
    warnings
}

/// Prints the warnings. Python's `simulate` names a file in which it gets them too, one on each
/// line, so that it need not search the report.
fn report_warnings(warnings: &[String]) -> Result<(), Failure> {
    for warning in warnings {
        print_line(format_args!("warning: {warning}"))?;
    }
    let Some(path) = env::var_os(WARNINGS_FILE) else {
        return Ok(());
    };
    fs::write(&path, warnings.join("\n")).map_err(|error| {
        let hint = format!("remove the variable {WARNINGS_FILE}");
        Failure::denied(format!("cannot write {}: {error}", path.display()), hint)
    })
}

fn read_plan(path: &Path) -> Result<Plan, Failure> {
    const HINT: &str = "--replay takes a file that a failed `chatroom test` has saved";
    let text = read(path, MAX_TEXT).map_err(|error| {
        Failure::usage(format!("cannot read {}: {error}", path.display()), HINT)
    })?;
    Plan::parse(&utf8(text))
        .map_err(|error| Failure::usage(format!("{}: {error}", path.display()), HINT))
}
