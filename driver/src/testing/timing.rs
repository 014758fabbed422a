//! How tests deal with real time, which a busy machine makes unreliable. `tests/support/kit` includes this
//! file for all other crates.
#![allow(unreachable_pub, reason = "tests/support/kit exports this")]

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};
use std::{env, thread};

/// A thread that wakes this late shows that the machine has stalled.
const STALL: Duration = Duration::from_millis(200);
/// The most runs of a test that stalls disturb.
const ATTEMPTS: usize = 5;

/// Returns whether speed is asserted, which needs an idle machine. `.ci/release strict` sets the
/// variable.
#[must_use]
pub fn strict() -> bool {
    env::var_os("CHATROOM_STRICT").is_some_and(|value| value == "1")
}

/// Prints how long something took, and asserts the bound in [`strict`] mode. A test that relies on
/// this must be listed in `.ci/steps.py`.
#[track_caller]
pub fn within(what: &str, took: Duration, bound: Duration) {
    eprintln!("{what}: {took:.1?}, bound {bound:?}");
    assert!(!strict() || took <= bound, "{what}: {took:?}");
}

/// Runs a test, and runs it again if it fails and the machine stalled meanwhile. A failure without
/// a stall is final.
///
/// This is for tests that must beat a timeout of the program which they cannot lengthen: after a
/// stall, the program is right to time out. Other tests wait for conditions instead.
pub fn repeat_if_stalled<T>(mut test: impl FnMut() -> T) -> T {
    for _ in 1..ATTEMPTS {
        let (running, ended) = channel();
        let watcher = thread::spawn(move || longest_stall(&ended));
        let outcome = catch_unwind(AssertUnwindSafe(&mut test));
        drop(running);
        let stall = watcher.join().expect("it only waits");
        match outcome {
            Ok(value) => return value,
            Err(failure) if stall < STALL => resume_unwind(failure),
            Err(_) => eprintln!("the machine stalled for {stall:.1?}, so the test runs again"),
        }
    }
    test()
}

/// Returns the longest time for which this thread did not run, until the sender is dropped.
fn longest_stall(ended: &Receiver<()>) -> Duration {
    let mut longest = Duration::ZERO;
    let mut last = Instant::now();
    loop {
        let woken = ended.recv_timeout(STALL / 10);
        let now = Instant::now();
        longest = longest.max(now - last);
        last = now;
        if woken != Err(RecvTimeoutError::Timeout) {
            return longest;
        }
    }
}
