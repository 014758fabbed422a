//! An application's worker process in test mode, in which it answers one line at a time.
//!
//! # Messages
//! With `CHATROOM_WORKER=test`, the worker answers the messages one after the other, and must be
//! deterministic. A `read` or an `emit` may precede its answer to a task. It takes these messages
//! besides the `task` of protocols/entities/PROTOCOL.md:
//!
//! - `reset SEED`, answered with `ready`: A run begins: reset the mocks, and seed their randomness.
//! - `workload SEED COUNT`, answered with `calls JSON`: Generate about `COUNT` calls, as an array
//!   of objects with `type`, `key`, `handler`, `arguments`, and perhaps `caller`. An element may
//!   also be `{"wait":MILLISECONDS}`, or `{"session":NAME}` for a workload that waits.
//! - `session NAME SEED DATE`, answered with `steps JSON`, `violated NAME REASON` or `unknown`:
//!   Begin a session of that workload, and run it until it waits. Only a plan with a session causes
//!   this message. `DATE` is in milliseconds since 1970. The array has what the session begins:
//!   calls and waits as above, and `{"find":TEXT}` with the fields of a client's `find` from `TYPE`
//!   on, without `AFTER`. Each also has `step`, a number that is unique since `reset`. A session
//!   ends when it has no step left.
//! - `resume STEP DATE CODE TEXT`, answered with `steps JSON` or `violated NAME REASON`: That step
//!   has ended, so run its session until it waits again. `TEXT` is a call's value, an error's
//!   reason, all keys of a `find` as fields, or empty.
//! - `check TYPE KEY STATE`, answered with `holds` or `violated NAME REASON`: Read one entity's
//!   state, and check its invariants. `holds` may be followed by a JSON array of warnings, which
//!   need not be repeated. `NAME` is `servable` if the code can't read it. This leaves no trace on
//!   the mocks, and many such messages may be sent before the first answer is read. Here and in
//!   `rest`, a state has each of its maps as an object, and a type that the code lacks is ignored.
//! - `rest JSON`, answered with the same: Check the invariants over all entities, once no call is
//!   pending. The object has `entities`, with each state under its type and key; `events`, with
//!   arrays of events in the same shape; and `calls`, the workload's calls, each with its `code`
//!   and its `value` or `reason`.
//!
//! A handler's exception is reported once, as `violated no-exception` or `violated no-network`, in
//! place of the answer to the next `check` or `rest`. So is `violated no-io`, for the I/O of a type
//! with `"io": false`; its call need not have failed. A batch has no time limit here.
//!
//! The object of `rest` may also have `start`, with the `entities` and `events` at the start of the
//! run; `"sample":true` if those are only a part of a backup; and `"own_mocks":true` if another
//! process has run some handlers. A failing invariant is *set aside*, which is neither a violation
//! nor an evaluation, in three cases:
//!
//! - `start` is not empty and the invariant has not looked at it, but has read calls, events or a
//!   mock, or with `sample` the states of several types.
//! - It has read a mock that the other version has not shared.
//! - It has read the calls of a type, and one that has succeeded can be decoded only by the other
//!   version.
//!
//! After an attempt of a background task has failed or timed out, the simulator sends `check - -
//! {}`. The answer may be `holds JSON`, an object whose `mocks` is `failed` if a mock has failed in
//! that attempt, or else `ok`, and whose optional `place` is that of the exception. Without it, the
//! failure counts as a mock's. The same message follows the `reset` of the first run, for the
//! object's `accepted`: an array with the `NAME` or `NAME:SUBJECT` of each warning that the tests
//! accept.
//!
//! A warning is a sentence that ends in `[NAME:SUBJECT]` or `[NAME]`. One without a known name
//! counts as `other`.
//!
//! The answer to `rest` may be `holds JSON`, from which the summary is made. The object has
//! `invariants`, an array with `[NAME, COUNT]` for each declared invariant and its evaluations
//! since `reset`, always in the same order; `warnings`, an array of sentences about what may be
//! wrong; `set_aside`, an array of sentences about invariants that failed and could not know
//! better; `handlers`, with each `TYPE.HANDLER` and `task FUNCTION` of the code; `fallible`, with
//! the mocks that are declared to fail; and `mocks`, with `[NAME, CALLS, FAILURES]` since `reset`
//! for each mock that is not declared never to fail.
//!
//! Only a Python worker gets these messages:
//!
//! - `old FILE`, answered with `manifest JSON`, then `hello 1 TYPE…`: Load the old version and its
//!   tests. This precedes all other messages.
//! - `load FILE`, answered with `ready`: Load a further file of declarations for the new version,
//!   before the first `reset`.
//! - `use old`, `use new`, without an answer: The following messages are for that version's
//!   handlers, invariants and workloads. Old code without workloads uses the new ones, with
//!   generated calls for the types that only it has. Its `again` reports no exception. `reset`
//!   selects the new version.
//! - `timeout MS`, answered with `ready`: Set the call timeout, which is 30,000 at first. A handler
//!   whose simulated sleeps reach it answers `again`.
//! - `isolate`, answered with `ready`: From now on, starting a program violates `no-network`.
//! - `restart`, answered with `ready`: Forget all runs. Until the `reset` that follows, the worker
//!   must not use its files. Only a worker that has answered `reset` with `ready forked` gets this.
//! - `reset SEED stop`, `reset SEED skip`: In this run, breakpoints open a debugger, or are ignored.
//!   Otherwise they raise an exception. Before any answer, the debugger may send `input`, which is
//!   answered with `line TEXT` or `end`, and `quit`, after whose answer the worker exits.

use super::console::{Breakpoints, PrivateFiles, Prompt, Snapshot};
use crate::message::{excerpt, fields};
use crate::rollout::Code;
use crate::{Checked, violated};
use chatroom_entity_protocol::{EXPECTED_MANIFEST, MANIFEST};
use chatroom_manifest::Manifest;
use chatroom_sim::observer::Violation;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::process::Child;
use std::time::{Duration, Instant};

pub(super) const CRASH: &str = "no-crash";
pub(super) const HANG: &str = "no-hang";

/// The maximum length of a worker's line, in bytes.
const MAX_LINE: u64 = 64 << 20;
/// How long a worker may take to load the application, or to prepare a run.
pub(super) const SETUP_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) type Spawn = Box<dyn FnMut() -> io::Result<(Child, UnixStream)>>;

/// What a version of the application says of itself.
pub(super) struct Greeting {
    /// Its entity types.
    pub(super) kinds: Vec<String>,
    pub(super) manifest: Manifest,
}

pub(super) struct Process {
    child: Child,
    socket: BufReader<UnixStream>,
    pub(super) has_failed: bool,
    /// The version that its messages are for, if it has two.
    selected: Code,
    /// Its private files before its first run.
    files: Option<Box<dyn PrivateFiles>>,
    /// Whether it takes the message `restart`.
    can_restart: bool,
    /// Present while its debugger may stop.
    prompt: Option<Prompt>,
    /// Whether the user has quit its debugger.
    pub(super) has_quit: bool,
}

impl Process {
    pub(super) fn start(spawn: &mut Spawn) -> io::Result<(Self, Greeting)> {
        let (child, socket) = spawn()?;
        let mut process = Self {
            child,
            socket: BufReader::new(socket),
            has_failed: false,
            selected: Code::New,
            files: None,
            can_restart: false,
            prompt: None,
            has_quit: false,
        };
        let greeting = process.greet("", "loading the application")?;
        Ok((process, greeting))
    }

    /// Has a Python worker load the old version too.
    pub(super) fn load_old(&mut self, file: &str) -> io::Result<Greeting> {
        self.greet(&format!("old\t{file}\n"), "loading the old version")
    }

    fn greet(&mut self, request: &str, activity: &str) -> io::Result<Greeting> {
        let mut next = |request| {
            self.exchange(request, SETUP_TIMEOUT, activity)
                .map_err(setup_error)
        };
        let first = next(request)?;
        let invalid = |expected: &str| io::Error::other(unexpected(&first, expected));
        let json = first.strip_prefix(MANIFEST);
        let json = json.ok_or_else(|| invalid(EXPECTED_MANIFEST))?;
        let manifest = Manifest::parse(json).map_err(|why| invalid(&why))?;
        let hello = next("")?;
        match fields(&hello) {
            ["hello", "1", kinds] if !kinds.is_empty() => Ok(Greeting {
                kinds: kinds.split('\t').map(String::from).collect(),
                manifest,
            }),
            _ => Err(io::Error::other(unexpected(
                &hello,
                "`hello 1` and at least one entity type",
            ))),
        }
    }

    /// Sends a message whose answer is `ready`.
    pub(super) fn prepare(&mut self, message: &str, activity: &str) -> io::Result<()> {
        expect_ready(self.exchange(&format!("{message}\n"), SETUP_TIMEOUT, activity))
    }

    pub(super) fn reset(&mut self, seed: u64, breakpoints: Breakpoints) -> io::Result<()> {
        self.selected = Code::New;
        let (field, prompt) = match breakpoints {
            Breakpoints::Fail => ("", None),
            Breakpoints::Skip => ("\tskip", None),
            Breakpoints::Stop(prompt) => ("\tstop", Some(prompt)),
        };
        self.prompt = prompt;
        let request = format!("reset\t{seed}{field}\n");
        match self.exchange(&request, SETUP_TIMEOUT, "resetting its mocks") {
            Ok(answer) if answer == "ready\tforked" => {
                self.can_restart = true;
                Ok(())
            }
            // This is also how a worker refuses an application, once it has printed why.
            Err(violation) if violation.property == CRASH => Err(io::Error::other(
                "the worker has ended the test: see its output above",
            )),
            answer => expect_ready(answer),
        }
    }

    pub(super) fn remember_files(&mut self, snapshot: Snapshot) {
        let id = self.child.id();
        self.files.get_or_insert_with(|| snapshot(id));
    }

    /// Takes it back to before its first run if it has changed its private files. If that is not
    /// possible, it counts as failed.
    pub(super) fn restore_files(&mut self) {
        let Some(mut files) = self.files.take() else {
            return;
        };
        if !self.has_failed && files.have_changed() {
            self.has_failed = !self.can_restart
                || self.prepare("restart", "restarting").is_err()
                || files.restore().is_err();
        }
        self.files = Some(files);
    }

    /// Disconnects it, and waits until it has printed its last words.
    pub(super) fn end(&mut self) {
        // A worker may still be printing why it failed, or flushing its output.
        const GRACE: Duration = Duration::from_millis(300);
        let _ = self.socket.get_ref().shutdown(Shutdown::Both);
        let begin = Instant::now();
        while begin.elapsed() < GRACE {
            if !matches!(self.child.try_wait(), Ok(None)) {
                return;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Directs the following messages to one of the worker's two versions.
    pub(super) fn select(&mut self, code: Code) {
        if std::mem::replace(&mut self.selected, code) != code {
            let message = match code {
                Code::Old => b"use\told\n",
                Code::New => b"use\tnew\n",
            };
            // A worker that has gone is noticed at the next exchange.
            let _ = self.socket.get_mut().write_all(message);
        }
    }

    /// Writes `request`, and reads a line. `activity` says what the worker does meanwhile.
    pub(super) fn exchange(
        &mut self,
        request: &str,
        timeout: Duration,
        activity: &str,
    ) -> Checked<String> {
        let answer = self.try_exchange(request, timeout);
        self.explain(answer, activity)
    }

    /// Writes many lines without waiting, and returns the answer to each, up to the first failure.
    pub(super) fn pipeline(
        &mut self,
        requests: &str,
        timeout: Duration,
        activity: &str,
    ) -> io::Result<Vec<Checked<String>>> {
        let mut writer = self.socket.get_ref().try_clone()?;
        writer.set_read_timeout(Some(timeout))?;
        writer.set_write_timeout(None)?;
        let mut answers = Vec::new();
        std::thread::scope(|scope| {
            // A worker stops reading while its answers are not read. If it has gone, reading tells.
            scope.spawn(move || writer.write_all(requests.as_bytes()));
            for _ in requests.lines() {
                let answer = self.read_line();
                answers.push(self.explain(answer, activity));
                if self.has_failed {
                    let _ = self.socket.get_ref().shutdown(Shutdown::Both);
                    break;
                }
            }
        });
        Ok(answers)
    }

    fn explain(&mut self, answer: io::Result<String>, activity: &str) -> Checked<String> {
        answer.or_else(|error| {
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
        loop {
            let line = self.read_line()?;
            let answer = match (&*line, &self.prompt) {
                ("input", Some(prompt)) => {
                    prompt().map_or("end\n".into(), |command| format!("line\t{command}\n"))
                }
                ("quit", Some(_)) => {
                    self.has_quit = true;
                    "end\n".into()
                }
                _ => return Ok(line),
            };
            self.socket.get_mut().write_all(answer.as_bytes())?;
        }
    }

    fn read_line(&mut self) -> io::Result<String> {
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
        self.end();
    }
}

fn expect_ready(answer: Checked<String>) -> io::Result<()> {
    match &*answer.map_err(setup_error)? {
        "ready" => Ok(()),
        other => Err(io::Error::other(unexpected(other, "`ready`"))),
    }
}

pub(super) fn unexpected(answer: &str, expected: &str) -> String {
    format!("the worker sent {:?}: expected {expected}", excerpt(answer))
}

pub(super) fn setup_error(violation: Violation) -> io::Error {
    io::Error::other(violation.text)
}
