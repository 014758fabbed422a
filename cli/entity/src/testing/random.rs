//! Seeded randomness (SplitMix64).

use std::ops::RangeInclusive;

/// Few names make calls meet at the same entities.
const NAMES: [&str; 4] = ["ann", "bob", "cat", "dan"];

/// Random choices that repeat when a simulation is replayed.
#[derive(Clone, Debug)]
pub struct Random(u64);

impl Random {
    /// Seeds the generator with the FNV-1a hash of a text.
    pub(crate) fn new(seed: &str) -> Self {
        let mix = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        Self(seed.bytes().fold(0xcbf2_9ce4_8422_2325, mix))
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let bits = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^ (bits >> 31)
    }

    /// Returns a number in the range.
    ///
    /// # Panics
    /// Panics if the range is empty.
    #[track_caller]
    pub fn number(&mut self, range: RangeInclusive<u64>) -> u64 {
        assert!(!range.is_empty(), "the range {range:?} is empty");
        let count = u128::from(range.end() - range.start()) + 1;
        range.start() + ((u128::from(self.next()) * count) >> 64) as u64
    }

    /// Returns true with the given probability, which is between 0 and 1.
    pub fn chance(&mut self, probability: f64) -> bool {
        ((self.next() >> 11) as f64) < probability * (1_u64 << 53) as f64
    }

    /// Returns one of the choices.
    ///
    /// # Panics
    /// Panics if there are none.
    #[track_caller]
    pub fn choose<T: Clone>(&mut self, choices: &[T]) -> T {
        assert!(!choices.is_empty(), "there is nothing to choose from");
        choices[self.number(0..=choices.len() as u64 - 1) as usize].clone()
    }

    /// Returns one of the four names that generated calls use as keys and strings.
    pub fn name(&mut self) -> &'static str {
        self.choose(&NAMES)
    }
}
