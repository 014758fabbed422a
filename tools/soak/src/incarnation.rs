//! One incarnation (one run) of a server: its process, and the client connection that sends it
//! commands and watches it to the end.

use crate::checker::{Checker, Digest};
use crate::ledger::Ledger;
use crate::payload::{self, Identity};
use chatroom_kit::{Process, TIMEOUT, retry};
use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::ExitStatus;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// The number of requests that may be queued for a server that is slow or stopped.
const MAX_QUEUED: usize = 64;
/// The size of the read buffer, and the number of buffered bytes at which broadcasts are written.
const CHUNK: usize = 64 << 10;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Request {
    /// Broadcast `count` messages with `length` bytes of padding each.
    Broadcast { count: u64, length: usize },
    /// Request the log, which is compared with what was watched.
    Get,
}

/// What the watcher of an incarnation has seen.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// By server: the incarnation and number of its last entry.
    pub(crate) last: Vec<Option<(u32, u64)>>,
    /// The number of replies to `get` that were compared.
    pub(crate) replies: u64,
    pub(crate) log_bytes: u64,
    /// For each unanswered `get`, the number of broadcasts before it.
    pending_gets: VecDeque<u64>,
}

struct Shared {
    id: usize,
    number: u32,
    /// Whether the process is expected to end.
    exit_expected: AtomicBool,
    progress: Mutex<Progress>,
    ledger: Arc<Mutex<Ledger>>,
}

/// A process and the threads that control and watch it.
pub(crate) struct Incarnation {
    pub(crate) process: Process,
    requests: SyncSender<Request>,
    shared: Arc<Shared>,
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Incarnation {
    /// Controls and watches `process`, which is incarnation `number` of server `id`.
    pub(crate) fn new(
        process: Process,
        id: usize,
        number: u32,
        baselines: &[(u32, u64)],
        client_address: SocketAddr,
        ledger: &Arc<Mutex<Ledger>>,
    ) -> Self {
        let (requests, receiver) = sync_channel(MAX_QUEUED);
        let shared = Arc::new(Shared {
            id,
            number,
            exit_expected: AtomicBool::new(false),
            progress: Mutex::new(Progress {
                last: vec![None; baselines.len()],
                ..Progress::default()
            }),
            ledger: Arc::clone(ledger),
        });
        let checker = Checker::new(id, number, baselines);
        let sender = Arc::clone(&shared);
        thread::spawn(move || {
            if let Err(error) = sender.send_requests(client_address, checker, &receiver)
                && !sender.exit_expected.load(Ordering::Acquire)
            {
                sender.violation(&format!(
                    "12 bounds: the master's connection failed: {error}"
                ));
            }
        });
        Self {
            process,
            requests,
            shared,
        }
    }

    /// Queues a request. Returns false if the queue is full or the sending thread has exited.
    pub(crate) fn request(&self, request: Request) -> bool {
        self.requests.try_send(request).is_ok()
    }

    pub(crate) fn progress(&self) -> MutexGuard<'_, Progress> {
        lock(&self.shared.progress)
    }

    /// Marks the end of the process as expected.
    pub(crate) fn expect_exit(&self) {
        self.shared.exit_expected.store(true, Ordering::Release);
    }

    /// Waits for the process to exit, and kills it after `limit`.
    pub(crate) fn wait_for_exit(&mut self, limit: Duration) -> io::Result<ExitStatus> {
        if self.process.wait_within(limit).is_none() {
            self.process.kill()?;
        }
        self.process.wait()
    }
}

impl Drop for Incarnation {
    fn drop(&mut self) {
        self.expect_exit();
    }
}

impl Shared {
    fn violation(&self, words: &str) {
        let Self { id, number, .. } = self;
        lock(&self.ledger).violation(format!("server {id}, incarnation {number}: {words}"));
    }

    /// Connects, begins to watch, and carries out requests until the connection ends.
    fn send_requests(
        self: &Arc<Self>,
        client_address: SocketAddr,
        checker: Checker,
        requests: &Receiver<Request>,
    ) -> io::Result<()> {
        let connected = retry(TIMEOUT, || match TcpStream::connect(client_address) {
            Err(_) if self.exit_expected.load(Ordering::Acquire) => Ok(None),
            connected => connected.map(Some),
        });
        let Some(mut socket) = connected? else {
            return Ok(());
        };
        socket.set_nodelay(true)?;
        lock(&self.progress).pending_gets.push_back(0);
        socket.write_all(b"watch\nget\n")?;
        let watcher = Arc::clone(self);
        let reads = socket.try_clone()?;
        thread::spawn(move || {
            let ended = watcher.watch(BufReader::with_capacity(CHUNK, reads), checker);
            if !watcher.exit_expected.load(Ordering::Acquire) {
                let how = ended.map_or_else(
                    |error| error.to_string(),
                    |()| "closed by the server".to_owned(),
                );
                watcher.violation(&format!("12 bounds: the watching connection ended: {how}"));
            }
        });
        let mut buffer = Vec::new();
        for request in requests {
            match request {
                Request::Broadcast { count, length } => {
                    let last = lock(&self.ledger).issue(self.id, count);
                    for number in last - count + 1..=last {
                        buffer.extend_from_slice(b"broadcast ");
                        let identity = Identity {
                            server: self.id,
                            incarnation: self.number,
                            number,
                        };
                        payload::push(&mut buffer, identity, length);
                        buffer.push(b'\n');
                        if buffer.len() >= CHUNK {
                            socket.write_all(&buffer)?;
                            buffer.clear();
                        }
                    }
                }
                Request::Get => {
                    let issued = lock(&self.ledger).issue(self.id, 0);
                    lock(&self.progress).pending_gets.push_back(issued);
                    buffer.extend_from_slice(b"get\n");
                }
            }
            socket.write_all(&buffer)?;
            buffer.clear();
        }
        Ok(())
    }

    /// Reads and checks what the server sends until the connection ends.
    fn watch(&self, mut reads: BufReader<TcpStream>, mut checker: Checker) -> io::Result<()> {
        let mut line = Vec::new();
        let mut watched = false;
        loop {
            line.clear();
            // A log may be long, so it is read message by message, and everything else line by
            // line.
            let Some(end) = until_comma_or_newline(&mut reads, &mut line)? else {
                return Ok(());
            };
            if let Some(first) = line.strip_prefix(b"messages ") {
                let first = first.to_vec();
                self.check_reply(&mut reads, &mut checker, watched, first, end)?;
                watched = true;
                continue;
            }
            if end == b',' {
                line.push(b',');
                reads.read_until(b'\n', &mut line)?;
            }
            self.handle_line(&mut checker, watched, &line);
        }
    }

    fn handle_line(&self, checker: &mut Checker, watched: bool, line: &[u8]) {
        let at = Instant::now();
        let line = String::from_utf8_lossy(line);
        let mut words = line.splitn(3, ' ');
        let kind = words.next();
        let peer = words.next();
        let n = lock(&self.progress).last.len();
        let peer = peer
            .and_then(|peer| peer.parse().ok())
            .filter(|&peer: &usize| peer < n);
        match (kind, peer) {
            (Some("up"), Some(peer)) => {
                checker.up(peer);
                lock(&self.ledger).up(self.id, peer, at);
            }
            (Some("down"), Some(peer)) => lock(&self.ledger).down(self.id, peer, at),
            (Some("delivered"), Some(peer)) => {
                // Messages delivered before the first log was read are in that log.
                if watched {
                    let text = words.next().unwrap_or_default();
                    self.check_entry(checker, text.as_bytes(), true, Some(peer));
                }
            }
            _ => self.violation(&format!("12 bounds: sent the unknown line {line:?}")),
        }
    }

    fn check_entry(
        &self,
        checker: &mut Checker,
        text: &[u8],
        watched: bool,
        sender: Option<usize>,
    ) {
        let mut ledger = lock(&self.ledger);
        ledger.entries += 1;
        match checker.check_entry(text, watched, |id, incarnation| {
            ledger.issued(id, incarnation)
        }) {
            Ok(entry) => {
                if entry.server == self.id {
                    ledger.record_accepted(self.id, entry.incarnation, entry.number);
                }
                drop(ledger);
                if sender.is_some_and(|sender| sender != entry.server) {
                    self.violation(&format!(
                        "1 no creation: reported {entry:?} as sent by {sender:?}"
                    ));
                }
                let mut progress = lock(&self.progress);
                progress.last[entry.server] = checker.last(entry.server);
                progress.log_bytes = checker.digest().bytes;
            }
            Err(words) => {
                drop(ledger);
                self.violation(&words);
            }
        }
    }

    /// Reads the rest of a `messages` line. The first one shows what was there before the watcher,
    /// and each further one must match what was watched.
    fn check_reply(
        &self,
        reads: &mut BufReader<TcpStream>,
        checker: &mut Checker,
        watched: bool,
        mut text: Vec<u8>,
        mut end: u8,
    ) -> io::Result<()> {
        let mut digest = Digest::default();
        let mut more = !text.is_empty() || end == b',';
        while more {
            if watched {
                digest.add(&text)
            } else {
                self.check_entry(checker, &text, false, None)
            }
            more = end == b',';
            if more {
                text.clear();
                match until_comma_or_newline(reads, &mut text)? {
                    Some(next) => end = next,
                    None => return Ok(()),
                }
            }
        }
        let expected = lock(&self.progress).pending_gets.pop_front();
        let own = checker.last(self.id).map_or(0, |(_, number)| number);
        if expected != Some(own) {
            self.violation(&format!(
                "5 own messages: {own} in the log, {expected:?} broadcast before the get"
            ));
        }
        if watched {
            let seen = checker.digest();
            if (digest.finish(), digest.texts) != (seen.finish(), seen.texts) {
                self.violation(&format!(
                    "9 exact log: {} texts of {} bytes in the reply, but {} of {} bytes were watched",
                    digest.texts, digest.bytes, seen.texts, seen.bytes
                ));
            }
        }
        let mut ledger = lock(&self.ledger);
        ledger.replies += 1;
        ledger.unwatched_gaps += std::mem::take(&mut checker.unwatched_gaps);
        drop(ledger);
        lock(&self.progress).replies += 1;
        Ok(())
    }
}

/// Appends everything before the next comma or newline to `out`, and returns that separator, or
/// `None` at the end of the stream.
fn until_comma_or_newline(
    reads: &mut BufReader<TcpStream>,
    out: &mut Vec<u8>,
) -> io::Result<Option<u8>> {
    loop {
        let chunk = reads.fill_buf()?;
        if chunk.is_empty() {
            return Ok(None);
        }
        match chunk.iter().position(|&b| b == b',' || b == b'\n') {
            Some(at) => {
                let end = chunk[at];
                out.extend_from_slice(&chunk[..at]);
                reads.consume(at + 1);
                return Ok(Some(end));
            }
            None => {
                let length = chunk.len();
                out.extend_from_slice(chunk);
                reads.consume(length);
            }
        }
    }
}
