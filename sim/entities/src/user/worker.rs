//! The application's worker process in test mode, in which it answers one line at a time.

use super::Coverage;
use crate::application::Application;
use crate::history::{Entity, History, Request};
use crate::message::{Address, Answer, Call, Task, excerpt, fields};
use crate::{Checked, violated};
use chatroom_sim::observer::Violation;
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::process::Child;
use std::time::Duration;

/// The property of all the application's invariants. The text is the name, a tab and the reason.
pub(super) const INVARIANT: &str = "invariant";
pub(super) const CRASH: &str = "no-crash";
pub(super) const HANG: &str = "no-hang";

/// The maximum length of a worker's line, in bytes.
const MAX_LINE: u64 = 64 << 20;
/// How long a worker may take to load the application, or to prepare a run.
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);

type Spawn = Box<dyn FnMut() -> io::Result<(Child, UnixStream)>>;

struct Process {
    child: Child,
    socket: BufReader<UnixStream>,
    has_failed: bool,
}

impl Process {
    /// Starts a worker, and returns it with its entity types.
    fn start(spawn: &mut Spawn) -> io::Result<(Self, Vec<String>)> {
        let (child, socket) = spawn()?;
        let mut process = Self {
            child,
            socket: BufReader::new(socket),
            has_failed: false,
        };
        let hello = process
            .exchange("", SETUP_TIMEOUT, "loading the application")
            .map_err(setup_error)?;
        match fields(&hello) {
            ["hello", "1", kinds] if !kinds.is_empty() => {
                Ok((process, kinds.split('\t').map(String::from).collect()))
            }
            _ => Err(io::Error::other(unexpected(
                &hello,
                "`hello 1` and at least one entity type",
            ))),
        }
    }

    /// Sends a message whose answer is `ready`.
    fn prepare(&mut self, message: &str, activity: &str) -> io::Result<()> {
        let answer = self.exchange(&format!("{message}\n"), SETUP_TIMEOUT, activity);
        match &*answer.map_err(setup_error)? {
            "ready" => Ok(()),
            other => Err(io::Error::other(unexpected(other, "`ready`"))),
        }
    }

    fn load(&mut self, file: &str) -> io::Result<()> {
        self.prepare(&format!("load\t{file}"), &format!("loading {file}"))
    }

    /// Writes `request`, and reads a line. `activity` says what the worker does meanwhile.
    fn exchange(&mut self, request: &str, timeout: Duration, activity: &str) -> Checked<String> {
        self.try_exchange(request, timeout).or_else(|error| {
            self.has_failed = true;
            if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) {
                violated(HANG, format!("the worker hangs while {activity}"))
            } else if error.kind() == ErrorKind::InvalidData {
                violated(
                    "protocol",
                    format!("the worker's answer is not a line of UTF-8 within {MAX_LINE} bytes"),
                )
            } else {
                violated(CRASH, format!("the worker exited while {activity}"))
            }
        })
    }

    fn try_exchange(&mut self, request: &str, timeout: Duration) -> io::Result<String> {
        let socket = self.socket.get_mut();
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        socket.write_all(request.as_bytes())?;
        let mut line = String::new();
        let length = self.socket.by_ref().take(MAX_LINE).read_line(&mut line)?;
        match line.pop() {
            Some('\n') => Ok(line),
            _ if length as u64 == MAX_LINE => Err(ErrorKind::InvalidData.into()),
            _ => Err(ErrorKind::UnexpectedEof.into()),
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // A worker may still be printing why it failed, or flushing its output.
        const GRACE_MILLIS: u32 = 300;
        let _ = self.socket.get_ref().shutdown(std::net::Shutdown::Both);
        for _ in 0..GRACE_MILLIS {
            if !matches!(self.child.try_wait(), Ok(None)) {
                return;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(super) struct Worker {
    spawn: Spawn,
    process: Process,
    /// The further files of tests, which each process loads.
    files: Vec<String>,
    /// What the worker has said of this run's invariants.
    pub(super) coverage: Option<Coverage>,
    /// The application's entity types.
    pub(super) kinds: Vec<String>,
    /// How long a handler or an invariant may take, in real time.
    pub(super) timeout: Duration,
}

impl Worker {
    pub(super) fn start(mut spawn: Spawn, timeout: Duration) -> io::Result<Self> {
        let (process, kinds) = Process::start(&mut spawn)?;
        Ok(Self {
            spawn,
            process,
            files: Vec::new(),
            coverage: None,
            kinds,
            timeout,
        })
    }

    pub(super) fn load(&mut self, file: &str) -> io::Result<()> {
        self.files.push(file.into());
        self.process.load(file)
    }

    /// Prepares a run, with a new process if the last one has failed.
    pub(super) fn reset(&mut self, seed: u64) -> io::Result<()> {
        if self.process.has_failed {
            self.process = Process::start(&mut self.spawn)?.0;
            for file in &self.files {
                self.process.load(file)?;
            }
        }
        self.coverage = None;
        self.process
            .prepare(&format!("reset\t{seed}"), "resetting its mocks")
    }

    pub(super) fn workload(&mut self, seed: u64, count: u64) -> io::Result<Vec<Call>> {
        self.reset(seed)?;
        let request = format!("workload\t{seed}\t{count}\n");
        let answer = self
            .process
            .exchange(&request, SETUP_TIMEOUT, "generating calls")
            .map_err(setup_error)?;
        let expected = "`calls` and an array of objects with type, key, handler and arguments, without control characters";
        parse_calls(&answer).ok_or_else(|| io::Error::other(unexpected(&answer, expected)))
    }

    fn check(&mut self, request: &str) -> Checked {
        let answer = self
            .process
            .exchange(request, self.timeout, "checking invariants")?;
        match fields(&answer) {
            ["holds", report, _] => {
                self.coverage = Coverage::parse(report);
                Ok(())
            }
            ["violated", name, reason] => violated(INVARIANT, format!("{name}\t{reason}")),
            _ => violated("protocol", unexpected(&answer, "`holds` or `violated`")),
        }
    }
}

impl Application for Worker {
    fn is_traceable(&self) -> bool {
        false
    }

    fn run(&mut self, task: &Task, _: usize) -> Checked<Answer> {
        let line = self.process.exchange(
            &format!("{}\n", task.line),
            self.timeout,
            "running a handler",
        )?;
        Answer::parse(&line, task.number).map_or_else(
            || {
                violated(
                    "protocol",
                    unexpected(&line, "`done` or `again` for its task"),
                )
            },
            Ok,
        )
    }

    // A worker may report an exception, with its place in the code, as the verdict of the next check.
    fn explain_exception(&mut self) -> Option<Violation> {
        let violation = self.check_at_rest(&History::default()).err()?;
        matches!(fields(&violation.text), ["no-exception" | "no-network", _]).then_some(violation)
    }

    fn check_state(&mut self, entity: &Address, state: &str) -> Checked {
        self.check(&format!(
            "check\t{}\t{}\t{state}\n",
            entity.kind, entity.key
        ))
    }

    // The application's JSON is passed on as text, since parsing it would round large numbers.
    fn check_at_rest(&mut self, history: &History) -> Checked {
        let by_type_and_key = |value: fn(&Entity) -> Option<String>| {
            object(self.kinds.iter().map(|kind| {
                let entities = history
                    .entities
                    .iter()
                    .filter(|(address, _)| address.kind == *kind);
                (
                    &**kind,
                    object(
                        entities
                            .filter_map(|(address, entity)| Some((&*address.key, value(entity)?))),
                    ),
                )
            }))
        };
        let calls = Vec::from_iter(history.requests.iter().filter_map(answered_call));
        let world = object([
            (
                "entities",
                by_type_and_key(|entity| (!entity.state.is_empty()).then(|| entity.state.clone())),
            ),
            (
                "events",
                by_type_and_key(|entity| {
                    (!entity.events.is_empty()).then(|| array(&entity.events))
                }),
            ),
            ("calls", array(&calls)),
        ]);
        self.check(&format!("rest\t{world}\n"))
    }
}

fn answered_call(Request { call, reply, .. }: &Request) -> Option<String> {
    let reply = reply.as_ref()?;
    Some(object([
        ("type", string(&call.target.entity.kind)),
        ("key", string(&call.target.entity.key)),
        ("handler", string(&call.target.handler)),
        ("arguments", call.arguments.clone()),
        ("code", string(&reply.code)),
        if reply.is_ok() {
            ("value", reply.value.clone())
        } else {
            ("reason", string(&reply.value))
        },
    ]))
}

fn string(text: &str) -> String {
    Value::from(text).to_string()
}

fn array(items: &[String]) -> String {
    format!("[{}]", items.join(","))
}

fn object<'a>(members: impl IntoIterator<Item = (&'a str, String)>) -> String {
    let members = members
        .into_iter()
        .map(|(name, json)| format!("{}:{json}", string(name)));
    format!("{{{}}}", Vec::from_iter(members).join(","))
}

fn parse_calls(answer: &str) -> Option<Vec<Call>> {
    let calls: Vec<BTreeMap<String, &RawValue>> =
        serde_json::from_str(answer.strip_prefix("calls\t")?).ok()?;
    let parse = |call: &BTreeMap<String, &RawValue>| {
        let text = |name: &str| {
            let text: String = serde_json::from_str(call.get(name)?.get()).ok()?;
            (!text.contains(char::is_control)).then_some(text)
        };
        Some(Call::new(
            &text("type")?,
            &text("key")?,
            &text("handler")?,
            call.get("arguments")?.get(),
        ))
    };
    calls.iter().map(parse).collect()
}

fn unexpected(answer: &str, expected: &str) -> String {
    format!("the worker sent {:?}: expected {expected}", excerpt(answer))
}

fn setup_error(violation: Violation) -> io::Error {
    io::Error::other(violation.text)
}
