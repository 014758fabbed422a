//! The replicated log compared with etcd: three servers each, on one disk, with the same
//! records and the same number of them in flight.

pub(crate) mod bare;
mod client;
mod etcd;
mod framed;
mod grpc;
mod store;
pub(crate) mod workloads;

use crate::Res;
use crate::floor;
use crate::grid::TIMEOUT;
use crate::results::{Case, Entry, Results};
use hdrhistogram::Histogram;
use nix::sys::signal::Signal;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::Barrier;
use std::time::{Duration, Instant};
use store::Group;
pub(crate) use store::SERVERS;
pub(crate) use store::Store;

/// The size of a record in bytes.
const BYTES: usize = 64;
/// The number of records in flight, over all clients.
const OPEN: usize = 1_000;
/// How many sequential writes are measured before switching to the baseline.
const TURN: usize = 200;
/// How long to wait for a decision while a leader is gone, before another record is submitted: the
/// previous one may be lost with the leader.
const RETRY_AFTER: Duration = Duration::from_millis(20);

fn at<'a>(section: &'static str, subject: &'a str) -> Entry<'a> {
    let n = SERVERS;
    let bytes = BYTES;
    let all = true;
    let case = Case { n, bytes, all };
    Entry {
        section,
        subject,
        case,
    }
}

fn add_percentiles(results: &mut Results, subject: &str, how: &str, times: &Histogram<u64>) {
    for (name, share) in [("p50", 0.5), ("p99", 0.99)] {
        let what = format!("one at a time{how}, {name}");
        let value = times.value_at_quantile(share) as f64 / 1e3;
        results.add(at("replicated", subject), &what, "µs", value);
    }
}

/// Measures the baseline latency of a durable write to `writers` replicas.
pub(crate) fn floor(results: &mut Results, disk: &Path, writers: usize, count: usize) -> Res<()> {
    let subject = match writers {
        1 => "fdatasync".to_owned(),
        _ => format!("{writers} concurrent fdatasyncs + 2 round trips"),
    };
    add_percentiles(results, &subject, "", &bare(disk, writers, count)?);
    Ok(())
}

/// Returns the latencies of appending and syncing a record. Several `writers` append to their own
/// files concurrently; a latency is then the time until a majority has synced, plus two TCP round
/// trips.
fn bare(disk: &Path, writers: usize, count: usize) -> Res<Histogram<u64>> {
    let trips = floor::round_trips(count)?;
    // A writer that fails before the first round would block the others.
    let files = (0..writers)
        .map(|id| File::create(disk.join(format!("bare{id}"))))
        .collect::<std::io::Result<Vec<_>>>()?;
    let begin = Barrier::new(writers);
    let append = |mut file: File| -> std::io::Result<Vec<Duration>> {
        let rounds = trips.iter().map(|_| {
            begin.wait();
            let begin = Instant::now();
            file.write_all(&[b'x'; BYTES])?;
            file.sync_data()?;
            Ok(begin.elapsed())
        });
        // All take part in each round, even after an error.
        let rounds: Vec<_> = rounds.collect();
        rounds.into_iter().collect()
    };
    let synced = std::thread::scope(|scope| -> Res<Vec<_>> {
        let threads: Vec<_> = files
            .into_iter()
            .map(|file| {
                scope.spawn({
                    let append = &append;
                    move || append(file)
                })
            })
            .collect();
        let mut synced = Vec::new();
        for thread in threads {
            synced.push(thread.join().map_err(|_| "a writer panicked")??);
        }
        Ok(synced)
    })?;
    let mut times = Histogram::<u64>::new(3)?;
    for (round, trip) in trips.iter().enumerate() {
        let mut syncs: Vec<_> = synced.iter().map(|times| times[round]).collect();
        syncs.sort_unstable();
        let took = syncs[writers / 2] + *trip * if writers > 1 { 2 } else { 0 };
        times.record(u64::try_from(took.as_nanos())?)?;
    }
    Ok(times)
}

/// Measures records decided one at a time for a client of the leader, then with [`OPEN`] of them in
/// flight, over a client for each server.
pub(crate) fn measure(
    results: &mut Results,
    store: &Store,
    disk: &Path,
    span: Duration,
) -> Res<()> {
    let group = Group::start(store, disk)?;
    let mut client = store.client(group.leader()?)?;
    let mut times = Histogram::<u64>::new(3)?;
    let mut ratios = Vec::new();
    let until = Instant::now() + span / 2;
    // Alternate with the baseline, since a shared disk's speed changes from second to second.
    while Instant::now() < until {
        let mut turn = Histogram::<u64>::new(3)?;
        for _ in 0..TURN {
            let begin = Instant::now();
            client.submit(1)?;
            if client.wait_for_decisions(TIMEOUT)? != 1 {
                return Err("a record is not decided".into());
            }
            turn.record(u64::try_from(begin.elapsed().as_nanos())?)?;
        }
        let floor = bare(disk, store.voters(), TURN)?;
        ratios.push(turn.value_at_quantile(0.5) as f64 / floor.value_at_quantile(0.5) as f64);
        times.add(turn)?;
    }
    add_percentiles(results, &store.name, store.how, &times);
    ratios.sort_by(f64::total_cmp);
    let what = format!("one at a time{}, p50 ÷ the floor's", store.how);
    results.add(
        at("replicated", &store.name),
        &what,
        "",
        ratios[ratios.len() / 2],
    );
    drop(client);
    let clients = (0..SERVERS).map(|id| store.client(id));
    let clients = clients.collect::<Res<Vec<_>>>()?;
    let rate = std::thread::scope(|scope| -> Res<f64> {
        let floods: Vec<_> = clients
            .into_iter()
            .map(|client| scope.spawn(move || flood(client, span)))
            .collect();
        let mut rate = 0.0;
        for flood in floods {
            rate += flood.join().map_err(|_| "a client panicked")??;
        }
        Ok(rate)
    })?;
    let what = format!("decisions{}, {OPEN} in flight", store.how);
    results.add(at("replicated", &store.name), &what, "1/s", rate);
    Ok(())
}

/// Returns the decisions per second of one client that keeps its share of [`OPEN`] in flight for
/// `span`, after a warm-up of a fifth of that time.
fn flood(mut client: Box<dyn client::Client>, span: Duration) -> Res<f64> {
    let mut begin = Instant::now();
    let mut decided = 0;
    let mut warm = false;
    client.submit(OPEN / SERVERS)?;
    loop {
        let count = client.wait_for_decisions(TIMEOUT)?;
        if count == 0 {
            return Err("nothing is decided".into());
        }
        decided += count;
        if !warm && begin.elapsed() > span / 5 {
            begin = Instant::now();
            decided = 0;
            warm = true;
        }
        if begin.elapsed() > span {
            return Ok(decided as f64 / begin.elapsed().as_secs_f64());
        }
        client.submit(count)?;
    }
}

/// Kills or stops the leader `count` times, and brings it back. Measures the time until another
/// server has a record decided.
pub(crate) fn failover(
    results: &mut Results,
    store: &Store,
    disk: &Path,
    signal: Signal,
    count: usize,
) -> Res<()> {
    let mut group = Group::start(store, disk)?;
    for _ in 0..count {
        let leader = group.leader()?;
        let mut client = store.client((leader + 1) % SERVERS)?;
        client.submit(1)?;
        client.wait_for_decisions(TIMEOUT)?;
        group.signal(leader, signal)?;
        let begin = Instant::now();
        loop {
            // Requests may be refused while there is no leader.
            let decided = client
                .submit(1)
                .and_then(|()| client.wait_for_decisions(RETRY_AFTER));
            if decided.is_ok_and(|count| count > 0) {
                break;
            }
            if begin.elapsed() > TIMEOUT {
                return Err("no other server leads".into());
            }
        }
        let took = begin.elapsed().as_secs_f64() * 1e3;
        let what = format!("{signal} of the leader to the next decision{}", store.how);
        results.add(at("failover", &store.name), &what, "ms", took);
        group.restore(leader, signal)?;
    }
    Ok(())
}
