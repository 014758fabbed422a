//! What tests, soaks and benchmarks need to run real servers: addresses, folders, processes, and
//! connections. kit.py is the same for Python.
//!
//! Functions that return neither a `Result` nor an `Option` are meant for tests: they panic if
//! something fails or is late. Only `Process::signal` and `kill_all` ignore errors.

mod client;
mod lines;
mod process;
// The driver's test suite is published, so it can't depend on this crate.
#[path = "../../../../driver/src/testing/timing.rs"]
mod timing;

pub use client::{Master, connect, ids, texts};
pub use lines::Lines;
pub use process::{Process, command, kill_all, raise_descriptor_limit, resident};
pub use rustix::process::Signal;
pub use timing::{repeat_if_stalled, strict, within};

use std::fmt::Debug;
use std::io::Write;
use std::net::Ipv4Addr;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

/// How long a test waits for something that must happen. It is generous enough for a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// The option for servers of a test that is not about failure detection, so that a stall of the
/// machine breaks no link. It is no longer, because the timeouts of requests and the grace periods
/// after a start grow with it.
pub const SLOW_SUSPICION: &str = "--suspicion 4000";

/// Says that a test, or a part of it, can't run here. The test harness does not capture this, and
/// `tests/run.py` lists it in its summary.
pub fn skipped(why: &str) {
    // CI checks the reason, so write the line at once: the harness prints from another thread.
    let line = format!("SKIPPED {}\n", why.trim_end());
    let _ = io::stderr().write_all(line.as_bytes());
}

/// Returns a loopback address derived from the process id and a counter, so that concurrent grids
/// can use the same ports. Addresses repeat after 256 calls.
pub fn host() -> Ipv4Addr {
    static USED: AtomicU8 = AtomicU8::new(1);
    let [.., a, b] = std::process::id().to_be_bytes();
    Ipv4Addr::new(127, 64 | (a & 63), b, USED.fetch_add(1, Ordering::Relaxed))
}

/// Returns the default port for the links of server `id`.
#[must_use]
pub const fn link_port(id: usize) -> u16 {
    3000 + id as u16
}

/// Returns the usual port for the clients of server `id`.
#[must_use]
pub const fn master_port(id: usize) -> u16 {
    10_000 + id as u16
}

/// Repeats `attempt` until it succeeds.
///
/// # Errors
/// The error of the last attempt, once `limit` has passed.
pub fn retry<T, E>(limit: Duration, mut attempt: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let ms = Duration::from_millis;
    let begin = Instant::now();
    loop {
        let tried = Instant::now();
        let outcome = attempt();
        if outcome.is_ok() || begin.elapsed() >= limit {
            return outcome;
        }
        // Short waits are measured precisely, and costly attempts leave time to the servers.
        let pause = (begin.elapsed() / 20).clamp(ms(1), ms(4));
        thread::sleep(tried.elapsed().clamp(pause, ms(100)));
    }
}

/// Repeats `get` until it returns something that `is_expected`, and returns that.
#[track_caller]
pub fn wait_for<T: Debug>(mut get: impl FnMut() -> T, is_expected: impl Fn(&T) -> bool) -> T {
    let attempt = || match get() {
        found if is_expected(&found) => Ok(found),
        found => Err(found),
    };
    retry(TIMEOUT, attempt).expect("what is expected in time")
}

/// Waits until `holds`, and returns how long that took.
#[track_caller]
pub fn until_within(limit: Duration, what: &str, mut holds: impl FnMut() -> bool) -> Duration {
    let begin = Instant::now();
    retry(limit, || if holds() { Ok(()) } else { Err(what) }).expect("not in time");
    begin.elapsed()
}

/// Waits up to [`TIMEOUT`] until `holds` returns true, and returns how long that took.
#[track_caller]
pub fn until(what: &str, holds: impl FnMut() -> bool) -> Duration {
    until_within(TIMEOUT, what, holds)
}

/// A unique temporary folder. It is removed on drop, except during a panic, so that a failed test's
/// files can be inspected.
#[derive(Debug)]
pub struct Folder(PathBuf);

impl Folder {
    /// Creates an empty folder in `parent`.
    ///
    /// # Errors
    /// If `parent` does not exist, or can't be written.
    pub fn new(parent: impl AsRef<Path>) -> io::Result<Self> {
        let parent = parent.as_ref().canonicalize()?;
        let folder = tempfile::TempDir::with_prefix_in("chatroom-", parent)?;
        Ok(Self(folder.keep()))
    }
}

impl Deref for Folder {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.0
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("the files are kept in {}", self.0.display());
        } else if let Err(error) = fs::remove_dir_all(&self.0) {
            eprintln!("cannot remove {}: {error}", self.0.display());
        }
    }
}
