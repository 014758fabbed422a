//! The files of every release open without loss, and a rolling upgrade from the last release, or a
//! downgrade to it, loses no data.

mod agents;
mod entities;
mod samples;
#[path = "../support/server/mod.rs"]
mod server;
mod steps;

use server::{
    BINARY, Master, Server, Signal, folder, host, http, last_release, master_port, program,
    repeat_if_stalled, serve, until, wait_for, within,
};
use std::net::{Ipv4Addr, TcpStream};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

/// Sends a line and returns the reply to it. `None` if the connection ends first.
fn ask(master: &mut Master, line: &str) -> Option<String> {
    master.write(format!("{line}\n").as_bytes()).ok()?;
    reply(master)
}

/// Returns the next reply. `None` if the connection ends first.
fn reply(master: &mut Master) -> Option<String> {
    loop {
        let reply = String::from_utf8(master.line().ok()?).ok()?;
        // A server tells its clients when it becomes the coordinator.
        if !reply.starts_with("coordinator ") {
            return Some(reply);
        }
    }
}

/// Returns the port for the metrics and the health of server `id`.
const fn metrics_port(id: usize) -> u16 {
    9100 + id as u16
}

/// Waits until all servers are ready: a majority would hide one that can't use its files.
fn wait_until_ready(grid: &str, servers: &mut [Server]) {
    for (id, server) in servers.iter_mut().enumerate() {
        let host = server.host;
        let request = format!("GET /readyz HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        let probe = || {
            assert_eq!(server.try_wait().unwrap(), None, "{grid}: server {id}");
            (
                grid,
                id,
                http(host, metrics_port(id), &request).unwrap_or_default(),
            )
        };
        wait_for(probe, |(.., response)| response.starts_with("HTTP/1.1 200"));
    }
}

/// The time between two acknowledgements within which a server must have been replaced as the
/// leader or coordinator.
const FAILOVER: Duration = Duration::from_secs(5);

/// What a client writes, numbered from 1, and what must be there in the end.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Load {
    /// Each write replaces the value of the last one, so none can be lost, applied twice or
    /// reordered.
    KeyValue,
    /// Messages of the ordered chat.
    Ordered,
    /// Messages of the replicated log.
    Paxos,
    /// Songs, of which every other one is deleted again.
    Commit,
}

/// A client that writes steadily, at whichever server answers.
struct Writer {
    load: Load,
    host: Ipv4Addr,
    master: Option<Master>,
    /// The next server to connect to.
    next: u16,
    session: String,
    /// The attempts of the ordered chat so far. One without an answer may have succeeded.
    attempts: usize,
    /// The messages that the ordered chat acknowledged.
    texts: Vec<String>,
    longest_gap: Duration,
}

impl Writer {
    fn new(load: Load, host: Ipv4Addr) -> Self {
        Self {
            load,
            host,
            master: None,
            next: 0,
            session: String::new(),
            attempts: 0,
            texts: Vec::new(),
            longest_gap: Duration::ZERO,
        }
    }

    fn connect(&mut self) -> Option<&mut Master> {
        if self.master.is_none() {
            let port = 10_000 + self.next % 3;
            self.next += 1;
            self.master = master(self.host, port);
        }
        self.master.as_mut()
    }

    /// Returns the reply to a line, unless it is an error or the connection ends.
    fn ask(&mut self, line: &str) -> Option<String> {
        let reply = ask(self.connect()?, line);
        reply.filter(|reply| !reply.starts_with("error"))
    }

    /// Writes number `n`. Returns whether that was acknowledged.
    fn write(&mut self, n: usize) -> Option<bool> {
        match self.load {
            Load::KeyValue => {
                if self.session.is_empty() {
                    let reply = self.ask("session")?;
                    reply
                        .strip_prefix("session ")?
                        .clone_into(&mut self.session);
                }
                let before = match n {
                    1 => "-".to_owned(),
                    _ => (n - 1).to_string(),
                };
                let reply = self.ask(&format!("@{} {n} cas n {before} {n}", self.session))?;
                assert_eq!(reply, "ok", "write {n} after {before}");
                Some(true)
            }
            Load::Ordered => {
                self.attempts += 1;
                let text = format!("{n}.{}", self.attempts);
                let log = self.ask(&format!("broadcast {text}\nget"))?;
                // The reply to `get` contains the own messages.
                assert!(texts(&log).contains(&&*text), "{text} is not in {log}");
                self.texts.push(text);
                Some(true)
            }
            Load::Paxos => {
                let mut reply = self.ask(&format!("msg {n} {n}"))?;
                // Earlier messages are acknowledged again if they were repeated.
                while !reply.starts_with(&format!("ack {n} ")) {
                    reply = self::reply(self.master.as_mut()?)?;
                }
                Some(true)
            }
            Load::Commit => {
                let is_added = self.ask(&format!("add song{n} url{n}"))? == "ack commit";
                if is_added && n.is_multiple_of(2) {
                    self.ask(&format!("delete song{n}"))?;
                    return Some(self.ask(&format!("get song{n}"))? == "resp NONE");
                }
                Some(is_added)
            }
        }
    }

    /// Writes until `stop`, and counts in `acknowledged`.
    fn run(&mut self, acknowledged: &AtomicUsize, stop: &AtomicBool) {
        let mut last = Instant::now();
        while !stop.load(Ordering::Relaxed) {
            let n = acknowledged.load(Ordering::Relaxed) + 1;
            if self.write(n) == Some(true) {
                acknowledged.store(n, Ordering::Relaxed);
                if n > 1 {
                    self.longest_gap = self.longest_gap.max(last.elapsed());
                }
                last = Instant::now();
            } else {
                self.master = None;
            }
            sleep(Duration::from_millis(10));
        }
    }

    /// Checks that a server has what was written, each once and in order.
    fn check(&self, server: &Server, count: usize) {
        let expect = |line: &str, wanted: &str| {
            let ask = || (self.load, line.to_owned(), ask(&mut server.master(), line));
            wait_for(ask, |(.., reply)| reply.as_deref() == Some(wanted));
        };
        match self.load {
            Load::KeyValue => expect("get n", &format!("value {count}")),
            Load::Paxos => {
                let all: Vec<_> = (1..=count).map(|n| n.to_string()).collect();
                expect("get chatLog", &format!("chatLog {}", all.join(",")));
            }
            Load::Commit => {
                for n in 1..=count {
                    let url = format!("resp url{n}");
                    let is_there = !n.is_multiple_of(2);
                    expect(
                        &format!("get song{n}"),
                        if is_there { &url } else { "resp NONE" },
                    );
                }
            }
            Load::Ordered => {
                // `get` reads locally, and this server may lag behind the writer's.
                let last = self.texts.last().expect("a text").as_str();
                let read = || ask(&mut server.master(), "get").expect("a log");
                let log = wait_for(read, |log| texts(log).contains(&last));
                let found = texts(&log);
                let acknowledged = found
                    .iter()
                    .filter(|text| self.texts.iter().any(|t| t == *text));
                assert!(
                    acknowledged.eq(&self.texts),
                    "{log} instead of {:?}",
                    self.texts
                );
                let mut once = found.clone();
                once.sort_unstable();
                once.dedup();
                assert_eq!(once.len(), found.len(), "twice in {log}");
            }
        }
    }
}

fn texts(log: &str) -> Vec<&str> {
    log.trim_start_matches("messages ").split(',').collect()
}

/// Connects to a server, which may be down.
fn master(host: Ipv4Addr, port: u16) -> Option<Master> {
    let socket = TcpStream::connect((host, port)).ok()?;
    Master::new(socket, Duration::from_secs(3)).ok()
}

/// Starts three servers of the last release, replaces each by one of this build, and then each by
/// one of that release again.
fn replace_each(load: Load, options: &str, old: &Path) {
    let host = host();
    let state = folder();
    let start = |id, is_new: bool| {
        let runtime = if id == 1 { "smol" } else { "std" };
        let options = format!("--runtime {runtime} {options} --state {}", state.display());
        let binary = if is_new { Path::new(BINARY) } else { old };
        let command = program(binary, &serve(host, id, 3, &options));
        Server::spawn(command, host, master_port(id))
    };
    let mut servers = [0, 1, 2].map(|id| start(id, false));
    let acknowledged = AtomicUsize::new(0);
    let stop = AtomicBool::new(false);
    let mut writer = Writer::new(load, host);
    let replace_all = |servers: &mut [Server; 3]| {
        for is_new in [true, false] {
            for id in 0..3 {
                wait_for_writes(&acknowledged, load);
                let server = &mut servers[id];
                // An upgrade is planned, but a downgrade may follow a crash.
                let (signal, status) = if is_new {
                    (Signal::TERM, Some(0))
                } else {
                    (Signal::KILL, None)
                };
                assert_eq!(server.end(signal), status, "{load:?}, server {id}");
                *server = start(id, is_new);
                for server in &*servers {
                    until(&format!("{load:?}: server {id} is back"), || {
                        ask(&mut server.master(), "alive").as_deref() == Some("alive 0,1,2")
                    });
                }
            }
        }
        wait_for_writes(&acknowledged, load);
    };
    thread::scope(|scope| {
        scope.spawn(|| writer.run(&acknowledged, &stop));
        let replaced = catch_unwind(AssertUnwindSafe(|| replace_all(&mut servers)));
        stop.store(true, Ordering::Relaxed);
        replaced.unwrap_or_else(|panic| resume_unwind(panic));
    });
    let count = acknowledged.into_inner();
    for server in &servers {
        writer.check(server, count);
    }
    let what = format!("{options}: the longest gap among {count} writes");
    within(&what, writer.longest_gap, FAILOVER);
}

/// Waits until the client has written some more.
fn wait_for_writes(acknowledged: &AtomicUsize, load: Load) {
    let before = acknowledged.load(Ordering::Relaxed);
    until(
        &format!("{load:?}: writes after the first {before}"),
        || acknowledged.load(Ordering::Relaxed) >= before + 20,
    );
}

/// The same test for the chat, which stores nothing, is in tests/conformance.
#[test]
fn replacing_one_server_after_the_other_loses_nothing() {
    let loads = [
        (Load::KeyValue, "--protocol kv"),
        (Load::Ordered, "--order total"),
        (Load::Paxos, "--protocol paxos"),
        (Load::Commit, "--protocol commit --commit 2pc"),
        (Load::Commit, "--protocol commit --commit 3pc"),
        (Load::Commit, "--protocol commit --commit paxos"),
    ];
    let Some(old) = last_release() else { return };
    thread::scope(|scope| {
        for (load, options) in loads {
            let replace = move || replace_each(load, options, old);
            scope.spawn(move || repeat_if_stalled(replace));
        }
    });
}
