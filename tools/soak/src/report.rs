//! The report of a soak, in Markdown.

use crate::ledger::{Histogram, Ledger, STALL};
use crate::sample::Usage;
use crate::{Runtimes, Settings};
use std::fmt;
use std::time::Duration as StdDuration;

/// When a server has this many samples, every second one is dropped.
const MAX_SAMPLES: usize = 256;

/// How often each action was performed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Actions {
    pub(crate) talks: u64,
    pub(crate) bursts: u64,
    pub(crate) large: u64,
    pub(crate) kills: u64,
    pub(crate) crashes: u64,
    pub(crate) ends: u64,
    pub(crate) all_at_once: u64,
    pub(crate) short_stops: u64,
    pub(crate) long_stops: u64,
    pub(crate) checkpoints: u64,
    pub(crate) requests_dropped: u64,
}

/// The resource usage of a server that ran for the whole soak, at its checkpoints.
#[derive(Clone, Debug, Default)]
pub struct Series {
    /// The usage at the first checkpoint.
    pub first: Option<Usage>,
    /// The usage at the last checkpoint.
    pub last: Usage,
    first_without_log: u64,
    /// Resident memory without the log, at some of the checkpoints.
    without_log: Vec<u64>,
    /// One in `every` checkpoints is kept.
    every: usize,
    seen: usize,
    log: u64,
}

impl Series {
    pub(crate) fn add(&mut self, usage: Usage, log: u64) {
        let without_log = usage.resident.saturating_sub(log);
        if self.first.is_none() {
            self.first = Some(usage);
            self.first_without_log = without_log;
            self.every = 1;
        }
        self.last = usage;
        self.log = log;
        if self.seen.is_multiple_of(self.every) {
            self.without_log.push(without_log);
        }
        if self.without_log.len() == MAX_SAMPLES {
            let mut index = 0;
            self.without_log.retain(|_| {
                index += 1;
                index % 2 == 1
            });
            self.every *= 2;
        }
        self.seen += 1;
    }

    /// Returns by how many bytes memory without the log has grown since the first checkpoint.
    #[must_use]
    pub fn growth(&self) -> u64 {
        let now = self.last.resident.saturating_sub(self.log);
        now.saturating_sub(self.first_without_log)
    }

    fn median(&self) -> u64 {
        let mut sorted = self.without_log.clone();
        sorted.sort_unstable();
        sorted.get(sorted.len() / 2).copied().unwrap_or(0)
    }
}

/// The actions and results of a soak; displayed as Markdown.
#[derive(Clone, Debug)]
pub struct Report {
    pub(crate) settings: Settings,
    pub(crate) elapsed: StdDuration,
    /// The events of all servers.
    pub ledger: Ledger,
    pub(crate) actions: Actions,
    pub(crate) adversary: [u64; 3],
    /// The resource usage of each server. Only servers that ran for the whole soak have samples.
    pub permanent: Vec<Series>,
    pub(crate) peak: Usage,
    pub(crate) cpu: StdDuration,
    pub(crate) own: Usage,
}

fn mebi(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

fn times(f: &mut fmt::Formatter<'_>, what: &str, times: &Histogram) -> fmt::Result {
    writeln!(
        f,
        "| {what} | {} | {:?} | {:?} | {:.0?} | {} |",
        times.count,
        times.quantile(50),
        times.quantile(99),
        times.max,
        times.late
    )
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let settings = &self.settings;
        let ledger = &self.ledger;
        let actions = &self.actions;
        let runtime = match settings.runtimes {
            Runtimes::Std => "std",
            Runtimes::Smol => "smol",
            Runtimes::Mixed => "mixed",
        };
        let seconds = self.elapsed.as_secs_f64();
        writeln!(
            f,
            "# Soak: {} servers on {runtime}, {seconds:.0} s, seed {}\n\n**{} violations**\n",
            settings.servers, settings.seed, ledger.violations
        )?;
        for words in &ledger.violation_texts {
            writeln!(f, "- {words}")?;
        }
        writeln!(f, "\n## Actions\n\n| action | count |\n| --- | ---: |")?;
        let [to_links, to_clients, slow] = self.adversary;
        for (what, count) in [
            ("incarnations", ledger.incarnations() as u64),
            ("broadcasts", ledger.broadcasts()),
            ("small groups of broadcasts", actions.talks),
            ("bursts of 500 to 2,000 broadcasts", actions.bursts),
            ("bursts of 20 broadcasts of 60,000 bytes", actions.large),
            ("servers killed", actions.kills),
            ("servers crashed by a master", actions.crashes),
            ("servers shut down by SIGTERM", actions.ends),
            (
                "simultaneous kills of all but the permanent servers",
                actions.all_at_once,
            ),
            ("servers stopped for less than 0.7 s", actions.short_stops),
            ("servers stopped for 1.3 to 4 s", actions.long_stops),
            ("hostile clients at link ports", to_links),
            ("hostile clients at master ports", to_clients),
            ("masters that do not read", slow),
            (
                "requests dropped because the server was slow",
                actions.requests_dropped,
            ),
            ("checkpoints", actions.checkpoints),
        ] {
            writeln!(f, "| {what} | {count} |")?;
        }
        writeln!(
            f,
            "\n## Checks\n\n{} log entries were checked for properties 1 to 8, and {} replies to `get` \
             against the logs; {} gaps from before a watcher had connected were not judged. At each \
             checkpoint all servers connected, and every text reached every server.\n",
            ledger.entries, ledger.replies, ledger.unwatched_gaps
        )?;
        writeln!(
            f,
            "## Times seen by the watchers\n\n| | count | median | 99 % | maximum | above 1 s |\n\
             | --- | ---: | ---: | ---: | ---: | ---: |"
        )?;
        times(f, "a crash detected by a peer", &ledger.deaths)?;
        times(
            f,
            "a shutdown by SIGTERM, including pending bytes",
            &ledger.ends,
        )?;
        times(f, "a stop detected by a peer", &ledger.stops)?;
        times(f, "a pair reconnected, one side", &ledger.reunions)?;
        let (suspicions, stalled) = ledger.suspicions();
        let longest = ledger.stalls.iter().map(|&(_, time)| time).max();
        writeln!(
            f,
            "\nStops of more than 1 s that a peer did not detect: {}. Sessions lost without a cause: \
             {suspicions}, and {stalled} more while the whole machine stalled for {STALL:?} or \
             more, which happened {} times, for {:.1?} at most.\n",
            ledger.undetected_stops,
            ledger.stalls.len(),
            longest.unwrap_or_default(),
        )?;
        for words in &ledger.notes {
            writeln!(f, "- {words}")?;
        }
        writeln!(
            f,
            "\n## Resource usage\n\n| permanent server | memory without the log: start | median | \
             end | growth | log | descriptors: start | end |\n\
             | --- | ---: | ---: | ---: | ---: | ---: | ---: | ---: |"
        )?;
        for (id, series) in self.permanent.iter().enumerate() {
            if let Some(first) = series.first {
                writeln!(
                    f,
                    "| {id} | {} | {} | {} | {} | {} | {} | {} |",
                    mebi(series.first_without_log),
                    mebi(series.median()),
                    mebi(series.last.resident.saturating_sub(series.log)),
                    mebi(series.growth()),
                    mebi(series.log),
                    first.descriptors,
                    series.last.descriptors
                )?;
            }
        }
        writeln!(
            f,
            "\nThe maximum of any server: {} resident with its log, {} descriptors. All servers used \
             {:.1} s of processor time ({:.1} % of one processor). The harness ended with {} \
             resident.",
            mebi(self.peak.resident),
            self.peak.descriptors,
            self.cpu.as_secs_f64(),
            100.0 * self.cpu.as_secs_f64() / seconds,
            mebi(self.own.resident)
        )
    }
}
