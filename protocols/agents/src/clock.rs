//! A replica's estimate of log time: the clock with which a group's leader timestamps log values.
//!
//! Between two values, log time must not advance by more than real time, or a lock would expire
//! early. So a follower sets its clock to the timestamp of each value that it applies. The
//! timestamp is from the past, so this clock can only be behind. A new leader continues from its
//! clock once it has applied all values of earlier leaders. Late values from a deposed leader,
//! which used another clock, are [skipped](crate::state::Audit::admit).

use chatroom_machine::{Duration, Instant};

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogClock {
    /// The time of the log in microseconds, at `running_since`.
    time: u64,
    /// `None` while the clock is paused.
    running_since: Option<Instant>,
}

impl LogClock {
    pub(crate) fn set(&mut self, now: Instant, time: u64) {
        self.time = time;
        self.running_since = self.running_since.map(|_| now);
    }

    pub(crate) fn set_running(&mut self, now: Instant, is_running: bool) {
        if is_running != self.running_since.is_some() {
            self.time = self.time(now);
            self.running_since = is_running.then_some(now);
        }
    }

    pub(crate) fn time(&self, now: Instant) -> u64 {
        let elapsed = self
            .running_since
            .map_or(Duration::ZERO, |since| now.since(since));
        self.time.saturating_add(elapsed.as_micros())
    }

    /// Returns when the clock will show `time`, unless it is paused.
    pub(crate) fn when(&self, time: u64) -> Option<Instant> {
        Some(self.running_since? + Duration::from_micros(time.saturating_sub(self.time)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_does_not_count() {
        let mut clock = LogClock::default();
        let at = Instant::from_micros;
        clock.set_running(at(100), true);
        clock.set(at(110), 7);
        clock.set_running(at(115), false);
        assert_eq!((clock.time(at(900)), clock.when(20)), (12, None));
        clock.set_running(at(1_000), true);
        assert_eq!(
            (clock.time(at(1_003)), clock.when(20)),
            (15, Some(at(1_008)))
        );
    }
}
