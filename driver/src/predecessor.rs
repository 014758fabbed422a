//! Waits for the server's previous process to release its ports and locks. The labs' test scripts
//! and service managers may restart a server before the old process has exited.

use std::thread::sleep;
use std::time::{Duration, Instant};

/// How long to wait for the previous process. This must be below 500 ms, after which the labs'
/// `master.py` connects to a server that it has started.
const RETRY_TIMEOUT: Duration = Duration::from_millis(400);
/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(2);

/// Retries `attempt` for up to [`RETRY_TIMEOUT`] while it fails because a port or lock is in use.
pub(crate) fn retry<T, E>(
    mut attempt: impl FnMut() -> Result<T, E>,
    is_in_use: impl Fn(&E) -> bool,
) -> Result<T, E> {
    let until = Instant::now() + RETRY_TIMEOUT;
    loop {
        match attempt() {
            Err(error) if is_in_use(&error) && Instant::now() < until => sleep(PAUSE),
            result => return result,
        }
    }
}
