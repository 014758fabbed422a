//! Does the job of process 1, which `chatroom run` is in a container.
//!
//! That process inherits every orphan, and has to wait for it. Waiting for any child would take the
//! exit statuses of the supervisor's own, so the supervisor runs in a second process.

use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGTERM};
use signal_hook::{flag, low_level::pipe};
use std::env;
use std::io::{self, Read};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

/// Runs this command line in a child, passes signals on to it, and returns its exit status.
pub(crate) fn run() -> io::Result<i32> {
    let (waker, mut wakeups) = UnixStream::pair()?;
    let signals = [Signal::HUP, Signal::INT, Signal::TERM];
    let signals = signals.map(|signal| (signal, Arc::<AtomicBool>::default()));
    for (signal, has_arrived) in &signals {
        flag::register(signal.as_raw(), Arc::clone(has_arrived))?;
    }
    for signal in [SIGHUP, SIGINT, SIGTERM, SIGCHLD] {
        pipe::register(signal, waker.try_clone()?)?;
    }
    let mut command = Command::new(env::current_exe()?);
    // In this process's group, it would get each Ctrl-C twice.
    command.args(env::args_os().skip(1)).process_group(0);
    let supervisor = Pid::from_child(&command.spawn()?);
    loop {
        wakeups.read_exact(&mut [0])?;
        while let Some((child, status)) = wait(WaitOptions::NOHANG)? {
            if child == supervisor {
                // A shell reports death by a signal in the same way.
                let by_signal = || 128 + status.terminating_signal().unwrap_or_default();
                return Ok(status.exit_status().unwrap_or_else(by_signal));
            }
        }
        for (signal, has_arrived) in &signals {
            if has_arrived.swap(false, SeqCst) {
                kill_process(supervisor, *signal)?;
            }
        }
    }
}
