//! Loads like those of applications: values of 1 KiB under many keys, connections that each wait
//! for one reply at a time, and watchers. The main figure is the servers' processor time for an
//! operation, which depends less on the disk and on the client than the rate does.

use super::store::Group;
use super::{SERVERS, Store, framed, grpc};
use crate::Res;
use crate::grid::TIMEOUT;
use crate::probe::Cpu;
use crate::results::{Case, Entry, Results};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::runtime::Builder;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{interval, sleep, timeout};

const KEYS: usize = 10_000;
const VALUE_BYTES: usize = 1_024;
/// The prefix of all keys that are written.
const PREFIX: &str = "user/";
/// The time between two puts that fan out to watchers.
const FAN_OUT_PERIOD: Duration = Duration::from_millis(20);

/// A connection to one server of a store. Reads are linearizable.
pub(super) trait Connection: Sized + 'static {
    type Watch: Watch;

    async fn open(port: u16) -> Res<Self>;
    async fn put(&mut self, key: &str, value: &[u8]) -> Res<()>;
    /// Returns the length of the key's value.
    async fn get(&mut self, key: &str) -> Res<usize>;
    /// Sends a put and a get for each key without waiting, and then awaits all replies.
    async fn alternate(&mut self, keys: Vec<String>, value: &[u8]) -> Res<()>;
    /// Opens a connection that follows the keys that begin with `prefix`.
    async fn watch(port: u16, prefix: String) -> Res<Self::Watch>;
}

pub(super) trait Watch: 'static {
    /// Waits for changes, and returns their number.
    async fn changes(&mut self) -> Res<usize>;
}

#[derive(Clone, Copy)]
enum Workload {
    /// Each connection sends its next request as soon as it has a reply.
    Requests {
        connections: usize,
        read_percent: u8,
        idle_watchers: usize,
    },
    /// One connection alternates puts and gets, with this many of each in flight.
    Pipeline { pairs: usize },
    /// One connection writes at a fixed rate. An operation is one change that reaches one watcher.
    FanOut { watchers: usize },
}

impl Workload {
    /// Returns whether the floor, which keeps no keys, can run this workload.
    const fn has_floor(self) -> bool {
        match self {
            Self::Requests {
                read_percent,
                idle_watchers,
                ..
            } => read_percent == 0 && idle_watchers == 0,
            Self::Pipeline { .. } => false,
            Self::FanOut { .. } => true,
        }
    }
}

const fn requests(connections: usize, read_percent: u8) -> Workload {
    Workload::Requests {
        connections,
        read_percent,
        idle_watchers: 0,
    }
}

const WORKLOADS: [(&str, Workload); 10] = [
    ("puts, 1 connection", requests(1, 0)),
    ("puts, 16 connections", requests(16, 0)),
    ("puts, 256 connections", requests(256, 0)),
    ("50 % gets, 16 connections", requests(16, 50)),
    ("50 % gets, 256 connections", requests(256, 50)),
    ("95 % gets, 16 connections", requests(16, 95)),
    ("95 % gets, 256 connections", requests(256, 95)),
    (
        "50 % gets, 1 pipeline of 64",
        Workload::Pipeline { pairs: 32 },
    ),
    (
        "fan-out to 256 watchers",
        Workload::FanOut { watchers: 256 },
    ),
    (
        "puts, 16 connections, 1,000 idle watchers",
        Workload::Requests {
            connections: 16,
            read_percent: 0,
            idle_watchers: 1_000,
        },
    ),
];

/// The state that the connections of one measurement share.
struct Load {
    /// The cumulative weights of the keys, by Zipf's law with the exponent of the YCSB benchmark.
    weights: Vec<f64>,
    /// Random bytes, of which each value is a slice.
    bytes: Vec<u8>,
    operations: Cell<usize>,
}

impl Load {
    fn new() -> Self {
        let weights = (1..=KEYS).scan(0.0, |sum, rank| {
            *sum += (rank as f64).powf(-0.99);
            Some(*sum)
        });
        Self {
            weights: weights.collect(),
            bytes: (0..64 * VALUE_BYTES).map(|_| fastrand::u8(..)).collect(),
            operations: Cell::new(0),
        }
    }

    fn random_key(&self) -> String {
        let point = fastrand::f64() * self.weights[KEYS - 1];
        key(self.weights.partition_point(|&sum| sum < point))
    }

    fn random_value(&self) -> &[u8] {
        &self.bytes[fastrand::usize(..self.bytes.len() - VALUE_BYTES)..][..VALUE_BYTES]
    }

    fn count(&self, operations: usize) {
        self.operations.update(|sum| sum + operations);
    }
}

/// Returns the key with this rank of popularity. The bits are reversed so that popular keys are not
/// neighbours.
fn key(rank: usize) -> String {
    format!("{PREFIX}{:08x}", (rank as u32).reverse_bits())
}

/// Runs each workload whose name contains `filter` for `span`, against the leader of three new servers.
pub(crate) fn measure(
    results: &mut Results,
    store: &Store,
    disk: &Path,
    span: Duration,
    filter: &str,
) -> Res<()> {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?;
    let group = Group::start(store, disk)?;
    if store.is_ours() || store.is_floor() {
        measure_all::<framed::Framed>(results, store, &group, span, filter)
    } else {
        measure_all::<grpc::Grpc>(results, store, &group, span, filter)
    }
}

fn measure_all<C: Connection>(
    results: &mut Results,
    store: &Store,
    group: &Group<'_>,
    span: Duration,
    filter: &str,
) -> Res<()> {
    let load = Rc::new(Load::new());
    let cpu = group.cpu()?;
    let subject = &format!("{}{}", store.name, store.how);
    let at = |section| Entry {
        section,
        subject,
        case: Case::default(),
    };
    run(span, fill::<C>(store.port(group.leader()?), &load))?;
    for (name, workload) in WORKLOADS {
        if !name.contains(filter) || store.is_floor() && !workload.has_floor() {
            continue;
        }
        let leader = group.leader()?;
        let (rate, cost) = run(span, async {
            let tasks = start::<C>(workload, store, leader, &load).await?;
            sample(tasks, &load, &cpu, span).await
        })?;
        results.add(at("processor time"), name, "µs", cost.as_secs_f64() * 1e6);
        results.add(at("operations"), name, "1/s", rate);
    }
    Ok(())
}

/// Runs `work`, which should take about `span`, and then closes all connections that it opened.
fn run<T>(span: Duration, work: impl Future<Output = Res<T>>) -> Res<T> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, async { timeout(span + TIMEOUT, work).await? })
}

/// Gives every key a value.
async fn fill<C: Connection>(port: u16, load: &Rc<Load>) -> Res<()> {
    const WRITERS: usize = 50;
    let mut writers = JoinSet::new();
    for first in 0..WRITERS {
        let mut connection = C::open(port).await?;
        let load = load.clone();
        writers.spawn_local(async move {
            for rank in (first..KEYS).step_by(WRITERS) {
                connection.put(&key(rank), load.random_value()).await?;
            }
            Ok(())
        });
    }
    writers.join_all().await.into_iter().collect()
}

/// Starts a task for each connection of a workload. A task ends only if it fails.
async fn start<C: Connection>(
    workload: Workload,
    store: &Store,
    leader: usize,
    load: &Rc<Load>,
) -> Res<JoinSet<Res<()>>> {
    let mut tasks = JoinSet::new();
    let watch = |number: usize, prefix| C::watch(store.port(number % SERVERS), prefix);
    match workload {
        Workload::Requests {
            connections,
            read_percent,
            idle_watchers,
        } => {
            for number in 0..idle_watchers {
                let watch = watch(number, format!("idle/{number}/")).await?;
                tasks.spawn_local(follow(watch, load.clone()));
            }
            let mut opened = Vec::new();
            for _ in 0..connections {
                opened.push(C::open(store.port(leader)).await?);
            }
            for connection in opened {
                tasks.spawn_local(request(connection, read_percent, load.clone()));
            }
        }
        Workload::Pipeline { pairs } => {
            let connection = C::open(store.port(leader)).await?;
            tasks.spawn_local(alternate(connection, pairs, load.clone()));
        }
        Workload::FanOut { watchers } => {
            for number in 0..watchers {
                tasks.spawn_local(follow(watch(number, PREFIX.into()).await?, load.clone()));
            }
            tasks.spawn_local(publish(C::open(store.port(leader)).await?, load.clone()));
        }
    }
    Ok(tasks)
}

async fn request(mut connection: impl Connection, read_percent: u8, load: Rc<Load>) -> Res<()> {
    loop {
        let key = load.random_key();
        if fastrand::u8(..100) >= read_percent {
            connection.put(&key, load.random_value()).await?;
        } else if connection.get(&key).await? != VALUE_BYTES {
            return Err(format!("the value of {key} does not have {VALUE_BYTES} bytes").into());
        }
        load.count(1);
    }
}

async fn alternate(mut connection: impl Connection, pairs: usize, load: Rc<Load>) -> Res<()> {
    loop {
        let keys = (0..pairs).map(|_| load.random_key()).collect();
        connection.alternate(keys, load.random_value()).await?;
        load.count(2 * pairs);
    }
}

async fn publish(mut connection: impl Connection, load: Rc<Load>) -> Res<()> {
    let mut ticks = interval(FAN_OUT_PERIOD);
    loop {
        ticks.tick().await;
        connection
            .put(&load.random_key(), load.random_value())
            .await?;
    }
}

async fn follow(mut watch: impl Watch, load: Rc<Load>) -> Res<()> {
    loop {
        load.count(watch.changes().await?);
    }
}

/// Returns the operations per second during `span` after a warm-up, and the processor time of each.
async fn sample(
    mut tasks: JoinSet<Res<()>>,
    load: &Load,
    cpu: &Cpu,
    span: Duration,
) -> Res<(f64, Duration)> {
    sleep(span / 5).await;
    load.operations.set(0);
    let begin = Instant::now();
    let used_before = cpu.used()?;
    sleep(span).await;
    let took = begin.elapsed();
    let used = cpu.used()? - used_before;
    if let Some(failed) = tasks.try_join_next() {
        failed??;
    }
    let operations = u32::try_from(load.operations.get())?;
    let cost = used
        .checked_div(operations)
        .ok_or("no operation completed")?;
    Ok((f64::from(operations) / took.as_secs_f64(), cost))
}
