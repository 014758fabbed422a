//! Corrects the clocks of recordings, so that requests to different servers keep their order.
//!
//! Bytes that one server sent and another one received bound the difference of their clocks from
//! one side. The middle between the tightest bounds is NTP's estimate (Mills, RFC 5905).

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};

/// How many reads and writes of each link are compared.
pub(super) const SAMPLES: usize = 400;
/// The minimum size in bytes of a chunk that is matched. Shorter ones, such as heartbeats, are not
/// unique.
const MIN_LENGTH: usize = 24;

/// Samples of the traffic between servers. A recording is identified by its index, and a chunk of
/// bytes by its hash.
#[derive(Debug, Default)]
pub(super) struct Clocks {
    hasher: RandomState,
    /// The recording that first sent each chunk, and when. `None` if several servers sent the same
    /// bytes.
    sent: HashMap<u64, Option<(usize, u64)>>,
    received: Vec<(u64, usize, u64)>,
}

impl Clocks {
    /// Records that the server of `recording` sent or received `chunk` at time `at`.
    pub(super) fn note(&mut self, recording: usize, at: u64, chunk: &[u8], is_received: bool) {
        if chunk.len() < MIN_LENGTH {
            return;
        }
        let chunk = self.hasher.hash_one(chunk);
        if is_received {
            self.received.push((chunk, recording, at));
        } else {
            let first = self.sent.entry(chunk).or_insert(Some((recording, at)));
            first.take_if(|(sender, _)| *sender != recording);
        }
    }

    /// Returns the offset in microseconds to add to each recording's timestamps.
    pub(super) fn corrections(&self, recordings: usize) -> Vec<i64> {
        let mut delays = BTreeMap::new();
        for (chunk, to, at) in &self.received {
            if let Some(Some((from, sent))) = self.sent.get(chunk) {
                let delay = at.wrapping_sub(*sent) as i64;
                let least = delays.entry((*from, *to)).or_insert(delay);
                *least = delay.min(*least);
            }
        }
        let mut known: Vec<Option<i64>> = vec![None; recordings];
        while let Some(first) = known.iter().position(Option::is_none) {
            known[first] = Some(0);
            let next = |known: &[Option<i64>]| {
                delays.iter().find_map(|(&(from, to), there)| {
                    let back = delays.get(&(to, from)).filter(|_| known[to].is_none())?;
                    Some((to, known[from]?.saturating_add(back / 2 - there / 2)))
                })
            };
            while let Some((recording, correction)) = next(&known) {
                known[recording] = Some(correction);
            }
        }
        known.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_follow_the_fastest_messages() {
        // The clock of recording 1 is 5,000 behind that of 0, and that of 2 is 300 ahead of it.
        let mut clocks = Clocks::default();
        let messages = [
            ((0, 10_000), (1, 5_100)),
            ((0, 11_000), (1, 9_000)),
            ((1, 7_000), (0, 12_100)),
            ((1, 8_000), (2, 13_400)),
            ((2, 14_300), (1, 9_100)),
        ];
        for (number, ((from, sent), (to, received))) in (0..).zip(messages) {
            clocks.note(from, sent, &[number; MIN_LENGTH], false);
            clocks.note(to, received, &[number; MIN_LENGTH], true);
        }
        assert_eq!(clocks.corrections(4), [0, 5_000, -300, 0]);
    }
}
