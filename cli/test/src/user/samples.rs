//! Chooses the entities of a backup with which each seed begins.
//!
//! The *representatives* are entities that together have every [feature](super::shapes), rarest
//! first, and then as many combinations of features as the usual number of seeds can run. Each seed
//! takes the next few, and a few arbitrary ones for what no feature shows.

use super::shapes::Shape;
use crate::message::Address;
use chatroom_sim::random::Choice;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How many features, and how many of their combinations, are counted for each type.
const MAX_CLASSES: usize = 4_000;
/// How many arbitrary entities are kept of each type.
const LOTS: u64 = 64;
/// The number of seeds over which the representatives are spread, and how many one may take.
const SEEDS: usize = 100;
const MIN_PER_SEED: usize = 2;
const MAX_PER_SEED: usize = 5;
const ARBITRARY_PER_SEED: u64 = 2;

struct Member {
    address: Address,
    features: Vec<u64>,
}

/// The entities that have something in common.
struct Class {
    count: u64,
    first: Arc<Member>,
}

#[derive(Default)]
struct Classes(BTreeMap<u64, Class>);

impl Classes {
    fn add(&mut self, id: u64, count: u64, member: impl FnOnce() -> Arc<Member>) {
        if let Some(class) = self.0.get_mut(&id) {
            class.count += count;
        } else if self.0.len() < MAX_CLASSES {
            let first = member();
            self.0.insert(id, Class { count, first });
        }
    }

    fn merge(&mut self, later: Self) {
        for (id, class) in later.0 {
            self.add(id, class.count, || class.first);
        }
    }
}

#[derive(Default)]
struct TypeCounts {
    features: Classes,
    combinations: Classes,
    lots: Classes,
}

/// Counts the entities that have each feature, by type.
#[derive(Default)]
pub(super) struct FeatureCounts(BTreeMap<String, TypeCounts>);

impl FeatureCounts {
    pub(super) fn add(&mut self, kind: &str, key: &str, shape: &Shape) {
        let features = shape.features();
        let member = LazyCell::new(|| {
            let kind = kind.into();
            let key = key.into();
            Arc::new(Member {
                address: Address { kind, key },
                features: features.clone(),
            })
        });
        let member = || Arc::clone(&member);
        let feature_counts = self.0.entry(kind.into()).or_default();
        for feature in &features {
            feature_counts.features.add(*feature, 1, member);
        }
        feature_counts
            .combinations
            .add(shape.combination(), 1, member);
        let lot = Choice::seed(0).on(key).below(LOTS);
        feature_counts.lots.add(lot, 1, member);
    }

    pub(super) fn merge(&mut self, later: Self) {
        for (kind, later) in later.0 {
            let feature_counts = self.0.entry(kind).or_default();
            feature_counts.features.merge(later.features);
            feature_counts.combinations.merge(later.combinations);
            feature_counts.lots.merge(later.lots);
        }
    }

    fn rarest_first(&self, classes: impl Fn(&TypeCounts) -> &Classes) -> Vec<(u64, &Member)> {
        let mut all: Vec<_> = self
            .0
            .values()
            .flat_map(|feature_counts| &classes(feature_counts).0)
            .collect();
        all.sort_by_key(|(id, class)| (class.count, **id));
        all.into_iter()
            .map(|(id, class)| (*id, &*class.first))
            .collect()
    }
}

pub(super) struct Samples {
    representatives: Vec<Address>,
    /// How many of them are needed for the features.
    needed: usize,
    /// The arbitrary entities of each type.
    lots: Vec<Vec<Address>>,
}

impl Samples {
    pub(super) fn choose(feature_counts: FeatureCounts) -> Self {
        let mut representatives = Vec::new();
        let mut covered = BTreeSet::<u64>::new();
        for (feature, member) in
            feature_counts.rarest_first(|feature_counts| &feature_counts.features)
        {
            if !covered.contains(&feature) {
                covered.extend(&member.features);
                representatives.push(member.address.clone());
            }
        }
        let needed = representatives.len();
        for (_, member) in
            feature_counts.rarest_first(|feature_counts| &feature_counts.combinations)
        {
            let has_room = representatives.len() < SEEDS * MAX_PER_SEED;
            if has_room && !representatives.contains(&member.address) {
                representatives.push(member.address.clone());
            }
        }
        let lots = feature_counts.0.values().map(|feature_counts| {
            let lots = feature_counts.lots.0.values();
            lots.map(|lot| lot.first.address.clone()).collect()
        });
        Self {
            representatives,
            needed,
            lots: lots.collect(),
        }
    }

    pub(super) fn representatives(&self) -> &[Address] {
        &self.representatives
    }

    pub(super) const fn len(&self) -> usize {
        self.representatives.len()
    }

    fn per_seed(&self) -> usize {
        self.len().div_ceil(SEEDS).clamp(MIN_PER_SEED, MAX_PER_SEED)
    }

    /// Returns the indexes of a seed's representatives. After the first round through all of them,
    /// each round has another order, so that others meet.
    fn turn(&self, seed: u64) -> impl Iterator<Item = usize> {
        let count = self.len() as u64;
        let per_seed = count.min(self.per_seed() as u64);
        (0..per_seed).map(move |slot| {
            let position = seed.wrapping_mul(per_seed).wrapping_add(slot);
            let mut order: Vec<_> = (0..self.len()).collect();
            if position >= count {
                Choice::seed(position / count).shuffle(&mut order);
            }
            order[(position % count) as usize]
        })
    }

    pub(super) fn of(&self, seed: u64) -> Vec<&Address> {
        let arbitrary = (0..ARBITRARY_PER_SEED).filter_map(|slot| {
            let choice = Choice::seed(seed).on("sample").at(slot);
            choice.on("key").pick(choice.pick(&self.lots)?)
        });
        let representatives = self.turn(seed).map(|index| &self.representatives[index]);
        let mut sample = Vec::new();
        for address in representatives.chain(arbitrary) {
            if !sample.contains(&address) {
                sample.push(address);
            }
        }
        sample
    }

    /// Returns a sentence if the `sampled` entities leave out a feature.
    pub(super) fn shortfall(&self, sampled: &BTreeSet<Address>) -> Option<String> {
        let needed = self.needed;
        let all = self.representatives[..needed].iter();
        let mut left_out = all.filter(|address| !sampled.contains(address));
        let first = left_out.next()?;
        let count = 1 + left_out.count();
        let enough = needed.div_ceil(self.per_seed());
        Some(format!(
            "no run had {count} of the {needed} entities that stand for the shapes of the backup's data, such as {first}: use --seeds {enough} for all that fit into a run"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::Range;

    /// Entity `n` has the feature `n / 10`, and entity 777 has one of its own.
    fn feature_counts(keys: Range<u64>) -> FeatureCounts {
        let mut feature_counts = FeatureCounts::default();
        for key in keys {
            let mut shape = Shape::default();
            shape.add(Choice::seed(key / 10));
            shape.add(Choice::seed(0).on("rare").at((key == 777).into()));
            feature_counts.add("T", &key.to_string(), &shape);
        }
        feature_counts
    }

    #[test]
    fn seeds_reach_each_feature_and_begin_with_the_rarest() {
        let mut whole = feature_counts(0..500);
        whole.merge(feature_counts(500..3_000));
        let samples = Samples::choose(whole);
        assert_eq!(samples.of(0)[0].key, "777");
        let sampled = (0..100).flat_map(|seed| samples.of(seed));
        let features = sampled.map(|address| address.key.parse::<u64>().unwrap() / 10);
        assert_eq!(features.into_iter().collect::<BTreeSet<_>>().len(), 300);
        let shortfall = |seeds: Range<u64>| {
            samples.shortfall(&seeds.flat_map(|seed| samples.of(seed)).cloned().collect())
        };
        assert_eq!(shortfall(0..75), None);
        let warning = shortfall(0..74).unwrap();
        assert!(warning.contains("4 of the 300") && warning.contains("--seeds 75"));
    }

    #[test]
    fn nothing_is_sampled_if_every_entity_has_failed() {
        let samples = Samples::choose(FeatureCounts::default());
        assert!(samples.of(3).is_empty() && samples.shortfall(&BTreeSet::new()).is_none());
    }
}
