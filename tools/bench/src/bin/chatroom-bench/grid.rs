//! A grid of processes, killed on drop.

use crate::Res;
use crate::subject::Subject;
use crate::text;
pub(crate) use chatroom_kit::TIMEOUT;
use chatroom_kit::{Master, Process, ids, kill_all, master_port, retry};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::Pid;
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// The time limit for a reply, which may be a long log.
const REPLY_LIMIT: Duration = Duration::from_secs(60);

/// Makes SIGINT and SIGTERM kill the servers before this process exits.
pub(crate) fn end_on_signals() -> Res<()> {
    let mut signals = SigSet::empty();
    signals.add(Signal::SIGINT);
    signals.add(Signal::SIGTERM);
    signals.thread_block()?;
    std::thread::spawn(move || {
        let _ = signals.wait();
        kill_all();
        std::process::exit(130);
    });
    Ok(())
}

pub(crate) fn pid(process: &Process) -> Pid {
    Pid::from_raw(process.id().cast_signed())
}

/// Returns the servers that a server lists as alive.
pub(crate) fn alive(master: &mut Master) -> Res<Vec<usize>> {
    Ok(ids(master.try_ask("alive")?.as_bytes())?)
}

/// Returns the number of messages in a server's log.
pub(crate) fn count_texts(master: &mut Master) -> Res<usize> {
    let status = master.try_ask("status")?;
    let mut fields = status.split(' ');
    let texts = fields.find_map(|field| field.strip_prefix("texts="));
    Ok(texts.ok_or("a status without texts")?.parse()?)
}

#[derive(Debug)]
pub(crate) struct MeasuredGrid {
    subject: Subject,
    pub(crate) masters: Vec<Master>,
    children: Vec<Option<Process>>,
    environment: Vec<(&'static str, &'static str)>,
}

impl MeasuredGrid {
    /// Starts all servers at once and connects a client to each.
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

    /// Starts a grid, waits until it is fully connected, and lets it settle for 300 ms.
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

    /// Connects a client to a server.
    pub(crate) fn connect(&mut self, id: usize) -> Res<Master> {
        let child = self.children[id].as_mut().ok_or("no such server")?;
        let connected = retry(TIMEOUT, || {
            match (
                TcpStream::connect(("127.0.0.1", master_port(id))),
                child.try_wait(),
            ) {
                (Ok(socket), _) => Ok(Ok(socket)),
                (_, Ok(Some(status))) => Ok(Err(status)),
                _ => Err(format!("server {id} does not listen")),
            }
        });
        let ended = |status| format!("server {id} ended: {status}. Is its port taken?");
        Ok(Master::new(connected?.map_err(ended)?, REPLY_LIMIT)?)
    }

    /// Waits until every server lists every other one.
    pub(crate) fn wait_connected(&mut self) -> Res<()> {
        let begin = Instant::now();
        let n = self.masters.len();
        let mut lacking: Vec<usize> = (0..n).collect();
        while !lacking.is_empty() {
            let mut still = Vec::new();
            for &id in &lacking {
                if alive(&mut self.masters[id])?.len() < n {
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
        Ok(pid(child))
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

    /// Checks that every log has exactly what each sender sent.
    pub(crate) fn check_logs(&mut self, per: &[usize], bytes: usize) -> Res<()> {
        let mut checked = None;
        for (id, master) in self.masters.iter_mut().enumerate() {
            master.write(b"get\n")?;
            let reply = master.line()?;
            // With one sender all are equal, and comparing is much faster.
            if checked.as_ref() != Some(&reply) {
                text::check(&reply, per, bytes).map_err(|e| format!("the log of {id}: {e}"))?;
                checked = Some(reply);
            }
        }
        Ok(())
    }
}
