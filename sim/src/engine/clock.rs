//! A host's local clock. It starts at zero with each incarnation, may drift, and may jump ahead.

use chatroom_machine::Instant;

const MILLION: i128 = 1_000_000;

/// Converts between the simulator's time and a host's.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    global: u64,
    local: u64,
    ppm: i32,
}

impl Clock {
    /// Creates a clock that shows zero at `now`.
    pub(super) const fn new(now: u64) -> Self {
        Self {
            global: now,
            local: 0,
            ppm: 0,
        }
    }

    /// Returns what the clock shows at `now`, which must not be before the last change of the
    /// clock.
    pub(super) fn local(&self, now: u64) -> Instant {
        let passed = now - self.global;
        if self.ppm == 0 {
            return Instant::from_micros(self.local + passed);
        }
        let passed = i128::from(passed) * (MILLION + i128::from(self.ppm)) / MILLION;
        Instant::from_micros(
            self.local
                .saturating_add(u64::try_from(passed).unwrap_or(u64::MAX)),
        )
    }

    /// Returns the first moment at which the clock shows `local`, or the moment of the last change
    /// if it showed it before.
    pub(super) fn global(&self, local: Instant) -> u64 {
        let ahead = local.as_micros().saturating_sub(self.local);
        if self.ppm == 0 {
            return self.global.saturating_add(ahead);
        }
        let rate = MILLION + i128::from(self.ppm);
        let passed = (i128::from(ahead) * MILLION + rate - 1) / rate;
        self.global
            .saturating_add(u64::try_from(passed).unwrap_or(u64::MAX))
    }

    pub(super) fn jump(&mut self, now: u64, by: u64) {
        self.local = self.local(now).as_micros().saturating_add(by);
        self.global = now;
    }

    pub(super) fn drift(&mut self, now: u64, ppm: i32) {
        self.jump(now, 0);
        self.ppm = ppm;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn global_is_the_first_moment_with_a_local_time() {
        for ppm in [-500_000, -37, 0, 1, 250_000, 500_000] {
            let mut clock = Clock::new(100);
            clock.drift(1_000, ppm);
            clock.jump(5_000, 7);
            for local in (clock.local(5_000).as_micros()..).step_by(997).take(500) {
                let at = clock.global(Instant::from_micros(local));
                assert!(clock.local(at).as_micros() >= local);
                assert!(at == 5_000 || clock.local(at - 1).as_micros() < local);
            }
        }
    }
}
