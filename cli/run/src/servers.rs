//! The processes of local servers, which are restarted when they exit.

use crate::children::Children;
use crate::folder::Folder;
use crate::options::Options;
use chatroom_host::failure::Failure;
use chatroom_host::process::LIMITS;
use clap::ValueEnum;
use rustix::process::{Pid, Signal, kill_process};
use std::process::{Child, Command};
use std::time::{Duration, Instant};
use tracing::warn;

/// The minimum time between two starts of a server.
const RESTART_INTERVAL: Duration = Duration::from_secs(1);
/// The exit statuses for a wrong configuration and for unusable files, which a restart cannot fix.
const PERMANENT: [i32; 2] = [2, 5];

#[derive(Debug)]
struct Server {
    command: Command,
    child: Option<Child>,
    next_start: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct Servers(Vec<Server>);

impl Servers {
    /// Prepares the servers, which [`maintain`](Self::maintain) starts.
    pub(crate) fn new(folder: &Folder, options: &Options, children: &Children) -> Self {
        let servers = (0..folder.client_addresses().len()).map(|id| {
            let mut command = children.chatroom();
            command
                .args(["serve", &id.to_string(), "--grid"])
                .arg(folder.grid());
            command.arg("--state").arg(&folder.path);
            pass_on(&mut command, "--runtime", options.local.runtime);
            pass_on(&mut command, "--log", options.log);
            pass_on(&mut command, "--log-format", Some(options.log_format));
            Server {
                command,
                child: None,
                next_start: Instant::now(),
            }
        });
        Self(servers.collect())
    }

    /// Starts the servers that are down. Until the grid `was_ready`, every error of a server counts
    /// as permanent.
    pub(crate) fn maintain(&mut self, was_ready: bool) -> Result<(), Failure> {
        for (id, server) in self.0.iter_mut().enumerate() {
            if let Some(Ok(Some(status))) = server.child.as_mut().map(Child::try_wait) {
                server.child = None;
                let message = format!("server {id} ended with {status}");
                if status
                    .code()
                    .is_some_and(|code| !was_ready || PERMANENT.contains(&code))
                {
                    return Err(Failure::denied(message, "its own message above says why"));
                }
                warn!("{message}; restarting it");
            }
            if server.child.is_none() && server.next_start <= Instant::now() {
                let failed =
                    |error| Failure::denied(format!("cannot start server {id}: {error}"), LIMITS);
                server.child = Some(server.command.spawn().map_err(failed)?);
                server.next_start = Instant::now() + RESTART_INTERVAL;
            }
        }
        Ok(())
    }

    /// Asks the servers to store a checkpoint and exit.
    pub(crate) fn terminate(&self) {
        for child in self.0.iter().filter_map(|server| server.child.as_ref()) {
            for signal in [Signal::TERM, Signal::CONT] {
                // It may have exited meanwhile.
                let _ = kill_process(Pid::from_child(child), signal);
            }
        }
    }

    pub(crate) fn have_exited(&mut self) -> bool {
        let mut children = self.0.iter_mut().filter_map(|server| server.child.as_mut());
        children.all(|child| !matches!(child.try_wait(), Ok(None)))
    }
}

fn pass_on(command: &mut Command, option: &str, value: Option<impl ValueEnum>) {
    if let Some(value) = value.and_then(|value| value.to_possible_value()) {
        command.args([option, value.get_name()]);
    }
}
