//! Checks that a write takes effect once if it was acknowledged, never if it was refused, and at
//! most once otherwise. Each write has a value of its own, `vNUMBER`, and watchers report those
//! that took effect.

use super::client::Outcome;

/// Flags of a write. `SEEN` and the four bits above it each say that one watcher saw it.
const ACKNOWLEDGED: u8 = 1;
const REFUSED: u8 = 2;
const SEEN_TWICE: u8 = 4;
const SEEN: u8 = 8;
/// How many violations are reported.
const MAX_VIOLATIONS: usize = 20;

#[derive(Debug, Default)]
pub(super) struct Writes {
    /// The flags of each write, indexed by the number in its value.
    flags: Vec<u8>,
    pub(super) watched: u64,
}

impl Writes {
    fn flags(&mut self, value: &str) -> &mut u8 {
        let number = value
            .strip_prefix('v')
            .and_then(|digits| digits.parse().ok());
        let number: usize = number.expect("only such values are written");
        self.flags.resize(self.flags.len().max(number + 1), 0);
        &mut self.flags[number]
    }

    /// Notes what the writer was told.
    pub(super) fn end(&mut self, value: &str, outcome: &Outcome) {
        *self.flags(value) |= match outcome {
            Outcome::Answered(answer) if answer == "ok" => ACKNOWLEDGED,
            Outcome::Answered(_) | Outcome::NoEffect => REFUSED,
            Outcome::Uncertain => 0,
        };
    }

    pub(super) fn see(&mut self, watcher: usize, value: &str) {
        let flags = self.flags(value);
        let seen = SEEN << watcher;
        *flags |= if *flags & seen == 0 { seen } else { SEEN_TWICE };
        self.watched += 1;
    }

    /// Returns the violations. Call it after all `watchers` have read to the end.
    pub(super) fn check(&self, watchers: usize) -> Vec<String> {
        let all = (SEEN << watchers) - SEEN;
        let violations = self.flags.iter().enumerate().filter_map(|(number, flags)| {
            let is = |flag: u8| flags & flag != 0;
            let seen = flags & all;
            let what = match seen {
                _ if is(SEEN_TWICE) => "was seen twice by one watcher",
                1.. if is(REFUSED) => "was written, although its client was told otherwise",
                _ if seen != all && (seen != 0 || is(ACKNOWLEDGED)) => "was missed by a watcher",
                _ => return None,
            };
            Some(format!("v{number} {what}"))
        });
        violations.take(MAX_VIOLATIONS).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_missed_and_denied_writes_are_found() {
        let ok = || Outcome::Answered("ok".into());
        for (outcome, watchers, expected) in [
            (ok(), &[0, 1][..], None),
            (Outcome::Uncertain, &[], None),
            (Outcome::Uncertain, &[1, 0], None),
            (Outcome::NoEffect, &[], None),
            (ok(), &[0, 1, 0, 1], Some("twice")),
            (ok(), &[], Some("missed")),
            (Outcome::Uncertain, &[1], Some("missed")),
            (Outcome::NoEffect, &[0, 1], Some("otherwise")),
            (
                Outcome::Answered("differs".into()),
                &[0, 1],
                Some("otherwise"),
            ),
        ] {
            let mut writes = Writes::default();
            writes.end("v7", &outcome);
            watchers.iter().for_each(|at| writes.see(*at, "v7"));
            let found = writes.check(2).concat();
            let fits = expected.map_or(found.is_empty(), |word| found.contains(word));
            assert!(fits, "{outcome:?} {watchers:?}: {found}");
        }
    }
}
