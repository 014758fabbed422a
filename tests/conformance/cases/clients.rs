//! Clients that connect, send something and leave at once: what they sent is processed, even if the
//! server was busy or stopped when they came.

use crate::grid::raw_client::RawClient;
use crate::grid::{Kind, RecordedGrid, all, link_port, long_timeouts, master_port, until};
use std::sync::Barrier;
use std::thread::{self, sleep};
use std::time::Duration;

/// Concurrent clients.
const CLIENTS: usize = 40;
/// Time for the data to reach the server's kernel before a reset, which could overtake it.
const ARRIVAL: Duration = Duration::from_millis(5);

/// Resets every `every`-th connection instead of closing it; 0 resets none.
#[derive(Clone, Copy)]
struct Resets {
    every: usize,
}

impl Resets {
    const NEVER: Self = Self { every: 0 };

    const fn includes(self, number: usize) -> bool {
        self.every != 0 && number.is_multiple_of(self.every)
    }
}

/// Connects, sends `line` and leaves.
fn connect_and_send(grid: &RecordedGrid, port: u16, line: &str, resets: bool) {
    let mut client = RawClient::new(grid.host, port);
    client.send(line.as_bytes());
    if resets {
        sleep(ARRIVAL);
        client.reset();
    }
}

/// The listener that clients connect to, and what they send.
#[derive(Clone, Copy)]
enum Traffic {
    /// A client's broadcast.
    Broadcast,
    /// A session of a peer, the same for all clients.
    AsOnePeer,
    /// A session of a peer, a different one for each client.
    AsPeers,
}

impl Traffic {
    fn connect_and_send(self, grid: &RecordedGrid, number: usize, resets: Resets) {
        let resets = resets.includes(number);
        let peer = match self {
            Self::Broadcast => {
                let line = format!("broadcast m{number}\n");
                return connect_and_send(grid, master_port(0), &line, resets);
            }
            Self::AsOnePeer => 1,
            Self::AsPeers => 1 + number % CLIENTS,
        };
        let line = format!("ping {peer}\nmsg {peer} m{number}\n");
        connect_and_send(grid, link_port(0), &line, resets);
    }
}

/// Starts one server of a grid whose other servers are played by the test.
fn single_server(kind: Kind) -> RecordedGrid {
    let mut grid = RecordedGrid::new(&all(kind, 1 + CLIENTS), long_timeouts());
    grid.start(0);
    grid.wait_alive(&[0]);
    grid
}

/// Waits until the log has `count` messages, then asserts that each is there once, and in order if
/// `ordered`.
fn check_log(grid: &RecordedGrid, count: usize, ordered: bool) {
    let mut master = grid.master(0);
    let mut had = 0;
    let mut log = Vec::new();
    until(&format!("{count} messages of clients"), || {
        log = master.get();
        if log.len() != had {
            eprintln!("{} of {count}", log.len());
        }
        had = log.len();
        had >= count
    });
    let mut numbers: Vec<usize> = log
        .iter()
        .map(|text| text.strip_prefix('m').expect(text).parse().unwrap())
        .collect();
    if !ordered {
        numbers.sort_unstable();
    }
    assert!(numbers.iter().copied().eq(0..count), "{numbers:?}");
}

fn one_after_another(kind: Kind, traffic: Traffic, resets: Resets) {
    const COUNT: usize = 2000;
    let grid = single_server(kind);
    for number in 0..COUNT {
        traffic.connect_and_send(&grid, number, resets);
    }
    check_log(&grid, COUNT, true);
}

fn at_once(kind: Kind, traffic: Traffic, resets: Resets) {
    const ROUNDS: usize = 5;
    let grid = single_server(kind);
    for round in 0..ROUNDS {
        let start = Barrier::new(CLIENTS);
        thread::scope(|scope| {
            for number in 0..CLIENTS {
                let grid = &grid;
                let start = &start;
                scope.spawn(move || {
                    start.wait();
                    traffic.connect_and_send(grid, round * CLIENTS + number, resets);
                });
            }
        });
        check_log(&grid, (round + 1) * CLIENTS, false);
    }
}

fn while_stopped(kind: Kind, traffic: Traffic, resets: Resets) {
    let grid = single_server(kind);
    for round in 0..2 {
        grid.stop(0);
        for number in 0..CLIENTS {
            traffic.connect_and_send(&grid, round * CLIENTS + number, resets);
        }
        sleep(Duration::from_millis(500));
        grid.resume(0);
        check_log(&grid, (round + 1) * CLIENTS, true);
    }
}

pub(crate) fn commands_of_short_connections_are_processed(kind: Kind) {
    one_after_another(kind, Traffic::Broadcast, Resets::NEVER);
}

pub(crate) fn commands_of_concurrent_short_connections_are_processed(kind: Kind) {
    at_once(kind, Traffic::Broadcast, Resets::NEVER);
}

pub(crate) fn commands_to_a_paused_server_are_processed(kind: Kind) {
    while_stopped(kind, Traffic::Broadcast, Resets::NEVER);
}

pub(crate) fn commands_before_a_reset_are_processed(kind: Kind) {
    one_after_another(kind, Traffic::Broadcast, Resets { every: 20 });
    at_once(kind, Traffic::Broadcast, Resets { every: 3 });
    while_stopped(kind, Traffic::Broadcast, Resets { every: 3 });
}

pub(crate) fn messages_of_short_links_are_processed(kind: Kind) {
    one_after_another(kind, Traffic::AsOnePeer, Resets::NEVER);
    at_once(kind, Traffic::AsPeers, Resets::NEVER);
}

pub(crate) fn messages_to_a_paused_server_are_processed(kind: Kind) {
    while_stopped(kind, Traffic::AsPeers, Resets::NEVER);
}

/// A new link of a peer is read only after its previous link has ended, so no message is lost and
/// none overtakes another.
pub(crate) fn reconnects_to_a_paused_server_are_processed_in_order(kind: Kind) {
    while_stopped(kind, Traffic::AsOnePeer, Resets::NEVER);
}

pub(crate) fn messages_before_a_reset_are_processed(kind: Kind) {
    one_after_another(kind, Traffic::AsOnePeer, Resets { every: 20 });
    at_once(kind, Traffic::AsPeers, Resets { every: 3 });
    while_stopped(kind, Traffic::AsPeers, Resets { every: 3 });
}
