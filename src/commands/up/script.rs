//! `chatroom up --script`: runs a lab's script with the lab's master, and shows it in the web UI.

use super::cannot_show;
use crate::commands::lab;
use chatroom_host::failure::Failure;
use chatroom_host::output;
use chatroom_serve::Choice;
use chatroom_up::{Script, Settings, Source};
use clap::ValueEnum;
use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{ExitCode, Stdio};

const REPLAY: &str = "lab/replay.py";

/// Shows the script in `file` until `stop` becomes readable. `foreign` is a submission, which
/// is built and run in the grader's sandbox.
pub(super) fn run(
    file: &Path,
    foreign: Option<&Path>,
    port: u16,
    stop: &UnixStream,
) -> Result<ExitCode, Failure> {
    let arguments = || [file].into_iter().chain(foreign);
    let checked = lab::with_python(REPLAY, |python| {
        python.arg("check").args(arguments());
        python.stderr(Stdio::inherit()).output()
    })?;
    let Some((protocol, servers)) = parse_grid(&checked.stdout) else {
        // The check has printed its error.
        let is_invalid = checked.status.code() == Some(2);
        return Ok(ExitCode::from(if is_invalid { 2 } else { 1 }));
    };

    let (records, theirs) = UnixStream::pair().map_err(|error| cannot_show(&error, port))?;
    let mut master = lab::with_python(REPLAY, move |python| {
        python.arg("run").args(arguments());
        python.stdin(OwnedFd::from(theirs.try_clone()?)).spawn()
    })?;
    // The master sends a byte once the servers are built, or else prints its error.
    if (&records).read_exact(&mut [0]).is_err() {
        let _ = master.wait();
        return Ok(ExitCode::FAILURE);
    }
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let ready = |address: &str, _: &[u16]| {
        let _ = output::print_line(format_args!(
            "Running {name}. Watch and rewind it at\n\n    {address}\n\nCtrl-C closes the page\n"
        ));
        // The master waits for this, so that nothing starts unless there is a page.
        let _ = (&records).write_all(b"\n");
    };
    let shown = records.try_clone().and_then(|records| {
        let script = Script::new(&name, foreign.is_some(), records);
        let settings = Settings {
            servers,
            protocol,
            port,
            source: Source::Script(script),
        };
        chatroom_up::run(settings, stop, ready)
    });
    // This makes the master stop its servers, as it does if this process is killed.
    let _ = records.shutdown(Shutdown::Both);
    let _ = master.wait();
    shown.map_err(|error| cannot_show(&error, port))?;
    Ok(ExitCode::SUCCESS)
}

/// Parses what the check prints for a valid script: its lab, and its number of servers.
fn parse_grid(printed: &[u8]) -> Option<(Choice, u16)> {
    let (lab, servers) = str::from_utf8(printed).ok()?.trim().split_once(' ')?;
    Some((Choice::from_str(lab, false).ok()?, servers.parse().ok()?))
}
