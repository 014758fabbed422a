//! The source of all randomness: SplitMix64 (Steele, Lea and Flood, "Fast splittable pseudorandom
//! number generators", OOPSLA 2014). Seeded from the configuration, so that runs are reproducible.

/// A generator of 64-bit numbers with a period of 2^64.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Rng(u64);

impl Rng {
    pub(crate) const fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(crate) const fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Switches to a stream that is unrelated to those for any other `values`.
    pub(crate) fn mix(&mut self, values: impl IntoIterator<Item = u64>) {
        for value in values {
            self.0 = self.next() ^ value;
        }
        self.0 = self.next();
    }

    /// Returns a number from `low` to `high`, inclusive, without the bias that
    /// [`between`](Self::between) has in very wide ranges.
    pub(crate) fn uniform(&mut self, low: u64, high: u64) -> u64 {
        let span = high - low;
        let mask = u64::MAX.checked_shr(span.leading_zeros()).unwrap_or(0);
        loop {
            let offset = self.next() & mask;
            if offset <= span {
                return low + offset;
            }
        }
    }

    /// Returns a number from `low` to `high`, inclusive, by multiplication (Lemire 2019, without
    /// the rejection: a bias of 2^-40 does not matter for jitter).
    pub(crate) fn between(&mut self, low: u64, high: u64) -> u64 {
        let width = u128::from(high - low) + 1;
        low + ((u128::from(self.next()) * width) >> 64) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first outputs of the reference implementation for the seed 1234567.
    #[test]
    fn generator_matches_the_reference_vectors() {
        let mut rng = Rng::new(1_234_567);
        let expected = [
            6_457_827_717_110_365_317,
            3_203_168_211_198_807_973,
            9_817_491_932_198_370_423,
            4_593_380_528_125_082_431,
            16_408_922_859_458_223_821,
        ];
        for e in expected {
            assert_eq!(rng.next(), e);
        }
    }

    #[test]
    fn between_covers_its_inclusive_range() {
        let mut rng = Rng::new(7);
        let mut seen = [false; 3];
        for _ in 0..200 {
            seen[(rng.between(5, 7) - 5) as usize] = true;
        }
        assert_eq!(seen, [true; 3]);
        assert_eq!(rng.between(9, 9), 9);
    }
}
