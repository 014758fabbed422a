//! Lets a test clean up after a signal, before that ends the process.

use chatroom_driver::Stop;
use chatroom_host::signals;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::{flag, low_level};
use std::io::{self, Read};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{panic, process, thread};

const TICK: Duration = Duration::from_millis(100);
/// How long work may take to end by itself. Some work, such as reading a file, does not stop.
const GRACE: Duration = Duration::from_secs(3);

pub(super) struct Interrupt {
    stop: Stop,
    signal: Arc<AtomicUsize>,
}

impl Interrupt {
    /// From now on, signals take effect only in [`watch`](Self::watch).
    pub(super) fn catch() -> io::Result<Self> {
        // A handler for SIGHUP would undo `nohup`, so `stop` decides about that one.
        let signal = Arc::new(AtomicUsize::new(SIGHUP as usize));
        for number in [SIGINT, SIGTERM] {
            flag::register_usize(number, signal.clone(), number as usize)?;
        }
        let stop = signals::stop()?;
        Ok(Self { stop, signal })
    }

    /// Runs `work` on another thread, and calls `tick` now and then. After a signal it calls `stop`,
    /// lets the work end, calls `clean_up`, and dies of the signal.
    pub(super) fn watch<T: Send>(
        &self,
        work: impl FnOnce() -> T + Send,
        tick: impl Fn(),
        stop: impl FnOnce(),
        clean_up: impl FnOnce(),
    ) -> T {
        let (running, ended) = mpsc::channel::<()>();
        thread::scope(|scope| {
            let worker = scope.spawn(move || {
                let _running = running;
                work()
            });
            loop {
                let has_ended = ended.recv_timeout(TICK) != Err(mpsc::RecvTimeoutError::Timeout);
                // Ctrl-C also reaches the workers, whose crash must not be reported.
                if (&**self.stop.source()).read(&mut [0]).is_ok() {
                    stop();
                    let _ = ended.recv_timeout(GRACE);
                    clean_up();
                    let signal = self.signal.load(Ordering::SeqCst) as i32;
                    let _ = low_level::emulate_default_handler(signal);
                    process::exit(128 + signal);
                }
                if has_ended {
                    return worker
                        .join()
                        .unwrap_or_else(|panic| panic::resume_unwind(panic));
                }
                tick();
            }
        })
    }
}
