//! Instants and durations, in microseconds.

use core::fmt;
use core::ops::{Add, Sub};

/// A point in time, in microseconds since an origin that the driver chooses.
///
/// The instants passed to a machine never decrease. If the driver's clock steps back, the driver
/// repeats the last instant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(u64);

/// A length of time in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Duration(u64);

impl Instant {
    /// The driver's origin.
    pub const ZERO: Self = Self(0);

    /// Returns the instant `us` microseconds after the origin.
    #[must_use]
    pub const fn from_micros(us: u64) -> Self {
        Self(us)
    }

    /// Returns the microseconds since the origin.
    #[must_use]
    pub const fn as_micros(self) -> u64 {
        self.0
    }

    /// Returns the time since `earlier`; zero if that is in the future.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration(self.0.saturating_sub(earlier.0))
    }
}

impl Duration {
    /// Zero microseconds.
    pub const ZERO: Self = Self(0);

    /// Returns a duration of `us` microseconds.
    #[must_use]
    pub const fn from_micros(us: u64) -> Self {
        Self(us)
    }

    /// Returns a duration of `ms` milliseconds, saturating on overflow.
    #[must_use]
    pub const fn from_millis(ms: u64) -> Self {
        Self(ms.saturating_mul(1000))
    }

    /// Returns a duration of `secs` seconds, saturating on overflow.
    #[must_use]
    pub const fn from_secs(secs: u64) -> Self {
        Self(secs.saturating_mul(1_000_000))
    }

    /// Returns the length in microseconds.
    #[must_use]
    pub const fn as_micros(self) -> u64 {
        self.0
    }

    /// Multiplies the duration by `n`, saturating on overflow.
    #[must_use]
    pub const fn times(self, n: u64) -> Self {
        Self(self.0.saturating_mul(n))
    }
}

/// Saturates at the latest moment.
impl Add<Duration> for Instant {
    type Output = Self;
    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration.0))
    }
}

/// Saturates.
impl Add for Duration {
    type Output = Self;
    fn add(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }
}

/// Saturates at zero.
impl Sub for Duration {
    type Output = Self;
    fn sub(self, other: Self) -> Self {
        Self(self.0.saturating_sub(other.0))
    }
}

/// Saturates at the origin.
impl Sub<Duration> for Instant {
    type Output = Self;
    fn sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(duration.0))
    }
}

/// Formats as seconds with six decimals, for example `1.250000s`.
impl fmt::Display for Instant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06}s", self.0 / 1_000_000, self.0 % 1_000_000)
    }
}

/// Formats as milliseconds with three decimals, for example `450.000ms`.
impl fmt::Display for Duration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:03}ms", self.0 / 1000, self.0 % 1000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_add_and_subtract() {
        let early = Instant::from_micros(1_000);
        let duration = Duration::from_millis(2);
        let late = early + duration;
        assert_eq!((late.as_micros(), duration.as_micros()), (3_000, 2_000));
        assert_eq!((late.since(early), late - duration), (duration, early));
        assert_eq!(
            duration + Duration::from_micros(5),
            Duration::from_micros(2_005)
        );
        assert_eq!(duration.times(3), Duration::from_millis(6));
        assert_eq!(duration.times(1_000), Duration::from_secs(2));
        assert_eq!(duration.times(3) - duration, Duration::from_millis(4));
        assert_eq!(duration - duration.times(3), Duration::ZERO);
    }

    #[test]
    fn arithmetic_saturates_at_both_ends() {
        assert_eq!(
            Instant::from_micros(u64::MAX) + Duration::from_micros(1),
            Instant::from_micros(u64::MAX)
        );
        assert_eq!(
            Instant::from_micros(3) - Duration::from_micros(5),
            Instant::ZERO
        );
        assert_eq!(Instant::ZERO.since(Instant::from_micros(9)), Duration::ZERO);
        assert_eq!(Duration::from_millis(u64::MAX).as_micros(), u64::MAX);
        assert_eq!(Duration::from_secs(u64::MAX).as_micros(), u64::MAX);
        assert_eq!(
            Duration::from_micros(u64::MAX) + Duration::from_micros(1),
            Duration::from_micros(u64::MAX)
        );
    }
}
