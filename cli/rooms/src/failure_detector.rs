//! The client's failure detector for its server, with an adaptive timeout.

use crate::Time;

/// Milliseconds without a line from the server after which the client sends a probe.
const PROBE_AFTER: u64 = 700;
/// The bounds of the timeout after which a silent server counts as dead, in milliseconds. Within
/// them, the timeout follows the measured round trip.
const MIN_TIMEOUT: u64 = 1600;
const MAX_TIMEOUT: u64 = 20_000;

/// When the server last sent a line, and how long it may take for the next one.
#[derive(Debug)]
pub(crate) struct FailureDetector {
    /// When the last line came, or the connection began.
    pub(crate) last: Time,
    /// When the unanswered probe was sent, if there is one.
    probed_at: Option<Time>,
    timeout: u64,
}

impl Default for FailureDetector {
    fn default() -> Self {
        Self {
            last: Time::from_millis(0),
            probed_at: None,
            timeout: MIN_TIMEOUT,
        }
    }
}

impl FailureDetector {
    /// Handles a new connection. The requests sent on connecting count as its first probe.
    pub(crate) const fn handle_connected(&mut self, now: Time) {
        self.last = now;
        self.probed_at = Some(now);
    }

    /// Handles a line from the server. The timeout can shrink only while the connection `is_new`.
    pub(crate) fn handle_line(&mut self, now: Time, is_new: bool) {
        self.last = now;
        if let Some(probed_at) = self.probed_at.take() {
            let round_trip = now.millis().saturating_sub(probed_at.millis());
            let least = if is_new { MIN_TIMEOUT } else { self.timeout };
            self.timeout = (PROBE_AFTER + 2 * round_trip).clamp(least, MAX_TIMEOUT);
        }
    }

    /// Returns when the next probe is due or, if one is unanswered, when the server counts as dead.
    pub(crate) fn next_timeout(&self) -> Time {
        let wait = self.probed_at.map_or(PROBE_AFTER, |_| self.timeout);
        self.last.after(wait)
    }

    /// Returns whether the server counts as dead. If so, doubles the timeout for the next server,
    /// because all servers may be far away.
    pub(crate) fn has_died(&mut self, now: Time) -> bool {
        let has_died = self.last.after(self.timeout) <= now;
        if has_died {
            self.timeout = (2 * self.timeout).min(MAX_TIMEOUT);
        }
        has_died
    }

    /// Returns whether a probe is due, and if so records it as sent.
    pub(crate) fn should_probe(&mut self, now: Time) -> bool {
        let should_probe = self.probed_at.is_none() && self.next_timeout() <= now;
        if should_probe {
            self.probed_at = Some(now);
        }
        should_probe
    }

    /// Moves times in the future to `now`, after the clock was set back.
    pub(crate) fn limit_times(&mut self, now: Time) {
        self.last = self.last.min(now);
        self.probed_at = self.probed_at.map(|at| at.min(now));
    }
}
