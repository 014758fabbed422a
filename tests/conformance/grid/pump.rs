//! Broadcasts in the background, and checks of the logs that receive them.

use super::{RecordedGrid, until};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The pause between two broadcasts of one server.
const PAUSE: Duration = Duration::from_millis(2);

/// Broadcasts numbered messages `ID.K` at some servers of a grid until it is stopped.
pub(crate) struct Pump {
    stop: Arc<AtomicBool>,
    senders: Vec<(usize, JoinHandle<usize>)>,
}

impl Pump {
    pub(crate) fn start(grid: &RecordedGrid, ids: &[usize]) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let senders = ids.iter().map(|&id| {
            let mut master = grid.master(id);
            // A client that was served once keeps its connection slot as long as it is not idle.
            master.alive();
            let stop = Arc::clone(&stop);
            let sender = thread::spawn(move || {
                let mut count = 0;
                // At least one, however late the thread runs.
                while count == 0 || !stop.load(Ordering::Relaxed) {
                    master.send(&format!("broadcast {}", text(id, count)));
                    count += 1;
                    thread::sleep(PAUSE);
                }
                // The reply shows that all of them were accepted.
                master.alive();
                count
            });
            (id, sender)
        });
        Self {
            senders: senders.collect(),
            stop,
        }
    }

    /// Stops, and returns the number of broadcasts at each server.
    pub(crate) fn stop(self) -> Vec<(usize, usize)> {
        self.stop.store(true, Ordering::Relaxed);
        let counts: Vec<_> = self
            .senders
            .into_iter()
            .map(|(id, sender)| (id, sender.join().expect("a sender")))
            .collect();
        assert!(counts.iter().all(|&(_, count)| count > 0));
        counts
    }

    /// Stops, and waits until each of its servers has every broadcast once and in order.
    pub(crate) fn stop_and_check(self, grid: &RecordedGrid) {
        let counts = self.stop();
        for &(id, _) in &counts {
            complete(grid, id, &counts);
        }
    }
}

/// Broadcasts messages of 4 KB at server 0 until it has dropped `stalled`, however much the system
/// buffers. Returns the number of broadcasts. Waits for `readers` after every 100 messages;
/// otherwise a busy machine might get them dropped too.
pub(crate) fn broadcast_until_dropped(
    grid: &RecordedGrid,
    stalled: usize,
    readers: &[usize],
    mut each_piece: impl FnMut(),
) -> usize {
    let filler = "x".repeat(4096);
    let mut master = grid.master(0);
    let watches: Vec<_> = readers.iter().map(|&id| grid.watch(id)).collect();
    let mut count = 0;
    until("the stalled peer is dropped", || {
        each_piece();
        for _ in 0..100 {
            master.send(&format!("broadcast {} {filler}", text(0, count)));
            count += 1;
        }
        until("the readers have every text", || {
            watches.iter().all(|watch| watch.delivered() >= count)
        });
        !master.alive().contains(&stalled)
    });
    count
}

pub(crate) fn text(id: usize, number: usize) -> String {
    format!("{id}.{number}")
}

/// Waits until the log of `id` has all broadcasts in `counts`, and asserts that those of each
/// sender are in order and without duplicates.
pub(crate) fn complete(grid: &RecordedGrid, id: usize, counts: &[(usize, usize)]) {
    let mut master = grid.master(id);
    for &(sender, count) in counts {
        let what = format!("{count} messages of {sender} at {id}");
        let mut had = 0;
        let log = loop {
            let mut log = Vec::new();
            // The time limit applies to each new message, not to all of them.
            until(&what, || {
                log = numbers(&master.get(), sender);
                log.len() > had || log.len() >= count
            });
            had = log.len();
            if had >= count {
                break log;
            }
        };
        assert!(log.iter().copied().eq(0..count), "{what}: {log:?}");
    }
}

/// Returns the numbers of the broadcasts of `sender`, in the order of the log.
pub(crate) fn numbers(log: &[String], sender: usize) -> Vec<usize> {
    let prefix = format!("{sender}.");
    let own = log.iter().filter_map(|text| text.strip_prefix(&prefix));
    own.map(|number| number.split(' ').next().unwrap().parse().unwrap())
        .collect()
}

/// Whether the numbers are strictly ascending: no duplicates, nothing out of order.
pub(crate) fn is_ascending(numbers: &[usize]) -> bool {
    numbers.is_sorted_by(|a, b| a < b)
}
