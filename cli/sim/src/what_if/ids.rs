//! Translates lock tokens, leases and revisions between a recording and its replay.
//!
//! Real servers derive these ids from the time of day, while a replay counts from 0. Where a
//! recorded reply has such an id and the replayed reply has a small number, the two are taken to
//! correspond.

use std::collections::BTreeMap;
use std::ops::Range;

/// The range of ids that real agents issue if they were created between the years 2006 and 2116.
const RECORDED: Range<u64> = 1 << 51..1 << 53;
/// How far above a known id a number is still translated. Clients derive new revisions by
/// incrementing one that they received.
const MAX_DISTANCE: u64 = 1 << 10;

/// The replay's id for each recorded one.
#[derive(Debug, Default)]
pub(super) struct Ids(BTreeMap<u64, u64>);

impl Ids {
    /// Returns a recorded request with the ids of the replay.
    pub(super) fn to_replayed(&self, request: &str) -> String {
        let translate = |token: &str| {
            let id: u64 = token.parse().ok()?;
            let (recorded, replayed) = self
                .0
                .range(id.saturating_sub(MAX_DISTANCE)..=id)
                .next_back()?;
            Some((replayed + (id - recorded)).to_string())
        };
        tokens(request)
            .map(|token| translate(token).unwrap_or_else(|| token.into()))
            .collect()
    }

    /// Learns which ids correspond by comparing a `replayed` reply with the `recorded` one. Returns
    /// the replayed reply with the recorded ids substituted.
    pub(super) fn learn(&mut self, replayed: &str, recorded: &str) -> String {
        let mut originals = tokens(recorded);
        let mut translate = |token: &str| {
            let original = originals.next()?;
            let id = original.parse().ok().filter(|id| RECORDED.contains(id))?;
            self.0
                .insert(id, token.parse().ok().filter(|id| *id < RECORDED.start)?);
            Some(original)
        };
        tokens(replayed)
            .map(|token| translate(token).unwrap_or(token))
            .collect()
    }
}

/// Splits a text into its numbers and what is between them.
fn tokens(text: &str) -> impl Iterator<Item = &str> {
    let runs = text
        .as_bytes()
        .chunk_by(|left, right| left.is_ascii_digit() == right.is_ascii_digit());
    runs.map(|run| str::from_utf8(run).expect("digits are whole characters"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ids_are_translated() {
        let mut ids = Ids::default();
        assert_eq!(
            ids.learn("é 7, 2", "é 3500000000000007, 1"),
            "é 3500000000000007, 2"
        );
        assert_eq!(ids.learn("held", "token 3600000000000000"), "held");
        assert_eq!(
            ids.to_replayed("watch 3500000000000008 1 3600000000000000"),
            "watch 8 1 3600000000000000"
        );
    }
}
