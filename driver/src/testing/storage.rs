//! Tests of a machine's files on a real file system, for all runtimes.
//! [`storage_suite!`](crate::storage_suite) generates them.

use super::timing::repeat_if_stalled;
use super::{LONG, Runtime, host, listener};
use crate::{Addresses, Error, NoObserver, Outcome, Remotes, Stop, Stopper};
use chatroom_storage::testing::{Counter, CounterConfig};
use chatroom_storage::{BLOCK_SIZE, Scan, encode_batch, encode_record};
use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use tempfile::tempdir;

/// Set in a process that only runs a server: its address and its directory.
const CHILD: &str = "CHATROOM_TEST_COUNTER";

/// Generates a test for each case about files, for a given runtime.
#[macro_export]
macro_rules! storage_suite {
    ($runtime:ty) => {
        $crate::suite!($runtime:
            kill_9_loses_no_acknowledged_record,
            torn_tail_is_truncated,
            flipped_bit_is_reported,
            shortened_volume_is_reported,
            lost_files_end_a_running_server,
            full_file_system_loses_no_acknowledged_record,
            file_size_limit_loses_no_acknowledged_record,
            second_server_on_a_directory_is_rejected,
            files_have_one_server_whatever_their_names,
            server_waits_for_the_files_of_one_that_ends,
            volumes_need_a_directory,
            hung_disk_delays_no_input,
            long_log_is_segmented_and_discarded
        );
    };
}

fn addresses(host: Ipv4Addr, state: &Path) -> Addresses {
    Addresses {
        listeners: vec![listener(host, 0)],
        remotes: Remotes::default(),
        state: Some(state.to_owned()),
    }
}

/// Takes many snapshots, so that every kind of file occurs.
fn config() -> CounterConfig {
    CounterConfig {
        snapshot_every: 500,
        ..CounterConfig::default()
    }
}

/// A counter in this process.
struct RunningServer {
    host: Ipv4Addr,
    stopper: Stopper,
    thread: JoinHandle<Result<Outcome, Error>>,
}

impl RunningServer {
    fn new<R: Runtime>(state: &Path, config: CounterConfig) -> Self {
        let (stopper, stop) = Stop::new().unwrap();
        let host = host();
        let addresses = addresses(host, state);
        let thread = thread::spawn(move || {
            let end = R::run(Counter::new(config), addresses, NoObserver, &stop);
            // Print the error, since the test's clients see only a closed connection.
            end.inspect_err(|error| eprintln!("the server on {host} ended: {error}"))
        });
        Self {
            host,
            stopper,
            thread,
        }
    }

    fn outcome(self) -> Result<Outcome, Error> {
        self.thread.join().unwrap()
    }

    fn stop(self) {
        self.stopper.request();
        assert_eq!(self.outcome().unwrap(), Outcome::Done);
    }
}

/// A counter in its own process, which is killed when this is dropped.
struct ServerProcess {
    host: Ipv4Addr,
    child: Child,
}

impl ServerProcess {
    /// Runs the calling case again in a new process, where it becomes a server. The shell first
    /// executes `driver`.
    fn new(state: &Path, driver: &str) -> Self {
        let host = host();
        let current = thread::current();
        let case = current.name().expect("a test's thread has its name");
        let child = Command::new("sh")
            .args(["-c", &format!("{driver} exec \"$0\" \"$@\"")])
            .arg(std::env::current_exe().unwrap())
            .args([case, "--exact", "--nocapture"])
            .env(CHILD, format!("{host} {}", state.display()))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        Self { host, child }
    }

    /// Waits for the end of the process, and returns its error output.
    fn error_output(mut self) -> String {
        let mut output = String::new();
        let mut stderr = self.child.stderr.take().expect("it is piped");
        stderr.read_to_string(&mut output).unwrap();
        let status = self.child.wait().unwrap();
        assert_eq!(status.code(), Some(3), "{output}");
        output
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// In the process that [`ServerProcess::new`] started: serves until it is killed, or prints why it
/// ended and exits with status 3.
fn serve_if_child<R: Runtime>() {
    let Ok(arguments) = std::env::var(CHILD) else {
        return;
    };
    let (host, state) = arguments.split_once(' ').unwrap();
    let addresses = addresses(host.parse().unwrap(), Path::new(state));
    let (_stopper, stop) = Stop::new().unwrap();
    let end = R::run(Counter::new(config()), addresses, NoObserver, &stop);
    match end {
        Ok(outcome) => eprintln!("it ended: {outcome:?}"),
        Err(error) => eprintln!("{error}"),
    }
    std::process::exit(3);
}

/// A client that sends additions, each with its own id.
struct Client {
    reader: BufReader<TcpStream>,
    next: u64,
}

impl Client {
    /// Connects as soon as the server listens.
    fn new(host: Ipv4Addr, first: u64) -> Self {
        let begin = Instant::now();
        let socket = loop {
            match TcpStream::connect(listener(host, 0)) {
                Ok(socket) => break socket,
                Err(e) => assert!(begin.elapsed() < LONG, "no server: {e}"),
            }
            thread::sleep(Duration::from_millis(2));
        };
        socket.set_read_timeout(Some(LONG)).unwrap();
        socket.set_nodelay(true).unwrap();
        Self {
            reader: BufReader::new(socket),
            next: first,
        }
    }

    fn line(&mut self) -> Option<String> {
        let mut line = String::new();
        match self.reader.read_line(&mut line) {
            Ok(_) if line.ends_with('\n') => Some(line),
            Ok(_) | Err(_) => None,
        }
    }

    fn send(&mut self, text: &str) -> bool {
        self.reader.get_mut().write_all(text.as_bytes()).is_ok()
    }

    /// Sends `count` additions. Returns whether they could be sent.
    fn add(&mut self, count: u64) -> bool {
        let from = self.next;
        self.next += count;
        let lines: String = (from..self.next)
            .map(|id| format!("add {id} {}\n", id % 7))
            .collect();
        self.send(&lines)
    }

    /// Waits for an acknowledgement. Returns `None` if the server is gone.
    fn acknowledged(&mut self) -> Option<u64> {
        let line = self.line()?;
        let id = line.strip_prefix("added ").expect("an acknowledgement");
        Some(id.trim_end().parse().expect("a number"))
    }

    fn ids(&mut self) -> Vec<u64> {
        assert!(self.send("ids\n"));
        let line = self.line().expect("an answer");
        let ids = line.strip_prefix("ids").expect("the answer to `ids`");
        let ids = ids.split_whitespace().map(|id| id.parse().unwrap());
        ids.collect()
    }
}

/// The ids that were sent and acknowledged so far.
#[derive(Default)]
struct Ledger {
    sent: BTreeSet<u64>,
    acknowledged: BTreeSet<u64>,
}

impl Ledger {
    fn connect(&self, host: Ipv4Addr) -> Client {
        Client::new(host, self.sent.last().map_or(0, |id| id + 1))
    }

    /// Sends additions in batches until the server is gone or `most` were acknowledged.
    fn add_until(&mut self, host: Ipv4Addr, most: u64) {
        self.add_through(&mut self.connect(host), most);
    }

    fn add_through(&mut self, client: &mut Client, most: u64) {
        let begin = Instant::now();
        let mut count = 0;
        while count < most && client.add(100) {
            assert!(begin.elapsed() < LONG);
            self.sent.extend(client.next - 100..client.next);
            for _ in 0..100 {
                let Some(id) = client.acknowledged() else {
                    return;
                };
                self.acknowledged.insert(id);
                count += 1;
            }
        }
    }

    /// Checks that no acknowledged addition is lost, and that none is invented, duplicated or out
    /// of order.
    fn check(&self, found: &[u64]) {
        assert!(found.is_sorted_by(|a, b| a < b), "doubled or out of order");
        let found: BTreeSet<u64> = found.iter().copied().collect();
        let lost: Vec<_> = self.acknowledged.difference(&found).take(5).collect();
        assert_eq!(lost, [&0; 0], "acknowledged and lost");
        let invented: Vec<_> = found.difference(&self.sent).take(5).collect();
        assert_eq!(invented, [&0; 0], "never sent");
    }
}

/// Returns the last segment of the log.
fn segment(state: &Path) -> PathBuf {
    let mut segments = segments(state);
    segments.pop().expect("a segment")
}

fn segments(state: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(state).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    let mut segments: Vec<_> = paths
        .filter(|path| path.extension().is_some_and(|end| end == "log"))
        .collect();
    segments.sort();
    segments
}

#[allow(missing_docs)]
pub fn kill_9_loses_no_acknowledged_record<R: Runtime>() {
    serve_if_child::<R>();
    let state = tempdir().unwrap();
    let mut ledger = Ledger::default();
    for round in 0..8 {
        let mut server = ServerProcess::new(state.path(), "");
        let found = Client::new(server.host, 0).ids();
        ledger.check(&found);
        assert!(found.len() >= round * 100, "so much was acknowledged");
        // On a slow host, the thread may start only after the kill. So connect and acknowledge some
        // records first, which lets each round detect a loss.
        let mut client = ledger.connect(server.host);
        ledger.add_through(&mut client, 100);
        thread::scope(|scope| {
            let adding = scope.spawn(|| ledger.add_through(&mut client, u64::MAX));
            // Kill the server while it is busy, at a different time in each round.
            let begin = Instant::now();
            let run_time = Duration::from_millis(60 + 13 * round as u64);
            while begin.elapsed() < run_time {
                thread::sleep(Duration::from_micros(100));
            }
            server.child.kill().unwrap();
            adding.join().unwrap();
        });
        assert!(!ledger.acknowledged.is_empty());
    }
    let server = RunningServer::new::<R>(state.path(), config());
    ledger.check(&Client::new(server.host, 0).ids());
    server.stop();
}

/// A pipe takes the place of the log's first file, so the commit hangs until somebody reads it.
#[allow(missing_docs)]
pub fn hung_disk_delays_no_input<R: Runtime>() {
    let state = tempdir().unwrap();
    let server = RunningServer::new::<R>(state.path(), CounterConfig::default());
    let mut busy = Client::new(server.host, 0);
    let mut other = Client::new(server.host, 0);
    // Send enough requests for the connection to get a reader thread, if the runtime uses them.
    for _ in 0..50 {
        assert_eq!((busy.ids(), other.ids()), (vec![], vec![]));
    }
    let log = state.path().join(format!("adds-{:020}.log", 0));
    let made = Command::new("mkfifo").arg(&log).status().unwrap();
    assert!(made.success());
    assert!(busy.add(1));
    for _ in 0..50 {
        assert_eq!((busy.ids(), other.ids()), (vec![], vec![]));
    }
    drop(fs::File::open(&log).unwrap());
    assert!(matches!(server.outcome(), Err(Error::Storage { .. })));
}

/// Returns the offsets of the last batch in a segment, and of its end.
fn last_batch(segment: &[u8]) -> (usize, usize) {
    let mut scan = Scan::new(segment).unwrap();
    let mut begin = 0;
    let mut end = scan.intact_len();
    while scan.next().unwrap().is_some() {
        if scan.intact_len() > end {
            begin = end;
            end = scan.intact_len();
        }
    }
    (begin, end)
}

#[allow(missing_docs)]
pub fn torn_tail_is_truncated<R: Runtime>() {
    let state = tempdir().unwrap();
    let mut ledger = Ledger::default();
    for lost in 0..3 {
        let server = RunningServer::new::<R>(state.path(), CounterConfig::default());
        ledger.add_until(server.host, 100);
        server.stop();
        let segment = segment(state.path());
        let mut whole = fs::read(&segment).unwrap();
        let length = whole.len();
        whole.truncate(last_batch(&whole).1);
        let mut scan = Scan::new(&whole).unwrap();
        while scan.next().unwrap().is_some() {}
        // Three blocks of a batch that was not synced, one of which was not written.
        let mut batch = Vec::new();
        let mut torn = whole.clone();
        encode_record(scan.number(), &[1; 1200], &mut batch);
        encode_batch(scan.batches(), &batch, &mut torn);
        torn[whole.len() + lost * BLOCK_SIZE..][..BLOCK_SIZE].fill(0);
        // Into the space that was written ahead.
        torn.resize(length, 0);
        fs::write(&segment, &torn).unwrap();

        let server = RunningServer::new::<R>(state.path(), CounterConfig::default());
        let found = Client::new(server.host, 0).ids();
        ledger.check(&found);
        assert_eq!(found.len(), ledger.sent.len());
        server.stop();
        whole.resize(length, 0);
        assert_eq!(fs::read(&segment).unwrap(), whole, "{lost}");
    }
}

#[allow(missing_docs)]
pub fn flipped_bit_is_reported<R: Runtime>() {
    let state = tempdir().unwrap();
    let server = RunningServer::new::<R>(state.path(), CounterConfig::default());
    Ledger::default().add_until(server.host, 100);
    server.stop();
    let segment = segment(state.path());
    let whole = fs::read(&segment).unwrap();
    let (last, end) = last_batch(&whole);
    // In the header, and in the length, the bytes and the last mark of the last batch.
    for (at, offset) in [
        (20, 0),
        (last + 1, last),
        (last + 30, last),
        (end - 1, last),
    ] {
        let mut damaged = whole.clone();
        damaged[at] ^= 4;
        fs::write(&segment, &damaged).unwrap();
        let error = RunningServer::new::<R>(state.path(), CounterConfig::default())
            .outcome()
            .unwrap_err();
        let output = error.to_string();
        let name = segment.file_name().unwrap().to_str().unwrap();
        assert!(output.contains(name), "{output}");
        assert!(
            output.contains(&format!("corrupt at byte {offset}:")),
            "{output}"
        );
        // The file is left unchanged, so that it can be examined.
        assert_eq!(fs::read(&segment).unwrap(), damaged);
    }
}

/// Losing acknowledged records is reported as an error, and the files are left unchanged. Without
/// the extents file, as in a directory of an earlier release, the remaining records are recovered.
#[allow(missing_docs)]
pub fn shortened_volume_is_reported<R: Runtime>() {
    let state = tempdir().unwrap();
    let mut ledger = Ledger::default();
    let server = RunningServer::new::<R>(state.path(), config());
    ledger.add_until(server.host, 600);
    server.stop();
    let snapshot = state.path().join("total.snapshot");
    for path in [segment(state.path()), snapshot] {
        let whole = fs::read(&path).unwrap();
        let name = path.file_name().unwrap().to_str().unwrap();
        for length in [None, Some(0), Some(BLOCK_SIZE), Some(2 * BLOCK_SIZE)] {
            match length {
                Some(length) => fs::write(&path, &whole[..length]).unwrap(),
                None => fs::remove_file(&path).unwrap(),
            }
            let server = RunningServer::new::<R>(state.path(), config());
            let output = server.outcome().unwrap_err().to_string();
            assert!(output.contains(name), "{length:?}: {output}");
            assert!(output.contains("may be lost"), "{length:?}: {output}");
            assert_eq!(fs::read(&path).ok().map(|file| file.len()), length);
        }
        fs::write(&path, &whole).unwrap();
    }
    let extents = "adds-18446744073709551615.log.new";
    fs::remove_file(state.path().join(extents)).unwrap();
    let server = RunningServer::new::<R>(state.path(), config());
    ledger.check(&Client::new(server.host, 0).ids());
    server.stop();
    assert!(state.path().join(extents).exists());
}

#[allow(missing_docs)]
pub fn file_size_limit_loses_no_acknowledged_record<R: Runtime>() {
    serve_if_child::<R>();
    let folder = tempdir().unwrap();
    let state = folder.path();
    let server = ServerProcess::new(state, "trap '' XFSZ; ulimit -f 200;");
    let mut ledger = Ledger::default();
    ledger.add_until(server.host, 1_000_000);
    let output = server.error_output();
    assert!(ledger.acknowledged.len() >= 500, "{output}");
    assert!(ledger.acknowledged.len() < ledger.sent.len());
    let server = RunningServer::new::<R>(state, config());
    ledger.check(&Client::new(server.host, 0).ids());
    ledger.add_until(server.host, 100);
    server.stop();
    assert!(output.contains("cannot write to"), "{output}");
    assert!(output.contains(&*state.to_string_lossy()), "{output}");
    assert!(output.contains("File too large"), "{output}");
}

/// A server on a full file system waits for space, and loses no acknowledged record. Skipped if this
/// process may not mount a file system.
#[allow(missing_docs)]
pub fn full_file_system_loses_no_acknowledged_record<R: Runtime>() {
    let state = tempdir().unwrap();
    let mount = |options: &str| {
        let mut command = Command::new("mount");
        command.args(["-t", "tmpfs", "-o", options, "tmpfs"]);
        command.arg(state.path()).stderr(Stdio::null());
        command.status().is_ok_and(|status| status.success())
    };
    if !mount("size=256k") {
        // Unlike `eprintln!`, this is not captured by the test harness.
        let notice = b"SKIPPED a full file system: a tmpfs can't be mounted here\n";
        std::io::stderr().write_all(notice).unwrap();
        return;
    }
    let _unmount = Unmount(state.path());
    let mut ledger = Ledger::default();
    let fill = |ledger: &mut Ledger| {
        let server = RunningServer::new::<R>(state.path(), config());
        let mut client = ledger.connect(server.host);
        let patience = Some(Duration::from_millis(1_500));
        client.reader.get_ref().set_read_timeout(patience).unwrap();
        ledger.add_through(&mut client, 1_000_000);
        assert!(ledger.acknowledged.len() < ledger.sent.len());
        (server, client)
    };
    let (server, _) = fill(&mut ledger);
    assert!(ledger.acknowledged.len() >= 500);
    server.stopper.request();
    server.outcome().unwrap();

    let (server, mut client) = fill(&mut ledger);
    assert!(mount("remount,size=4m"));
    client
        .reader
        .get_ref()
        .set_read_timeout(Some(LONG))
        .unwrap();
    while ledger.acknowledged.last() < ledger.sent.last() {
        ledger.acknowledged.insert(client.acknowledged().unwrap());
    }
    server.stop();
    let server = RunningServer::new::<R>(state.path(), config());
    ledger.check(&Client::new(server.host, 0).ids());
    server.stop();
}

struct Unmount<'a>(&'a Path);

impl Drop for Unmount<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(self.0).status();
    }
}

#[allow(missing_docs)]
pub fn second_server_on_a_directory_is_rejected<R: Runtime>() {
    let state = tempdir().unwrap();
    let server = RunningServer::new::<R>(state.path(), CounterConfig::default());
    drop(Client::new(server.host, 0));
    let error = RunningServer::new::<R>(state.path(), CounterConfig::default())
        .outcome()
        .unwrap_err();
    let expected = format!(
        "another server uses the directory {}: process {}",
        state.path().display(),
        std::process::id()
    );
    assert_eq!(error.to_string(), expected);
    server.stop();
    // The lock ends with the first server.
    let server = RunningServer::new::<R>(state.path(), CounterConfig::default());
    drop(Client::new(server.host, 0));
    server.stop();
}

/// Writes to a deleted or replaced file succeed, but the server must not go on acknowledging them.
/// Moving the directory loses nothing.
pub fn lost_files_end_a_running_server<R: Runtime>() {
    let losses: [fn(&Path); 3] = [
        |state| fs::remove_dir_all(state).unwrap(),
        |state| fs::remove_file(segment(state)).unwrap(),
        |state| {
            fs::copy(segment(state), state.join("copy")).unwrap();
            fs::rename(state.join("copy"), segment(state)).unwrap();
        },
    ];
    for lose in losses {
        let folder = tempdir().unwrap();
        let [state, moved] = ["state", "moved"].map(|name| folder.path().join(name));
        // Without snapshots, the server creates no further file.
        let server = RunningServer::new::<R>(&state, CounterConfig::default());
        let mut client = Client::new(server.host, 0);
        let mut is_acknowledged = || client.add(1) && client.acknowledged().is_some();
        assert!(is_acknowledged());
        fs::rename(&state, &moved).unwrap();
        let mut wait_for_end = |patience| {
            let begin = Instant::now();
            while begin.elapsed() < patience {
                if !is_acknowledged() {
                    return true;
                }
                // Keeps the log within its first segment.
                thread::sleep(Duration::from_millis(10));
            }
            false
        };
        assert!(!wait_for_end(Duration::from_millis(1_100)));
        lose(&moved);
        assert!(wait_for_end(LONG), "the server still acknowledges");
        let error = server.outcome().unwrap_err();
        let place = format!("in {}: cannot use the file adds-0", state.display());
        assert!(error.to_string().starts_with(&place), "{error}");
        assert!(error.is_of_contents());
    }
}

/// Two servers cannot write to the same data, even if the lock file is deleted, the directory is
/// renamed or the files are hard-linked.
#[allow(missing_docs)]
pub fn files_have_one_server_whatever_their_names<R: Runtime>() {
    let folder = tempdir().unwrap();
    let [state, copy, moved] = ["state", "copy", "moved"].map(|name| folder.path().join(name));
    let server = RunningServer::new::<R>(&state, config());
    let mut ledger = Ledger::default();
    ledger.add_until(server.host, 100);
    let refused = |at: &Path| {
        let server = RunningServer::new::<R>(at, config());
        server.outcome().unwrap_err().to_string()
    };

    fs::remove_file(state.join("lock")).unwrap();
    let expected = format!("another server uses the directory {}", state.display());
    assert_eq!(refused(&state), expected);

    fs::create_dir(&copy).unwrap();
    let name = segment(&state).file_name().unwrap().to_owned();
    fs::hard_link(state.join(&name), copy.join(&name)).unwrap();
    let output = refused(&copy);
    assert!(output.ends_with("another server writes to it"), "{output}");

    fs::rename(&state, &moved).unwrap();
    let other = RunningServer::new::<R>(&state, config());
    assert!(Client::new(other.host, 0).ids().is_empty());
    ledger.add_until(server.host, 600);
    other.stop();
    server.stop();
    let server = RunningServer::new::<R>(&moved, config());
    ledger.check(&Client::new(server.host, 0).ids());
    server.stop();
}

/// A starting server waits for file locks that outlast the directory's lock. An exiting process
/// releases its locks one at a time, and so does a forked child when it calls `exec`.
#[allow(missing_docs)]
pub fn server_waits_for_the_files_of_one_that_ends<R: Runtime>() {
    repeat_if_stalled(|| {
        let state = tempdir().unwrap();
        let server = RunningServer::new::<R>(state.path(), config());
        let mut ledger = Ledger::default();
        ledger.add_until(server.host, 100);
        server.stop();
        let log = fs::File::open(segment(state.path())).unwrap();
        log.lock().unwrap();
        let server = RunningServer::new::<R>(state.path(), config());
        // The server listens before it opens its files.
        let mut client = Client::new(server.host, 0);
        thread::sleep(Duration::from_millis(20));
        log.unlock().unwrap();
        ledger.check(&client.ids());
        server.stop();
    });
}

#[allow(missing_docs)]
pub fn volumes_need_a_directory<R: Runtime>() {
    let (_stopper, stop) = Stop::new().unwrap();
    let addresses = Addresses {
        state: None,
        ..addresses(host(), Path::new(""))
    };
    let error = R::run(
        Counter::new(CounterConfig::default()),
        addresses,
        NoObserver,
        &stop,
    )
    .unwrap_err();
    assert!(matches!(error, Error::NoDirectory), "{error}");
}

/// About 20 MB of records, most of which are soon covered by a snapshot.
#[allow(missing_docs)]
pub fn long_log_is_segmented_and_discarded<R: Runtime>() {
    let state = tempdir().unwrap();
    let config = CounterConfig {
        snapshot_every: 20_000,
        keep_ids: false,
        ..CounterConfig::default()
    };
    let server = RunningServer::new::<R>(state.path(), config);
    let mut client = Client::new(server.host, 0);
    let mut most = 0;
    for _ in 0..26 {
        assert!(client.add(10_000));
        for _ in 0..10_000 {
            client.acknowledged().expect("it is there");
        }
        most = most.max(segments(state.path()).len());
    }
    server.stop();
    let left = segments(state.path());
    assert!(most <= 3 && left.len() <= 2, "{most}, {left:?}");
    let first = chatroom_storage::testing::ADDS.0;
    assert!(
        !left[0]
            .to_string_lossy()
            .ends_with(&format!("{first:020}.log"))
    );

    let server = RunningServer::new::<R>(state.path(), config);
    let mut client = Client::new(server.host, 260_000);
    assert!(client.send("get\n"));
    let total: u64 = (0..260_000).map(|id| id % 7).sum();
    let expected = format!("total {total} of 260000\n");
    assert_eq!(client.line(), Some(expected));
    server.stop();
}
