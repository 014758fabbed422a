//! Sweeps over many seeds, on one machine or several: [`SweepSeeds`] runs all seeds or one shard of
//! them, [`Merge`] combines the reports of all shards.

mod groups;
mod waivers;

use crate::activity::ActivityReport;
use crate::failures::{Failures, report_violation};
use crate::sim::ProfileOption;
use chatroom_host::failure::Failure;
use chatroom_host::input::{self, duration};
use chatroom_host::output::{print_error, print_line};
use chatroom_sim::sometimes::Sometimes;
use chatroom_sim::subject::{AnySubject, sweep_seed};
use chatroom_sim::sweep::{SEEDS_FOR_ALL_CASES, Sweep, SweepReport};
use chatroom_sim::waiver::PROTOCOL;
use clap::Args;
use groups::{Group, Groups};
use indicatif::{ProgressBar, ProgressStyle};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use std::{env, io, iter};
use waivers::Waivers;

/// The maximum size of a file of reports, in bytes.
const MAX_REPORT_FILE: usize = 64 << 20;

/// Simulate one run for each seed in a range, and report the first that violates a property.
#[derive(Debug, Args)]
pub struct SweepSeeds {
    /// The seeds: the first N, or from A up to but not including B.
    #[arg(long, value_parser = range, value_name = "N|A..B", default_value = "0..10000")]
    seeds: Range<u64>,
    /// Split the seeds into N equal shards, and run only shard I, counted from 0. If only N is
    /// given, I is the Kubernetes Indexed Job's completion index, or else the Slurm array task id
    /// modulo N.
    #[arg(long, value_parser = shard, value_name = "I/N")]
    shard: Option<Shard>,
    /// The number of threads.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256))]
    jobs: u16,
    /// Stop starting new seeds after this much wall-clock time, such as 60s or 2h.
    #[arg(long, value_parser = duration)]
    time: Option<Duration>,
    #[command(flatten)]
    profile: ProfileOption,
    /// Continue after a violation. Failures are grouped by their property and the place of the
    /// assertion, and the first of each group is shrunk and reported.
    #[arg(long)]
    keep_going: bool,
    /// Pass although most runs have not checked these properties, or any with `all`.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    accept_unchecked: Vec<String>,
    /// Print the counters of coverage even if a property is violated.
    #[arg(long)]
    coverage: bool,
    /// Print the report as one line of JSON for `merge`. The sweep then exits with 0 even if a
    /// property was violated, and `merge` reports the failure.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    failures: Failures,
}

/// Combine the reports of a sweep's shards, and print whether the whole sweep passed.
#[derive(Debug, Args)]
pub struct Merge {
    /// Files with the output of `sweep --json`; standard input by default.
    reports: Vec<PathBuf>,
}

/// Part `index` of `count` equal parts of a sweep's seeds, counted from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Shard {
    index: u64,
    count: u64,
}

/// Parses a shard, as in `3/16`.
fn shard(text: &str) -> Result<Shard, String> {
    shard_in(text, |name| env::var(name).ok())
}

/// Parses a shard; without an index, the index is taken from the environment.
fn shard_in(text: &str, variable: impl Fn(&str) -> Option<String>) -> Result<Shard, String> {
    let number = |text: &str| {
        text.parse::<u64>()
            .map_err(|error| format!("{text:?}: {error}"))
    };
    let (index, count) = match text.split_once('/') {
        Some((index, count)) => (number(index)?, number(count)?),
        None => {
            let count = number(text)?;
            let given = |name: &str| {
                let value = variable(name)?;
                Some(number(&value).map_err(|error| format!("the variable {name} is {error}")))
            };
            let index = match given("JOB_COMPLETION_INDEX") {
                Some(index) => index?,
                None => {
                    let task = given("SLURM_ARRAY_TASK_ID").ok_or(
                        "expected I/N, as in 3/16: without I, JOB_COMPLETION_INDEX or \
                         SLURM_ARRAY_TASK_ID has to be set",
                    )??;
                    // With the remainder, any N consecutive task ids cover all shards, and a task
                    // that is rerun alone gets the same shard as before.
                    task.checked_rem(count).unwrap_or(task)
                }
            };
            (index, count)
        }
    };
    if index >= count {
        return Err(format!(
            "there is no shard {index} of {count}: shards are numbered from 0"
        ));
    }
    Ok(Shard { index, count })
}

impl Shard {
    /// Returns this shard's part of the seeds. The parts are disjoint and together cover all seeds.
    fn of(self, seeds: &Range<u64>) -> Range<u64> {
        let length = u128::from(seeds.end - seeds.start);
        let bound = |index: u64| {
            let offset = length * u128::from(index) / u128::from(self.count);
            seeds.start + u64::try_from(offset).unwrap_or(u64::MAX)
        };
        bound(self.index)..bound(self.index + 1)
    }
}

/// The result of a sweep, passed from `sweep` to `merge` as a line of JSON.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct ShardReport {
    /// The command that runs a seed of this sweep.
    run: String,
    /// All seeds of the sweep, and those of this shard.
    sweep: Range<u64>,
    shard: Range<u64>,
    /// The number of seeds that were run, beginning with the first one of the shard.
    seeds: u64,
    events: u64,
    simulated_us: u64,
    took_ms: u64,
    /// How often each coverage case (a situation that the sweep should reach) occurred.
    cases: BTreeMap<String, u64>,
    /// The cases that even a small sweep must reach.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    required: BTreeSet<String>,
    #[serde(flatten)]
    waivers: Waivers,
    failure: Option<FailedSeed>,
    /// With `--keep-going`, the groups of failures.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    groups: Vec<Group>,
    /// Absent from the reports of earlier releases.
    activity: Option<ActivityReport>,
}

/// The smallest seed that violates a property.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct FailedSeed {
    seed: u64,
    property: String,
    text: String,
}

impl ShardReport {
    /// Prints the numbers of seeds and events, and the time taken.
    fn print_summary(&self, of: impl std::fmt::Display, by: &str) -> Result<(), Failure> {
        print_line(format_args!(
            "{} seeds{of}, {} events, {} simulated seconds, in {:.1} s{by}",
            self.seeds,
            self.events,
            self.simulated_us / 1_000_000,
            Duration::from_millis(self.took_ms).as_secs_f64()
        ))
    }

    fn print_cases(&self) -> Result<(), Failure> {
        for (case, count) in &self.cases {
            print_line(format_args!("{count:>12}  {case}"))?;
        }
        Ok(())
    }

    /// Prints the verdict for a sweep without a violation. It still fails if it has checked too
    /// little, which `further` runs may help to decide, if a required case never occurred, or with at
    /// least [`SEEDS_FOR_ALL_CASES`] seeds if any case did not.
    fn print_verdict(&self, further: impl Iterator<Item = Sometimes>) -> Result<ExitCode, Failure> {
        self.print_cases()?;
        // Users' scripts compare the whole standard output of a passing sweep.
        if let Some(activity) = &self.activity {
            print_error(activity.to_string().as_bytes());
        }
        let waivers = self.waivers.totals();
        print_error(waivers.describe(self.seeds).as_bytes());
        if let Some(shortfall) = waivers.shortfall(self.seeds, further) {
            print_line(shortfall)?;
            return Ok(ExitCode::FAILURE);
        }
        let is_due = |case| self.seeds >= SEEDS_FOR_ALL_CASES || self.required.contains(case);
        let missing = self
            .cases
            .iter()
            .filter(|(case, count)| **count == 0 && is_due(*case));
        let missing: Vec<_> = missing.map(|(case, _)| &**case).collect();
        if !missing.is_empty() {
            print_line(format_args!(
                "these cases never occurred: {}",
                missing.join("; ")
            ))?;
            return Ok(ExitCode::FAILURE);
        }
        print_line("no violation")?;
        Ok(ExitCode::SUCCESS)
    }

    fn add(&mut self, other: &Self) {
        self.seeds += other.seeds;
        self.events += other.events;
        self.simulated_us += other.simulated_us;
        self.took_ms += other.took_ms;
        groups::merge(&mut self.groups, &other.groups);
        self.required.extend(other.required.iter().cloned());
        self.waivers.add(&other.waivers);
        // A sum over only some shards could wrongly list a fault as never injected.
        let both = self.activity.take().zip(other.activity.as_ref());
        self.activity = both.map(|(sum, other)| sum.plus(other));
        for (case, count) in &other.cases {
            *self.cases.entry(case.clone()).or_insert(0) += count;
        }
    }
}

impl SweepSeeds {
    /// Runs the command.
    ///
    /// # Errors
    /// If there is no seed to run, or the result cannot be written.
    pub fn run(
        &self,
        subject: &(dyn AnySubject + Sync),
        program: &str,
    ) -> Result<ExitCode, Failure> {
        let seeds = match self.shard {
            Some(shard) => shard.of(&self.seeds),
            None => self.seeds.clone(),
        };
        if seeds.is_empty() {
            return Err(Failure::usage(
                "there are fewer seeds than shards, so this shard has none",
                "give more --seeds or a smaller N in --shard I/N",
            ));
        }
        let groups = Groups::default();
        let mut swept = self.sweep(subject, &seeds, &groups);
        for name in &self.accept_unchecked {
            let property = if name == "all" { PROTOCOL } else { name };
            swept.waivers.accepted.insert(property.into());
        }
        let (groups, mut failures) = groups.finish();
        failures.extend(swept.first);
        if swept.seeds == 0 {
            return Err(Failure::denied(
                "the time ran out before the first seed started",
                "give a longer --time",
            ));
        }
        let cases = swept.sometimes.iter();
        let report = ShardReport {
            run: format!(
                "{program} run{} --profile {}",
                subject.options(),
                self.profile.of(subject)
            ),
            sweep: self.seeds.clone(),
            shard: seeds,
            seeds: swept.seeds,
            events: swept.events,
            simulated_us: swept.simulated,
            took_ms: swept.took.as_millis().try_into().unwrap_or(u64::MAX),
            cases: cases.map(|(case, n)| (case.to_owned(), n)).collect(),
            required: swept.sometimes.required().map(str::to_owned).collect(),
            waivers: Waivers::new(swept.waivers),
            activity: ActivityReport::new(&swept.sometimes.activity),
            failure: failures.first().map(|(seed, violation)| FailedSeed {
                seed: *seed,
                property: violation.property.to_owned(),
                text: violation.text.clone(),
            }),
            groups,
        };
        if self.json {
            print_line(
                serde_json::to_string(&report).expect("a report has only strings for keys"),
            )?;
            return Ok(ExitCode::SUCCESS);
        }
        report.print_summary(format_args!(" of {}", self.profile.of(subject)), "")?;
        if failures.is_empty() {
            // A limit on the time also holds for these.
            let further = (report.shard.end..u64::MAX).take_while(|_| self.time.is_none());
            let run = |seed| sweep_seed(subject, seed, self.profile.of(subject)).sometimes;
            return report.print_verdict(further.map(run));
        }
        groups::print(&report.groups)?;
        for (seed, violation) in failures {
            if self.keep_going {
                print_line("")?;
            }
            let folder = &self.failures.failures;
            let _ = report_violation(
                subject,
                program,
                (seed, self.profile.of(subject)),
                violation,
                folder,
            )?;
        }
        if self.coverage {
            print_line("coverage:")?;
            report.print_cases()?;
        }
        Ok(ExitCode::FAILURE)
    }

    fn sweep(
        &self,
        subject: &(dyn AnySubject + Sync),
        seeds: &Range<u64>,
        groups: &Groups,
    ) -> SweepReport {
        let style = "{elapsed_precise} {wide_bar} {pos}/{len} seeds, {per_sec}, {eta} left";
        // Drawn only on a terminal.
        let bar = ProgressBar::new(seeds.end - seeds.start);
        if let Ok(style) = ProgressStyle::with_template(style) {
            bar.set_style(style);
        }
        let sweep = Sweep {
            seeds: seeds.clone(),
            jobs: self.jobs.into(),
            time: self.time,
        };
        let run = |seed| {
            let mut verdict = sweep_seed(subject, seed, self.profile.of(subject));
            if let Some(violation) = verdict.violation.take_if(|_| self.keep_going) {
                groups.add(seed, violation);
            }
            verdict
        };
        let swept = sweep.run(run, &mut |swept: &SweepReport| {
            bar.set_position(swept.seeds)
        });
        bar.finish_and_clear();
        swept
    }
}

/// Parses a line of `sweep --json`.
fn parse_report(path: &Path, number: usize, line: &str) -> Result<ShardReport, Failure> {
    serde_json::from_str(line).map_err(|error| {
        Failure::denied(
            format!(
                "{}, line {number} is not a sweep report: {error}",
                path.display()
            ),
            "`sweep --json` prints one line of JSON",
        )
    })
}

impl Merge {
    /// Runs the command.
    ///
    /// # Errors
    /// If there is no report, one cannot be read, their shards overlap, or they are from different
    /// sweeps.
    pub fn run(&self) -> Result<ExitCode, Failure> {
        let mut reports = Vec::new();
        let mut read = |path: &Path, text: io::Result<String>| {
            let text = text.map_err(|error| {
                Failure::denied(
                    format!("cannot read {}: {error}", path.display()),
                    "give the files that `sweep --json` was printed into",
                )
            })?;
            for (line, number) in text.lines().zip(1..) {
                if !line.trim().is_empty() {
                    reports.push(parse_report(path, number, line)?);
                }
            }
            Ok::<_, Failure>(())
        };
        for path in &self.reports {
            read(
                path,
                input::read(path, MAX_REPORT_FILE).and_then(input::text),
            )?;
        }
        if self.reports.is_empty() {
            read(
                Path::new("standard input"),
                input::read_all(io::stdin().lock(), MAX_REPORT_FILE).and_then(input::text),
            )?;
        }
        verdict(reports)
    }
}

/// Returns the seeds of the sweep that no report covers, as ranges. `reports` must be sorted by
/// their first seed.
fn missing(sweep: &Range<u64>, reports: &[ShardReport]) -> Vec<Range<u64>> {
    let mut next = sweep.start;
    let mut missing = Vec::new();
    for report in reports {
        if next < report.shard.start {
            missing.push(next..report.shard.start);
        }
        next = report.shard.start + report.seeds;
    }
    if next < sweep.end {
        missing.push(next..sweep.end);
    }
    missing
}

fn verdict(mut reports: Vec<ShardReport>) -> Result<ExitCode, Failure> {
    // Of a shard that was run twice, only the run that got furthest counts.
    reports.sort_by_key(|report| (report.shard.start, u64::MAX - report.seeds));
    reports.dedup_by(|later, first| later.shard == first.shard);
    let Some(first) = reports.first().cloned() else {
        return Err(Failure::denied(
            "there is no report to merge",
            "`sweep --json` prints one",
        ));
    };
    for report in &reports {
        if (&report.run, &report.sweep) != (&first.run, &first.sweep) {
            let what = |report: &ShardReport| format!("`{}` over {:?}", report.run, report.sweep);
            return Err(Failure::denied(
                format!(
                    "the reports are from different sweeps: {} and {}",
                    what(&first),
                    what(report)
                ),
                "merge the shards of one sweep at a time",
            ));
        }
    }
    for pair in reports.windows(2) {
        let one = &pair[0].shard;
        let other = &pair[1].shard;
        if other.start < one.end {
            return Err(Failure::denied(
                format!("the shards {one:?} and {other:?} overlap"),
                "run all shards with the same N in --shard I/N",
            ));
        }
    }
    let mut total = first;
    for report in &reports[1..] {
        total.add(report);
    }
    total.print_summary("", &format!(" on {} shards", reports.len()))?;
    let failures: Vec<_> = reports
        .iter()
        .filter_map(|report| report.failure.as_ref())
        .collect();
    groups::print(&total.groups)?;
    for failure in &failures {
        print_line(format_args!(
            "seed {} violates {}: {}\nreplay: {} --seed {}",
            failure.seed, failure.property, failure.text, total.run, failure.seed
        ))?;
    }
    if !failures.is_empty() {
        return Ok(ExitCode::FAILURE);
    }
    let missing = missing(&total.sweep, &reports);
    if !missing.is_empty() {
        total.print_cases()?;
        let ranges: Vec<_> = missing.iter().map(|range| format!("{range:?}")).collect();
        print_line(format_args!(
            "these seeds were not run: {}",
            ranges.join(", ")
        ))?;
        return Ok(ExitCode::FAILURE);
    }
    total.print_verdict(iter::empty())
}

/// Parses the value of `--seeds`: a range such as `50..100`, or a count, where `100` is `0..100`.
///
/// # Errors
/// If `text` is neither, or selects no seed.
pub fn range(text: &str) -> Result<Range<u64>, String> {
    let (from, to) = text.split_once("..").unwrap_or(("0", text));
    let read = |text: &str| {
        text.parse::<u64>().map_err(|error| {
            format!("{text:?}: {error}; expected a count such as 100, or a range such as 0..100")
        })
    };
    let range = read(from)?..read(to)?;
    if range.is_empty() {
        return Err("the range is empty".to_owned());
    }
    Ok(range)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_of_seeds_is_a_range_from_zero() {
        assert_eq!(range("100"), Ok(0..100));
        assert_eq!(range("0..100"), Ok(0..100));
        assert_eq!(range("7..9"), Ok(7..9));
        for wrong in [
            "0", "5..5", "9..7", "", "..9", "7..", "-1", "1..2..3", "many",
        ] {
            assert!(range(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn shards_are_disjoint_and_cover_all_seeds() {
        for (seeds, count) in [(0..10, 3), (5..7, 4), (0..u64::MAX, 7), (3..1_000_003, 16)] {
            let mut next = seeds.start;
            for index in 0..count {
                let part = Shard { index, count }.of(&seeds);
                assert_eq!(part.start, next);
                next = part.end;
            }
            assert_eq!(next, seeds.end);
        }
    }

    #[test]
    fn shard_index_comes_from_argument_or_environment() {
        let variables = |set: &'static [(&str, &str)]| {
            move |name: &str| {
                let found = set.iter().find(|(known, _)| *known == name);
                found.map(|(_, value)| (*value).to_owned())
            }
        };
        let none = variables(&[]);
        let third = Shard {
            index: 3,
            count: 16,
        };
        assert_eq!(shard_in("3/16", none), Ok(third));
        let kubernetes = variables(&[("JOB_COMPLETION_INDEX", "3")]);
        assert_eq!(shard_in("16", kubernetes), Ok(third));
        let slurm = variables(&[("SLURM_ARRAY_TASK_ID", "3"), ("SLURM_ARRAY_TASK_MIN", "0")]);
        assert_eq!(shard_in("16", slurm), Ok(third));
        let repeated = variables(&[("SLURM_ARRAY_TASK_ID", "3"), ("SLURM_ARRAY_TASK_MIN", "3")]);
        assert_eq!(shard_in("16", repeated), Ok(third));
        let last_from_one = variables(&[("SLURM_ARRAY_TASK_ID", "16")]);
        assert_eq!(
            shard_in("16", last_from_one).map(|shard| shard.index),
            Ok(0)
        );
        assert!(shard_in("0", last_from_one).is_err());
        let wrong = variables(&[("JOB_COMPLETION_INDEX", "x")]);
        for (text, expected) in [
            (
                "16/16",
                "there is no shard 16 of 16: shards are numbered from 0",
            ),
            ("a/3", "\"a\": invalid digit found in string"),
        ] {
            assert_eq!(shard_in(text, none), Err(expected.to_owned()));
        }
        assert!(
            shard_in("16", none)
                .unwrap_err()
                .starts_with("expected I/N")
        );
        let error = shard_in("16", wrong).unwrap_err();
        assert!(error.starts_with("the variable JOB_COMPLETION_INDEX is \"x\""));
    }

    fn part(shard: Range<u64>, seeds: u64) -> ShardReport {
        ShardReport {
            run: "counter sim run --profile calm".to_owned(),
            sweep: 0..30,
            shard,
            seeds,
            events: 0,
            simulated_us: 0,
            took_ms: 0,
            cases: BTreeMap::new(),
            required: BTreeSet::new(),
            waivers: Waivers::default(),
            failure: None,
            groups: Vec::new(),
            activity: None,
        }
    }

    #[test]
    fn missing_seeds_are_listed() {
        let reports = [part(5..10, 5), part(10..20, 4), part(20..25, 5)];
        assert_eq!(missing(&(0..30), &reports), [0..5, 14..20, 25..30]);
        assert!(missing(&(0..30), &[part(0..30, 30)]).is_empty());
    }

    #[test]
    fn activity_is_summed_only_if_all_shards_report_it() {
        let old = r#""run":"","sweep":{"start":0,"end":2},"shard":{"start":0,"end":1},"seeds":1,
            "events":0,"simulated_us":0,"took_ms":0,"cases":{},"failure":null"#;
        let added = r#""activity":{"faults":{"cut":0,"kill":2},"sent":5,"answered":4,"unsent":1}"#;
        let parse = |line: String| serde_json::from_str::<ShardReport>(&line).unwrap();
        let mut total = parse(format!("{{{old},{added}}}"));
        total.add(&total.clone());
        assert_eq!(
            total.activity.as_ref().unwrap().to_string(),
            "faults injected: 4 kill\nnever injected: cut\n\
             requests: 10 sent, 8 of them answered; 2 not sent for lack of a connection\n"
        );
        total.add(&parse(format!("{{{old}}}")));
        assert_eq!(total.activity, None);
    }

    #[test]
    fn waivers_are_summed_over_shards() {
        let line = r#"{"run":"","sweep":{"start":0,"end":6},"shard":{"start":0,"end":3},"seeds":3,
            "events":0,"simulated_us":0,"took_ms":0,"cases":{},"failure":null,"unchecked":{"order":2},"excused":1,
            "waivers":[{"property":"order","cause":"it rained","partial":false,"runs":2}]}"#;
        let mut total: ShardReport = serde_json::from_str(line).unwrap();
        total.add(&total.clone());
        assert_eq!(
            total.waivers.totals().describe(total.seeds),
            "did not check order in 4 of the runs, because it rained\n\
             least checked: order, in 2 of 6 runs (33 %)\n\
             partial excuses: in 2 of 6 runs (33 %)\n"
        );
        for _ in 0..6 {
            total.add(&total.clone());
        }
        let status = |total: &ShardReport| total.print_verdict(iter::empty()).ok();
        assert_eq!(status(&total), Some(ExitCode::FAILURE));
        let accepting = line.replace("\"excused\":1", r#""accepted":["order"]"#);
        total.add(&serde_json::from_str(&accepting).unwrap());
        assert_eq!(status(&total), Some(ExitCode::SUCCESS));
    }

    #[test]
    fn a_required_case_must_occur_in_some_shard() {
        let shard = |seeds, count| ShardReport {
            cases: [("deposed".into(), count), ("rare".into(), 0)].into(),
            required: ["deposed".into()].into(),
            ..part(seeds, 15)
        };
        for (count, expected) in [(0, ExitCode::FAILURE), (1, ExitCode::SUCCESS)] {
            let reports = vec![shard(0..15, 0), shard(15..30, count)];
            assert_eq!(verdict(reports).ok(), Some(expected));
        }
    }

    #[test]
    fn mismatched_reports_are_rejected() {
        let other = ShardReport {
            run: "counter sim run --profile chaos".to_owned(),
            ..part(10..20, 10)
        };
        assert!(verdict(vec![]).is_err());
        assert!(verdict(vec![part(0..10, 10), other]).is_err());
        assert!(verdict(vec![part(0..10, 10), part(5..15, 10)]).is_err());
    }
}
