//! Reports on standard error how far a long transfer has got.

use chatroom_host::output::print_error;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Progress {
    verb: &'static str,
    done: u64,
    /// An estimate of the total number of bytes. It is shown until it turns out to be too low.
    expected: u64,
    reported_at: Instant,
}

impl Progress {
    pub(super) fn new(verb: &'static str, expected: u64) -> Self {
        Self {
            verb,
            done: 0,
            expected,
            reported_at: Instant::now(),
        }
    }

    pub(super) fn add(&mut self, bytes: usize) {
        self.done += bytes as u64;
        if self.reported_at.elapsed() < INTERVAL || self.done < 1 << 20 {
            return;
        }
        self.reported_at = Instant::now();
        let verb = self.verb;
        let done = self.done >> 20;
        let expected = self.expected >> 20;
        let line = if done <= expected {
            format!("{verb} {done} of about {expected} MiB\n")
        } else {
            format!("{verb} {done} MiB\n")
        };
        print_error(line.as_bytes());
    }
}
