//! A grid of real processes on a private loopback address, with every server recorded. When a case
//! drops its grid, all recordings are replayed and must match.

pub(crate) mod permit;
pub(crate) mod pump;
pub(crate) mod raw_client;
#[path = "../../support/server/mod.rs"]
pub(crate) mod server;
pub(crate) mod watch;

use rustix::process::{Pid, kill_process_group};
use server::{
    BINARY, Folder, Master, Process, Signal, TIMEOUT, command, files, folder, host, resident,
    until_within,
};
pub(crate) use server::{link_port, master_port, strict, within};
use std::collections::BTreeMap;
use std::env;
use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{panicking, sleep};
use std::time::{Duration, Instant};
use watch::Watch;

/// Timeouts so long that no live server is suspected, however busy the machine, for cases in which
/// every message must arrive.
const LONG_TIMEOUTS: &str = "--suspicion 25000 --greeting 25000 --dial 25000";
/// The number of messages that [`RecordedGrid::check_delivery`] has broadcast.
static DELIVERY_CHECKS: AtomicUsize = AtomicUsize::new(0);

/// The binary under test: this build's, or the one of another release that `CHATROOM_TEST_BINARY`
/// names, to see a case fail with it.
pub(crate) fn binary() -> OsString {
    let other = env::var_os("CHATROOM_TEST_BINARY");
    other.unwrap_or_else(|| BINARY.into())
}

/// A server program that shares no code with ours, named by `CHATROOM_TEST_PROCESS`.
pub(crate) fn other_process() -> Option<OsString> {
    env::var_os("CHATROOM_TEST_PROCESS")
}

/// The time limit for a condition. It is short for other programs, since a server that never
/// listens uses up all of it.
pub(crate) fn timeout() -> Duration {
    match other_process() {
        Some(_) => Duration::from_secs(5),
        None => TIMEOUT,
    }
}

/// Kills a server and its process group, if it leads one.
fn kill_group(process: Process) {
    // Our servers run in the test's process group, so there is no such group to kill.
    let _ = kill_process_group(Pid::from_child(&process), Signal::KILL);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Ours, with a thread for each busy connection.
    Std,
    /// Ours, with one thread for all connections.
    Smol,
    /// Ours, as of the last release.
    Earlier(&'static Path),
    /// The server in `tests/support/foreign`, which shares no code with ours.
    Foreign,
    /// The same, but it broadcasts before its first ping.
    MsgFirst,
}

impl Kind {
    /// The value of `--runtime`.
    pub(crate) fn runtime(self) -> &'static str {
        if self == Self::Smol { "smol" } else { "std" }
    }
}

/// Whether cases run in their longer form, if they have one.
pub(crate) fn long() -> bool {
    env::var_os("CHATROOM_LONG").is_some_and(|v| v == "1")
}

/// Options for a grid in which no server falls silent. Time bounds hold for the default timeouts.
pub(crate) fn long_timeouts() -> &'static str {
    if strict() { "" } else { LONG_TIMEOUTS }
}

/// Waits until `holds` returns true, and returns how long that took.
#[track_caller]
pub(crate) fn until(what: &str, holds: impl FnMut() -> bool) -> Duration {
    until_within(timeout(), what, holds)
}

/// Stops the threads of a case even if the case fails.
pub(crate) struct StopOnDrop<'a>(pub(crate) &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// `n` servers of one kind.
pub(crate) fn all(kind: Kind, n: usize) -> Vec<Kind> {
    vec![kind; n]
}

/// A grid of processes, killed on drop.
pub(crate) struct RecordedGrid {
    pub(crate) host: Ipv4Addr,
    folder: Folder,
    options: String,
    slots: Vec<Slot>,
}

/// The configuration of one server, and its process.
struct Slot {
    kind: Kind,
    /// Options for this server only.
    options: String,
    /// The limit on file descriptors of the process.
    descriptors: Option<u32>,
    process: Option<Process>,
}

impl RecordedGrid {
    /// Creates a grid without starting it. `options` apply to all servers of ours.
    pub(crate) fn new(kinds: &[Kind], options: &str) -> Self {
        let host = match other_process() {
            // Other programs use only this address, so their cases run one at a time.
            Some(_) => Ipv4Addr::LOCALHOST,
            None => host(),
        };
        let slot = |&kind: &Kind| Slot {
            kind,
            options: String::new(),
            descriptors: None,
            process: None,
        };
        Self {
            host,
            folder: folder(),
            options: options.to_owned(),
            slots: kinds.iter().map(slot).collect(),
        }
    }

    /// Starts a grid and waits until all servers are connected.
    pub(crate) fn connected(kinds: &[Kind], options: &str) -> Self {
        let mut grid = Self::new(kinds, options);
        grid.start_all();
        grid.wait_connected();
        grid
    }

    pub(crate) fn ids(&self) -> Vec<usize> {
        (0..self.slots.len()).collect()
    }

    /// All ids except `but`.
    pub(crate) fn others(&self, but: usize) -> Vec<usize> {
        self.ids().into_iter().filter(|&id| id != but).collect()
    }

    /// Sets options for one server, which apply from its next start.
    pub(crate) fn set_options(&mut self, id: usize, options: &str) {
        options.clone_into(&mut self.slots[id].options);
    }

    /// Sets the kind of one server, which applies from its next start.
    pub(crate) fn set_kind(&mut self, id: usize, kind: Kind) {
        self.slots[id].kind = kind;
    }

    /// Limits the file descriptors of one server from its next start.
    pub(crate) fn set_descriptors(&mut self, id: usize, most: u32) {
        self.slots[id].descriptors = Some(most);
    }

    fn command(&self, id: usize) -> Command {
        let slot = &self.slots[id];
        let place = [id, self.slots.len(), usize::from(master_port(id))];
        let place = place.map(|value| value.to_string());
        let other = other_process();
        let binary = other.clone().unwrap_or_else(binary);
        let mut command = match (slot.kind, slot.descriptors) {
            (Kind::Std | Kind::Smol, None) => command(binary),
            (Kind::Std | Kind::Smol, Some(most)) => {
                let mut shell = command("sh");
                let script = format!("ulimit -n {most}; exec \"$0\" \"$@\"");
                shell.args(["-c", &script]).arg(binary);
                shell
            }
            (Kind::Earlier(program), _) => command(program),
            (Kind::Foreign | Kind::MsgFirst, _) => {
                let mut python = command("python3");
                python.arg(concat!(
                    env!("CARGO_MANIFEST_DIR"),
                    "/tests/support/foreign/foreign.py"
                ));
                python
            }
        };
        command.env("CHATROOM_HOST", self.host.to_string());
        command.env("CHATROOM_BASE_PORT", link_port(0).to_string());
        match slot.kind {
            Kind::Std | Kind::Smol if other.is_some() => {
                command.args(place).process_group(0);
            }
            Kind::Std | Kind::Smol | Kind::Earlier(_) => {
                command.arg("serve").args(place);
                command.args(["--runtime", slot.kind.runtime(), "--log", "error"]);
                // If an option is given twice, the last one counts.
                let words = [&self.options, &slot.options].map(|o| o.split_whitespace());
                let words: Vec<_> = words.into_iter().flatten().collect();
                let options: BTreeMap<_, _> = words.chunks(2).map(|o| (o[0], o[1])).collect();
                for (name, value) in options {
                    command.args([name, value]);
                }
                // Another release's recording need not replay to the same outputs.
                if !matches!(slot.kind, Kind::Earlier(_)) {
                    command.arg("--record").arg(&*self.folder);
                }
            }
            Kind::Foreign => {
                command.args(place);
            }
            Kind::MsgFirst => {
                command.args(place).arg("--msg-first");
            }
        }
        command
    }

    pub(crate) fn start(&mut self, id: usize) {
        let child = Process::start(&mut self.command(id)).unwrap();
        let slot = &mut self.slots[id];
        assert!(slot.process.is_none(), "server {id} runs");
        slot.process = Some(child);
    }

    pub(crate) fn start_all(&mut self) {
        for id in self.ids() {
            self.start(id);
        }
    }

    /// Starts a second process with the id of a running server, and returns its exit status.
    pub(crate) fn start_duplicate(&self, id: usize) -> Option<i32> {
        let mut command = self.command(id);
        command.stderr(Stdio::null());
        command.status().unwrap().code()
    }

    fn process(&self, id: usize) -> &Process {
        self.slots[id].process.as_ref().expect("it runs")
    }

    pub(crate) fn pid(&self, id: usize) -> u32 {
        self.process(id).id()
    }

    pub(crate) fn signal(&self, id: usize, signal: Signal) {
        self.process(id).signal(signal);
    }

    /// SIGKILL.
    pub(crate) fn kill(&mut self, id: usize) {
        kill_group(self.slots[id].process.take().expect("it runs"));
    }

    /// SIGSTOP.
    pub(crate) fn stop(&self, id: usize) {
        self.signal(id, Signal::STOP);
    }

    /// SIGCONT.
    pub(crate) fn resume(&self, id: usize) {
        self.signal(id, Signal::CONT);
    }

    /// Waits until a server has ended, and returns its exit status.
    pub(crate) fn wait_exit(&mut self, id: usize) -> Option<i32> {
        let mut child = self.slots[id].process.take().expect("it runs");
        child.wait_within(timeout()).expect("it ends").code()
    }

    /// Connects to the client port of a server.
    pub(crate) fn master(&self, id: usize) -> Master {
        Master::connect((self.host, master_port(id)), timeout())
    }

    pub(crate) fn watch(&self, id: usize) -> Watch {
        Watch::new(self.master(id))
    }

    /// Waits until each of `ids` reports exactly `ids` as alive.
    pub(crate) fn wait_alive(&self, ids: &[usize]) -> Duration {
        let begin = Instant::now();
        let mut masters: Vec<_> = ids.iter().map(|&id| self.master(id)).collect();
        // All of them at the same time, not one after another.
        until(&format!("{ids:?} list each other"), || {
            masters.iter_mut().all(|master| master.alive() == ids)
        });
        begin.elapsed()
    }

    /// Waits until server `id` reports exactly `ids` as alive.
    pub(crate) fn wait_alive_at(&self, id: usize, ids: &[usize]) {
        let mut master = self.master(id);
        until(&format!("{id} lists {ids:?}"), || master.alive() == ids);
    }

    /// The resident memory of a server, in bytes.
    pub(crate) fn memory(&self, id: usize) -> usize {
        resident(self.pid(id)).expect("it runs") as usize
    }

    /// Waits until every server reports all servers as alive.
    pub(crate) fn wait_connected(&self) -> Duration {
        self.wait_alive(&self.ids())
    }

    /// Broadcasts messages at `from` until one of them has reached all of `to`. A busy machine may
    /// break sessions, which can lose messages.
    pub(crate) fn check_delivery(&self, from: usize, to: &[usize]) {
        let mut sender = self.master(from);
        let mut receivers: Vec<_> = to.iter().map(|&id| self.master(id)).collect();
        until(&format!("a message of {from} reaches {to:?}"), || {
            // Each message is unique, so that an earlier one is not mistaken for it.
            let text = format!(
                "reach.{from}.{}",
                DELIVERY_CHECKS.fetch_add(1, Ordering::Relaxed)
            );
            sender.send(&format!("broadcast {text}"));
            let begin = Instant::now();
            while begin.elapsed() < Duration::from_secs(2) {
                if receivers.iter_mut().all(|m| m.get().contains(&text)) {
                    return true;
                }
                sleep(Duration::from_millis(3));
            }
            false
        });
    }

    fn kill_all(&mut self) -> Vec<usize> {
        let mut dead = Vec::new();
        for (id, slot) in self.slots.iter_mut().enumerate() {
            if let Some(mut child) = slot.process.take() {
                if !matches!(child.try_wait(), Ok(None)) {
                    dead.push(id);
                }
                kill_group(child);
            }
        }
        dead
    }

    fn replay(&self) {
        let mut files = files(&self.folder);
        // A server that was killed before it did anything leaves an empty file.
        files.retain(|path| path.metadata().unwrap().len() > 0);
        if files.is_empty() {
            return;
        }
        let mut command = command(binary());
        let output = command.arg("replay").args(&files).output().unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success(),
            "a replay differs:\n{stdout}{stderr}"
        );
    }
}

impl Drop for RecordedGrid {
    fn drop(&mut self) {
        let dead = self.kill_all();
        if panicking() {
            return;
        }
        assert!(dead.is_empty(), "servers {dead:?} ended unexpectedly");
        self.replay();
    }
}
