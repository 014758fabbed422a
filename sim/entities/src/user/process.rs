//! An application's worker process in test mode, in which it answers one line at a time.

use crate::message::{excerpt, fields};
use crate::rollout::Code;
use crate::{Checked, violated};
use chatroom_manifest::Manifest;
use chatroom_sim::observer::Violation;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::process::Child;
use std::time::Duration;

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
    /// The fingerprint of its private files before its first run.
    files: Option<u64>,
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
        let mut hello = next(request)?;
        let mut manifest = Manifest::default();
        if let Some(json) = hello.strip_prefix("manifest\t") {
            let invalid = |expected: String| io::Error::other(unexpected(&hello, &expected));
            manifest = Manifest::parse(json).map_err(invalid)?;
            hello = next("")?;
        }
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

    pub(super) fn reset(&mut self, seed: u64) -> io::Result<()> {
        self.selected = Code::New;
        let request = format!("reset\t{seed}\n");
        match self.exchange(&request, SETUP_TIMEOUT, "resetting its mocks") {
            // This is also how a worker refuses an application, once it has printed why.
            Err(violation) if violation.property == CRASH => Err(io::Error::other(
                "the worker has ended the test: see its output above",
            )),
            answer => expect_ready(answer),
        }
    }

    pub(super) fn remember_files(&mut self, fingerprint: fn(u32) -> u64) {
        let id = self.child.id();
        self.files.get_or_insert_with(|| fingerprint(id));
    }

    /// Counts it as failed if its private files are no longer those that it began with.
    pub(super) fn compare_files(&mut self, fingerprint: fn(u32) -> u64) {
        let id = self.child.id();
        self.has_failed |= self.files.is_some_and(|first| first != fingerprint(id));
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
        self.read_line()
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
        // A worker may still be printing why it failed, or flushing its output.
        const GRACE_MILLIS: u32 = 300;
        let _ = self.socket.get_ref().shutdown(Shutdown::Both);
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
