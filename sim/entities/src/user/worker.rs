//! The application's worker process in test mode, in which it answers one line at a time.

use super::Coverage;
use crate::application::Application;
use crate::directive::ClientCall;
use crate::effect::{Answer, Effect};
use crate::history::{Attempt, Entity, History, Request, Version};
use crate::message::{Address, Call, Lineage, Reply, Target, Task, excerpt, fields};
use crate::read;
use crate::{Checked, violated};
use chatroom_manifest::Manifest;
use chatroom_sim::observer::Violation;
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::ops::Range;
use std::os::unix::net::UnixStream;
use std::process::Child;
use std::time::Duration;

/// The property of all the application's invariants. The text is the name, a tab and the reason.
pub(super) const INVARIANT: &str = "invariant";
pub(super) const CRASH: &str = "no-crash";
pub(super) const HANG: &str = "no-hang";

/// The maximum length of a worker's line, in bytes.
const MAX_LINE: u64 = 64 << 20;
/// How many events an attempt of a job may have, so that one which emits for ever is noticed.
const MAX_EVENTS: usize = 100_000;
/// How long a worker may take to load the application, or to prepare a run.
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);

type Spawn = Box<dyn FnMut() -> io::Result<(Child, UnixStream)>>;

struct Process {
    child: Child,
    socket: BufReader<UnixStream>,
    has_failed: bool,
}

impl Process {
    /// Starts a worker, and returns it with its entity types and its manifest.
    fn start(spawn: &mut Spawn) -> io::Result<(Self, Vec<String>, Manifest)> {
        let (child, socket) = spawn()?;
        let mut process = Self {
            child,
            socket: BufReader::new(socket),
            has_failed: false,
        };
        let mut next = || {
            let line = process.exchange("", SETUP_TIMEOUT, "loading the application");
            line.map_err(setup_error)
        };
        let mut hello = next()?;
        let mut manifest = Manifest::default();
        if let Some(json) = hello.strip_prefix("manifest\t") {
            let invalid = |expected: String| io::Error::other(unexpected(&hello, &expected));
            manifest = Manifest::parse(json).map_err(invalid)?;
            hello = next()?;
        }
        match fields(&hello) {
            ["hello", "1", kinds] if !kinds.is_empty() => Ok((
                process,
                kinds.split('\t').map(String::from).collect(),
                manifest,
            )),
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
    kinds: Vec<String>,
    manifest: Manifest,
    declarations: Vec<String>,
    /// How long a handler or an invariant may take, in real time.
    pub(super) timeout: Duration,
}

impl Worker {
    pub(super) fn start(mut spawn: Spawn, timeout: Duration) -> io::Result<Self> {
        let (process, kinds, manifest) = Process::start(&mut spawn)?;
        let declaring = manifest.types.iter().filter(|(_, declared)| {
            !declared.indexes.is_empty() || declared.handlers.values().any(|handler| handler.query)
        });
        let declarations = declaring.map(|(name, declared)| declared.declaration(name, "declare"));
        Ok(Self {
            declarations: declarations.collect(),
            manifest,
            spawn,
            process,
            files: Vec::new(),
            coverage: None,
            kinds,
            timeout,
        })
    }

    /// Returns the entity types, with those for the application's jobs.
    pub(super) fn all_kinds(&self) -> Vec<String> {
        let kinds = self.kinds.iter().cloned();
        kinds.chain(self.manifest.job_types()).collect()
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

    pub(super) fn workload(&mut self, seed: u64, count: u64) -> io::Result<Vec<ClientCall>> {
        self.reset(seed)?;
        let request = format!("workload\t{seed}\t{count}\n");
        let answer = self
            .process
            .exchange(&request, SETUP_TIMEOUT, "generating calls")
            .map_err(setup_error)?;
        let expected = "`calls` and an array of objects with type, key, handler and arguments, without control characters";
        parse_calls(&answer).ok_or_else(|| io::Error::other(unexpected(&answer, expected)))
    }

    /// Has a task run, and returns the events that it has emitted and its answer. Its reads are
    /// answered from the model, since the servers stand still while the worker runs.
    fn perform(&mut self, task: &Task, history: &History) -> Checked<(Vec<String>, Answer)> {
        let mut request = format!("{}\n", task.line_at(history.date()));
        let mut events = Vec::new();
        loop {
            let line = (self.process).exchange(&request, self.timeout, "running a handler")?;
            let [verb, number, rest] = fields(&line);
            let is_own = number.parse() == Ok(task.number);
            if let Some(read) = read::Read::parse(rest).filter(|_| is_own && verb == "read") {
                request = format!("data\t{number}\tok\t{}\n", history.answer(task, &read));
            } else if is_own && verb == "emit" && events.len() < MAX_EVENTS {
                request.clear();
                events.push(rest.into());
            } else if let Some(answer) = Answer::parse(&line, task.number) {
                return Ok((events, answer));
            } else {
                // Whatever else it sends would be taken for the answers to later messages.
                self.process.has_failed = true;
                let expected =
                    format!("`done` or `again` for its task, after at most {MAX_EVENTS} events");
                return violated("protocol", unexpected(&line, &expected));
            }
        }
    }

    /// Returns a state with each of its maps as an object.
    fn whole_state(&self, kind: &str, version: &Version) -> String {
        let maps = (self.manifest.types.get(kind)).map_or(&[][..], |declared| &declared.maps);
        let members = serde_json::from_str::<BTreeMap<String, &RawValue>>(&version.state);
        let (Ok(members), false) = (members, maps.is_empty()) else {
            return version.state.clone();
        };
        let fields = members.iter().filter(|(name, _)| !maps.contains(name));
        let fields = fields.map(|(name, json)| (&**name, json.get().into()));
        object(fields.chain(maps.iter().map(|name| {
            let items = version.maps.get(name).into_iter().flatten();
            (
                &**name,
                object(items.map(|(key, json)| (&**key, json.clone()))),
            )
        })))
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

    fn declarations(&self) -> &[String] {
        &self.declarations
    }

    fn is_query(&self, target: &Target) -> bool {
        let declared = self.manifest.types.get(&target.entity.kind);
        let handler = declared.and_then(|declared| declared.handlers.get(&target.handler));
        handler.is_some_and(|handler| handler.query)
    }

    fn run(&mut self, task: &Task, _: usize, history: &History) -> Checked<Answer> {
        Ok(self.perform(task, history)?.1)
    }

    fn run_job(&mut self, attempt: &Attempt, history: &History) -> Checked<(Vec<String>, Reply)> {
        let (events, answer) = self.perform(&attempt.task, history)?;
        match (&answer, answer.effects()) {
            (Answer::Again(reason), _) => Ok((events, Reply::new("again", reason))),
            (_, [Effect::Return(reply)]) => Ok((events, reply.clone())),
            _ => violated(
                "protocol",
                format!("the worker answered {attempt} with {answer:?}: expected only `return`"),
            ),
        }
    }

    fn emitted(&mut self, history: &mut History, attempt: usize, events: Range<usize>) -> Checked {
        let attempt = &history.attempts[attempt];
        let Some(starter) = history.starter(attempt) else {
            return Ok(());
        };
        let mut cancelled = history.errands.iter().filter(|job| job.cancelled.is_some());
        if cancelled.any(|job| job.id == attempt.task.id && job.set_by == starter) {
            return Ok(());
        }
        let events = attempt.events[events].to_vec();
        let delivery = &history.deliveries[starter];
        let owner = delivery.task.entity().clone();
        // The call that has started the job has committed, so its own events come first.
        if history.entities[&owner].current == Some(starter)
            && let Some(run) = delivery.runs.iter().find(|run| run.may_commit())
        {
            let state = run.answer.state_after(&run.state).to_owned();
            self.settle(history, &owner, &state)?;
        }
        history.entity(&owner).events.extend(events);
        Ok(())
    }

    // A worker may report an exception, with its place in the code, as the verdict of the next check.
    fn explain_exception(&mut self) -> Option<Violation> {
        let violation = self.check_at_rest(&History::default()).err()?;
        matches!(fields(&violation.text), ["no-exception" | "no-network", _]).then_some(violation)
    }

    fn check_state(&mut self, entity: &Address, version: &Version) -> Checked {
        let state = self.whole_state(&entity.kind, version);
        self.check(&format!(
            "check\t{}\t{}\t{state}\n",
            entity.kind, entity.key
        ))
    }

    // The application's JSON is passed on as text, since parsing it would round large numbers.
    fn check_at_rest(&mut self, history: &History) -> Checked {
        let by_type_and_key = |value: &dyn Fn(&str, &Entity) -> Option<String>| {
            object(self.kinds.iter().map(|kind| {
                let entities = history
                    .entities
                    .iter()
                    .filter(|(address, _)| address.kind == *kind);
                (
                    &**kind,
                    object(entities.filter_map(|(address, entity)| {
                        Some((&*address.key, value(kind, entity)?))
                    })),
                )
            }))
        };
        let calls = Vec::from_iter(history.requests.iter().filter_map(answered_call));
        let world = object([
            (
                "entities",
                by_type_and_key(&|kind, entity| {
                    (!entity.state.is_empty())
                        .then(|| self.whole_state(kind, entity.versions.latest()))
                }),
            ),
            (
                "events",
                by_type_and_key(&|_, entity| {
                    (!entity.events.is_empty()).then(|| array(&entity.events))
                }),
            ),
            ("calls", array(&calls)),
        ]);
        self.check(&format!("rest\t{world}\n"))
    }
}

fn answered_call(Request { made, reply, .. }: &Request) -> Option<String> {
    let reply = reply.as_ref()?;
    let ClientCall { call, lineage, .. } = made;
    let caller = (!lineage.caller.is_empty()).then(|| ("caller", string(&lineage.caller)));
    let members = [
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
    ];
    Some(object(members.into_iter().chain(caller)))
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

fn parse_calls(answer: &str) -> Option<Vec<ClientCall>> {
    let calls: Vec<BTreeMap<String, &RawValue>> =
        serde_json::from_str(answer.strip_prefix("calls\t")?).ok()?;
    let parse = |call: &BTreeMap<String, &RawValue>| {
        let text = |name: &str| {
            let text: String = serde_json::from_str(call.get(name)?.get()).ok()?;
            (!text.contains(char::is_control)).then_some(text)
        };
        let caller = match call.get("caller") {
            Some(_) => text("caller")?,
            None => String::new(),
        };
        let arguments = call.get("arguments")?.get();
        Some(ClientCall {
            call: Call::new(&text("type")?, &text("key")?, &text("handler")?, arguments),
            lineage: Lineage::new(&caller, ""),
            is_submitted: false,
        })
    };
    calls.iter().map(parse).collect()
}

fn unexpected(answer: &str, expected: &str) -> String {
    format!("the worker sent {:?}: expected {expected}", excerpt(answer))
}

fn setup_error(violation: Violation) -> io::Error {
    io::Error::other(violation.text)
}
