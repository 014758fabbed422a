//! Keyed random choices. Each choice is a hash of its purpose, so removing one choice does not
//! affect the others.

/// A deterministic source of randomness: a node in the tree of choices that grows from one seed.
/// Select a branch with [`on`](Choice::on) and [`at`](Choice::at), then draw. Different paths give
/// independent values; the same path always gives the same value, on every computer and in every
/// build.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Choice {
    value: u64,
    /// The value of the tree's root.
    root: u64,
}

/// The hash of a purpose: FNV-1a, since purposes are short and mostly hashed at compile time.
#[derive(Clone, Copy)]
pub(crate) struct Label(u64);

impl Label {
    pub(crate) const EMPTY: Self = Self(0xcbf2_9ce4_8422_2325);

    #[inline(always)]
    pub(crate) const fn and(self, byte: u8) -> Self {
        Self((self.0 ^ byte as u64).wrapping_mul(0x0000_0100_0000_01b3))
    }
}

impl Choice {
    /// Returns the root of the tree of `seed`.
    #[must_use]
    pub const fn seed(seed: u64) -> Self {
        let root = mix(seed ^ 0x5851_f42d_4c95_7f2d);
        Self { value: root, root }
    }

    /// Returns a source of randomness that depends only on the seed and on `purpose`. A workload draws
    /// from it what should hold for a whole run, as in `choice.per_run("keys").between(1, 8)`.
    #[must_use]
    pub const fn per_run(self, purpose: &str) -> Self {
        let value = self.root;
        Self { value, ..self }.on("per run").on(purpose)
    }

    /// Returns the same source, whose [`per_run`](Self::per_run) draws differ from those of the seed.
    #[must_use]
    pub const fn detached(self) -> Self {
        let root = self.value;
        Self { root, ..self }
    }

    /// Derives an independent source of randomness for the label `purpose`.
    #[must_use]
    pub const fn on(self, purpose: &str) -> Self {
        let mut label = Label::EMPTY;
        let mut rest = purpose.as_bytes();
        while let [byte, others @ ..] = rest {
            label = label.and(*byte);
            rest = others;
        }
        self.on_label(label)
    }

    pub(crate) const fn on_label(self, label: Label) -> Self {
        self.at(label.0)
    }

    /// Derives an independent source of randomness for `index`.
    #[must_use]
    pub const fn at(self, index: u64) -> Self {
        let sum = self
            .value
            .rotate_left(23)
            .wrapping_add(index.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        Self {
            value: mix(sum ^ 0xd6e8_feb8_6659_fd93),
            ..self
        }
    }

    /// Returns this choice's value: 64 uniformly distributed bits.
    #[must_use]
    pub const fn bits(self) -> u64 {
        self.value
    }

    /// Returns a value in `0 .. bound`, or 0 if `bound` is 0.
    #[must_use]
    pub const fn below(self, bound: u64) -> u64 {
        ((self.value as u128 * bound as u128) >> 64) as u64
    }

    /// Returns a value in `low ..= high`, or `low` if the range is empty.
    #[must_use]
    pub const fn between(self, low: u64, high: u64) -> u64 {
        if high <= low {
            return low;
        }
        match (high - low).checked_add(1) {
            Some(width) => low + self.below(width),
            None => self.value,
        }
    }

    /// Returns true in `permille` of 1000 cases.
    #[must_use]
    pub const fn chance(self, permille: u32) -> bool {
        self.below(1000) < permille as u64
    }

    /// Shuffles `items` into an order determined by this choice.
    pub fn shuffle<T>(self, items: &mut [T]) {
        for end in (1..items.len()).rev() {
            let other = self.at(end as u64).below(end as u64 + 1);
            items.swap(end, usize::try_from(other).unwrap_or(0));
        }
    }

    /// Returns one of `items`, or `None` if there are none.
    pub fn pick<T>(self, items: &[T]) -> Option<&T> {
        items.get(usize::try_from(self.below(items.len() as u64)).unwrap_or(0))
    }
}

/// The finaliser of SplitMix64: every input bit affects every output bit.
pub(crate) const fn mix(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_never_change() {
        let root = Choice::seed(7);
        let drawn = [
            root,
            root.on("link"),
            root.at(1),
            root.on("link").at(1).at(2),
        ];
        assert_eq!(drawn.map(Choice::bits), PINNED);
    }

    /// Saved plans reproduce their runs only as long as these values stay the same.
    const PINNED: [u64; 4] = [
        17_454_865_949_639_441_193,
        16_334_931_815_173_465_132,
        13_255_629_488_056_770_378,
        7_193_575_294_578_852_890,
    ];

    #[test]
    fn draws_stay_within_their_bounds_and_reach_them() {
        let mut seen = [0_u32; 7];
        for index in 0..7000 {
            let choice = Choice::seed(1).at(index);
            assert_eq!(choice.below(0), 0);
            assert_eq!(choice.between(5, 4), 5);
            assert_eq!(choice.between(9, 9), 9);
            assert_eq!(choice.between(0, u64::MAX), choice.bits());
            assert!(!choice.chance(0) && choice.chance(1000));
            let value = choice.between(3, 9);
            seen[usize::try_from(value - 3).unwrap()] += 1;
        }
        assert!(
            seen.iter().all(|count| (850..1150).contains(count)),
            "{seen:?}"
        );
    }

    #[test]
    fn a_shuffle_is_an_unbiased_permutation() {
        let mut firsts = [0_u32; 5];
        for index in 0..1000 {
            let mut items = [0, 1, 2, 3, 4];
            Choice::seed(2).at(index).shuffle(&mut items);
            firsts[items[0]] += 1;
            items.sort_unstable();
            assert_eq!(items, [0, 1, 2, 3, 4]);
        }
        assert!(
            firsts.iter().all(|count| (150..250).contains(count)),
            "{firsts:?}"
        );
        assert_eq!(Choice::seed(1).pick::<u8>(&[]), None);
        assert_eq!(Choice::seed(1).pick(&[4]), Some(&4));
    }
}
