//! Starts the workers of a test, passes on what they print, and stops them all at once.

use super::capture::{Capture, Printed};
use super::confinement::Confinement;
use super::export::Export;
use super::processes::Processes;
use chatroom_host::output::{print, print_error};
use chatroom_run::{Mode, Program};
use std::io;
use std::os::unix::net::UnixStream;
use std::process::Child;
use std::sync::{Arc, Mutex, MutexGuard};

pub(super) struct Workers {
    processes: Mutex<Processes>,
    export: Option<Arc<Export>>,
    confinement: Confinement,
}

impl Workers {
    pub(super) fn new(confinement: Confinement, export: Option<Arc<Export>>) -> Arc<Self> {
        Arc::new(Self {
            processes: Mutex::default(),
            export,
            confinement,
        })
    }

    fn processes(&self) -> MutexGuard<'_, Processes> {
        self.processes.lock().expect("no panic")
    }

    /// Like [`Self::processes`], but fails once the test is stopped.
    fn running(&self) -> io::Result<MutexGuard<'_, Processes>> {
        let processes = self.processes();
        if processes.is_stopped() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        Ok(processes)
    }

    pub(super) const fn confinement(&self) -> &Confinement {
        &self.confinement
    }

    /// Kills the remaining workers and removes the temporary folders, for a process that ends
    /// without dropping them.
    pub(super) fn clean_up(&self) {
        self.processes().kill();
        self.confinement.remove();
        if let Some(export) = &self.export {
            export.remove();
        }
    }

    /// Returns a function that starts a worker.
    pub(super) fn spawner(
        self: &Arc<Self>,
        program: &Program,
        capture: &Arc<Capture>,
    ) -> impl FnMut() -> io::Result<(Child, UnixStream)> + 'static {
        let workers = self.clone();
        let program = program.clone();
        let capture = capture.clone();
        move || {
            // The lock is held until the worker is added, so that `stop` can't miss it.
            let mut processes = workers.running()?;
            let (stdout, stderr) = capture.streams()?;
            let (child, socket) = program.spawn(Mode::Test, |command| {
                workers.confinement.confine(command);
                command.stdout(stdout).stderr(stderr);
                command.envs(workers.export.as_deref().map(Export::variable));
            })?;
            processes.add(&child, &socket);
            Ok((child, socket))
        }
    }

    /// Disconnects all workers, and starts no more.
    pub(super) fn stop(&self) {
        self.processes().stop();
    }

    /// Fails once the test is stopped.
    pub(super) fn check_running(&self) -> io::Result<()> {
        self.running().map(drop)
    }

    /// Passes on what a worker has printed.
    pub(super) fn show(&self, Printed([stdout, stderr]): Printed) {
        let [stdout, stderr] = [stdout, stderr].map(|bytes| match &self.export {
            Some(export) => export.hide(&String::from_utf8_lossy(&bytes)).into_bytes(),
            None => bytes,
        });
        // If this fails, so will the report.
        let _ = print(&stdout);
        print_error(&stderr);
    }
}
