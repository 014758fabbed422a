//! The processes that run an application's code, as the pool and the background tasks control them.

use chatroom_entity_protocol::ToWorker;
use std::time::Duration;

/// How long a worker may take to load its code.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) type WorkerId = u64;

/// Where a worker's code comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Source {
    #[default]
    Disk,
    /// The code of the last main worker, which outlasts a change on disk.
    Saved,
}

impl Source {
    /// Returns what to try after a failed start. If that fails too, the cause lies elsewhere, and
    /// either may work next.
    pub(crate) const fn other(self) -> Self {
        match self {
            Self::Disk => Self::Saved,
            Self::Saved => Self::Disk,
        }
    }
}

pub(crate) trait Workers {
    /// Starts a worker. A failure is reported later.
    fn start(&mut self, worker: WorkerId, source: Source);
    /// Lets an idle worker exit.
    fn end(&mut self, worker: WorkerId);
    /// Ends a worker and its handlers at once, unless it has already exited.
    fn kill(&mut self, worker: WorkerId);
    fn tell_worker(&mut self, worker: WorkerId, message: ToWorker<'_>);
}

/// Completes a sentence that begins with "the worker", about a line that it should not have sent.
pub(crate) fn unexpected(line: &str, expected: &str) -> String {
    let start: String = line.chars().take(200).collect();
    format!("sent {start:?}: expected {expected}")
}
