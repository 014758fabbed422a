//! The clients of the store, each of which sends one command after another.

use super::history::History;
use super::python::Python;
use crate::lock;
use chatroom_client::{Config, Error, ErrorCode, Store};
use chatroom_replication_checker::kv::{Operation, parse_operation};
use fastrand::Rng;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The time limit of a call. Some faults last longer, so that calls reach it.
pub(super) const LIMIT: Duration = Duration::from_secs(2);
/// How far a call may exceed [`LIMIT`] on a busy machine. The report has the exact time.
const SLACK: Duration = Duration::from_secs(1);
const DIAL: Duration = Duration::from_millis(200);
/// A server without a quorum says so within 2 s. One that does not answer by then may be paused.
const ANSWER: Duration = Duration::from_millis(2_500);
/// The pause after a failed call, so that immediate failures don't cause a busy loop.
const PAUSE: Duration = Duration::from_millis(20);

/// How a client talks to the store.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind<'a> {
    Rust,
    /// The Rust library, configured not to follow the leader, so that followers have clients too.
    RustPinned,
    /// The Python library: the interpreter, and the mode of client.py (`blocking` or `asyncio`).
    Python(&'a Path, &'static str),
    /// A raw TCP connection that sends each command once, without a session.
    Lines,
}

/// How an operation ended.
#[derive(Debug)]
pub(super) enum Outcome {
    Answered(String),
    /// The operation may have taken effect, or may still do so.
    Uncertain,
    /// The client library guarantees that the operation had no effect.
    NoEffect,
}

/// What all clients and watchers share.
pub(super) struct Shared<'a> {
    pub(super) addresses: &'a [SocketAddr],
    pause: Duration,
    seed: u64,
    pub(super) history: Mutex<History>,
    pub(super) ends: AtomicBool,
}

impl<'a> Shared<'a> {
    pub(super) fn new(addresses: &'a [SocketAddr], pause: Duration, seed: u64) -> Self {
        Self {
            addresses,
            pause,
            seed,
            history: Mutex::default(),
            ends: AtomicBool::new(false),
        }
    }

    /// Returns the servers' addresses rotated by `number`, so that clients start at different
    /// servers.
    pub(super) fn servers(&self, number: usize) -> Vec<String> {
        let all = self.addresses.iter().cycle().skip(number);
        all.take(self.addresses.len())
            .map(ToString::to_string)
            .collect()
    }

    pub(super) fn config(&self, number: usize) -> io::Result<Config> {
        let config = Config::new(self.servers(number)).map_err(io::Error::other)?;
        Ok(config.timeout(LIMIT))
    }
}

pub(super) fn connect(address: SocketAddr) -> Option<BufReader<TcpStream>> {
    let socket = TcpStream::connect_timeout(&address, DIAL).ok()?;
    socket.set_read_timeout(Some(ANSWER)).ok()?;
    Some(BufReader::new(socket))
}

/// Sends a line and returns the answer, if there is one.
pub(super) fn ask(connection: &mut BufReader<TcpStream>, line: &str) -> Option<String> {
    let line = format!("{line}\n");
    connection.get_mut().write_all(line.as_bytes()).ok()?;
    let mut answer = String::new();
    connection.read_line(&mut answer).ok()?;
    Some(answer.strip_suffix('\n')?.to_owned())
}

/// Sends one line to a server on a new connection, and returns the answer.
pub(super) fn ask_once(address: SocketAddr, line: &str) -> Option<String> {
    ask(&mut connect(address)?, line)
}

/// Performs `operation` through the Rust library, and converts the result back to the server's
/// reply line.
fn call(store: &mut Store, key: &str, operation: Operation) -> Result<String, Error> {
    let word = |is_done, otherwise: &str| String::from(if is_done { "ok" } else { otherwise });
    Ok(match operation {
        Operation::Get => match store.get(key)? {
            Some(value) => format!("value {}", value.escape_ascii()),
            None => "none".into(),
        },
        Operation::Put(new) => store.put(key, new).map(|()| "ok".into())?,
        Operation::Cas(Some(old), new) => word(store.cas(key, old, new)?, "differs"),
        Operation::Cas(None, new) => word(store.create(key, new)?, "differs"),
        Operation::Delete => word(store.delete(key)?, "none"),
    })
}

enum Client {
    Rust(Box<Store>),
    Python(Python),
    Lines(Option<BufReader<TcpStream>>),
}

impl Client {
    /// Executes a command, and returns its outcome and how long the library call took. Returns an
    /// error only for a failure that no injected fault explains.
    fn perform(&mut self, line: &str, any: SocketAddr) -> io::Result<(Outcome, Duration)> {
        let wrong = |what: &str| io::Error::other(format!("{line}: {what}"));
        let (answer, time) = match self {
            Self::Rust(store) => {
                let (key, operation) = parse_operation(line).ok_or_else(|| wrong("unknown"))?;
                let began = Instant::now();
                let answer = call(store, key, operation);
                let failed =
                    |error: Error| format!("error {} {}", error.code.name(), error.message);
                (answer.unwrap_or_else(failed), began.elapsed())
            }
            Self::Python(python) => python.call(line)?,
            Self::Lines(kept) => {
                let mut connection = kept.take().or_else(|| connect(any));
                let answer = connection
                    .as_mut()
                    .and_then(|connection| ask(connection, line));
                let answer = answer.filter(|answer| !answer.starts_with("error"));
                *kept = connection.filter(|_| answer.is_some());
                let outcome = answer.map_or(Outcome::Uncertain, Outcome::Answered);
                return Ok((outcome, Duration::ZERO));
            }
        };
        let outcome = match answer.strip_prefix("error ").map(ErrorCode::split) {
            None => Outcome::Answered(answer),
            Some(Some((ErrorCode::Uncertain, _))) => Outcome::Uncertain,
            Some(Some((ErrorCode::Unavailable, _))) => Outcome::NoEffect,
            Some(_) => return Err(wrong(&answer)),
        };
        Ok((outcome, time))
    }
}

/// Sends commands until the soak ends.
pub(super) fn run(shared: &Shared<'_>, kind: Kind<'_>, number: usize) -> io::Result<()> {
    let rust = |config| Client::Rust(Box::new(Store::new(config)));
    let mut client = match kind {
        Kind::Rust => rust(shared.config(number)?),
        Kind::RustPinned => rust(shared.config(number)?.follow_leader(false)),
        Kind::Python(program, mode) => {
            Client::Python(Python::start(program, mode, &shared.servers(number))?)
        }
        Kind::Lines => Client::Lines(None),
    };
    let mut rng = Rng::with_seed(shared.seed.wrapping_mul(1 << 16) + number as u64);
    while !shared.ends.load(Ordering::Acquire) {
        let (id, line) = lock(&shared.history).call(&mut rng);
        let any = shared.addresses[rng.usize(..shared.addresses.len())];
        let (outcome, time) = client.perform(&line, any)?;
        let is_answered = matches!(outcome, Outcome::Answered(_));
        let mut history = lock(&shared.history);
        history.end(id, outcome);
        history.longest = history.longest.max(time);
        if time > LIMIT + SLACK {
            let text = format!("{kind:?}: {line} took {time:?}, but its limit is {LIMIT:?}");
            history.violations.push(text);
        }
        drop(history);
        sleep(if is_answered {
            shared.pause
        } else {
            PAUSE.max(shared.pause)
        });
    }
    Ok(())
}
