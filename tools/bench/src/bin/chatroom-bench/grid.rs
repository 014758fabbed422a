//! A grid of processes, killed on drop.

use crate::Res;
use crate::master::Master;
use crate::subject::Subject;
use crate::text;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::Pid;
use std::net::TcpStream;
use std::process::{Child, Command};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The time limit for steps that normally take a second at most.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// The processes to end if this process is told to end.
static STARTED: Mutex<Vec<Pid>> = Mutex::new(Vec::new());

/// Makes SIGINT and SIGTERM end the servers too.
pub(crate) fn end_on_signals() -> Res<()> {
    let mut signals = SigSet::empty();
    signals.add(Signal::SIGINT);
    signals.add(Signal::SIGTERM);
    signals.thread_block()?;
    std::thread::spawn(move || {
        let _ = signals.wait();
        for &pid in STARTED
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
        {
            let _ = kill(pid, Signal::SIGKILL);
        }
        std::process::exit(130);
    });
    Ok(())
}

/// A process that is killed on drop, or when this process is told to end.
#[derive(Debug)]
pub(crate) struct Process(Child);

impl Process {
    pub(crate) fn start(command: &mut Command) -> Res<Self> {
        let child = command
            .spawn()
            .map_err(|e| format!("cannot start {}: {e}", command.get_program().display()))?;
        let process = Self(child);
        started().push(process.pid());
        Ok(process)
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_raw(self.0.id().cast_signed())
    }

    pub(crate) fn signal(&self, signal: Signal) -> Res<()> {
        Ok(kill(self.pid(), signal)?)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may already have ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
        started().retain(|&other| other != self.pid());
    }
}

#[derive(Debug)]
pub(crate) struct Grid {
    subject: Subject,
    children: Vec<Option<Process>>,
    pub(crate) masters: Vec<Master>,
    environment: Vec<(&'static str, &'static str)>,
}

impl Grid {
    /// Starts all servers at once and connects a master to each.
    pub(crate) fn start(
        subject: &Subject,
        n: usize,
        environment: &[(&'static str, &'static str)],
    ) -> Res<Self> {
        let mut grid = Self {
            subject: subject.clone(),
            children: (0..n).map(|_| None).collect(),
            masters: Vec::new(),
            environment: environment.to_vec(),
        };
        for id in 0..n {
            grid.spawn(id)?;
        }
        for id in 0..n {
            let master = grid.connect(id)?;
            grid.masters.push(master);
        }
        Ok(grid)
    }

    /// Starts a grid, and waits until it is connected and idle.
    pub(crate) fn start_idle(
        subject: &Subject,
        n: usize,
        environment: &[(&'static str, &'static str)],
    ) -> Res<Self> {
        let mut grid = Self::start(subject, n, environment)?;
        grid.wait_connected()?;
        std::thread::sleep(Duration::from_millis(300));
        Ok(grid)
    }

    fn spawn(&mut self, id: usize) -> Res<()> {
        let mut command = self.subject.command(id, self.children.len());
        command.envs(self.environment.iter().copied());
        self.children[id] = Some(Process::start(&mut command)?);
        Ok(())
    }

    /// Connects another master to a server.
    pub(crate) fn connect(&mut self, id: usize) -> Res<Master> {
        let begin = Instant::now();
        loop {
            if let Ok(socket) = TcpStream::connect(("127.0.0.1", Subject::master_port(id))) {
                return Master::new(socket);
            }
            let ended = match self.children[id].as_mut() {
                Some(child) => child.0.try_wait()?,
                None => return Err(format!("server {id} is not running").into()),
            };
            if let Some(status) = ended {
                return Err(format!("server {id} ended: {status}. Is its port taken?").into());
            }
            if begin.elapsed() > TIMEOUT {
                return Err(format!("server {id} does not listen").into());
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Waits until every server lists every other one.
    pub(crate) fn wait_connected(&mut self) -> Res<()> {
        let begin = Instant::now();
        let n = self.masters.len();
        let mut lacking: Vec<usize> = (0..n).collect();
        while !lacking.is_empty() {
            let mut still = Vec::new();
            for &id in &lacking {
                if self.masters[id].alive()?.len() < n {
                    still.push(id);
                }
            }
            lacking = still;
            if begin.elapsed() > TIMEOUT {
                return Err(format!("servers {lacking:?} do not list all others").into());
            }
            if !lacking.is_empty() {
                std::thread::sleep(Duration::from_millis(2));
            }
        }
        Ok(())
    }

    pub(crate) fn pid(&self, id: usize) -> Res<Pid> {
        let child = self.children[id].as_ref().ok_or("no such server")?;
        Ok(child.pid())
    }

    pub(crate) fn pids(&self) -> Res<Vec<Pid>> {
        (0..self.children.len()).map(|id| self.pid(id)).collect()
    }

    pub(crate) fn signal(&self, id: usize, signal: Signal) -> Res<()> {
        Ok(kill(self.pid(id)?, signal)?)
    }

    /// Reaps a server that was killed, and starts it again.
    pub(crate) fn restart(&mut self, id: usize) -> Res<()> {
        self.children[id] = None;
        self.spawn(id)?;
        self.masters[id] = self.connect(id)?;
        Ok(())
    }

    /// Checks that every log has exactly what each speaker sent.
    pub(crate) fn check_logs(&mut self, per: &[usize], bytes: usize) -> Res<()> {
        let mut checked = None;
        for (id, master) in self.masters.iter_mut().enumerate() {
            let reply = master.ask(b"get\n")?;
            // With one speaker all are equal, and comparing is much faster.
            if checked.as_ref() != Some(&reply) {
                text::check(&reply, per, bytes).map_err(|e| format!("the log of {id}: {e}"))?;
                checked = Some(reply);
            }
        }
        Ok(())
    }
}

impl Drop for Grid {
    fn drop(&mut self) {
        self.masters.clear();
        self.children.clear();
    }
}

fn started() -> std::sync::MutexGuard<'static, Vec<Pid>> {
    STARTED.lock().unwrap_or_else(PoisonError::into_inner)
}
