//! A client in Python: a process that runs client.py, and is told each call.

use super::client::LIMIT;
use chatroom_kit::Process;
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

const FOLDER: &str = env!("CARGO_MANIFEST_DIR");

/// The process, which ends when this is dropped.
pub(super) struct Python {
    _process: Process,
    calls: ChildStdin,
    answers: BufReader<ChildStdout>,
}

impl Python {
    pub(super) fn start(program: &Path, mode: &str, servers: &[String]) -> io::Result<Self> {
        let mut command = Command::new(program);
        command
            .arg(format!("{FOLDER}/client.py"))
            .args([mode, &servers.join(","), &LIMIT.as_secs().to_string()])
            .env("PYTHONPATH", format!("{FOLDER}/../../python"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut child = Process::start(&mut command)?;
        let calls = child.stdin.take().expect("it is piped");
        let answers = BufReader::new(child.stdout.take().expect("it is piped"));
        Ok(Self {
            _process: child,
            calls,
            answers,
        })
    }

    /// Returns the answer to a line, and how long its call took.
    pub(super) fn call(&mut self, line: &str) -> io::Result<(String, Duration)> {
        self.calls.write_all(format!("{line}\n").as_bytes())?;
        let mut read = String::new();
        self.answers.read_line(&mut read)?;
        let parsed = read
            .trim_end()
            .split_once(' ')
            .and_then(|(micros, answer)| {
                Some((
                    answer.to_owned(),
                    Duration::from_micros(micros.parse().ok()?),
                ))
            });
        parsed.ok_or_else(|| io::Error::other(format!("client.py answered {read:?} to {line:?}")))
    }
}
