//! Works out what has become of each element of a list that a handler has changed.
//!
//! An element is recognized by its id, or by its unchanged content. These are the *anchors*. A
//! changed element without an id is recognized only if it still follows the same anchor.

use super::identity::{Identity, Name, fingerprint};
use super::{Step, Unknown};
use crate::json::Json;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// Returns the new index of each old element, or `None` if it has left the list.
///
/// # Errors
/// The index of an element that has unknown data, and whose fate is uncertain.
pub(super) fn pair(
    unknown: &Unknown<'_>,
    old: &[Json],
    new: &[Json],
) -> Result<Vec<Option<usize>>, usize> {
    let mut pairing = Pairing {
        unknown,
        old,
        new,
        old_identities: old.iter().map(Identity::of).collect(),
        new_identities: new.iter().map(Identity::of).collect(),
        targets: vec![None; old.len()],
        sources: vec![None; new.len()],
        kept: None,
    };
    let labelled = pairing.uniquely_labelled();
    for (&from, &to) in &labelled {
        if pairing.old_identities[from].has_id {
            pairing.link(from, to);
        }
    }
    pairing.by_ends();
    pairing.by_content()?;
    let gaps = pairing.gaps();
    if gaps.values().all(|(olds, _)| olds.is_empty()) {
        return Ok(pairing.targets);
    }
    let holders = pairing.holders();
    for (olds, news) in gaps.values() {
        pairing.in_gap(olds, news, &labelled, &holders);
    }
    pairing.kept = span(&pairing.targets).zip(span(&pairing.sources));
    let namesakes = pairing.by_label();
    for (olds, in_gap) in gaps.values() {
        for &from in olds.iter().filter(|from| pairing.is_leaving(**from)) {
            let (_, namesakes) = &namesakes[&pairing.old_identities[from].name()];
            if pairing.is_uncertain(from, in_gap, namesakes, &holders) {
                return Err(from);
            }
        }
    }
    Ok(pairing.targets)
}

/// The indexes of some old elements, and of some new ones, in order.
type Group = (Vec<usize>, Vec<usize>);

/// For each member's place and value, the old elements that have it, and the new ones that are no
/// anchors.
type Holders<'a> = BTreeMap<(Step<'a>, String), Group>;

struct Pairing<'a> {
    unknown: &'a Unknown<'a>,
    old: &'a [Json],
    new: &'a [Json],
    old_identities: Vec<Identity<'a>>,
    new_identities: Vec<Identity<'a>>,
    targets: Vec<Option<usize>>,
    sources: Vec<Option<usize>>,
    /// The part of each list that has the partners, once all are known.
    kept: Option<(RangeInclusive<usize>, RangeInclusive<usize>)>,
}

impl<'a> Pairing<'a> {
    fn link(&mut self, from: usize, to: usize) {
        if self.targets[from].is_none() && self.sources[to].is_none() {
            self.targets[from] = Some(to);
            self.sources[to] = Some(from);
        }
    }

    fn unknown(&self, from: usize) -> &'a Unknown<'a> {
        self.unknown.part(Step::Index(from))
    }

    /// Groups the elements that have no partner yet.
    fn group<K: Ord>(
        &self,
        old_key: impl Fn(usize) -> K,
        new_key: impl Fn(usize) -> K,
    ) -> BTreeMap<K, Group> {
        let mut groups = BTreeMap::<K, Group>::new();
        for from in (0..self.old.len()).filter(|from| self.targets[*from].is_none()) {
            groups.entry(old_key(from)).or_default().0.push(from);
        }
        for to in (0..self.new.len()).filter(|to| self.sources[*to].is_none()) {
            groups.entry(new_key(to)).or_default().1.push(to);
        }
        groups
    }

    fn by_label(&self) -> BTreeMap<Name<'a>, Group> {
        self.group(
            |from| self.old_identities[from].name(),
            |to| self.new_identities[to].name(),
        )
    }

    /// Returns the elements whose label occurs once in each list.
    fn uniquely_labelled(&self) -> BTreeMap<usize, usize> {
        let groups = self.by_label().into_iter();
        groups
            .filter(|((_, label), (olds, news))| {
                label.is_some() && olds.len() == 1 && news.len() == 1
            })
            .map(|(_, (olds, news))| (olds[0], news[0]))
            .collect()
    }

    fn holders(&self) -> Holders<'a> {
        let mut holders = Holders::new();
        for (from, old) in self.old_identities.iter().enumerate() {
            for member in &old.members {
                holders.entry(key(member)).or_default().0.push(from);
            }
        }
        for (to, new) in self.new_identities.iter().enumerate() {
            for member in new.members.iter().filter(|_| self.sources[to].is_none()) {
                holders.entry(key(member)).or_default().1.push(to);
            }
        }
        holders
    }

    /// If the list has changed in one place, the rest keeps its position even among equal elements.
    fn by_ends(&mut self) {
        let Self { old, new, .. } = *self;
        let is_equal = |(left, right): &(&Json, &Json)| left == right;
        let mut front = old.iter().zip(new).take_while(is_equal).count();
        let ends = old.iter().rev().zip(new.iter().rev());
        let mut back = ends.take_while(is_equal).count();
        let shorter = old.len().min(new.len());
        if front == old.len() {
            back = 0;
        } else if front + back >= shorter {
            // Where the two ends overlap, either of them may have changed.
            (front, back) = (shorter - back, shorter - front);
        } else if old.len() != new.len() || front + back + 1 < shorter {
            return;
        }
        (0..front).for_each(|index| self.link(index, index));
        (1..=back).for_each(|distance| self.link(old.len() - distance, new.len() - distance));
    }

    fn by_content(&mut self) -> Result<(), usize> {
        let groups = self.group(
            |from| fingerprint(&self.old[from]),
            |to| fingerprint(&self.new[to]),
        );
        // An element with unknown data, which could be mistaken for an equal one with other data.
        let mut lookalike = None;
        for (olds, news) in groups.into_values().filter(|(_, news)| !news.is_empty()) {
            if let Some(&carrier) = olds.iter().find(|from| !self.unknown(**from).is_empty()) {
                let differs = |from: &usize| self.unknown(*from) != self.unknown(carrier);
                let do_differ = olds.iter().any(differs);
                if olds.len() < news.len() || do_differ && olds.len() > news.len() {
                    return Err(carrier);
                }
                lookalike = lookalike.or(do_differ.then_some(carrier));
            }
            for (from, to) in olds.into_iter().zip(news) {
                self.link(from, to);
            }
        }
        // Equal elements have kept their order only if all others have.
        let is_in_order = self.targets.iter().flatten().is_sorted();
        lookalike.filter(|_| !is_in_order).map_or(Ok(()), Err)
    }

    /// Groups the remaining elements by the anchor that they follow.
    fn gaps(&self) -> BTreeMap<Option<usize>, Group> {
        let anchors = self.targets.iter().enumerate();
        let anchors = anchors.filter_map(|(from, to)| Some((from, (*to)?)));
        let olds: BTreeSet<_> = anchors.clone().map(|(from, _)| from).collect();
        let news: BTreeSet<_> = anchors.map(|(_, to)| to).collect();
        self.group(
            |from| olds.range(..from).next_back().copied(),
            |to| self.sources[*news.range(..to).next_back()?],
        )
    }

    fn in_gap(
        &mut self,
        olds: &[usize],
        news: &[usize],
        labelled: &BTreeMap<usize, usize>,
        holders: &Holders<'a>,
    ) {
        for &from in olds {
            if let Some(&to) = labelled.get(&from)
                && news.binary_search(&to).is_ok()
            {
                self.link(from, to);
            }
        }
        if olds.len() == news.len() && !self.may_be_shuffled(olds, news, holders) {
            for (&from, &to) in olds.iter().zip(news) {
                if self.targets[from].is_none() && self.is_edited(from, to, news, holders) {
                    self.link(from, to);
                }
            }
        }
    }

    /// If elements without a label seem to have swapped a member, as two players swap their ranks,
    /// they may as well have swapped their places.
    fn may_be_shuffled(&self, olds: &[usize], news: &[usize], holders: &Holders<'a>) -> bool {
        // For each member's place, whether all values that have left their element are in another.
        let mut are_swapped = BTreeMap::new();
        for (&from, &to) in olds
            .iter()
            .zip(news)
            .filter(|(from, _)| self.targets[**from].is_none())
        {
            let old = &self.old_identities[from];
            let new = &self.new_identities[to];
            let shared = old.shared(new);
            for member in old
                .members
                .iter()
                .filter(|member| !new.members.contains(member))
            {
                let (owners, heirs) = &holders[&key(member)];
                let is_as_close = |heir: &usize| old.shared(&self.new_identities[*heir]) >= shared;
                *are_swapped.entry(member.0).or_insert(true) &=
                    owners.len() == 1 && heirs.iter().any(is_as_close);
            }
        }
        are_swapped.into_values().any(|are_swapped| are_swapped)
    }

    /// Returns whether an element was changed in its place, and resembles no other in the gap more.
    fn is_edited(&self, from: usize, to: usize, in_gap: &[usize], holders: &Holders<'a>) -> bool {
        let old = &self.old_identities[from];
        let new = &self.new_identities[to];
        let shared = old.shared(new);
        let is_list = matches!(self.old[from].content(), Json::Array(_));
        let changed = old
            .members
            .iter()
            .filter(|member| !new.members.contains(member));
        let mut rivals = changed.flat_map(|member| &holders[&key(member)].1);
        let is_closer = |rival: &usize| {
            in_gap.binary_search(rival).is_ok() && old.shared(&self.new_identities[*rival]) > shared
        };
        (old.kind, &old.label) == (new.kind, &new.label)
            && (shared > 0 || old.len() == 1 || is_list)
            && (shared + 1 >= old.len() || !rivals.any(is_closer))
    }

    /// Returns whether an element seems to be gone, and would take unknown data with it.
    fn is_leaving(&self, from: usize) -> bool {
        self.targets[from].is_none() && !self.unknown(from).is_empty()
    }

    /// Returns whether an element that seems to be gone might be one of those that seem new.
    fn is_uncertain(
        &self,
        from: usize,
        in_gap: &[usize],
        namesakes: &[usize],
        holders: &Holders<'a>,
    ) -> bool {
        let old = &self.old_identities[from];
        let new = |to: &usize| &self.new_identities[*to];
        let is_possible = |to: &usize| {
            self.sources[*to].is_none() && old.kind == new(to).kind && !old.is_replaced_by(new(to))
        };
        let members = old.members.iter().map(|member| &holders[&key(member)]);
        // They have a member that no other old element had.
        let heirs = members
            .clone()
            .filter(|(olds, _)| olds.len() == 1)
            .flat_map(|(_, news)| news);
        let has_trace = old.len() == 1 || members.clone().any(|(_, news)| !news.is_empty());
        let in_its_place = in_gap
            .iter()
            .take_while(|_| has_trace)
            .filter(|to| old.len() == 1 || old.shared(new(to)) > 0);
        let namesakes = namesakes.iter().filter(|to| !self.has_aged_out(from, **to));
        old.len() > 0 && heirs.chain(in_its_place).chain(namesakes).any(is_possible)
    }

    /// A bounded log loses an element at one end, and gains a quite different one at the other.
    fn has_aged_out(&self, from: usize, to: usize) -> bool {
        let old = &self.old_identities[from];
        self.kept.as_ref().is_some_and(|(olds, news)| {
            from < *olds.start() && to > *news.end() || from > *olds.end() && to < *news.start()
        }) && old.shared(&self.new_identities[to]) + 1 < old.len()
    }
}

fn key<'a>((step, value): &(Step<'a>, &Json)) -> (Step<'a>, String) {
    (*step, value.to_string())
}

/// Returns the indexes from the first element with a partner to the last.
fn span(partners: &[Option<usize>]) -> Option<RangeInclusive<usize>> {
    Some(partners.iter().position(Option::is_some)?..=partners.iter().rposition(Option::is_some)?)
}
