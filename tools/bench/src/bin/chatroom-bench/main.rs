//! Benchmarks real grids and replicated logs through the command line, and etcd
//! and raw sockets for comparison. Linux only.

mod flood;
mod floor;
mod grid;
mod lifecycle;
mod log;
mod probe;
mod replicated;
mod results;
mod sink;
mod subject;
mod table;
mod text;

use chatroom_kit::Folder;
use clap::builder::RangedU64ValueParser;
use clap::{Parser, ValueEnum};
use nix::sys::signal::Signal;
use replicated::Store;
use results::{Case, Results};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use subject::Subject;

/// Any error. It is reported, and the next measurement follows.
type Res<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Measure real grids, and raw sockets for comparison
///
/// Grids run on 127.0.0.1, with link ports from 3000 and master ports from 10000; nothing else may
/// use these. Figures are medians over the runs, with the minimum and the maximum.
#[derive(Debug, Parser)]
#[command(version)]
struct Options {
    /// The chatroom binary
    #[arg(long, value_name = "FILE", default_value = "target/release/chatroom")]
    binary: PathBuf,
    /// Runtimes to measure; none if empty
    #[arg(long, value_delimiter = ',', default_value = "std,smol")]
    runtimes: Vec<String>,
    /// What to measure, if not everything
    #[arg(long, value_delimiter = ',')]
    only: Vec<Section>,
    /// Grid sizes; above 16 only start and rest are measured
    #[arg(long, value_delimiter = ',', default_value = "3,8,16,64")]
    n: Vec<usize>,
    /// Mean lengths of the messages whose throughput is measured
    #[arg(long, value_delimiter = ',', default_value = "16,64,1024")]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(text::SHORTEST as u64..=65_536))]
    bytes: Vec<usize>,
    /// Run only the store's workloads whose names contain this
    #[arg(long, value_name = "TEXT")]
    workload: Option<String>,
    /// How often to repeat each measurement
    #[arg(long, default_value_t = 5)]
    runs: usize,
    /// How often to kill and stop servers
    #[arg(long, default_value_t = 100)]
    detections: usize,
    /// Where replicated stores write, on the disk to be measured. Their files are removed
    /// afterwards
    #[arg(long, value_name = "DIR", default_value = ".")]
    disk: PathBuf,
    /// Short runs, at most three of each
    #[arg(long)]
    quick: bool,
    /// Write all results, too
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Echo lines, as the other side of a round trip
    #[arg(long, value_name = "PORT", hide = true)]
    echo: Option<u16>,
    /// Be a server of the floor of the store's workloads
    #[arg(long, value_name = "ID", hide = true)]
    bare: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Section {
    /// Deliveries per second, and CPU time per delivery
    Thr,
    /// Time from the start until all servers are connected
    Start,
    /// CPU time, wake-ups and memory at rest
    Rest,
    /// A log of a million messages
    Log,
    /// Detection of SIGKILL and SIGSTOP
    Detect,
    /// The replicated log, a bare sync, and etcd if it is installed
    Replicated,
    /// The store, etcd and their floor under puts and gets of 1 KiB, with many connections and with watchers
    Workloads,
    /// Time from the death of a replicated log's leader to the next decision
    Failover,
}

/// The sections of the results, in the order of their tables.
const TABLES: [&str; 9] = [
    "throughput",
    "start",
    "rest",
    "log",
    "detection",
    "replicated",
    "processor time",
    "operations",
    "failover",
];

fn main() -> ExitCode {
    let mut options = Options::parse();
    if options.quick {
        options.runs = options.runs.min(3);
        options.detections = options.detections.min(5);
    }
    let done = match (options.echo, options.bare) {
        (Some(port), _) => floor::echo(port),
        (_, Some(id)) => replicated::bare::serve(id),
        (None, None) => grid::end_on_signals().and_then(|()| all(&options)),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            eprintln!("chatroom-bench: {e}");
            ExitCode::FAILURE
        }
    }
}

fn all(options: &Options) -> Res<()> {
    let ours = options.runtimes.iter().filter(|name| !name.is_empty());
    let ours: Vec<Subject> = match options.binary.canonicalize() {
        Ok(binary) => ours.map(|r| Subject::new(binary.clone(), r)).collect(),
        Err(_) => return Err("no binary: run ./build first, or name one with --binary".into()),
    };
    let names: Vec<String> = ours.iter().map(|s| s.name.clone()).collect();
    let mut session = Session {
        options,
        subjects: ours,
        results: Results::new(),
    };
    session.measure();
    session.results.machine.load_after = results::load();
    publish(options, &session.results, &names)
}

fn publish(options: &Options, results: &Results, ours: &[String]) -> Res<()> {
    println!("{}", table::machine(results));
    for section in TABLES {
        // This table says how many times our processor time etcd needs.
        let table = if section == "processor time" {
            let subjects = results.subjects(section).into_iter();
            let etcd = subjects.filter(|name| name.starts_with("etcd"));
            table::table(
                results,
                section,
                &etcd.map(String::from).collect::<Vec<_>>(),
            )
        } else {
            table::table(results, section, ours)
        };
        if table.lines().count() > 2 {
            println!("{section}\n{table}");
        }
    }
    if let Some(file) = &options.json {
        std::fs::write(file, serde_json::to_string_pretty(results)? + "\n")?;
    }
    match results.failures.len() {
        0 => Ok(()),
        count => Err(format!("{count} runs failed").into()),
    }
}

struct Session<'a> {
    options: &'a Options,
    subjects: Vec<Subject>,
    results: Results,
}

impl Session<'_> {
    /// Measures all subjects in each run, so that changes in the machine's load affect all alike.
    fn measure(&mut self) {
        for run in 0..self.options.runs {
            eprintln!("run {} of {}", run + 1, self.options.runs);
            self.throughput();
            self.start();
            self.rest();
            self.log();
            self.replicated();
            self.workloads();
            // What ran before can affect a figure, so the order of the subjects rotates.
            let step = self.subjects.len().min(1);
            self.subjects.rotate_left(step);
        }
        self.detection();
        self.failover();
    }

    fn wants(&self, section: Section) -> bool {
        self.options.only.is_empty() || self.options.only.contains(&section)
    }

    fn sizes(&self, most: usize) -> Vec<usize> {
        let sizes = self.options.n.iter().copied();
        sizes.filter(|&n| n >= 2 && n <= most).collect()
    }

    /// Makes a measurement. An error is recorded and reported, and does not prevent the others.
    fn attempt(&mut self, name: &str, f: impl FnOnce(&mut Results) -> Res<()>) {
        if let Err(e) = f(&mut self.results) {
            eprintln!("{name}: {e}");
            self.results.failures.push(format!("{name}: {e}"));
        }
    }

    fn each(&mut self, name: &str, mut f: impl FnMut(&mut Results, &Subject) -> Res<()>) {
        for subject in self.subjects.clone() {
            let name = format!("{}, {name}", subject.name);
            self.attempt(&name, |results| f(results, &subject));
        }
    }

    fn throughput(&mut self) {
        if !self.wants(Section::Thr) {
            return;
        }
        let quick = self.options.quick;
        let deliveries = if quick { 1_000_000 } else { 8_000_000 };
        for n in self.sizes(16) {
            for bytes in self.options.bytes.clone() {
                for all in [false, true] {
                    let case = Case { n, bytes, all };
                    let name = format!("throughput, n {n}, {bytes} B, all {all}");
                    if !all {
                        self.baselines(&name, case, flood::broadcasts(case, deliveries));
                    }
                    self.each(&name, |results, subject| {
                        flood::measure(results, subject, case, deliveries)
                    });
                }
            }
        }
    }

    /// Measures how fast raw sockets deliver `count` messages of one sender.
    fn baselines(&mut self, name: &str, case: Case, count: usize) {
        for (subject, client) in [("floor", false), ("floor with client", true)] {
            self.attempt(name, |results| {
                let fan_out = floor::fan_out(case.n - 1, case.bytes, count, client)?;
                fan_out.add_to(results, subject, case);
                Ok(())
            });
        }
    }

    fn start(&mut self) {
        if !self.wants(Section::Start) {
            return;
        }
        for n in self.sizes(usize::MAX) {
            self.each(&format!("start, n {n}"), |results, subject| {
                lifecycle::start(results, subject, n)
            });
        }
    }

    fn rest(&mut self) {
        if !self.wants(Section::Rest) {
            return;
        }
        let span = Duration::from_secs(if self.options.quick { 2 } else { 5 });
        for n in self.sizes(usize::MAX) {
            let name = format!("rest, n {n}");
            self.attempt(&name, |results| lifecycle::rest_floor(results, n, span));
            self.each(&name, |results, subject| {
                lifecycle::rest(results, subject, n, span)
            });
        }
    }

    fn log(&mut self) {
        if !self.wants(Section::Log) {
            return;
        }
        self.each("log", |results, subject| {
            log::measure(results, subject, 1_000_000)
        });
    }

    fn detection(&mut self) {
        if !self.wants(Section::Detect) {
            return;
        }
        let count = self.options.detections;
        if let Some(n) = self.sizes(16).into_iter().max() {
            for signal in [Signal::SIGKILL, Signal::SIGSTOP] {
                for loaded in [false, true] {
                    let name = format!("detection, n {n}, {signal}, loaded {loaded}");
                    self.each(&name, |results, subject| {
                        lifecycle::detection(results, subject, n, signal, loaded, count)
                    });
                }
            }
        }
    }

    /// Measures each store in an empty directory.
    fn on_disk(&mut self, name: &str, mut f: impl FnMut(&mut Results, &Store, &Path) -> Res<()>) {
        let disk = self.options.disk.clone();
        for store in Store::all(&self.subjects) {
            let name = format!("{}, {name}{}", store.name, store.how);
            self.attempt(&name, |results| f(results, &store, &Folder::new(&disk)?));
        }
    }

    fn workloads(&mut self) {
        if !self.wants(Section::Workloads) {
            return;
        }
        let span = Duration::from_secs(if self.options.quick { 1 } else { 3 });
        let Options { disk, workload, .. } = self.options;
        let filter = workload.as_deref().unwrap_or_default();
        let stores = Store::all(&self.subjects).into_iter();
        for store in stores.filter(Store::is_like_etcd).chain([Store::floor()]) {
            let name = format!("{}, workloads{}", store.name, store.how);
            self.attempt(&name, |results| {
                replicated::workloads::measure(results, &store, &Folder::new(disk)?, span, filter)
            });
        }
    }

    fn replicated(&mut self) {
        if !self.wants(Section::Replicated) {
            return;
        }
        let span = Duration::from_secs(if self.options.quick { 2 } else { 6 });
        let disk = self.options.disk.clone();
        for writers in [1, replicated::SERVERS] {
            self.attempt("bare sync", |results| {
                replicated::floor(results, &Folder::new(&disk)?, writers, 2_000)
            });
        }
        self.on_disk("replicated", |results, store, files| {
            replicated::measure(results, store, files, span)
        });
    }

    /// etcd takes over a second for each failover, so it gets fewer rounds.
    fn failover(&mut self) {
        if !self.wants(Section::Failover) {
            return;
        }
        let count = self.options.detections.div_ceil(2);
        for signal in [Signal::SIGKILL, Signal::SIGSTOP] {
            self.on_disk(&format!("failover, {signal}"), |results, store, files| {
                let count = if store.voters() == 1 {
                    0
                } else if store.is_ours() {
                    count
                } else {
                    count.div_ceil(10)
                };
                replicated::failover(results, store, files, signal, count)
            });
        }
    }
}
