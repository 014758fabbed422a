//! Starts the workers of a test, passes on what they print, and stops them all at once.

use super::capture::{Capture, Printed};
use super::confinement::Confinement;
use super::export::Export;
use super::processes::Processes;
use super::scratch::Folder;
use super::written::{Baseline, JOURNAL};
use chatroom_host::output::{print, print_error};
use chatroom_run::{Mode, Program};
use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Child;
use std::sync::{Arc, Mutex, MutexGuard};

pub(super) struct Workers {
    processes: Mutex<Processes>,
    export: Option<Arc<Export>>,
    scratch: Folder,
    /// Present if the test has real data.
    confinement: Option<Confinement>,
    /// Present if it has none, so that its writes are real.
    baseline: Option<Baseline>,
}

impl Workers {
    /// Prepares for workers, and says so if those with real data can't be fully confined.
    pub(super) fn new(
        application: &Path,
        export: Option<Arc<Export>>,
        has_real_data: bool,
    ) -> io::Result<Arc<Self>> {
        let scratch = Folder::new()?;
        let confinement = has_real_data.then(|| Confinement::probe(scratch.path()));
        let confinement = confinement.transpose()?;
        if let Some(notice) = confinement.as_ref().and_then(Confinement::notice) {
            print_error(notice.as_bytes());
        }
        let baseline = (!has_real_data).then(|| Baseline::take(application, scratch.path()));
        Ok(Arc::new(Self {
            processes: Mutex::default(),
            export,
            scratch,
            confinement,
            baseline: baseline.transpose()?,
        }))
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

    pub(super) const fn has_real_data(&self) -> bool {
        self.confinement.is_some()
    }

    pub(super) const fn confinement(&self) -> Option<&Confinement> {
        self.confinement.as_ref()
    }

    /// Remembers for [`Self::written_files`] what the running workers have open.
    pub(super) fn note_open_files(&self) {
        if let Some(baseline) = &self.baseline {
            for process in self.processes().ids() {
                baseline.add_open_files(process);
            }
        }
    }

    /// Returns lines that name the real files which the workers have changed.
    pub(super) fn written_files(&self) -> Vec<String> {
        self.baseline.iter().flat_map(Baseline::notes).collect()
    }

    /// Kills the remaining workers and removes the temporary folders, for a process that ends
    /// without dropping them.
    pub(super) fn clean_up(&self) {
        self.processes().kill();
        self.scratch.remove();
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
                if let Some(confinement) = &workers.confinement {
                    confinement.confine(command, workers.scratch.path());
                }
                if let Some(baseline) = &workers.baseline {
                    command.env(JOURNAL, &baseline.journal);
                }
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
