//! The first output of a replay that differs from the recording, for people to read.

use chatroom_machine::Instant;
use std::fmt;

/// Characters of context shown before the first one that differs.
const BEFORE: usize = 24;
/// Characters shown from the first one that differs.
const SHOWN: usize = 200;

/// The first point at which a replay differed from the recording.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Difference {
    /// The number of the record, from 1.
    pub record: u64,
    /// The time of the last call.
    pub at: Instant,
    /// The last call.
    pub call: String,
    /// The recorded output, from shortly before the first difference.
    pub recorded: String,
    /// The replayed output, from shortly before the first difference.
    pub got: String,
    /// How many equal characters of both were omitted before the text shown.
    pub same: usize,
}

impl Difference {
    pub(crate) fn new(record: u64, at: Instant, call: &str, recorded: &str, got: &str) -> Self {
        let common = recorded
            .chars()
            .zip(got.chars())
            .take_while(|(one, other)| one == other)
            .count();
        let same = common.saturating_sub(BEFORE);
        Self {
            record,
            at,
            call: cut(call, 0),
            recorded: cut(recorded, same),
            got: cut(got, same),
            same,
        }
    }
}

/// Returns at most `BEFORE + SHOWN` characters of `text`, after the first `from`.
fn cut(text: &str, from: usize) -> String {
    let mut rest = text.chars().skip(from);
    let mut shown: String = rest.by_ref().take(BEFORE + SHOWN).collect();
    let left = rest.count();
    if left > 0 {
        shown.push_str(&format!("... and {left} more characters"));
    }
    shown
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "record {} differs, at {}, after the call {}",
            self.record, self.at, self.call
        )?;
        if self.same > 0 {
            write!(f, "\n(the first {} characters are the same)", self.same)?;
        }
        write!(f, "\nrecorded: {}\n     got: {}", self.recorded, self.got)
    }
}

impl std::error::Error for Difference {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_difference_is_always_shown() {
        for same in [0, 1, BEFORE, 1000, 100_000] {
            let prefix = "é".repeat(same);
            let recorded = format!("{prefix}x{prefix}");
            let got = format!("{prefix}y{prefix}");
            let difference = Difference::new(1, Instant::ZERO, "start", &recorded, &got);
            assert_ne!(difference.recorded, difference.got);
            assert!(difference.recorded.contains('x') && difference.got.contains('y'));
            assert!(difference.recorded.chars().count() < 2 * SHOWN);
        }
    }

    #[test]
    fn prefix_differs_where_it_ends() {
        let long = "a".repeat(5000);
        let difference = Difference::new(1, Instant::ZERO, "start", &long, &long[..4000]);
        assert_ne!(difference.recorded, difference.got);
        assert_eq!(difference.same, 4000 - BEFORE);
    }
}
