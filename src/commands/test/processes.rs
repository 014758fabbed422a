//! Tracks the processes of a test's workers, so that any thread can end them.
//!
//! The thread that starts a worker owns its [`Child`], and normally ends it. After a signal, this
//! program can't wait for that thread, which may be blocked or starved of CPU time.

use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::process::Child;

/// The workers that may still exist.
#[derive(Default)]
pub(super) struct Processes {
    workers: Vec<Worker>,
    is_stopped: bool,
}

struct Worker {
    id: Pid,
    /// Absent if this program has run out of file descriptors.
    socket: Option<UnixStream>,
}

impl Worker {
    /// Returns whether the worker has not been reaped yet. Afterwards, an unrelated process may get
    /// its id.
    fn exists(&self) -> bool {
        let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(self.id), peek).is_ok()
    }
}

impl Processes {
    pub(super) fn add(&mut self, child: &Child, socket: &UnixStream) {
        self.workers.retain(Worker::exists);
        self.workers.push(Worker {
            id: Pid::from_child(child),
            socket: socket.try_clone().ok(),
        });
    }

    pub(super) const fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    /// Disconnects all workers. Each thread then finds its worker crashed, even one that hangs.
    pub(super) fn stop(&mut self) {
        self.is_stopped = true;
        for socket in self.workers.iter().flat_map(|worker| &worker.socket) {
            let _ = socket.shutdown(Shutdown::Both);
        }
    }

    /// Kills the remaining workers, and waits until they are gone.
    pub(super) fn kill(&mut self) {
        for worker in self.workers.drain(..).filter(Worker::exists) {
            // These fail if the worker's own thread has just reaped it.
            if kill_process(worker.id, Signal::KILL).is_ok() {
                let _ = retry_on_intr(|| waitid(WaitId::Pid(worker.id), WaitIdOptions::EXITED));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::process::test_kill_process;
    use std::process::{Command, Stdio};

    /// Starts a worker that ignores its socket, and runs until its standard input is closed.
    fn start(processes: &mut Processes) -> Child {
        let child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        processes.add(&child, &UnixStream::pair().unwrap().0);
        child
    }

    #[test]
    fn hung_workers_are_killed_without_help_from_their_threads() {
        let mut processes = Processes::default();
        let children = [(); 3].map(|()| start(&mut processes));
        processes.stop();
        processes.kill();
        for child in &children {
            assert!(test_kill_process(Pid::from_child(child)).is_err());
        }
    }

    #[test]
    fn the_id_of_a_reaped_worker_is_forgotten() {
        let mut processes = Processes::default();
        start(&mut processes).wait().unwrap();
        let mut second = start(&mut processes);
        let ids: Vec<_> = processes.workers.iter().map(|worker| worker.id).collect();
        assert_eq!(ids, [Pid::from_child(&second)]);
        second.wait().unwrap();
        assert!(!processes.workers[0].exists());
    }
}
