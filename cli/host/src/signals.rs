//! Handles SIGINT, SIGTERM and SIGHUP as requests to stop, or SIGHUP as a request to reload. Also
//! keeps SIGXFSZ from killing the process.

use chatroom_driver::{Stop, Stopper};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGXFSZ};
use signal_hook::flag;
use signal_hook::low_level::pipe;
use std::fs;
use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

/// Returns a [`Stop`] that SIGINT, SIGTERM and SIGHUP trigger.
///
/// A closing terminal sends SIGHUP, so a server without a configuration to reload shuts down
/// cleanly on it. On Linux, SIGHUP stays ignored if it was ignored at the start, as under `nohup`;
/// other systems do not report that.
pub fn stop() -> io::Result<Stop> {
    let hangup = (!is_ignored(SIGHUP)).then_some(SIGHUP);
    stop_by([SIGINT, SIGTERM].into_iter().chain(hangup))
}

/// Returns a [`Stop`] that SIGINT and SIGTERM trigger, and a socket that receives one byte per
/// SIGHUP.
pub(crate) fn stop_and_hangups() -> io::Result<(Stop, UnixStream)> {
    let (sender, hangups) = UnixStream::pair()?;
    pipe::register(SIGHUP, sender)?;
    Ok((stop_by([SIGINT, SIGTERM])?, hangups))
}

fn stop_by(signals: impl IntoIterator<Item = i32>) -> io::Result<Stop> {
    let (stopper, stop) = Stop::new()?;
    for signal in signals {
        let stopper: Stopper = stopper.try_clone()?;
        pipe::register(signal, UnixStream::from(stopper))?;
    }
    // With a handler for SIGXFSZ, exceeding the file size limit is a write error, like a full disk.
    flag::register(SIGXFSZ, Arc::default())?;
    Ok(stop)
}

/// Returns whether `signal` is currently ignored. Always false without Linux's `/proc`.
fn is_ignored(signal: i32) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let set = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let set = set.and_then(|set| u64::from_str_radix(set.trim(), 16).ok());
    set.is_some_and(|set| set >> (signal - 1) & 1 == 1)
}
