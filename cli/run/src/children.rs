//! Starts child processes that end with this process, even if it gets SIGKILL.
//!
//! A *reaper*, another copy of this program, waits for its standard input to close, and then kills
//! them. Servers join the reaper's process group. Each worker has a session of its own, whose id the
//! reaper is told. So the processes that handlers start can be killed with it, and have no terminal
//! at which a prompt would stop them all. A Ctrl-C reaches no child, so the supervisor can stop them
//! in order.
//!
//! The reaper also kills a session at a deadline, so that a worker can't outlast the leases of its
//! background tasks while the supervisor is paused.

use chatroom_host::failure::Failure;
use rustix::process::{
    Pid, Signal, getpid, kill_process, kill_process_group, setsid, test_kill_process_group,
};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use std::collections::BTreeMap;
use std::env;
use std::io::{self, BufRead, PipeWriter, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

/// The first argument with which this program calls [`exec_in_session`].
pub const IN_SESSION: &str = "exec-in-session";

/// Tells the reaper to forget a session.
const ENDED: &str = "ended";

/// The reaper's process. Dropping this kills all children.
#[derive(Debug)]
pub(crate) struct Reaper {
    process: Child,
    input: Option<Arc<PipeWriter>>,
}

impl Drop for Reaper {
    fn drop(&mut self) {
        self.input = None;
        let _ = self.process.wait();
    }
}

/// Starts processes that the reaper knows.
#[derive(Clone, Debug)]
pub(crate) struct Children {
    program: PathBuf,
    group: i32,
    reaper: Weak<PipeWriter>,
}

impl Children {
    pub(crate) fn new() -> io::Result<(Self, Reaper)> {
        let (reader, writer) = io::pipe()?;
        let input = Arc::new(writer);
        let mut children = Self {
            program: env::current_exe()?,
            group: 0,
            reaper: Arc::downgrade(&input),
        };
        let mut command = children.chatroom();
        let process = command.args(["run", "--reaper"]).stdin(reader).spawn()?;
        children.group = process.id().cast_signed();
        let input = Some(input);
        Ok((children, Reaper { process, input }))
    }

    /// Starts the program of `command`, with its arguments and variables, in a new session.
    pub(crate) fn spawn_session(&self, command: &Command, input: Stdio) -> io::Result<Session> {
        // On Linux, this works even after an upgrade has removed the program's file.
        let own = Some(Path::new("/proc/self/exe")).filter(|path| path.exists());
        let mut starter = Command::new(own.unwrap_or(&self.program));
        starter.arg(IN_SESSION).arg(command.get_program());
        starter.args(command.get_args());
        starter.envs(
            command
                .get_envs()
                .filter_map(|(name, value)| Some((name, value?))),
        );
        let session = Session {
            leader: starter.process_group(self.group).stdin(input).spawn()?,
            reaper: self.reaper.clone(),
        };
        session.set_deadline(None);
        Ok(session)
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

/// A process, and those that it has started in its group. Dropping this kills them.
#[derive(Debug)]
pub(crate) struct Session {
    leader: Child,
    reaper: Weak<PipeWriter>,
}

impl Session {
    /// Returns the status of the first process, if that has exited.
    pub(crate) fn status(&mut self) -> Option<ExitStatus> {
        self.leader.try_wait().ok()?
    }

    /// Returns whether a process is left in the group. If none is, another group may get its id.
    pub(crate) fn has_processes(&self) -> bool {
        let group = Pid::from_raw(self.leader.id().cast_signed());
        group.is_some_and(|group| test_kill_process_group(group).is_ok())
    }

    pub(crate) fn kill(&self) {
        kill_session(self.leader.id().cast_signed());
    }

    /// Has the reaper kill this session after a time, or only when the supervisor has ended.
    pub(crate) fn set_deadline(&self, remaining: Option<Duration>) {
        let millis = remaining.map(|time| time.as_millis().to_string());
        self.tell_reaper(&millis.unwrap_or_default());
    }

    fn tell_reaper(&self, news: &str) {
        if let Some(reaper) = self.reaper.upgrade() {
            // If someone has killed the reaper, workers still exit when their sockets close.
            let _ = (&*reaper).write_all(format!("{} {news}\n", self.leader.id()).as_bytes());
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.kill();
        self.tell_reaper(ENDED);
    }
}

fn kill_session(id: i32) {
    // Group 1 would mean all processes.
    if let Some(leader) = Pid::from_raw(id.max(0)).filter(|leader| !leader.is_init()) {
        // The leader may not have its group yet, and either may be gone.
        let _ = kill_process(leader, Signal::KILL);
        let _ = kill_process_group(leader, Signal::KILL);
    }
}

/// Starts a session, and becomes the program that the further arguments name. The standard library
/// can't do this for a child without `unsafe`. Returns only if it fails.
#[must_use]
pub fn exec_in_session() -> Failure {
    let mut words = env::args_os().skip(2);
    let program = words.next().unwrap_or_default();
    let error = match setsid() {
        Ok(_) => Command::new(&program).args(words).exec(),
        Err(error) => error.into(),
    };
    let hint = "`chatroom run` expects a Python file, or an executable for this system";
    Failure::denied(format!("cannot be executed: {error}"), hint).at(program.display())
}

/// Runs the reaper.
pub(crate) fn reap() -> io::Result<()> {
    // If the supervisor dies while a child is stopped, the kernel sends SIGHUP to the group.
    for signal in [SIGHUP, SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::default())?;
    }
    let (sender, lines) = mpsc::channel();
    let mut input = io::BufReader::new(io::stdin())
        .lines()
        .map_while(Result::ok);
    thread::Builder::new().spawn(move || input.try_for_each(|line| sender.send(line)))?;
    let mut deadlines = BTreeMap::<i32, Option<Instant>>::new();
    loop {
        let now = Instant::now();
        let next = deadlines.values().flatten().min();
        match lines.recv_timeout(next.map_or(Duration::MAX, |time| time.duration_since(now))) {
            Ok(line) => {
                let (id, news) = line.split_once(' ').unwrap_or_default();
                let id = id.parse().map_err(io::Error::other)?;
                if news == ENDED {
                    deadlines.remove(&id);
                } else {
                    let remaining = news.parse().ok().map(Duration::from_millis);
                    deadlines.insert(id, remaining.map(|time| Instant::now() + time));
                }
            }
            Err(RecvTimeoutError::Timeout) => {
                for (id, deadline) in &mut deadlines {
                    if deadline.take_if(|time| *time <= Instant::now()).is_some() {
                        kill_session(*id);
                    }
                }
            }
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }
    deadlines.into_keys().for_each(kill_session);
    Ok(kill_process_group(getpid(), Signal::KILL)?)
}
