//! The replicated key-value store under kills, stops, cuts of links and rolling restarts, while
//! clients record a history that is checked for linearizability, and watchers see each write once.
//!
//! The clients use the Rust, blocking Python and asyncio libraries, and raw TCP connections. No
//! library call may outlast its timeout by more than 1 s. Every ten seconds the faults pause, and
//! every server must commit a request within 15 s.

mod agents;
mod client;
mod grid;
mod history;
mod locks;
mod progress;
mod python;
mod watcher;
mod writes;

pub use agents::run as run_agents;

use crate::lock;
use client::{Kind, LIMIT, Shared};
use fastrand::Rng;
use grid::UpGrid;
use progress::Probe;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

/// The time between two checkpoints, at which all faults are healed.
const CHECKPOINT: Duration = Duration::from_secs(10);
/// How long after the faults are repaired each server may take to commit a request.
const PROGRESS: Duration = Duration::from_secs(15);
/// A rolling restart follows one in this many checkpoints.
const ROLLING: u64 = 3;
/// The interval between checks for due repairs.
const TICK: Duration = Duration::from_millis(10);

/// The settings of a soak of the store.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The program to run as `BINARY up ...`.
    pub binary: PathBuf,
    /// The number of servers, at least 3.
    pub servers: usize,
    /// The runtime of the servers, a value of `--runtime`.
    pub runtime: String,
    /// The number of concurrent clients. They cycle through the Rust, blocking Python and asyncio
    /// libraries, the Rust library without following the leader, and a raw connection without a
    /// session.
    pub clients: usize,
    /// The pause of each client between two operations.
    pub pause: Duration,
    /// The program that runs the clients in Python.
    pub python: PathBuf,
    /// The duration, not counting rolling restarts and the checks at the end.
    pub time: Duration,
    /// The seed of all random actions. It does not determine their outcome.
    pub seed: u64,
}

/// The actions and results of a soak; displayed as Markdown.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Descriptions of the violations.
    pub violations: Vec<String>,
    /// The number of operations that were answered.
    pub answered: u64,
    /// The number of operations that were not answered, and may have taken effect.
    pub unanswered: u64,
    /// The number of operations that failed with the promise that they had no effect.
    pub refused: u64,
    /// The duration of the longest call of a client library.
    pub longest: Duration,
    /// The number of writes that a watcher saw, summed over the watchers.
    pub watched: u64,
    /// The number of keys whose history was found linearizable.
    pub judged: u64,
    /// The number of keys for which the linearizability search gave up.
    pub unjudged: u64,
    /// How often a single server was killed.
    pub kills: u64,
    /// How often all servers were killed at once.
    pub all_at_once: u64,
    /// How often all servers were restarted one after the other.
    pub rolling: u64,
    /// How often a server was paused with SIGSTOP.
    pub stops: u64,
    /// How often one direction of a link was cut or slowed.
    pub cuts: u64,
    /// The number of reconfigurations of agents that the grid accepted.
    pub changes: u64,
    /// The number of locks that passed to a second client after expiring neither early nor late.
    pub locks: u64,
    /// The number of leases whose key became free neither early nor late.
    pub leases: u64,
    /// The longest that a lock or lease was still held after its TTL, under faults too.
    pub overdue: Duration,
    /// The number of checkpoints at which every server made progress in time.
    pub checkpoints: u64,
    /// The longest time from the repair of all faults until every server had committed a request.
    pub slowest: Duration,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "**{} violations**\n", self.violations.len())?;
        for words in &self.violations {
            writeln!(f, "- {words}")?;
        }
        writeln!(f, "| event | count |\n| --- | ---: |")?;
        for (name, count) in [
            ("operations with an answer", self.answered),
            ("operations without an answer", self.unanswered),
            ("operations that failed without an effect", self.refused),
            ("writes that watchers saw", self.watched),
            ("keys with a linearizable history", self.judged),
            ("keys whose history takes too long to judge", self.unjudged),
            ("servers killed", self.kills),
            ("simultaneous kills of all servers", self.all_at_once),
            ("rolling restarts", self.rolling),
            ("servers stopped", self.stops),
            ("directions of links cut or slowed", self.cuts),
            ("changes of agents", self.changes),
            ("locks that lasted their time", self.locks),
            ("leases that lasted their time", self.leases),
            ("checkpoints", self.checkpoints),
        ]
        .into_iter()
        .filter(|(_, count)| *count > 0)
        {
            writeln!(f, "| {name} | {count} |")?;
        }
        let slowest = self.slowest;
        let longest = self.longest;
        write!(
            f,
            "\nAfter each checkpoint began, every server decided something within {slowest:.1?}."
        )?;
        if !longest.is_zero() {
            write!(
                f,
                " The longest call took {longest:.3?}; its limit was {LIMIT:?}."
            )?;
        }
        if self.locks + self.leases > 0 {
            let overdue = self.overdue;
            write!(
                f,
                " Locks and leases were seen held up to {overdue:.1?} after their time, outages included."
            )?;
        }
        writeln!(f)
    }
}

const STORE_PROBES: &[Probe] = &[Probe {
    request: "put progress 1",
    is_success: |reply| reply == "ok",
}];

/// A later repair: its time, and the web UI's command for it.
type Repair = (Instant, String);

/// Runs a store with its clients and faults.
///
/// # Errors
/// If processes cannot be started or reached. Violations are in the report.
pub fn run(settings: &Settings) -> io::Result<Report> {
    let grid = UpGrid::start(settings, "kv")?;
    let mut report = Report::default();
    check_progress(&grid.addresses, STORE_PROBES, &mut report);
    if let Some(violation) = report.violations.pop() {
        let found = format!("{violation}: does `chatroom up --protocol kv` work?");
        return Err(io::Error::other(found));
    }
    let python = |mode| Kind::Python(&settings.python, mode);
    let libraries = [Kind::Rust, python("blocking"), python("asyncio")];
    let kinds = libraries.into_iter().chain([Kind::RustPinned, Kind::Lines]);
    let clients: Vec<_> = kinds.cycle().take(settings.clients).collect();
    let shared = Shared::new(&grid.addresses, settings.pause, settings.seed);
    let act = |report: &mut Report| inject_faults(settings, &grid, STORE_PROBES, || (), report);
    with_clients(&shared, &clients, &libraries, &mut report, act)?;
    Ok(report)
}

/// Runs clients against an already running store for `time`, then checks linearizability and
/// progress. The caller injects the faults, and must repair them within `time`.
#[must_use]
pub fn judge(addresses: &[SocketAddr], clients: usize, time: Duration, seed: u64) -> Report {
    let mut report = Report::default();
    let kinds = [Kind::Lines, Kind::RustPinned, Kind::Rust]
        .into_iter()
        .cycle();
    let clients: Vec<_> = kinds.take(clients).collect();
    let shared = Shared::new(addresses, Duration::ZERO, seed);
    with_clients(&shared, &clients, &[], &mut report, |report| {
        sleep(time);
        check_progress(addresses, STORE_PROBES, report);
    });
    report
}

/// Runs clients and watchers while `act` runs, and checks what they saw.
fn with_clients<T>(
    shared: &Shared<'_>,
    clients: &[Kind<'_>],
    watchers: &[Kind<'_>],
    report: &mut Report,
    act: impl FnOnce(&mut Report) -> T,
) -> T {
    let mut failures = Vec::new();
    let mut join = |thread: thread::ScopedJoinHandle<'_, io::Result<()>>| match thread.join() {
        Ok(outcome) => failures.extend(outcome.err().map(|error| error.to_string())),
        Err(_) => failures.push("a client panicked".into()),
    };
    let result = thread::scope(|scope| {
        let watchers = watcher::start(scope, shared, watchers);
        let clients = clients.iter().zip(0..);
        let clients = clients.map(|(kind, at)| scope.spawn(move || client::run(shared, *kind, at)));
        let clients: Vec<_> = clients.collect();
        let result = act(report);
        shared.ends.store(true, Ordering::Release);
        clients.into_iter().for_each(&mut join);
        if !watchers.is_empty() {
            join(scope.spawn(|| watcher::stop(shared)));
        }
        watchers.into_iter().for_each(&mut join);
        result
    });
    let mut history = lock(&shared.history);
    history.finish();
    report.answered = history.answered;
    report.unanswered = history.unanswered;
    report.refused = history.refused;
    report.longest = history.longest;
    report.judged = history.judged;
    report.unjudged = history.unjudged;
    report.watched = history.writes.watched;
    report.violations.append(&mut failures);
    report.violations.append(&mut history.violations);
    report
        .violations
        .extend(history.writes.check(watchers.len()));
    result
}

/// Injects faults until the time is over. At each checkpoint, repairs all faults, checks for
/// progress and, except at the first, calls `on_recovery`.
fn inject_faults(
    settings: &Settings,
    grid: &UpGrid,
    probes: &[Probe],
    on_recovery: impl Fn(),
    report: &mut Report,
) -> io::Result<()> {
    let mut rng = Rng::with_seed(settings.seed);
    let mut end = Instant::now() + settings.time;
    let mut rounds = 0;
    let mut repairs: Vec<Repair> = Vec::new();
    let mut next_action = Instant::now();
    let mut next_checkpoint = Instant::now();
    // The sum of the pauses between actions, so that a slow machine gets as many as a fast one.
    let mut paused = Duration::ZERO;
    loop {
        let now = Instant::now();
        let is_over = now >= end && paused >= settings.time;
        if now >= next_checkpoint || is_over {
            repairs.clear();
            grid.perform("heal")?;
            check_progress(&grid.addresses, probes, report);
            if rounds > 0 {
                on_recovery();
            }
            if is_over {
                return Ok(());
            }
            if rounds % ROLLING == 0 {
                restart_in_turn(grid, probes, report)?;
                // Rolling restarts don't count towards the duration, so slow starts take no time
                // from other faults.
                end += now.elapsed();
            }
            rounds += 1;
            next_checkpoint = Instant::now() + CHECKPOINT;
        }
        let (due, later) = repairs.into_iter().partition(|(at, _)| *at <= now);
        repairs = later;
        for (_, words) in due {
            grid.perform(&words)?;
        }
        if now >= next_action {
            perform_random_action(&mut rng, settings.servers, grid, &mut repairs, report)?;
            let pause = Duration::from_millis(rng.u64(100..900));
            next_action = now + pause;
            paused += pause;
        }
        sleep(TICK);
    }
}

/// Restarts one server after the other, each once the one before serves again.
fn restart_in_turn(grid: &UpGrid, probes: &[Probe], report: &mut Report) -> io::Result<()> {
    for id in 0..grid.addresses.len() {
        grid.perform(&format!("restart {id}"))?;
        wait_for_progress(&grid.addresses, probes, report);
    }
    report.rolling += 1;
    Ok(())
}

/// Performs one random action, and schedules its repair.
fn perform_random_action(
    rng: &mut Rng,
    servers: usize,
    grid: &UpGrid,
    repairs: &mut Vec<Repair>,
    report: &mut Report,
) -> io::Result<()> {
    let id = rng.usize(..servers);
    let other = rng.usize(1..servers);
    let peer = (id + other) % servers;
    let back = Instant::now() + Duration::from_millis(rng.u64(10..1500));
    let mut inject = |action: String, repair: String| {
        repairs.push((back, repair));
        grid.perform(&action)
    };
    match rng.u32(..100) {
        0..35 => {
            report.kills += 1;
            inject(format!("kill {id}"), format!("restart {id}"))
        }
        35..55 => {
            report.stops += 1;
            inject(format!("stop {id}"), format!("continue {id}"))
        }
        55..75 => {
            report.cuts += 1;
            inject(format!("cut {id} {peer}"), format!("mend {id} {peer}"))
        }
        75..85 => {
            report.cuts += 2;
            inject(format!("cut {id} {peer}"), format!("mend {id} {peer}"))?;
            inject(format!("cut {peer} {id}"), format!("mend {peer} {id}"))
        }
        85..96 => {
            report.cuts += 1;
            let lag = rng.u64(5..300);
            inject(
                format!("lag {id} {peer} {lag}"),
                format!("lag {id} {peer} 0"),
            )
        }
        _ => {
            report.all_at_once += 1;
            (0..servers).try_for_each(|id| inject(format!("kill {id}"), format!("restart {id}")))
        }
    }
}

/// Checks that every server makes progress, and records the checkpoint in `report`.
fn check_progress(addresses: &[SocketAddr], probes: &[Probe], report: &mut Report) {
    if let Some(time) = wait_for_progress(addresses, probes, report) {
        report.checkpoints += 1;
        report.slowest = report.slowest.max(time);
    }
}

/// Waits until every probe has succeeded at every server, and returns how long that took. On a
/// timeout, records a violation and returns `None`.
fn wait_for_progress(
    addresses: &[SocketAddr],
    probes: &[Probe],
    report: &mut Report,
) -> Option<Duration> {
    let failures = match progress::wait(addresses, probes, PROGRESS) {
        Ok(time) => return Some(time),
        Err(failures) => failures,
    };
    let states = addresses.iter().map(|address| {
        let status = client::ask_once(*address, "status");
        status.unwrap_or_else(|| format!("no answer from {address}"))
    });
    let states = states.collect::<Vec<_>>().join("; ");
    report
        .violations
        .push(format!("without faults, {failures}: {states}"));
    None
}
