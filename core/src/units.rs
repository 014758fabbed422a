//! The one syntax of sizes and durations, for options, grid files and clients' commands.
//!
//! Logs store such texts, so a server that accepted more than its peers would diverge from them.

use core::time::Duration;

/// What [`parse_size`] accepts, for error messages.
pub const EXPECTED_SIZE: &str = "expected a size such as 4096, 64KiB, 512MiB or 2GiB";
/// What [`parse_duration`] accepts, for error messages.
pub const EXPECTED_DURATION: &str =
    "expected a number with a unit, as in 500ms, 60s, 10m, 2h or 7d";

const BYTES: [(&str, u64); 5] = [
    ("", 1),
    ("B", 1),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
];
const MILLISECONDS: [(&str, u64); 5] = [
    ("ms", 1),
    ("s", 1_000),
    ("m", 60_000),
    ("h", 3_600_000),
    ("d", 86_400_000),
];

/// Parses a whole number and one of `units`, and returns their product.
fn parse(text: &str, units: &[(&str, u64)]) -> Option<u64> {
    let (digits, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    let (_, factor) = units
        .iter()
        .find(|(name, _)| *name == unit.trim_ascii_start())?;
    digits.parse::<u64>().ok()?.checked_mul(*factor)
}

/// Parses a number of bytes with an optional binary unit.
#[must_use]
pub fn parse_size(text: &str) -> Option<usize> {
    parse(text, &BYTES)?.try_into().ok()
}

/// Parses a duration, which must have a unit.
#[must_use]
pub fn parse_duration(text: &str) -> Option<Duration> {
    let unsigned = text.strip_prefix('+').unwrap_or(text);
    parse(unsigned, &MILLISECONDS).map(Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_binary_units() {
        assert_eq!(
            ["7", "3 KiB", "2GiB"].map(parse_size),
            [7, 3 << 10, 2 << 30].map(Some)
        );
        for text in ["", "GiB", "-1", "1.5GiB", "2GB", "99999999999999GiB"] {
            assert_eq!(parse_size(text), None, "{text}");
        }
    }

    #[test]
    fn durations_need_a_unit() {
        assert_eq!(
            ["5ms", "+2s", "3 m", "2h", "1d"].map(parse_duration),
            [5, 2_000, 180_000, 7_200_000, 86_400_000].map(|ms| Some(Duration::from_millis(ms)))
        );
        for text in ["", "5", "s", "-1s", "1.5s", "1w", "99999999999999999d"] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }
}
