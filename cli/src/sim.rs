//! The commands of the deterministic simulator: run one seed or many; replay, shrink or trace a
//! plan; and check that runs are deterministic. A plan is the schedule of requests and faults for
//! one run, which is generated from a seed and can be saved as a file.
//!
//! Each command runs on one [`Subject`], the system under test. A program
//! with further commands can use them individually.

pub use crate::failures::{Failures, report_failure, write_error};
use crate::failures::{
    inactive_options, note_options, print_failure, replay, report_violation, shrink_further,
};
use crate::output_format::OutputFormat;
pub use crate::sweep::range;
use crate::sweep::{Merge, SweepSeeds};
use chatroom_host::failure::Failure;
use chatroom_host::input::{self, duration};
use chatroom_host::output::{print, print_error, print_line, shell_path};
use chatroom_sim::failure::Failure as FailedRun;
use chatroom_sim::generate::Profile;
use chatroom_sim::observer::Violation;
use chatroom_sim::plan::{MAX_TEXT, Plan};
use chatroom_sim::shrink::Budget;
use chatroom_sim::subject::{AnySubject, Subject, judge, record, run_seed, shrink_plan};
use chatroom_sim::trace::Recorder;
use chatroom_sim::view::Page;
use chatroom_simulation::advice::{announce_shrinking, report_waivers, skipped_purpose};
use clap::{Args, Subcommand};
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// The option `--profile`.
#[derive(Debug, Args)]
pub(crate) struct ProfileOption {
    /// The faults to inject: calm (no random crashes or network faults), crash (servers crash and
    /// restart), members (servers also leave and rejoin), bytes (corrupt data on links), chaos (all
    /// faults except leaving, rejoining and corrupt data on links) or swarm (a random subset of
    /// chaos for each seed). The default is swarm, or crash for a protocol that tolerates only
    /// crashes.
    #[arg(long)]
    profile: Option<Profile>,
}

impl ProfileOption {
    /// Returns the profile that the user named, or else the default of `subject`.
    pub(crate) fn of(&self, subject: &dyn AnySubject) -> Profile {
        self.profile.unwrap_or_else(|| subject.default_profile())
    }
}

/// Simulate one run, with the requests and faults that a seed generates.
#[derive(Debug, Args)]
pub struct Run {
    /// The random seed. The same seed and options always give the same run.
    #[arg(long)]
    seed: u64,
    #[command(flatten)]
    profile: ProfileOption,
    /// Save the run's plan (its schedule of requests and faults) in FILE, to be edited, replayed or
    /// traced.
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    #[command(flatten)]
    failures: Failures,
}

/// Run a saved plan: a schedule of requests and faults.
#[derive(Debug, Args)]
pub struct Replay {
    /// The plan file, as written by `run --output` or by a failing run.
    pub plan: PathBuf,
}

/// Reduce a failing plan to a smaller one that violates the same property.
#[derive(Debug, Args)]
pub struct Shrink {
    /// The plan file, as written by `run --output` or by a failing run.
    pub plan: PathBuf,
    /// Write the smaller plan to FILE instead of overwriting PLAN.
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Try smaller plans for this long. By default the limit is an amount of simulated work, so the
    /// result does not depend on the computer.
    #[arg(long, value_parser = duration)]
    time: Option<Duration>,
}

/// Run a saved plan and print every event.
#[derive(Debug, Args)]
pub struct Trace {
    /// The plan file, as written by `run --output` or by a failing run.
    pub plan: PathBuf,
    /// The output format.
    #[arg(long, value_enum, default_value = "text")]
    pub format: OutputFormat,
}

/// Run each seed twice and check that both runs have the same events.
#[derive(Debug, Args)]
pub struct CheckDeterminism {
    /// The seeds: the first N, or from A up to but not including B.
    #[arg(long, value_parser = range, value_name = "N|A..B", default_value = "0..100")]
    seeds: Range<u64>,
    #[command(flatten)]
    profile: ProfileOption,
}

/// The arguments `A` of a command, together with the options `S` of the system under test.
#[derive(Debug, Args)]
pub(crate) struct With<A: Args, S: Args> {
    #[command(flatten)]
    command: A,
    #[command(flatten)]
    subject: S,
}

/// The simulator's commands for the system under test `S`. Its options are parsed from the command
/// line, and [`Subject::options`] turns them back into text for the commands that reports suggest.
#[derive(Debug, Subcommand)]
pub(crate) enum Commands<S: Args> {
    /// Simulate one run, with the requests and faults that a seed generates.
    Run(With<Run, S>),
    /// Simulate one run for each seed in a range, and report the first that violates a property.
    Sweep(With<SweepSeeds, S>),
    /// Combine the reports of a sweep's shards, and print whether the whole sweep passed.
    Merge(Merge),
    /// Run a saved plan: a schedule of requests and faults.
    Replay(With<Replay, S>),
    /// Reduce a failing plan to a smaller one that violates the same property.
    Shrink(With<Shrink, S>),
    /// Run a saved plan and print every event.
    Trace(With<Trace, S>),
    /// Run each seed twice and check that both runs have the same events.
    CheckDeterminism(With<CheckDeterminism, S>),
}

impl<S: Args> Commands<S> {
    /// Runs the parsed command on the system under test that `subject` makes of its options.
    pub(crate) fn run<T: Subject + Sync>(
        self,
        program: &str,
        subject: impl FnOnce(S) -> T,
    ) -> Result<ExitCode, Failure> {
        match self {
            Self::Run(with) => with.command.run(&subject(with.subject), program),
            Self::Sweep(with) => with.command.run(&subject(with.subject), program),
            Self::Merge(merge) => merge.run(),
            Self::Replay(with) => with.command.run(&subject(with.subject), program),
            Self::Shrink(with) => with.command.run(&subject(with.subject), program),
            Self::Trace(with) => with.command.run(&subject(with.subject), program),
            Self::CheckDeterminism(with) => with.command.run(&subject(with.subject)),
        }
    }
}

/// Reads a plan from a file, and prints any warnings that the system under test has about it.
///
/// # Errors
/// If the file cannot be read, or is not a plan that can be reproduced.
pub fn read_plan(subject: &dyn AnySubject, path: &Path, program: &str) -> Result<Plan, Failure> {
    let hint = format!(
        "`{} run --output FILE` saves a plan, and so does every failing run",
        program
    );
    let text = input::read(path, MAX_TEXT)
        .map(input::utf8)
        .map_err(|error| {
            Failure::denied(format!("cannot read {}: {error}", path.display()), &hint)
        })?;
    let plan = Plan::parse(&text)
        .map_err(|error| Failure::denied(format!("{}: {error}", path.display()), &hint))?;
    for line in subject.advice(&plan) {
        print_error(format!("warning: {}: {line}\n", path.display()).as_bytes());
    }
    Ok(plan)
}

fn invalid_plan(path: &Path, program: &str, error: impl std::fmt::Display) -> Failure {
    Failure::denied(
        format!("{}: {error}", path.display()),
        format!(
            "`{} run --output FILE` makes plans whose network and limits are in bounds",
            program
        ),
    )
}

impl Run {
    /// Runs the command.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn run(
        &self,
        subject: &(dyn AnySubject + Sync),
        program: &str,
    ) -> Result<ExitCode, Failure> {
        let profile = self.profile.of(subject);
        if let Some(path) = &self.output {
            let mut plan = subject.plan(self.seed, profile);
            note_options(subject, &mut plan);
            fs::write(path, plan.to_string()).map_err(|error| write_error(path, &error))?;
        }
        let checked = run_seed(subject, self.seed, profile);
        if let Some(violation) = checked.verdict.violation {
            let seed = (self.seed, profile);
            let folder = &self.failures.failures;
            return report_violation(subject, program, seed, violation, folder);
        }
        report_waivers(&checked.verdict.sometimes);
        print_line(format_args!(
            "seed {}: no violation in {} events and {}.{:03} simulated seconds, hash {:016x}",
            self.seed,
            checked.verdict.events,
            checked.verdict.simulated / 1_000_000,
            checked.verdict.simulated / 1000 % 1000,
            checked.hash
        ))?;
        Ok(ExitCode::SUCCESS)
    }
}

impl Replay {
    /// Runs the command.
    ///
    /// # Errors
    /// If the plan cannot be read or does not fit the subject.
    pub fn run(
        &self,
        subject: &(dyn AnySubject + Sync),
        program: &str,
    ) -> Result<ExitCode, Failure> {
        let plan = read_plan(subject, &self.plan, program)?;
        self.run_plan(subject, program, &plan)
    }

    /// Runs the command on a plan that has already been read.
    ///
    /// # Errors
    /// If the plan does not fit the subject.
    pub fn run_plan(
        &self,
        subject: &dyn AnySubject,
        program: &str,
        plan: &Plan,
    ) -> Result<ExitCode, Failure> {
        let invalid_plan = |error| invalid_plan(&self.plan, program, error);
        let checked = judge(subject, plan).map_err(invalid_plan)?;
        if checked.verdict.violation.is_none() {
            report_waivers(&checked.verdict.sometimes);
            if let Some(remark) = inactive_options(subject, plan) {
                print_error(format!("note: {remark}\n").as_bytes());
            }
            if let Some(reason) = skipped_purpose(plan, &checked.verdict.sometimes) {
                print_line(reason)?;
                return Ok(ExitCode::FAILURE);
            }
            print_line(format_args!(
                "no violation in {} events, hash {:016x}",
                checked.verdict.events, checked.hash
            ))?;
            return Ok(ExitCode::SUCCESS);
        }
        // No shrinking: the output shows the run of this very plan.
        let budget = Budget {
            runs: 0,
            time: Duration::ZERO,
        };
        let failed = FailedRun::of_plan(subject, plan, budget, &replay(program, subject));
        if let Some(mut failed) = failed.map_err(invalid_plan)? {
            failed.path = Some(self.plan.clone());
            print_failure(failed)?;
        } else if let Some(Violation { property, text, .. }) = checked.verdict.violation {
            print_line(format_args!(
                "seed {} violates {property}\n  {text}\nnote: the plan passed when it ran again, so the protocol or a property is nondeterministic",
                plan.seed
            ))?;
        }
        Ok(ExitCode::FAILURE)
    }
}

impl Shrink {
    /// Runs the command.
    ///
    /// # Errors
    /// If the plan cannot be read, does not fit the subject or does not fail, or if the result
    /// cannot be written.
    pub fn run(
        &self,
        subject: &(dyn AnySubject + Sync),
        program: &str,
    ) -> Result<ExitCode, Failure> {
        let plan = read_plan(subject, &self.plan, program)?;
        let checked =
            judge(subject, &plan).map_err(|error| invalid_plan(&self.plan, program, error))?;
        let Some(violation) = checked.verdict.violation else {
            return Err(Failure::denied(
                format!("{} violates no property", self.plan.display()),
                inactive_options(subject, &plan)
                    .unwrap_or_else(|| "only a failing plan can be shrunk".into()),
            ));
        };
        announce_shrinking(plan.seed, &violation);
        let runs = u64::MAX;
        let budget = self
            .time
            .map_or_else(Budget::default, |time| Budget { runs, time });
        let property = violation.property;
        let mut shrunk = shrink_plan(subject, &plan, property, budget);
        shrunk.plan.save_for(property);
        note_options(subject, &mut shrunk.plan);
        let into = self.output.as_ref().unwrap_or(&self.plan);
        fs::write(into, shrunk.plan.to_string()).map_err(|error| write_error(into, &error))?;
        print_line(format_args!(
            "{}: from {} events on {} servers to {} on {}, in {} runs{}",
            violation.property,
            plan.events.len(),
            plan.hosts,
            shrunk.plan.events.len(),
            shrunk.plan.hosts,
            shrunk.runs,
            if shrunk.minimal { ", minimal" } else { "" }
        ))?;
        print_line(format_args!(
            "replay: {} {}",
            replay(program, subject),
            shell_path(into)
        ))?;
        if !shrunk.minimal {
            print_line(shrink_further(program, subject, into))?;
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Trace {
    /// Runs the command.
    ///
    /// # Errors
    /// If the plan cannot be read or does not fit the subject.
    pub fn run(
        &self,
        subject: &(dyn AnySubject + Sync),
        program: &str,
    ) -> Result<ExitCode, Failure> {
        let plan = read_plan(subject, &self.plan, program)?;
        self.run_plan(subject, program, &plan)
    }

    /// Runs the command on a plan that has already been read.
    ///
    /// # Errors
    /// If the plan does not fit the subject.
    pub fn run_plan(
        &self,
        subject: &dyn AnySubject,
        program: &str,
        plan: &Plan,
    ) -> Result<ExitCode, Failure> {
        let recorded =
            record(subject, plan).map_err(|error| invalid_plan(&self.plan, program, error))?;
        self.print_run(subject, program, plan, recorded, Vec::new())
    }

    /// Prints an already recorded run of `plan` in the chosen format. `notes` are labelled remarks
    /// for the diagram. The exit code is a failure if the run violated a property.
    ///
    /// # Errors
    /// If the output cannot be printed.
    pub fn print_run(
        &self,
        subject: &dyn AnySubject,
        program: &str,
        plan: &Plan,
        (recorder, violation): (Recorder, Option<Violation>),
        mut notes: Vec<(&'static str, String)>,
    ) -> Result<ExitCode, Failure> {
        let path = self.plan.display();
        notes.insert(
            0,
            ("replay", format!("{} {path}", replay(program, subject))),
        );
        let page = Page {
            title: &format!("A run of {path}"),
            plan: Some(plan),
            recorder: &recorder,
            violation: violation.as_ref(),
            log: &|record| subject.log(record),
            notes: &notes,
        };
        print(self.format.write(&page).as_bytes())?;
        if let Some(violation) = violation {
            let line = format!(
                "{}: {} {:?}\n",
                violation.property, violation.text, violation.events
            );
            print_error(line.as_bytes());
            return Ok(ExitCode::FAILURE);
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl CheckDeterminism {
    /// Runs the command.
    ///
    /// # Errors
    /// If the result cannot be printed.
    pub fn run(&self, subject: &dyn AnySubject) -> Result<ExitCode, Failure> {
        let profile = self.profile.of(subject);
        let mut events = 0;
        let mut all = 0_u64;
        for seed in self.seeds.clone() {
            let [one, other] = [(), ()].map(|()| run_seed(subject, seed, profile));
            if one.hash != other.hash {
                print_line(format_args!(
                    "seed {seed} is not deterministic: hash {:016x}, then {:016x}",
                    one.hash, other.hash
                ))?;
                return Ok(ExitCode::FAILURE);
            }
            events += one.verdict.events;
            all = all.rotate_left(7) ^ one.hash;
        }
        print_line(format_args!(
            "deterministic: {events} events, combined hash {all:016x}"
        ))?;
        Ok(ExitCode::SUCCESS)
    }
}
