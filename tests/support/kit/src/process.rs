//! Child processes that are killed when their handle is dropped.

use crate::retry;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use std::ffi::OsStr;
use std::ops::{Deref, DerefMut};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{env, fs, io};

/// Returns a command with a null stdin and without the `CHATROOM_` environment variables, which
/// would configure a server.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        if name.to_string_lossy().starts_with("CHATROOM_") {
            command.env_remove(name);
        }
    }
    command.stdin(Stdio::null());
    command
}

/// A process that is killed on drop.
#[derive(Debug)]
pub struct Process(Child);

fn started() -> MutexGuard<'static, Vec<Pid>> {
    static STARTED: Mutex<Vec<Pid>> = Mutex::new(Vec::new());
    STARTED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Kills every [`Process`], for a program that is about to exit without dropping them.
pub fn kill_all() {
    for &pid in started().iter() {
        let _ = kill_process(pid, Signal::KILL);
    }
}

impl Process {
    /// Starts a process.
    ///
    /// # Errors
    /// If the program can't be run. The error names it.
    pub fn start(command: &mut Command) -> io::Result<Self> {
        let child = command.spawn().map_err(|error| {
            let program = command.get_program().display();
            io::Error::new(error.kind(), format!("cannot start {program}: {error}"))
        })?;
        started().push(Pid::from_child(&child));
        Ok(Self(child))
    }

    /// Sends a signal, ignoring errors. Use [`Child::try_wait`] to learn whether the process still
    /// exists.
    pub fn signal(&self, signal: Signal) {
        let _ = kill_process(Pid::from_child(self), signal);
    }

    /// Sends SIGSTOP and waits until all threads have stopped. Until then a server could still
    /// reply. Panics if the process has exited.
    pub fn stop(&self) {
        self.signal(Signal::STOP);
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        let status = waitid(WaitId::Pid(Pid::from_child(self)), options).expect("a child");
        assert!(
            status.is_some_and(|status| status.stopped()),
            "it has ended"
        );
    }

    /// Waits until the process has exited. Returns `None` if it still runs after `limit`.
    pub fn wait_within(&mut self, limit: Duration) -> Option<ExitStatus> {
        retry(limit, || self.try_wait().ok().flatten().ok_or(())).ok()
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.kill();
        let _ = self.wait();
        started().retain(|&other| other != Pid::from_child(self));
    }
}

/// Returns the resident memory of a process in bytes, or `None` if it is gone.
#[must_use]
pub fn resident(pid: u32) -> Option<u64> {
    let statm = fs::read_to_string(format!("/proc/{pid}/statm")).ok()?;
    let pages: u64 = statm.split(' ').nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}

/// Lets this process open as many files as the hard limit allows. A login shell usually allows 1,024.
///
/// # Panics
/// If the system refuses.
pub fn raise_descriptor_limit() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).expect("the soft limit may reach the hard one");
}
