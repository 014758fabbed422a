//! Runs a test's seeds on several threads, each with workers of its own, or replays its plan.

use super::capture::{Capture, Printed};
use super::old::Old;
use super::progress::Progress;
use super::turns::Turns;
use super::workers::Workers;
use super::{Test, is_python};
use chatroom_agents::Composition;
use chatroom_run::Program;
use chatroom_sim::plan::Plan;
use chatroom_test::{ApplicationTest, Backup, Counterexample, Finding, Summary};
use std::io::IsTerminal;
use std::num::NonZero;
use std::ops::Range;
use std::sync::Arc;
use std::{io, panic, thread};

pub(super) struct Search<'a> {
    pub(super) options: &'a Test,
    pub(super) agents: Composition,
    pub(super) program: Program,
    pub(super) old: Option<&'a Old>,
    pub(super) backup: Option<Arc<Backup>>,
    /// The plan to replay.
    pub(super) plan: Option<&'a Plan>,
    /// Whether there is a backup, or the plan has entities of one.
    pub(super) has_real_data: bool,
    pub(super) workers: &'a Arc<Workers>,
    pub(super) progress: &'a Progress,
}

pub(super) enum Verdict {
    Passed(Box<Summary>),
    Violated(Box<Counterexample>),
}

impl Search<'_> {
    pub(super) fn replay(&self, plan: &Plan) -> io::Result<Verdict> {
        let (mut test, capture) = self.load_first()?;
        let is_interactive = io::stdin().is_terminal() && io::stdout().is_terminal();
        let has_debugger = is_interactive && is_python(&self.options.application);
        if has_debugger {
            test.attach_debugger(self.prompt(&capture));
        }
        let found = self.survey(&mut test, &capture).and_then(|()| {
            self.progress.set("replaying", None);
            if has_debugger {
                self.progress.hide();
            }
            test.replay(plan)
        });
        let verdict = found.map(|found| match found {
            Some(found) => Verdict::Violated(found.into()),
            None => Verdict::Passed(self.summary(&test).into()),
        });
        self.close(test, &capture, verdict.is_err());
        verdict
    }

    /// Returns a function that shows the output up to a debugger's prompt, and reads a command.
    fn prompt(&self, capture: &Arc<Capture>) -> impl Fn() -> Option<String> + 'static {
        let workers = self.workers.clone();
        let capture = capture.clone();
        move || {
            workers.show(capture.take_with_prompt());
            io::stdin().lines().next()?.ok()
        }
    }

    pub(super) fn run(&self, seeds: &Range<u64>) -> io::Result<Verdict> {
        let count = seeds.end - seeds.start;
        let jobs = self.jobs().min(count);
        let (mut test, capture) = self.load_first()?;
        let turns = Turns::new();
        let (own, helped) = thread::scope(|scope| {
            let helpers: Vec<_> = (1..jobs)
                .map(|_| scope.spawn(|| self.help(seeds, &turns)))
                .collect();
            let own = self.survey(&mut test, &capture).and_then(|()| {
                self.report(seeds, 0);
                self.work(&mut test, &capture, seeds, &turns)
            });
            let helped = helpers.into_iter().filter_map(|helper| {
                helper
                    .join()
                    .unwrap_or_else(|panic| panic::resume_unwind(panic))
            });
            (own, helped.collect::<Vec<_>>())
        });
        match own {
            Ok(None) => {}
            Ok(Some(found)) => return Ok(Verdict::Violated(found.into())),
            Err(error) => {
                self.close(test, &capture, true);
                return Err(error);
            }
        }
        let mut summary = self.summary(&test);
        if let Some(old) = self.old
            && old.is_same_as(&self.options.application)
        {
            let text = "--old names the same code, so no change was rehearsed: name the version that runs now";
            // A file is a deliberate choice, while `HEAD` moves with each commit.
            match old.export() {
                Some(_) => summary.warn(format!("{text} [same-code]")),
                None => summary.note(text.into()),
            }
        }
        if let Some(backup) = &self.backup {
            backup.add_findings(&mut summary);
        }
        for verdict in helped {
            match verdict? {
                Verdict::Passed(part) => summary.add(*part),
                violated @ Verdict::Violated(_) => return Ok(violated),
            }
        }
        self.show(self.passed_on(&capture));
        test.continue_from(summary);
        if let Some(found) = self.try_further(&mut test, &capture, seeds).transpose() {
            self.close(test, &capture, found.is_err());
            return Ok(Verdict::Violated(found?.into()));
        }
        let mut summary = test.summary();
        self.progress.set("filling collections that grow", None);
        let overflow = test.find_overflow(&mut summary);
        // Thousands of further calls would bury what the seeds have printed.
        capture.take();
        self.close(test, &capture, overflow.is_err());
        Ok(match overflow? {
            Some(found) => Verdict::Violated(found.into()),
            None => Verdict::Passed(summary.into()),
        })
    }

    /// Returns a test's summary, with what the command line accepts.
    fn summary(&self, test: &ApplicationTest) -> Summary {
        let mut summary = test.summary();
        for acceptance in &self.options.accept {
            summary.accept(acceptance.clone());
        }
        summary
    }

    /// Runs further seeds for what `seeds` have not reached. They run one by one, so that the report
    /// does not depend on the number of threads.
    fn try_further(
        &self,
        test: &mut ApplicationTest,
        capture: &Capture,
        seeds: &Range<u64>,
    ) -> io::Result<Option<Counterexample>> {
        while let Some(seed) = test.further_seed(seeds) {
            self.progress
                .set("running further seeds for what was not reached", None);
            if let Some(finding) = test.find(seed).transpose()
                && let Some(found) = self.shrink(test, capture, finding)?
            {
                return Ok(Some(found));
            }
            self.show(self.passed_on(capture));
        }
        Ok(None)
    }

    /// Returns how many seeds may run at once. Seeds whose code shares a file or a port would fail
    /// each other, so only the long survey of a backup takes that risk unasked.
    fn jobs(&self) -> u64 {
        match (self.options.jobs, &self.backup) {
            (Some(jobs), _) => jobs.into(),
            (None, Some(_)) => thread::available_parallelism().map_or(1, NonZero::get) as u64,
            (None, None) => 1,
        }
    }

    /// Loads the application for the first thread. Only its workers' output is shown when they
    /// fail to load.
    fn load_first(&self) -> io::Result<(ApplicationTest, Arc<Capture>)> {
        if let Some(export) = self.old.and_then(Old::export) {
            export.write(&|done, all| {
                self.progress.set(
                    "exporting the old version's files",
                    Some((done as u64, all as u64)),
                );
                self.workers.check_running()
            })?;
        }
        self.progress.set("loading the application", None);
        let capture = Capture::new(self.options.no_capture)?;
        let test = self.load(&capture);
        self.show_last_words(&capture, test.is_err());
        Ok((test?, capture))
    }

    fn load(&self, capture: &Arc<Capture>) -> io::Result<ApplicationTest> {
        let options = self.options;
        let spawn = self.workers.spawner(&self.program, capture);
        let mut test = ApplicationTest::new(spawn, self.agents.clone(), options.hang_after)?;
        self.workers.confinement().isolate_runs(&mut test);
        if !options.no_capture {
            let capture = capture.clone();
            test.capture_output(move || capture.take().into_text());
        }
        // `--old HEAD` after a commit must not excuse each fault as one that the old code has too.
        let is_mistaken = |old: &&Old| {
            self.plan.is_none() && old.export().is_some() && old.is_same_as(&options.application)
        };
        if let Some(old) = self
            .old
            .filter(|old| !is_mistaken(old))
            .map(Old::application)
        {
            let loaded = if is_python(&old) && is_python(&options.application) {
                test.load_old(&old)
            } else {
                Program::new(&old)
                    .and_then(|old| test.spawn_old(self.workers.spawner(&old, capture)))
            };
            loaded
                .map_err(|error| io::Error::other(format!("--old {}: {error}", old.display())))?;
        }
        for file in &options.tests {
            test.load_tests(file)?;
        }
        test.set_rollback(options.rollback);
        for limit in &options.limit {
            test.set_limit(*limit);
        }
        if let Some(horizon) = options.horizon {
            test.set_horizon(horizon);
        }
        if let Some(timeout) = options.call_timeout {
            test.set_call_timeout(timeout)?;
        }
        if self.has_real_data && is_python(&options.application) {
            test.block_subprocesses()?;
        }
        Ok(test)
    }

    /// Takes part in the survey of the backup, if there is one.
    fn survey(&self, test: &mut ApplicationTest, capture: &Capture) -> io::Result<()> {
        let Some(backup) = &self.backup else {
            return Ok(());
        };
        if self.old.is_some() {
            test.check_owns(backup)?;
        }
        // A million calls would bury what the seeds print.
        test.survey(backup, &|done, all| {
            capture.take();
            if done < all {
                let count = Some((done as u64, all as u64));
                self.progress.set("checking the backup's entities", count);
            } else {
                self.progress
                    .set("trying the workloads on the backup", None);
            }
        })?;
        capture.take();
        Ok(())
    }

    /// Returns how many trials precede the seeds: one for each entity that the survey suspects.
    fn suspects(&self) -> u64 {
        self.backup.as_deref().map_or(0, Backup::suspect_count) as u64
    }

    /// Shows the progress after so many trials.
    fn report(&self, seeds: &Range<u64>, trials: u64) {
        match trials.checked_sub(self.suspects()) {
            Some(done) => self
                .progress
                .set("running seeds", Some((done, seeds.end - seeds.start))),
            None => self
                .progress
                .set("running suspect entities", Some((trials, self.suspects()))),
        }
    }

    /// Runs a further thread. Returns `None` if its workers can't start, as when the application
    /// locks a file: the others then do its share.
    fn help(&self, seeds: &Range<u64>, turns: &Turns<Printed>) -> Option<io::Result<Verdict>> {
        let capture = Capture::new(self.options.no_capture).ok()?;
        let mut test = self.load(&capture).ok()?;
        capture.take();
        // The first thread gets the same error.
        self.survey(&mut test, &capture).ok()?;
        Some(match self.work(&mut test, &capture, seeds, turns) {
            Ok(None) => Ok(Verdict::Passed(test.summary().into())),
            Ok(Some(found)) => Ok(Verdict::Violated(found.into())),
            Err(error) => {
                self.close(test, &capture, true);
                Err(error)
            }
        })
    }

    /// Runs trials until none is left, or the search ends. At most one thread returns a violation or
    /// an error.
    fn work(
        &self,
        test: &mut ApplicationTest,
        capture: &Capture,
        seeds: &Range<u64>,
        turns: &Turns<Printed>,
    ) -> io::Result<Option<Counterexample>> {
        let _guard = EndOnPanic(turns);
        let suspects = self.suspects();
        while let Some(trial) = turns.begin(suspects.saturating_add(seeds.end - seeds.start)) {
            let finding = match trial.checked_sub(suspects) {
                Some(offset) => test.find(seeds.start + offset),
                None => test.find_suspect(trial as usize),
            };
            if let Some(finding) = finding.transpose() {
                if !turns.fail(trial) {
                    break;
                }
                let shrunk = self.shrink(test, capture, finding);
                if !matches!(shrunk, Ok(None)) {
                    turns.end();
                    self.workers.stop();
                    return shrunk;
                }
            }
            turns.pass(trial, self.passed_on(capture), |trial, printed| {
                self.show(printed);
                self.report(seeds, trial + 1);
            });
        }
        Ok(None)
    }

    /// Returns `None` if shrinking shows the finding to be harmless.
    fn shrink(
        &self,
        test: &mut ApplicationTest,
        capture: &Capture,
        finding: io::Result<Finding>,
    ) -> io::Result<Option<Counterexample>> {
        self.show_last_words(capture, finding.is_err());
        let finding = finding?;
        let Counterexample { plan, property, .. } = finding.unshrunk();
        let activity = format!("shrinking seed {}, which failed {property}", plan.seed);
        self.progress.announce(&activity);
        let shrunk = test.shrink(finding)?;
        // The runs for shrinking would bury what the others print.
        capture.take();
        Ok(shrunk)
    }

    /// Ends a test's workers, and shows their last words.
    fn close(&self, test: ApplicationTest, capture: &Capture, is_error: bool) {
        drop(test);
        self.show_last_words(capture, is_error);
    }

    /// Shows even captured output before an error, which it may explain.
    fn show_last_words(&self, capture: &Capture, is_error: bool) {
        if is_error && !self.options.no_capture {
            self.show(capture.take().into_error());
        } else {
            self.show(self.passed_on(capture));
        }
    }

    /// Takes the workers' output, and drops it unless the user has asked for all of it.
    fn passed_on(&self, capture: &Capture) -> Printed {
        let printed = capture.take();
        if self.options.no_capture {
            printed
        } else {
            Printed::default()
        }
    }

    fn show(&self, printed: Printed) {
        if !printed.is_empty() {
            self.progress.make_way(|| self.workers.show(printed));
        }
    }
}

/// Keeps the other threads from waiting for one that has panicked.
struct EndOnPanic<'a>(&'a Turns<Printed>);

impl Drop for EndOnPanic<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.end();
        }
    }
}
