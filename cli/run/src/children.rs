//! Starts child processes that end with this process, even if it gets SIGKILL.
//!
//! All children join the process group of a *reaper*: another copy of this program, which waits
//! for its standard input to close, and then kills that group. This also covers a worker that
//! hangs, and the processes that handlers have started. A Ctrl-C does not reach the group, so the
//! supervisor can stop its children in order.

use rustix::process::{Signal, getpid, kill_process_group};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::{env, io};

/// The reaper's process. Dropping this kills all children.
#[derive(Debug)]
pub(crate) struct Reaper(Child);

impl Drop for Reaper {
    fn drop(&mut self) {
        // Waiting closes its standard input first.
        let _ = self.0.wait();
    }
}

/// Prepares commands to run in the reaper's process group.
#[derive(Clone, Debug)]
pub(crate) struct Children {
    program: PathBuf,
    group: i32,
}

impl Children {
    pub(crate) fn new() -> io::Result<(Self, Reaper)> {
        let program = env::current_exe()?;
        let mut children = Self { program, group: 0 };
        let mut command = children.chatroom();
        let reaper = command
            .args(["run", "--reaper"])
            .stdin(Stdio::piped())
            .spawn()?;
        children.group = reaper.id().cast_signed();
        Ok((children, Reaper(reaper)))
    }

    pub(crate) fn spawn(&self, mut command: Command) -> io::Result<Child> {
        command.process_group(self.group).spawn()
    }

    /// Returns a command for this program, without the variables that would give it options.
    pub(crate) fn chatroom(&self) -> Command {
        let mut command = Command::new(&self.program);
        for (name, _) in env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"CHATROOM_") {
                command.env_remove(name);
            }
        }
        command.process_group(self.group).stdin(Stdio::null());
        command
    }
}

/// Runs the reaper.
pub(crate) fn reap() -> io::Result<()> {
    // If the supervisor dies while a child is stopped, the kernel sends SIGHUP to the group.
    for signal in [SIGHUP, SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::default())?;
    }
    io::copy(&mut io::stdin(), &mut io::sink())?;
    Ok(kill_process_group(getpid(), Signal::KILL)?)
}
