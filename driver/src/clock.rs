//! The clock of a process.

use chatroom_machine::Instant;
use std::time::{Duration as StdDuration, Instant as StdInstant};

/// Converts the system's monotonic clock to an [`Instant`] of `chatroom-machine`. The origin is the
/// time of creation.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    origin: StdInstant,
}

impl Clock {
    /// Creates a clock that is at zero now.
    #[must_use]
    pub fn new() -> Self {
        Self {
            origin: StdInstant::now(),
        }
    }

    /// Returns the current time. Never decreases.
    #[must_use]
    pub fn now(&self) -> Instant {
        let micros = self.origin.elapsed().as_micros();
        Instant::from_micros(u64::try_from(micros).unwrap_or(u64::MAX))
    }

    /// Returns the time left until `at`; zero if it has passed.
    #[must_use]
    pub fn until(&self, at: Instant) -> StdDuration {
        let at = StdDuration::from_micros(at.as_micros());
        at.saturating_sub(self.origin.elapsed())
    }
}

impl Default for Clock {
    fn default() -> Self {
        Self::new()
    }
}
