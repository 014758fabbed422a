//! What the runs of a test have covered and what not, so that a pass can be judged.
//!
//! Whatever they could not judge, or have found doubtful, is a [warning](super::warning). A *note*
//! is only worth knowing.

mod gaps;
mod verdict;

use super::columns::wrap;
use super::overflow::Growth;
use super::warning::{Acceptance, Warnings};
use super::{ApplicationTest, Backup, Coverage, Totals};
use crate::effect::{Answer, Effect};
use crate::endless::DROPPED_TIMER;
use crate::history::{Ahead, Entry, History};
use crate::message::{Address, Origin, Reply, Task};
use crate::rollout::Code;
use chatroom_manifest::Manifest;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// What the runs so far have covered, not counting those for shrinking. The summaries of several
/// tests of one application [add](Self::add) up to that of one test with all their seeds.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    pub(super) totals: Totals,
    pub(super) coverage: Option<Coverage>,
    refusals: usize,
    has_dropped_timers: bool,
    /// Whether any seed has run. A replay is not meant to reach all the code.
    pub(super) has_seeds: bool,
    /// How many seeds have run beyond those that the user has asked for, to close [`gaps`].
    pub(super) further_seeds: usize,
    /// Whether the new version has checked any run at rest, or `None` before the first run.
    pub(super) has_rested: Option<bool>,
    /// How many runs the old version has had, if there is one.
    old_runs: Option<usize>,
    /// Whether the new version has had a run after one of the old version, in the same seed.
    has_taken_over: bool,
    /// How the runs of each handler and task of the new version have ended.
    endings: BTreeMap<String, BTreeSet<Ending>>,
    /// The handlers and tasks of the manifest, which lacks the internal ones.
    declared: Vec<String>,
    /// The backup and the horizon, and the entities of it with which runs have begun.
    backup: Option<(Arc<Backup>, Duration)>,
    sampled: BTreeSet<Address>,
    pub(super) warnings: Warnings,
    acceptances: BTreeSet<Acceptance>,
    pub(super) notes: BTreeSet<String>,
    pub(super) growth: Growth,
}

/// The runs of handlers and tasks in the survey of a backup.
#[derive(Default)]
pub(super) struct DryRuns {
    old: usize,
    new: usize,
    endings: BTreeMap<String, BTreeSet<Ending>>,
}

impl DryRuns {
    pub(super) fn count(&mut self, code: Code, task: &Task, answer: &Answer) {
        if code == Code::Old {
            self.old += 1;
        } else {
            self.new += 1;
            let endings = self.endings.entry(name(task)).or_default();
            endings.insert(Ending::of_answer(Some(answer)));
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.old += other.old;
        self.new += other.new;
        for (name, endings) in other.endings {
            self.endings.entry(name).or_default().extend(endings);
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Ending {
    Success,
    Refusal,
    Failure,
}

impl Ending {
    fn of_reply(reply: &Reply) -> Self {
        match &*reply.code {
            "ok" => Self::Success,
            "refused" => Self::Refusal,
            _ => Self::Failure,
        }
    }

    fn of_answer(answer: Option<&Answer>) -> Self {
        let Some(Answer::Done(effects)) = answer else {
            return Self::Failure;
        };
        match effects
            .iter()
            .find(|effect| matches!(effect, Effect::Return(_)))
        {
            Some(Effect::Return(reply)) => Self::of_reply(reply),
            _ => Self::Success,
        }
    }
}

impl ApplicationTest {
    /// Returns what the runs so far have covered.
    #[must_use]
    pub fn summary(&self) -> Summary {
        let mut summary = self.summary.clone();
        summary.declared = declared(&self.worker.greeting(Code::New).manifest);
        summary.warnings.merge(self.worker.warnings.clone());
        let accepted = self.worker.acceptances.iter().flatten();
        summary.acceptances.extend(accepted.cloned());
        for (name, endings) in self
            .backup
            .iter()
            .filter_map(|backup| backup.dry_runs())
            .flat_map(|runs| &runs.endings)
        {
            summary
                .endings
                .entry(name.clone())
                .or_default()
                .extend(endings);
        }
        summary.backup = self.backup.clone().map(|backup| (backup, self.horizon));
        if self.worker.has_old() {
            summary.old_runs.get_or_insert(0);
        }
        summary
    }
}

impl Summary {
    /// Counts a run, of whose declarations the worker may have reported `coverage`.
    pub(super) fn count(&mut self, history: &History, coverage: Option<Coverage>) {
        self.cover(coverage);
        self.has_dropped_timers |= history.counts.get(DROPPED_TIMER) > 0;
        self.sampled.extend(history.past.entities.keys().cloned());
        for request in &history.requests {
            let ending = request.reply.as_ref().map(Ending::of_reply);
            self.totals.calls += 1;
            self.totals.errors += usize::from(ending > Some(Ending::Success));
            self.refusals += usize::from(ending == Some(Ending::Refusal));
        }
        let earlier_old_runs = self.old_runs.unwrap_or_default();
        for (position, (_, entry)) in history.timeline.iter().enumerate() {
            let (task, ending, is_repeat) = match entry {
                Entry::Run { delivery, run } => {
                    let late_error = history.error_of(*delivery).map(Ending::of_reply);
                    let delivery = &history.deliveries[*delivery];
                    let answer = delivery.runs.get(*run).map(|run| &run.answer);
                    let ending = late_error.unwrap_or_else(|| Ending::of_answer(answer));
                    (&delivery.task, ending, *run > 0)
                }
                Entry::Ahead(index) => {
                    let Ahead { task, run, .. } = &history.ahead[*index];
                    (task, Ending::of_answer(Some(&run.answer)), true)
                }
                Entry::Attempt(index) => {
                    let attempt = &history.attempts[*index];
                    let ending = attempt
                        .answer
                        .as_ref()
                        .map_or(Ending::Failure, Ending::of_reply);
                    (&attempt.task, ending, attempt.offer.number > 1)
                }
                Entry::Query(task, answer) => (&**task, Ending::of_answer(answer.as_ref()), false),
                Entry::Cancelled(_) | Entry::Fault(_) | Entry::Step(..) | Entry::Saved(_) => {
                    continue;
                }
            };
            self.totals.runs += 1;
            self.totals.repeats += usize::from(is_repeat);
            if history.version_of(position) == Some(Code::Old) {
                *self.old_runs.get_or_insert(0) += 1;
            } else {
                self.has_taken_over |= self.old_runs > Some(earlier_old_runs);
                self.endings.entry(name(task)).or_default().insert(ending);
            }
        }
    }

    fn cover(&mut self, coverage: Option<Coverage>) {
        if let Some(coverage) = coverage {
            self.coverage.get_or_insert_default().add(coverage);
        }
    }

    /// Adds the runs of another test of the same application.
    pub fn add(&mut self, other: Self) {
        self.totals.calls += other.totals.calls;
        self.totals.errors += other.totals.errors;
        self.totals.runs += other.totals.runs;
        self.totals.repeats += other.totals.repeats;
        self.refusals += other.refusals;
        self.has_seeds |= other.has_seeds;
        self.has_taken_over |= other.has_taken_over;
        self.further_seeds += other.further_seeds;
        self.has_dropped_timers |= other.has_dropped_timers;
        self.has_rested = self.has_rested.max(other.has_rested);
        if let Some(runs) = other.old_runs {
            *self.old_runs.get_or_insert(0) += runs;
        }
        for (name, endings) in other.endings {
            self.endings.entry(name).or_default().extend(endings);
        }
        self.declared = other.declared;
        self.backup = other.backup;
        self.sampled.extend(other.sampled);
        self.warnings.merge(other.warnings);
        self.acceptances.extend(other.acceptances);
        self.notes.extend(other.notes);
        self.growth.merge(other.growth);
        self.cover(other.coverage);
    }

    /// Returns how many runs the old and the new version have had, with those of the survey.
    fn runs(&self) -> (usize, usize) {
        let old = self.old_runs.unwrap_or_default();
        let new = self.totals.runs - old;
        match self
            .backup
            .as_ref()
            .and_then(|(backup, _)| backup.dry_runs())
        {
            Some(surveyed) => (old + surveyed.old, new + surveyed.new),
            None => (old, new),
        }
    }

    /// Returns the names of the new version's handlers and tasks.
    fn handlers(&self) -> impl Iterator<Item = &str> {
        let coverage = self.coverage.as_ref();
        let reported = coverage.and_then(|coverage| coverage.handlers.as_ref());
        let names = reported.unwrap_or(&self.declared);
        names.iter().map(String::as_str)
    }

    const fn place(&self) -> &'static str {
        if self.old_runs.is_some() {
            " in the new code"
        } else {
            ""
        }
    }

    /// Returns the report of a test that has found no violation in `scope`, such as `100 seeds`, in
    /// lines of at most `columns`. `is_python` chooses the wording of hints.
    #[must_use]
    pub fn report(&self, scope: &str, is_python: bool, columns: usize) -> String {
        let Totals {
            calls,
            errors,
            repeats,
            ..
        } = self.totals;
        let (old, new) = self.runs();
        let others = match errors - self.refusals {
            0 => String::new(),
            others => format!(", {}", counted(others as u64, "other error")),
        };
        let totals = format!(
            "{} ({} refused{others}), {} ({repeats} repeated)",
            counted(calls as u64, "call"),
            self.refusals,
            counted((old + new) as u64, "handler run"),
        );
        let mut lines = vec![wrap(
            "no violation in ",
            &format!("{scope}: {totals}"),
            columns,
        )];
        lines.extend(
            self.facts(is_python)
                .iter()
                .map(|fact| wrap("  ", fact, columns)),
        );
        lines.extend(self.verdict_lines(is_python, columns));
        lines.join("\n")
    }

    fn facts(&self, is_python: bool) -> Vec<String> {
        let mut facts = Vec::new();
        if self.further_seeds > 0 {
            let further = counted(self.further_seeds as u64, "further seed");
            facts.push(format!("this includes {further}, for what was not reached"));
        }
        if self.old_runs.is_some() {
            let (old, new) = self.runs();
            facts.push(format!(
                "the old code had {old} of these runs, and the new code {new}"
            ));
        }
        if let Some((backup, horizon)) = &self.backup {
            let sample = self
                .sampled
                .iter()
                .filter_map(|address| backup.get(address));
            let work = sample.map(|entity| entity.work().count()).sum();
            facts.push(format!(
                "surveyed the backup's {}",
                holding(backup.len(), backup.work())
            ));
            let sample = holding(self.sampled.len(), work);
            facts.push(format!(
                "sampled {sample}, and ran them {} ahead",
                time(*horizon)
            ));
        }
        if self.has_dropped_timers {
            facts.push("timers that seemed endless were dropped, so that runs could end".into());
        }
        let mut list = |label: &str, names: Vec<&str>, hint: &str| {
            if !names.is_empty() {
                facts.push(format!("{label}: {}{hint}", names.join(", ")));
            }
        };
        let coverage = self.coverage.as_ref();
        // With seeds, these are errors.
        if !self.has_seeds {
            list("never evaluated", self.idle_invariants().collect(), "");
        }
        let mocks = |is_so: fn(u64, u64) -> bool| {
            let mocks = coverage.iter().flat_map(|coverage| &coverage.mocks);
            let mocks = mocks.filter(|(_, (calls, failures))| is_so(*calls, *failures));
            mocks.map(|(name, _)| &**name).collect::<Vec<_>>()
        };
        if self.has_seeds {
            let unused = mocks(|calls, _| calls == 0);
            list("mocks that were never called", unused, "");
        }
        let hint = if is_python {
            " (declare fails=TimeoutError, or fails=False)"
        } else {
            " (return an error now and then)"
        };
        let flawless = mocks(|calls, failures| calls > 0 && failures == 0);
        let fallible = coverage.map_or(&[][..], |coverage| &coverage.fallible);
        let (lucky, flawless) = flawless
            .into_iter()
            .partition(|name| fallible.iter().any(|own| own == name));
        list("mocks that never failed", flawless, hint);
        if self.has_seeds {
            list("mocks that never failed", lucky, " (run more seeds)");
        }
        match coverage {
            Some(coverage) => facts.push(evaluated(coverage)),
            None if self.has_rested == Some(true) => {
                facts.push("invariants not reported by this worker".into());
            }
            None => {}
        }
        facts
    }
}

fn name(task: &Task) -> String {
    let handler = &task.call.target.handler;
    if matches!(task.origin, Origin::BackgroundTask(_)) {
        format!("task {handler}")
    } else {
        format!("{}.{handler}", task.entity().kind)
    }
}

fn declared(manifest: &Manifest) -> Vec<String> {
    let handlers = manifest.types.iter().flat_map(|(kind, declared)| {
        declared
            .handlers
            .keys()
            .map(move |handler| format!("{kind}.{handler}"))
    });
    let tasks = manifest.tasks.keys().map(|name| format!("task {name}"));
    handlers.chain(tasks).collect()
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

fn holding(entities: usize, work: usize) -> String {
    let noun = if entities == 1 { "entity" } else { "entities" };
    format!(
        "{entities} {noun} with {} of pending work",
        counted(work as u64, "piece")
    )
}

/// Formats a time as the command line has it.
fn time(time: Duration) -> String {
    let units = [
        (86_400_000, "d"),
        (3_600_000, "h"),
        (60_000, "m"),
        (1_000, "s"),
    ];
    let millis = time.as_millis();
    let exact = units
        .into_iter()
        .find(|(unit, _)| millis.is_multiple_of(*unit));
    let (unit, name) = exact.unwrap_or((1, "ms"));
    format!("{}{name}", millis / unit)
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
