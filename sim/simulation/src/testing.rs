//! Runs a [`Simulation`] in a `#[test]`.

use crate::Simulation;
use crate::advice::{announce_shrinking, print_error, report_waivers, skipped_purpose, warn};
use chatroom_core::Protocol;
use chatroom_sim::failure::Failure;
use chatroom_sim::generate::Profile;
use chatroom_sim::observer::Violation;
use chatroom_sim::plan::Plan;
use chatroom_sim::shrink::Budget;
use chatroom_sim::subject::{AnySubject, record, sweep_seed};
use chatroom_sim::sweep::{Sweep, SweepReport};
use chatroom_sim::trace::Format;
use std::ops::Range;
use std::path::Path;
use std::thread;
use std::time::Duration;

/// Where a test saves the plan of a failure, relative to the package's folder.
const FAILURES: &str = "sim-failures";
/// A replayed plan may itself be in that folder, and must not be overwritten.
const REPLAYED: &str = "sim-failures/replayed";

impl<P: Protocol + 'static> Simulation<P> {
    /// Runs one simulation for each seed, and asserts that none violates a property. Prints
    /// warnings to standard error about anything that could not be checked, and about common
    /// mistakes in the protocol. `cargo test -- --show-output` also shows what the sweep has counted.
    ///
    /// The sweep uses [all processors](Self::jobs). Its result does not depend on their number.
    ///
    /// # Panics
    /// If a run violates a property. The panic message is then the report of the first violation,
    /// and the shrunk plan is saved in the `sim-failures` directory, with a diagram of its run.
    ///
    /// Also if there are no seeds, if most runs [leave a property unchecked](Self::accept_unchecked),
    /// or if none reaches [a required situation](Self::must_reach).
    #[track_caller]
    pub fn assert_passes(&self, profile: Profile, seeds: Range<u64>) {
        assert!(!seeds.is_empty(), "the range {seeds:?} has no seed");
        self.warn_of_mistakes();
        let processors = thread::available_parallelism().map_or(1, usize::from);
        let report = self.sweep(profile, seeds.clone(), processors);
        if let Some((seed, violation)) = report.first {
            announce_shrinking(seed, &violation);
            let failure = Failure::within(self, (seed, profile), violation, self.budget, "");
            panic!("{}", save(self, failure, FAILURES));
        }
        print!("{}", counts(&report, profile));
        let further = (seeds.end..u64::MAX).map(|seed| sweep_seed(self, seed, profile).sometimes);
        if let Some(shortfall) = report.waivers.shortfall(report.seeds, further) {
            panic!("{shortfall}");
        }
        for case in report.sometimes.required() {
            assert!(
                report.sometimes.get(case) > 0,
                "none of {} seeds of {profile} reached this situation: {case}",
                report.seeds
            );
        }
    }

    /// Asserts that a saved plan, such as `include_str!("old-bug.plan")`, violates no property.
    /// Prints warnings to standard error about anything that could not be checked.
    ///
    /// # Panics
    /// If `plan` is not a valid plan, if its run does not check the property that it was [saved
    /// for](chatroom_sim::plan::Plan::saved_for), or if it violates a property. The panic message is then the report of
    /// the violation, and a diagram of the run is saved in `sim-failures/replayed`.
    #[track_caller]
    pub fn assert_plan_passes(&self, plan: &str) {
        let no_shrinking = Budget {
            runs: 0,
            time: Duration::ZERO,
        };
        let failure = Plan::parse(plan.as_bytes()).and_then(|plan| {
            self.advice(&plan).into_iter().for_each(warn);
            let verdict = self.verdict(&plan)?;
            let Some(Violation { property, text, .. }) = verdict.violation else {
                report_waivers(&verdict.sometimes);
                return Ok(skipped_purpose(&plan, &verdict.sometimes));
            };
            Ok(Some(
                match Failure::of_plan(self, &plan, no_shrinking, "")? {
                    Some(failure) => save(self, failure, REPLAYED),
                    None => format!("the plan violates {property}, but not in every run: {text}"),
                },
            ))
        });
        match failure {
            Ok(None) => {}
            Ok(Some(failure)) => panic!("{failure}"),
            Err(error) => panic!("the plan is invalid: {error}"),
        }
    }

    /// Returns the first seed that violates a property, with the violation. Use this to test that
    /// your properties detect an injected bug. If there is none, prints to standard error what could
    /// not be checked.
    ///
    /// This uses one thread [by default](Self::jobs): such tests tend to be many, and to end early.
    #[must_use]
    pub fn first_violation(&self, profile: Profile, seeds: Range<u64>) -> Option<(u64, Violation)> {
        self.sweep(profile, seeds, 1).first
    }

    /// Runs one seed, and returns its trace: a line for each event, and then the violation, if any.
    #[must_use]
    pub fn trace(&self, profile: Profile, seed: u64) -> String {
        self.trace_plan(&self.plan(seed, profile).to_string())
    }

    /// Like [`trace`](Self::trace), for a saved plan.
    ///
    /// # Panics
    /// If `plan` is not a valid plan.
    #[must_use]
    #[track_caller]
    pub fn trace_plan(&self, plan: &str) -> String {
        match Plan::parse(plan.as_bytes()).and_then(|plan| record(self, &plan)) {
            Ok((recorder, None)) => recorder.write(Format::Text) + "no violation\n",
            Ok((recorder, Some(Violation { property, text, .. }))) => {
                recorder.write(Format::Text) + &format!("violates {property}: {text}\n")
            }
            Err(error) => panic!("the plan is invalid: {error}"),
        }
    }

    fn sweep(&self, profile: Profile, seeds: Range<u64>, default_jobs: usize) -> SweepReport {
        let count = seeds.size_hint().0;
        let sweep = Sweep {
            seeds,
            jobs: self.jobs.unwrap_or(default_jobs).min(count),
            time: None,
        };
        let report = sweep.run(|seed| sweep_seed(self, seed, profile), &mut |_| {});
        if report.first.is_none() {
            print_error(&report.waivers.describe(report.seeds));
        }
        report
    }
}

/// Returns what a sweep has done, in the words of `sim sweep`.
fn counts(report: &SweepReport, profile: Profile) -> String {
    let SweepReport {
        seeds,
        events,
        sometimes,
        ..
    } = report;
    let seconds = report.simulated / 1_000_000;
    let mut text =
        format!("{seeds} seeds of {profile}, {events} events, {seconds} simulated seconds\n");
    for (case, count) in sometimes.iter() {
        text += &format!("{count:>12}  {case}\n");
    }
    text + &sometimes.activity.to_string()
}

/// Saves a failure's plan and its diagram, and returns its report.
fn save(subject: &dyn AnySubject, mut failure: Failure, folder: &str) -> String {
    let saved = failure.save(Path::new(folder));
    let view = match saved.and_then(|()| failure.save_view(subject)) {
        Ok(view) => view,
        Err(error) => {
            return format!(
                "{failure}\ncannot write to {folder}: {error}\n{}",
                failure.plan
            );
        }
    };
    let mut text = format!("{failure}\nreplay it with `Simulation::assert_plan_passes`");
    if failure.is_unfinished {
        text += ", or shrink it further with `Simulation::shrink_runs`";
    }
    if let Some(view) = view {
        text += &format!("\nview: {}", view.display());
    }
    text
}
