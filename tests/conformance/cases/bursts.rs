//! Bursts of messages, and receivers that fail during a burst.

use crate::grid::pump::{broadcast_until_dropped, complete, numbers, text};
use crate::grid::server::Master;
use crate::grid::{Kind, RecordedGrid, all, long, long_timeouts, strict, within};
use std::thread;
use std::time::{Duration, Instant};

const SECOND: Duration = Duration::from_secs(1);

/// Returns `count` broadcasts for server 0, of `length` bytes each.
fn burst(count: usize, length: usize) -> Vec<u8> {
    let mut lines = Vec::with_capacity(count * (length + 11));
    for number in 0..count {
        let begin = format!("{} ", text(0, number));
        let filler = "x".repeat(length - begin.len());
        lines.extend_from_slice(format!("broadcast {begin}{filler}\n").as_bytes());
    }
    lines
}

/// Sends a burst and waits until the server has processed it. Returns how long that took.
fn send_burst(master: &mut Master, burst: &[u8]) -> Duration {
    let begin = Instant::now();
    master.write(burst).unwrap();
    master.alive();
    begin.elapsed()
}

pub(crate) fn ten_thousand_broadcasts_in_one_write_arrive_in_order(kind: Kind) {
    let grid = RecordedGrid::connected(&all(kind, 8), long_timeouts());
    let begin = Instant::now();
    send_burst(&mut grid.master(0), &burst(10_000, 64));
    for id in grid.ids() {
        complete(&grid, id, &[(0, 10_000)]);
    }
    eprintln!("10,000 broadcasts in 8 logs: {:?}", begin.elapsed());
    for id in grid.ids() {
        assert_eq!(grid.master(id).get().len(), 10_000);
    }
}

pub(crate) fn killing_a_receiver_in_a_burst_affects_no_other(kind: Kind) {
    const COUNT: usize = 20_000;
    let lines = burst(COUNT, 64);
    for round in 0..if long() { 100 } else { 1 } {
        let mut grid = RecordedGrid::connected(&all(kind, 4), long_timeouts());
        let mut master = grid.master(0);
        let mut victim = grid.master(2);
        thread::scope(|scope| {
            scope.spawn(|| send_burst(&mut master, &lines));
            // Each round kills the server at a different point of the burst.
            victim.wait_for_log("part of the burst has arrived", |log| {
                log.len() > round * 100
            });
            grid.kill(2);
        });
        for id in grid.others(2) {
            complete(&grid, id, &[(0, COUNT)]);
        }
        grid.wait_alive(&grid.others(2));
        grid.start(2);
        within(
            "all servers are connected after a burst",
            grid.wait_connected(),
            SECOND,
        );
        assert!(grid.master(2).get().is_empty());
    }
}

/// The burst has 20 MB; the stopped receiver stays within its lag limit.
pub(crate) fn a_paused_receiver_blocks_nobody_and_catches_up(kind: Kind) {
    const COUNT: usize = 5000;
    let lines = burst(COUNT, 4096);
    let run = |stopped: bool| {
        let grid = RecordedGrid::connected(&all(kind, 4), long_timeouts());
        if stopped {
            grid.stop(2);
        }
        let begin = Instant::now();
        send_burst(&mut grid.master(0), &lines);
        let took = wait_for_others(&grid, begin, COUNT);
        (grid, took)
    };
    if strict() {
        // Alternates, since the speed of the machine varies over time.
        let mut times: Vec<_> = (0..7).map(|_| [run(false).1, run(true).1]).collect();
        let [undisturbed, stopped] = [0, 1].map(|which| {
            times.sort_unstable_by_key(|pair| pair[which]);
            times[times.len() / 2][which]
        });
        eprintln!("20 MB in three logs: {stopped:?}, undisturbed {undisturbed:?}");
        within(
            "a paused receiver does not slow down the others",
            stopped,
            undisturbed * 12 / 10,
        );
    }
    let (grid, _) = run(true);
    grid.resume(2);
    within(
        "a resumed receiver is connected",
        grid.wait_connected(),
        SECOND,
    );
    if !strict() {
        complete(&grid, 2, &[(0, COUNT)]);
    }
    grid.check_delivery(0, &[1, 2, 3]);
}

fn wait_for_others(grid: &RecordedGrid, begin: Instant, count: usize) -> Duration {
    for id in [1, 3] {
        complete(grid, id, &[(0, count)]);
    }
    begin.elapsed()
}

pub(crate) fn a_receiver_beyond_max_lag_is_dropped_and_reconnects(kind: Kind) {
    let options = format!(
        "{} --max-lag 1000000 --max-high-water 200000",
        long_timeouts()
    );
    let grid = RecordedGrid::connected(&all(kind, 4), &options);
    grid.stop(2);
    let count = broadcast_until_dropped(&grid, 2, &[1, 3], || {});
    for id in [1, 3] {
        complete(&grid, id, &[(0, count)]);
    }
    grid.resume(2);
    within(
        "a dropped receiver is connected",
        grid.wait_connected(),
        SECOND,
    );
    grid.check_delivery(0, &[1, 2, 3]);
    let had = numbers(&grid.master(2).get(), 0);
    assert!(had.iter().copied().eq(0..had.len()), "a gap in a session");
    assert!(had.len() < count);
}
