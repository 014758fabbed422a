//! The processes of servers that are started on this machine.

use crate::client::run_client;
use crate::grid::{Grid, MAX_COMMANDS, host};
use crate::lines::next_line;
use crate::networks;
use crate::server::{Server, Status};
use crate::settings::{Protocol, Source, Started};
use chatroom_sim::plan::{Change, CrashMode};
use rustix::process::{
    Pid, Signal, WaitOptions, kill_process_group, setpriority_process, test_kill_process_group,
    waitpgid,
};
use smol::channel::bounded;
use smol::io::BufReader;
use smol::{Async, Timer};
use std::ffi::OsString;
use std::io::{self, PipeReader};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::rc::Rc;
use std::time::{Duration, Instant};
use std::{env, fs};

/// How long servers may take to shut down cleanly.
const END: Duration = Duration::from_secs(2);
/// The servers' nice value.
const NICE: i32 = 5;
/// How often to check whether a process has ended.
const TICK: Duration = Duration::from_millis(5);

impl Grid {
    pub(crate) fn start(self: &Rc<Self>, id: usize) -> io::Result<()> {
        let protocol = self.settings.protocol;
        let (port, base) = self.ports[id];
        let mut command = match &self.settings.source {
            Source::Started(started) => {
                let mut command = Command::new(&started.binary);
                match &self.shop_servers {
                    Some(shop_servers) => shop_servers.prepare(&mut command, &started.state, id)?,
                    None => drop(command.arg("serve").stdout(Stdio::null())),
                }
                command
            }
            Source::Foreign(foreign) => foreign.command(),
            Source::Watched(_) | Source::Recorded(_) | Source::Script(_) => {
                return Err(io::Error::other("it was not started by this program"));
            }
        };
        let mut server = self.servers.borrow_mut();
        let server = &mut server[id];
        for (name, _) in env::vars_os() {
            if name.to_string_lossy().starts_with("CHATROOM_") {
                command.env_remove(name);
            }
        }
        command.args([id, self.n(), port.into()].map(|n| n.to_string()));
        if let Source::Started(started) = &self.settings.source {
            command.args(options(started, protocol, base));
        } else if protocol != Protocol::Chat {
            // As under the lab's master, so that one `process` can serve several labs.
            command.env("CHATROOM_PROTOCOL", protocol.word());
        }
        // Only this program should get a Ctrl-C. It then ends the servers.
        command.process_group(0);
        let (log, output) = io::pipe()?;
        let log = Async::new(log)?;
        command.stdin(Stdio::null());
        if self.foreign().is_some() {
            command.stdout(output.try_clone()?);
        }
        command.stderr(output);
        let child = match self.networks() {
            Some(networks) => networks.of(id).run(|| command.spawn())?,
            None => command.spawn()?,
        };
        // This program relays all messages between servers on one thread, so it needs priority when
        // many servers share few processors. An error is harmless.
        let _ = setpriority_process(Some(Pid::from_child(&child)), NICE);
        let (commands, receiver) = bounded(MAX_COMMANDS);
        *server = Server {
            status: Status::Starting,
            incarnation: server.incarnation + 1,
            child: Some(child),
            commands: Some(commands),
            is_replaying: self.foreign().is_none(),
            ..Server::default()
        };
        self.begin_log(id);
        self.record_action(Change::Start(host(id)));
        self.spawn(read_log(Rc::clone(self), id, server.incarnation, log));
        if self.foreign().is_some() {
            // A child process may keep the output pipe open, so poll for the server's exit too.
            let grid = Rc::clone(self);
            let incarnation = server.incarnation;
            self.spawn(async move { grid.ended(id, incarnation).await });
        }
        self.spawn(run_client(
            Rc::clone(self),
            id,
            server.incarnation,
            receiver,
        ));
        Ok(())
    }

    /// Waits for a server's process to exit, marks the server as down, and restarts it if
    /// requested.
    pub(crate) async fn ended(self: &Rc<Self>, id: usize, incarnation: u32) {
        let status = loop {
            let found = match &mut self.servers.borrow_mut()[id] {
                server if server.incarnation != incarnation => return,
                Server {
                    child: Some(child), ..
                } => status_of(child),
                _ => return,
            };
            match found {
                Ok(Some(status)) => break status.to_string(),
                Err(error) => break error.to_string(),
                Ok(None) => Timer::after(TICK).await,
            };
        };
        let (was_killed, restarts) = {
            let server = &mut self.servers.borrow_mut()[id];
            server.status = Status::Down;
            server.child = None;
            server.commands = None;
            server.leads = None;
            for text in server.waiting.drain(..) {
                self.report(Some(id), "warn", &format!("never read: {text}"));
            }
            (server.is_killed, server.restarts)
        };
        if self.foreign().is_some() {
            (0..self.n()).for_each(|from| self.direction(from, id).set_heard(false));
        }
        if self.is_ending.get() {
            return;
        }
        if !was_killed {
            self.record_action(Change::Kill(host(id), CrashMode::Fin));
            self.report(Some(id), "error", &format!("exited unexpectedly: {status}"));
        }
        if restarts {
            self.start_or_report(id);
        }
    }

    pub(crate) fn start_or_report(self: &Rc<Self>, id: usize) {
        if let Err(error) = self.start(id) {
            self.report(Some(id), "error", &format!("cannot be started: {error}"));
        }
    }

    fn signal(&self, id: usize, signal: Signal) -> Result<(), String> {
        let servers = self.servers.borrow();
        let child = servers[id].child.as_ref();
        let child = child.ok_or_else(|| format!("server {id} is not running"))?;
        send(child, signal).map_err(|error| format!("server {id} can't be sent a signal: {error}"))
    }

    pub(crate) fn kill(&self, id: usize, restarts: bool) -> Result<(), String> {
        self.signal(id, Signal::KILL)?;
        let server = &mut self.servers.borrow_mut()[id];
        server.is_killed = true;
        server.restarts = restarts;
        self.record_action(Change::Kill(host(id), CrashMode::Fin));
        self.report(
            Some(id),
            "done",
            if restarts {
                "killed, restarting"
            } else {
                "killed"
            },
        );
        Ok(())
    }

    pub(crate) fn pause(&self, id: usize, stops: bool) -> Result<(), String> {
        let (signal, status, word, change) = if stops {
            (
                Signal::STOP,
                Status::Stopped,
                "stopped",
                Change::Pause(host(id)),
            )
        } else {
            (
                Signal::CONT,
                Status::Up,
                "continued",
                Change::Resume(host(id)),
            )
        };
        if (self.status(id) == Status::Stopped) == stops {
            return if stops {
                Err(format!("server {id} is already stopped"))
            } else {
                Err(format!("server {id} is not stopped"))
            };
        }
        self.signal(id, signal)?;
        self.servers.borrow_mut()[id].status = status;
        self.servers.borrow_mut()[id].waiting.clear();
        self.record_action(change);
        self.report(Some(id), "done", word);
        Ok(())
    }

    /// Stops the servers that were started here, gracefully where possible. Removes their
    /// persistent state, unless they are third-party servers.
    pub(crate) async fn end(&self) {
        self.is_ending.set(true);
        let mut children: Vec<Child> = {
            let mut servers = self.servers.borrow_mut();
            servers
                .iter_mut()
                .filter_map(|server| server.child.take())
                .collect()
        };
        for child in &children {
            // A stopped process handles SIGTERM only after SIGCONT.
            let _ = send(child, Signal::TERM).and_then(|()| send(child, Signal::CONT));
        }
        let end = Instant::now() + END;
        while !children.is_empty() {
            if Instant::now() > end {
                children
                    .iter()
                    .for_each(|child| drop(send(child, Signal::KILL)));
            }
            children.retain_mut(|child| matches!(status_of(child), Ok(None)));
            Timer::after(TICK).await;
        }
        match &self.settings.source {
            Source::Started(started) => drop(fs::remove_dir_all(&started.state)),
            Source::Foreign(_) => networks::kill_orphans(),
            Source::Watched(_) | Source::Recorded(_) | Source::Script(_) => {}
        }
    }
}

/// Returns the options of one of our servers.
fn options(started: &Started, protocol: Protocol, base: u16) -> Vec<OsString> {
    // Three-phase commit logs its decisions at debug level.
    let level = if protocol == Protocol::Commit {
        "debug"
    } else {
        "info"
    };
    let base = base.to_string();
    let mut options = vec![
        "--base-port",
        &base,
        "--runtime",
        started.runtime,
        "--log",
        level,
    ];
    options.push("--protocol");
    options.extend(protocol.name().split(' '));
    let mut options: Vec<OsString> = options.into_iter().map(OsString::from).collect();
    if protocol.stores() {
        options.extend(["--state".into(), started.state.clone().into()]);
    }
    options
}

/// Returns the process group of a server: a third-party server may consist of several
/// processes.
fn group(child: &Child) -> io::Result<Pid> {
    Pid::from_raw(child.id() as i32).ok_or_else(|| io::Error::other("no such process"))
}

fn send(child: &Child, signal: Signal) -> io::Result<()> {
    Ok(kill_process_group(group(child)?, signal)?)
}

/// Returns the exit status of a server whose processes have all ended.
fn status_of(child: &mut Child) -> io::Result<Option<ExitStatus>> {
    let Some(status) = child.try_wait()? else {
        return Ok(None);
    };
    // Reap the server's other processes, which this process has adopted by now.
    let group = group(child)?;
    while let Ok(Some(_)) = waitpgid(group, WaitOptions::NOHANG) {}
    Ok(test_kill_process_group(group).is_err().then_some(status))
}

/// Reads a server's log, which is its output. When that closes, the server has ended.
async fn read_log(grid: Rc<Grid>, id: usize, incarnation: u32, log: Async<PipeReader>) {
    let mut log = BufReader::new(log);
    let mut line = Vec::new();
    while matches!(next_line(&mut log, &mut line).await, Ok(true)) {
        let text = String::from_utf8_lossy(&line);
        if grid.foreign().is_some() {
            grid.report(Some(id), "output", &text);
            continue;
        }
        // A line begins with a time and a level, unless the server failed to start.
        let mut words = text.splitn(2, ' ');
        let begins = words.next().is_some_and(|time| time.ends_with('Z'));
        let rest = words.next().unwrap_or_default().trim_start();
        match rest.split_once(' ') {
            Some((level, rest)) if begins => grid.handle_log_line(id, level, rest),
            _ => grid.handle_log_line(id, "ERROR", &text),
        }
    }
    grid.ended(id, incarnation).await;
}
