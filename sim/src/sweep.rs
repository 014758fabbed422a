//! A sweep runs many seeds on several threads. The threading cannot affect a run.

pub(crate) mod watch;

use crate::observer::Violation;
use crate::sometimes::Sometimes;
use crate::waiver::Totals;
use std::any::Any;
use std::ops::Range;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use watch::Watch;

/// The number of seeds after which every expected coverage counter of a sweep should be above zero.
pub const SEEDS_FOR_ALL_CASES: u64 = 2_000;

/// The usual stack of a program's first thread, in bytes.
const MAIN_STACK: usize = 8 << 20;

/// The seeds to run, and the limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sweep {
    /// The seeds.
    pub seeds: Range<u64>,
    /// The number of threads, clamped to the range 1 to 256.
    pub jobs: usize,
    /// The time after which no new seed is started.
    pub time: Option<Duration>,
}

/// The result of one seed.
#[derive(Clone, Debug, Default)]
pub struct Verdict {
    /// The violation, if there is one.
    pub violation: Option<Violation>,
    /// The coverage counters and the waivers of the run.
    pub sometimes: Sometimes,
    /// The number of events, which is also the number of records in a trace of the run.
    pub events: u64,
    /// The simulated time, in microseconds.
    pub simulated: u64,
}

/// The result of a sweep.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct SweepReport {
    /// The smallest failing seed and its violation. Without a time limit it is the same on every
    /// computer and with any number of threads.
    pub first: Option<(u64, Violation)>,
    /// The number of completed seeds.
    pub seeds: u64,
    /// The coverage counters, summed over all seeds.
    pub sometimes: Sometimes,
    /// What the seeds did not check.
    pub waivers: Totals,
    /// The number of events of all seeds.
    pub events: u64,
    /// The simulated time of all seeds, in microseconds.
    pub simulated: u64,
    /// The elapsed real time.
    pub took: Duration,
}

struct Shared<'a> {
    next: u64,
    report: SweepReport,
    /// The smallest seed whose `run` has panicked.
    panic: Option<(u64, Box<dyn Any + Send>)>,
    progress: &'a mut (dyn FnMut(&SweepReport) + Send),
}

impl Sweep {
    /// Runs the seeds in order until one fails, then waits for the runs in progress. Calls
    /// `progress` after each seed.
    ///
    /// If a run hangs or ends the process, its seed is named on standard error. If it still hangs
    /// after 30 seconds and the [time](Self::time) is up, the process exits.
    ///
    /// # Panics
    /// If `progress` panics, or if `run` does before the first seed that fails.
    #[must_use]
    pub fn run(
        &self,
        run: impl Fn(u64) -> Verdict + Sync,
        progress: &mut (dyn FnMut(&SweepReport) + Send),
    ) -> SweepReport {
        let begin = Instant::now();
        let shared = Mutex::new(Shared {
            next: self.seeds.start,
            report: SweepReport::default(),
            panic: None,
            progress,
        });
        let watch = Watch::new(self.time.and_then(|time| begin.checked_add(time)));
        let worker = || {
            loop {
                let seed = {
                    let mut shared = shared.lock().expect("another thread of the sweep panicked");
                    let seed = shared.next;
                    let late = self.time.is_some_and(|limit| begin.elapsed() >= limit);
                    let has_failed = shared.report.first.is_some() || shared.panic.is_some();
                    if seed >= self.seeds.end || has_failed || late {
                        return;
                    }
                    shared.next = seed + 1;
                    seed
                };
                let verdict = panic::catch_unwind(AssertUnwindSafe(|| {
                    let _watched = watch.enter(seed);
                    run(seed)
                }));
                let mut shared = shared.lock().expect("another thread of the sweep panicked");
                let verdict = match verdict {
                    Ok(verdict) => verdict,
                    Err(payload) => {
                        let panics = shared.panic.take().into_iter().chain([(seed, payload)]);
                        shared.panic = panics.min_by_key(|(seed, _)| *seed);
                        return;
                    }
                };
                let Shared {
                    report, progress, ..
                } = &mut *shared;
                report.add(seed, verdict);
                report.took = begin.elapsed();
                progress(report);
            }
        };
        std::thread::scope(|scope| {
            // If the system has no more threads, the others do the work.
            let threads = if self.jobs > 1 { self.jobs.min(256) } else { 0 };
            let spawn = |_: &usize| like_this_thread().spawn_scoped(scope, worker).is_ok();
            if (0..threads).take_while(spawn).count() == 0 {
                worker();
            }
        });
        let Shared {
            mut report, panic, ..
        } = shared.into_inner().expect("no thread has panicked");
        if let Some((seed, payload)) = panic
            && report.first.as_ref().is_none_or(|(first, _)| seed < *first)
        {
            panic::resume_unwind(payload);
        }
        report.took = begin.elapsed();
        report
    }
}

/// Gives a thread as much stack as its parent, which shrinks failures and runs the sweeps of one job.
/// A test's thread has the default size, which `RUST_MIN_STACK` sets.
fn like_this_thread() -> std::thread::Builder {
    let builder = std::thread::Builder::new();
    match std::thread::current().name() {
        Some("main") => builder.stack_size(MAIN_STACK),
        Some(_) | None => builder,
    }
}

impl SweepReport {
    fn add(&mut self, seed: u64, verdict: Verdict) {
        self.seeds += 1;
        self.sometimes.merge(&verdict.sometimes);
        self.waivers.add_run(&verdict.sometimes);
        self.events += verdict.events;
        self.simulated += verdict.simulated;
        if let Some(violation) = verdict.violation
            && self.first.as_ref().is_none_or(|(first, _)| seed < *first)
        {
            self.first = Some((seed, violation));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_smallest_seed_decides_between_a_panic_and_a_violation() {
        for panicking in 0..2 {
            let both_run = std::sync::Barrier::new(2);
            let run = |seed| {
                both_run.wait();
                assert!(seed != panicking, "on purpose");
                let violation = Violation::unless(false, "p", [], String::new).err();
                Verdict {
                    violation,
                    ..Verdict::default()
                }
            };
            let sweep = Sweep {
                seeds: 0..2,
                jobs: 2,
                time: None,
            };
            let result =
                panic::catch_unwind(|| sweep.run(run, &mut |_| {}).first.map(|(seed, _)| seed));
            let result = result.map_err(|payload| payload.downcast_ref::<&str>().copied());
            assert_eq!(
                result,
                [Err(Some("on purpose")), Ok(Some(0))][panicking as usize]
            );
        }
    }

    #[test]
    fn any_number_of_jobs_gets_the_stack_of_a_test() {
        const SIZE: &str = "67108864";
        if std::env::var("RUST_MIN_STACK").as_deref() != Ok(SIZE) {
            let mut again = std::process::Command::new(std::env::current_exe().unwrap());
            again.args(["gets_the_stack_of_a_test", "--test-threads=2"]);
            let output = again.env("RUST_MIN_STACK", SIZE).output().unwrap();
            return assert!(output.status.success(), "{output:?}");
        }
        let run = |_| {
            std::hint::black_box(&mut [0_u8; 2 * MAIN_STACK]);
            Verdict::default()
        };
        for jobs in 1..3 {
            let sweep = Sweep {
                seeds: 0..2,
                jobs,
                time: None,
            };
            assert_eq!(sweep.run(run, &mut |_| {}).seeds, 2);
        }
    }

    #[test]
    fn a_report_keeps_the_smallest_failing_seed() {
        let failed = |text: &str| Verdict {
            violation: Some(Violation {
                property: "p",
                text: text.to_owned(),
                events: vec![],
            }),
            events: 2,
            simulated: 3,
            ..Verdict::default()
        };
        let mut report = SweepReport::default();
        let seeds = [(7, "a"), (5, "b"), (6, "c"), (5, "d")];
        for (seed, text) in seeds {
            report.add(seed, failed(text));
        }
        report.add(1, Verdict::default());
        let (seed, violation) = report.first.expect("some failed");
        assert_eq!((seed, &*violation.text), (5, "b"));
        assert_eq!((report.seeds, report.events, report.simulated), (5, 8, 12));
    }
}
