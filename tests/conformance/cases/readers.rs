//! Peers and clients that read slowly or not at all: a slow reader keeps its session, one that
//! reads nothing does not block others, and neither costs more memory than its limit.

use crate::grid::raw_client::RawClient;
use crate::grid::server::command;
use crate::grid::{
    Kind, RecordedGrid, StopOnDrop, all, binary, link_port, long_timeouts, master_port, until,
    within,
};
use rustix::net::sockopt::set_socket_recv_buffer_size;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, OnceLock};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

/// Bytes of each message, without its number.
const FILLER: usize = 4000;
/// Low limits on a peer's lag, which a test reaches soon.
const LOW_LIMITS: &str = "--max-lag 8000000 --max-high-water 500000";

/// A peer played by the test, which pings, and reads at a given rate.
struct Reader {
    id: usize,
    socket: TcpStream,
    /// Messages of server 0 read so far.
    count: AtomicUsize,
    /// A fault in what it read, or the end of its link.
    fault: Mutex<Option<String>>,
}

impl Reader {
    /// Connects to server 0 as peer `id`. `buffer` is the size of its receive buffer, `None` the
    /// default.
    fn new(grid: &RecordedGrid, id: usize, buffer: Option<usize>) -> Self {
        let mut client = RawClient::new(grid.host, link_port(0));
        if let Some(bytes) = buffer {
            set_socket_recv_buffer_size(&client.socket, bytes).unwrap();
        }
        client.send(format!("ping {id}\n").as_bytes());
        let socket = client.socket;
        socket
            .set_read_timeout(Some(Duration::from_millis(50)))
            .unwrap();
        Self {
            id,
            socket,
            count: AtomicUsize::new(0),
            fault: Mutex::new(None),
        }
    }

    fn ping(&self, stop: &AtomicBool) {
        let ping = format!("ping {}\n", self.id);
        while !stop.load(Relaxed) && (&self.socket).write_all(ping.as_bytes()).is_ok() {
            sleep(Duration::from_millis(100));
        }
    }

    /// Reads `rate` bytes a second until `stop` is set, and checks that none of the numbered
    /// messages of server 0 is missing.
    fn read_at_rate(&self, rate: f64, stop: &AtomicBool) {
        let begin = Instant::now();
        let mut had = 0.0;
        let mut piece = vec![0; 64 << 10];
        let mut line = Vec::new();
        while !stop.load(Relaxed) {
            let due = begin.elapsed().as_secs_f64() * rate - had;
            if due < 1000.0 {
                sleep(Duration::from_millis(2));
                continue;
            }
            let most = piece.len().min(due as usize);
            let count = match (&self.socket).read(&mut piece[..most]) {
                Ok(0) => return self.fail("its link was closed".to_owned()),
                Ok(count) => count,
                Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                    continue;
                }
                Err(e) => return self.fail(format!("its link broke: {e}")),
            };
            had += count as f64;
            for part in piece[..count].split_inclusive(|&byte| byte == b'\n') {
                line.extend_from_slice(part);
                if line.ends_with(b"\n") {
                    self.check_line(&line);
                    line.clear();
                }
            }
        }
    }

    fn check_line(&self, line: &[u8]) {
        let Some(text) = line.strip_prefix(b"msg 0 ") else {
            return;
        };
        let text = String::from_utf8_lossy(text);
        let number = text.split(' ').next().and_then(|n| n.parse().ok());
        let expected = self.count.fetch_add(1, Relaxed);
        if number != Some(expected) {
            self.fail(format!("{number:?} instead of {expected}"));
        }
    }

    fn fail(&self, fault: String) {
        self.fault.lock().unwrap().get_or_insert(fault);
    }
}

/// Starts one server of a grid whose other `peers` servers are played by the test.
fn single_server(kind: Kind, peers: usize, options: &str) -> RecordedGrid {
    let mut grid = RecordedGrid::new(
        &all(kind, 1 + peers),
        &format!("{} {options}", long_timeouts()),
    );
    grid.start(0);
    grid.wait_alive(&[0]);
    grid
}

/// Broadcasts at server 0, 40 messages at a time, until `enough` returns true. Returns the number
/// of messages.
fn broadcast_until(grid: &RecordedGrid, mut enough: impl FnMut(usize) -> bool) -> usize {
    let mut master = grid.master(0);
    // The server may stop reading from this client while a peer lags, so writes must not block for
    // long.
    let write_timeout = Some(Duration::from_millis(100));
    master.socket().set_write_timeout(write_timeout).unwrap();
    let filler = "x".repeat(FILLER);
    let mut count = 0;
    while !enough(count) {
        let texts = (count..count + 40).map(|number| format!("broadcast {number} {filler}\n"));
        let block = texts.collect::<String>().into_bytes();
        let mut rest = &block[..];
        while !rest.is_empty() {
            match master.socket().write(rest) {
                Ok(taken) => rest = &rest[taken..],
                Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
                Err(e) => panic!("the master's connection broke: {e}"),
            }
        }
        count += 40;
    }
    count
}

/// Two slow readers of `rate` bytes a second, one with a small and one with a large receive buffer,
/// and a fast one: the broadcasting client is slowed down, and no peer is dropped.
fn slow_readers_stay_connected(kind: Kind, rate: f64) {
    const TIME: Duration = Duration::from_secs(3);
    let grid = single_server(kind, 3, LOW_LIMITS);
    let watch = grid.watch(0);
    let fast = Reader::new(&grid, 1, None);
    let slow = [
        Reader::new(&grid, 2, Some(16 << 10)),
        Reader::new(&grid, 3, Some(1 << 20)),
    ];
    grid.wait_alive_at(0, &[0, 1, 2, 3]);
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        for reader in slow.iter().chain([&fast]) {
            scope.spawn(|| reader.ping(&stop));
        }
        scope.spawn(|| fast.read_at_rate(1e12, &stop));
        for reader in &slow {
            scope.spawn(|| reader.read_at_rate(rate, &stop));
        }
        let _stop = StopOnDrop(&stop);
        let begin = Instant::now();
        let count = broadcast_until(&grid, |count| begin.elapsed() > TIME || count >= 25_000);
        let read = [&fast, &slow[0], &slow[1]].map(|reader| reader.count.load(Relaxed));
        eprintln!(
            "{count} broadcasts of 4 kB in {:.1?}: {read:?} were read",
            begin.elapsed()
        );
        until("each reader has read something", || {
            slow.iter()
                .chain([&fast])
                .all(|reader| reader.count.load(Relaxed) > 0)
        });
        assert_eq!(grid.master(0).alive(), [0, 1, 2, 3]);
    });
    for reader in slow.iter().chain([&fast]) {
        let fault = reader.fault.lock().unwrap().clone();
        assert_eq!(fault, None, "reader {}", reader.id);
    }
    assert!(
        watch.events("down").is_empty(),
        "{:?}",
        watch.events("down")
    );
}

pub(crate) fn readers_of_100_kb_per_second_keep_their_sessions(kind: Kind) {
    slow_readers_stay_connected(kind, 0.1e6);
}

pub(crate) fn readers_of_1_mb_per_second_keep_their_sessions(kind: Kind) {
    slow_readers_stay_connected(kind, 1e6);
}

pub(crate) fn readers_of_3_mb_per_second_keep_their_sessions(kind: Kind) {
    slow_readers_stay_connected(kind, 3e6);
}

pub(crate) fn readers_of_6_mb_per_second_keep_their_sessions(kind: Kind) {
    slow_readers_stay_connected(kind, 6e6);
}

pub(crate) fn readers_of_50_mb_per_second_keep_their_sessions(kind: Kind) {
    slow_readers_stay_connected(kind, 50e6);
}

/// Peers that ping are alive, but those that read nothing are dropped, and the one that reads gets
/// everything as fast as without them.
pub(crate) fn peers_that_ping_but_never_read_are_dropped(kind: Kind) {
    const COUNT: usize = 8000;
    let grid = single_server(kind, 3, LOW_LIMITS);
    let fast = Reader::new(&grid, 1, None);
    let stalled = OnceLock::new();
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        scope.spawn(|| fast.ping(&stop));
        scope.spawn(|| fast.read_at_rate(1e12, &stop));
        grid.wait_alive_at(0, &[0, 1]);
        let pour = || {
            // The numbers start again at 0.
            fast.count.store(0, Relaxed);
            let begin = Instant::now();
            broadcast_until(&grid, |count| count >= COUNT);
            until("the reader has every text", || {
                fast.count.load(Relaxed) >= COUNT || fast.fault.lock().unwrap().is_some()
            });
            begin.elapsed()
        };
        let alone = pour();
        for reader in stalled.get_or_init(|| [2, 3].map(|id| Reader::new(&grid, id, None))) {
            scope.spawn(|| reader.ping(&stop));
        }
        grid.wait_alive_at(0, &[0, 1, 2, 3]);
        let beside = pour();
        let bound = 4 * alone + Duration::from_secs(3);
        within("32 MB beside two peers that do not read", beside, bound);
        grid.wait_alive_at(0, &[0, 1]);
    });
    assert_eq!(*fast.fault.lock().unwrap(), None);
}

/// Contradictory limits are refused with an error that names both options. With the smallest valid
/// limits, the longest message still reaches watchers and peers that have nothing else queued.
pub(crate) fn the_longest_text_fits_any_valid_limits(kind: Kind) {
    const TEXT: usize = 1_000_000;
    let mut options = format!("--max-message {TEXT} --max-high-water 1");
    for name in ["--max-watch", "--max-lag"] {
        let refused = command(binary())
            .args(["serve", "0", "2", "10000", "--host", "127.0.0.1"])
            .args(options.split(' ').chain([name, "4000"]))
            .output()
            .unwrap();
        let said = String::from_utf8(refused.stderr).unwrap();
        assert_eq!(refused.status.code(), Some(2), "{said}");
        assert!(
            said.contains("--max-message") && said.contains(name),
            "{said}"
        );
        let least = said.split("at least ").nth(1).expect(&said);
        let least = least.split([' ', ',']).next().unwrap();
        options += &format!(" {name} {least}");
    }
    let grid = RecordedGrid::connected(&all(kind, 2), &format!("{} {options}", long_timeouts()));
    let watches = [0, 1].map(|id| grid.watch(id));
    let mut master = grid.master(0);
    for round in 1..=3 {
        let text = round.to_string().repeat(TEXT);
        master.send(&format!("broadcast {text}"));
        for watch in &watches {
            until("a watcher gets the longest text", || {
                watch.events("delivered 0").len() >= round
            });
            assert!(watch.events("delivered 0")[round - 1] == text);
        }
    }
    assert_eq!(master.alive(), [0, 1]);
}

/// Requests of a few bytes whose replies are never read cost at most 256 KiB per client
/// (docs/reference/limits.md).
pub(crate) fn masters_that_never_read_use_little_memory(kind: Kind) {
    const MASTERS: usize = 32;
    const MOST: usize = 16 << 20;
    let grid = RecordedGrid::connected(&all(kind, 1), long_timeouts());
    let before = grid.memory(0);
    let mut masters: Vec<_> = (0..MASTERS)
        .map(|_| {
            let master = RawClient::new(grid.host, master_port(0));
            set_socket_recv_buffer_size(&master.socket, 2048).unwrap();
            master.socket.set_nonblocking(true).unwrap();
            master
        })
        .collect();
    let requests = b"get\n".repeat(8000);
    let mut quiet = Instant::now();
    // Until the server has stopped reading from all of them for a while.
    while quiet.elapsed() < Duration::from_millis(500) {
        for master in &mut masters {
            if master.socket.write(&requests).is_ok() {
                quiet = Instant::now();
            }
        }
        let grown = grid.memory(0).saturating_sub(before);
        assert!(grown < MOST, "32 masters cost {grown} bytes");
        sleep(Duration::from_millis(5));
    }
    eprintln!("{} bytes", grid.memory(0).saturating_sub(before));
}

/// Newcomers that never finish their first line cost no more than the longest line each
/// (docs/reference/limits.md), and keep nobody out.
pub(crate) fn unfinished_lines_use_little_memory(kind: Kind) {
    const NEWCOMERS: usize = 512;
    const LINE: usize = 64 << 10;
    // A thread, and the buffers of a connection.
    const EACH: usize = 32 << 10;
    let grid = RecordedGrid::connected(&all(kind, 1), long_timeouts());
    let before = grid.memory(0);
    let begun = [b"broadcast ".as_slice(), &[b'x'; LINE]].concat();
    let mut newcomers = Vec::new();
    for number in 0..NEWCOMERS + 88 {
        let mut newcomer = RawClient::new(grid.host, master_port(0));
        newcomer.send(&begun);
        newcomers.push(newcomer);
        if number % 50 == 0 {
            let came = Instant::now();
            assert_eq!(grid.master(0).alive(), [0]);
            within(
                "a new client is served",
                came.elapsed(),
                Duration::from_secs(1),
            );
        }
    }
    let grown = grid.memory(0).saturating_sub(before);
    eprintln!("{NEWCOMERS} unfinished lines cost {grown} bytes");
    assert!(grown < NEWCOMERS * (LINE + EACH), "{grown} bytes");
}
