//! A thread that logs which code of the user's hangs, and exits the process if a server that is
//! asked to stop hangs, or does not finish its recovery within the hang timeout.
//!
//! The thread checks for hangs periodically only if the protocol tracks its calls into such code.
//! Otherwise it sleeps until the server is asked to stop.

use crate::failure::Failure;
use crate::liveness::{Call, Hang, Liveness, RunningCall};
use crate::process::{LIMITS, UNFINISHED};
use chatroom_driver::Stop;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender, TryRecvError};
use std::thread;
use std::time::Duration;

/// The number of threads that [`start`] starts.
pub(crate) const THREADS: usize = 1;
/// The stack size of the thread: enough to format a log line.
const STACK: usize = 256 << 10;
/// The number of samples within the hang timeout. A call hangs if that many samples in a row find
/// it running. Samples are counted instead of time, so that a pause of the whole process is not
/// blamed on the call.
const SAMPLES: u32 = 5;

/// Disarms the watchdog when dropped: the process may go on after its server has returned.
pub(crate) struct WatchdogGuard {
    _armed: Sender<()>,
}

/// Starts the watchdog of the server with the id `server`. `calls` is `None` if the protocol
/// tracks no calls.
pub(crate) fn start(
    server: u32,
    liveness: Arc<Liveness>,
    calls: Option<RunningCall>,
    stop: &Stop,
) -> Result<WatchdogGuard, Failure> {
    let (sender, armed) = mpsc::channel();
    let stop = Arc::clone(stop.source());
    let watchdog = Watchdog::new(server, liveness, calls);
    let thread = thread::Builder::new().name("watchdog".to_owned());
    match thread
        .stack_size(STACK)
        .spawn(move || watchdog.run(&stop, &armed))
    {
        Ok(_) => Ok(WatchdogGuard { _armed: sender }),
        Err(error) => Err(Failure::denied(
            format!("cannot start the watchdog's thread: {error}"),
            LIMITS,
        )),
    }
}

struct Watchdog {
    server: u32,
    liveness: Arc<Liveness>,
    calls: Option<RunningCall>,
    /// The call that the latest sample found running.
    running: Option<Call>,
    /// How many samples in a row have found the call in `running`.
    observations: u32,
    /// The hang that was logged and has not ended.
    reported: Option<Hang>,
}

impl Watchdog {
    const fn new(server: u32, liveness: Arc<Liveness>, calls: Option<RunningCall>) -> Self {
        Self {
            server,
            liveness,
            calls,
            running: None,
            observations: 0,
            reported: None,
        }
    }

    fn run(mut self, stop: &UnixStream, armed: &Receiver<()>) {
        let interval = Duration::from_micros(self.liveness.timeout.as_micros()) / SAMPLES;
        let wait = self
            .calls
            .as_ref()
            .and_then(|_| Timespec::try_from(interval).ok());
        loop {
            let ready = poll(&mut [PollFd::new(stop, PollFlags::IN)], wait.as_ref());
            if armed.try_recv() == Err(TryRecvError::Disconnected) {
                return;
            }
            match ready {
                Ok(0) => self.sample(),
                Ok(_) => break,
                // A signal interrupted the wait.
                Err(_) => {}
            }
        }
        // The first wait lets a process that was merely paused resume its loop.
        let mut waits = 0;
        while armed.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
            waits += 1;
            self.sample();
            if let Some(hang) = &self.reported {
                exit(&hang.to_string(), &hang.remedy());
            }
            if waits >= SAMPLES && !self.liveness.has_started() {
                exit(
                    "the server was still reading its files",
                    "the next start reads them again",
                );
            }
        }
    }

    /// Looks for a hang, and logs its beginning or end.
    fn sample(&mut self) {
        let running = self.calls.as_ref().and_then(|running| running());
        if running != self.running {
            self.running = running;
            self.observations = 0;
        }
        self.observations = self.observations.saturating_add(1);
        *self.liveness.hung_call() = self
            .running
            .clone()
            .filter(|_| self.observations >= SAMPLES);
        let server = self.server;
        let hang = self.liveness.hang();
        if hang == self.reported {
            return;
        }
        match &hang {
            Some(hang) => tracing::error!(server, "{hang}: {}", hang.remedy()),
            None => tracing::warn!(server, "the server no longer hangs"),
        }
        self.reported = hang;
    }
}

/// Exits the process. To peers and to the stored state, this is the same as a crash.
fn exit(reason: &str, hint: &str) -> ! {
    let _ = Failure::denied(
        format!("stopped without a graceful shutdown: {reason}"),
        hint,
    )
    .report();
    std::process::exit(UNFINISHED.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::liveness::HANG_TIMEOUT;
    use std::sync::Mutex;

    #[test]
    fn one_long_call_hangs_but_many_short_ones_do_not() {
        let running = Arc::new(Mutex::new(None));
        let begin = |number| {
            *running.lock().unwrap() = Some(Call {
                number,
                report: format!("call {number} hangs"),
                remedy: String::new(),
            });
        };
        let sampled = Arc::clone(&running);
        let calls = Box::new(move || sampled.lock().unwrap().clone());
        let liveness = Liveness::new(HANG_TIMEOUT);
        let mut watchdog = Watchdog::new(0, Arc::clone(&liveness), Some(calls));
        for number in 0..2 * u64::from(SAMPLES) {
            begin(number);
            watchdog.sample();
            assert_eq!(liveness.hang(), None);
        }
        begin(77);
        for _ in 0..SAMPLES {
            assert_eq!(liveness.hang(), None);
            watchdog.sample();
        }
        assert_eq!(liveness.hang().unwrap().to_string(), "call 77 hangs");
        *running.lock().unwrap() = None;
        watchdog.sample();
        assert_eq!(liveness.hang(), None);
    }
}
