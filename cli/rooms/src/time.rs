//! The timestamps of messages.

use core::fmt;

const SECOND: u64 = 1000;
const DAY: u64 = 86_400 * SECOND;
/// The start of the year 10000.
const END: u64 = 253_402_300_800 * SECOND;

/// A timestamp: milliseconds since 1970, UTC, before the year 10000.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(u64);

impl Time {
    /// Creates a timestamp from milliseconds since 1970, limited to the end of the year 9999.
    #[must_use]
    pub const fn from_millis(millis: u64) -> Self {
        if millis < END {
            Self(millis)
        } else {
            Self(END - 1)
        }
    }

    /// Returns the milliseconds since 1970.
    #[must_use]
    pub const fn millis(self) -> u64 {
        self.0
    }

    /// Returns the time `millis` later.
    #[must_use]
    pub const fn after(self, millis: u64) -> Self {
        Self::from_millis(self.0.saturating_add(millis))
    }

    /// Parses `YYYY-MM-DDTHH:MM:SS.mmmZ` (RFC 3339, and JavaScript's `toISOString`). Rejects every
    /// other form.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let bytes: &[u8; 24] = text.as_bytes().try_into().ok()?;
        let number = |from: usize, to: usize| {
            bytes[from..to].iter().try_fold(0, |sum: u64, byte| {
                byte.is_ascii_digit()
                    .then(|| sum * 10 + u64::from(byte - b'0'))
            })
        };
        let year = number(0, 4)?;
        let month = number(5, 7)?;
        let day = number(8, 10)?;
        let hour = number(11, 13)?;
        let minute = number(14, 16)?;
        let second = number(17, 19)?;
        let milli = number(20, 23)?;
        let days = days_before(year, month, day)?;
        let time = Self(days * DAY + ((hour * 60 + minute) * 60 + second) * SECOND + milli);
        // Formatting the result detects fields out of range and wrong separators.
        (time.0 < END && time.write() == *bytes).then_some(time)
    }

    /// Formats the timestamp as 24 characters.
    fn write(self) -> [u8; 24] {
        let (year, month, day) = date(self.0 / DAY);
        let seconds = self.0 / SECOND;
        let mut out = *b"0000-00-00T00:00:00.000Z";
        let mut put = |to: usize, digits: usize, mut number: u64| {
            for byte in out[to - digits..to].iter_mut().rev() {
                *byte = b'0' + (number % 10) as u8;
                number /= 10;
            }
        };
        put(4, 4, year);
        put(7, 2, month);
        put(10, 2, day);
        put(13, 2, seconds / 3600 % 24);
        put(16, 2, seconds / 60 % 60);
        put(19, 2, seconds % 60);
        put(23, 3, self.0 % SECOND);
        out
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write()
            .iter()
            .try_for_each(|&byte| fmt::Write::write_char(f, byte.into()))
    }
}

/// Days from 1 March of the year 0 to 1 January 1970.
const EPOCH: u64 = 719_468;
/// Days in 400 years.
const ERA: u64 = 146_097;

/// Returns the days from 1970 to a date of the Gregorian calendar, or `None` before 1970.
///
/// Years begin in March, so that the leap day comes last. After Howard Hinnant's "chrono-Compatible
/// Low-Level Date Algorithms".
fn days_before(year: u64, month: u64, day: u64) -> Option<u64> {
    if !(1..=12).contains(&month) {
        return None;
    }
    let year = year.checked_sub(u64::from(month <= 2))?;
    let era = year / 400;
    let of_era = year % 400;
    let of_year = (153 * ((month + 9) % 12) + 2) / 5 + day.checked_sub(1)?;
    (era * ERA + of_era * 365 + of_era / 4 - of_era / 100 + of_year).checked_sub(EPOCH)
}

/// Returns the date for a number of days since 1970, as year, month and day. The inverse of
/// [`days_before`].
const fn date(days: u64) -> (u64, u64, u64) {
    let days = days + EPOCH;
    let era = days / ERA;
    let of_era = days % ERA;
    let year = (of_era - of_era / 1460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year + year / 4 - year / 100);
    let from_march = (5 * of_year + 2) / 153;
    let day = of_year - (153 * from_march + 2) / 5 + 1;
    let month = (from_march + 2) % 12 + 1;
    (era * 400 + year + (month <= 2) as u64, month, day)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;
    use proptest::prelude::*;

    #[test]
    fn known_timestamps_round_trip() {
        for (millis, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_766_071_950_123, "2025-12-18T15:32:30.123Z"),
            (END - 1, "9999-12-31T23:59:59.999Z"),
        ] {
            assert_eq!(Time(millis).to_string(), text);
            assert_eq!(Time::parse(text), Some(Time(millis)));
        }
        assert_eq!(Time::from_millis(u64::MAX).millis(), END - 1);
    }

    #[test]
    fn invalid_timestamps_are_rejected() {
        for text in [
            "",
            "2026-12-18",
            "2026-02-30T00:00:00.000Z",
            "2025-02-29T00:00:00.000Z",
            "2026-00-10T00:00:00.000Z",
            "2026-13-10T00:00:00.000Z",
            "2026-12-00T00:00:00.000Z",
            "2026-12-18T24:00:00.000Z",
            "2026-12-18T15:60:00.000Z",
            "2026-12-18T15:32:60.000Z",
            "2026-12-18 15:32:30.123Z",
            "2026-12-18T15:32:30.123z",
            "2026-12-18T15:32:30,123Z",
            "1969-12-31T23:59:59.999Z",
            "+026-12-18T15:32:30.123Z",
        ] {
            assert_eq!(Time::parse(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn every_timestamp_round_trips(millis in 0..END) {
            let text = Time(millis).to_string();
            prop_assert_eq!(Time::parse(&text), Some(Time(millis)));
            prop_assert_eq!(&Time(millis / DAY * DAY).to_string()[..10], &text[..10]);
        }
    }
}
