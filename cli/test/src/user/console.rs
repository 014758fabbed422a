//! What a test needs from the program that has started its workers: their output, their private
//! files, and a terminal for their debugger.

use super::ApplicationTest;
use std::io;
use std::rc::Rc;

/// A snapshot of one worker's own copy of the files.
pub trait PrivateFiles {
    /// Returns whether the files differ from the snapshot.
    fn have_changed(&self) -> bool;

    /// Undoes the changes, while the worker waits.
    ///
    /// # Errors
    /// Only a new worker can have the files as they were.
    fn restore(&mut self) -> io::Result<()>;
}

/// Takes a snapshot of the files of the worker with this process id.
pub(super) type Snapshot = fn(u32) -> Box<dyn PrivateFiles>;

/// Shows a debugger's prompt, and returns the user's command, or `None` at the end of the input.
pub(super) type Prompt = Rc<dyn Fn() -> Option<String>>;

/// The debugger of a replay. It stops only in the plan's own run, and not in the survey of a backup
/// or in the runs that compare the two versions.
pub(super) struct Debugger {
    pub(super) prompt: Prompt,
    pub(super) stops_in_next_run: bool,
}

/// What the breakpoints of a run do.
pub(super) enum Breakpoints {
    Fail,
    Skip,
    Stop(Prompt),
}

impl ApplicationTest {
    /// Keeps each run from finding what an earlier one has done to a worker's own copy of the files.
    pub const fn watch_private_files(&mut self, snapshot: fn(u32) -> Box<dyn PrivateFiles>) {
        self.worker.snapshot = Some(snapshot);
    }

    /// Gives each counterexample the output of its run, and drops that of other runs. `take` returns
    /// what the workers have printed since its last call.
    pub fn capture_output(&mut self, take: impl Fn() -> String + 'static) {
        self.take_output = Some(Box::new(take));
    }

    /// Lets a Python worker stop at breakpoints in a [replay](Self::replay). `prompt` returns the
    /// user's next command, or `None` at the end of the input.
    pub fn attach_debugger(&mut self, prompt: impl Fn() -> Option<String> + 'static) {
        self.worker.debugger = Some(Debugger {
            prompt: Rc::new(prompt),
            stops_in_next_run: false,
        });
    }

    /// Lets the next run stop at breakpoints, if there is a debugger.
    pub(super) const fn debug_next_run(&mut self) {
        if let Some(debugger) = &mut self.worker.debugger {
            debugger.stops_in_next_run = true;
        }
    }

    pub(super) fn take_output(&self) -> String {
        let take = self.take_output.as_ref();
        take.map(|take| take()).unwrap_or_default()
    }
}
