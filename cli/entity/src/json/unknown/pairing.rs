//! Works out what has become of each element of a list that a handler has changed.
//!
//! An element is recognized by its id, or by its unchanged content. These are the *anchors*. A
//! changed element without an id is recognized only if it still follows the same anchor.

use super::identity::{Identity, fingerprint, is_replaced};
use super::{Step, Unknown};
use crate::json::Json;
use std::collections::BTreeMap;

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
    };
    let labelled = pairing.uniquely_labelled();
    for &(from, to) in &labelled {
        if pairing.old_identities[from].has_id {
            pairing.link(from, to);
        }
    }
    pairing.by_ends();
    pairing.by_content()?;
    let gaps = pairing.gaps();
    for (olds, news) in gaps.values() {
        pairing.in_gap(olds, news, &labelled);
    }
    for (olds, news) in gaps.values() {
        if let Some(from) = olds.iter().find(|from| pairing.is_uncertain(**from, news)) {
            return Err(*from);
        }
    }
    Ok(pairing.targets)
}

/// The indexes of some old elements, and of some new ones, in order.
type Group = (Vec<usize>, Vec<usize>);

struct Pairing<'a> {
    unknown: &'a Unknown<'a>,
    old: &'a [Json],
    new: &'a [Json],
    old_identities: Vec<Identity<'a>>,
    new_identities: Vec<Identity<'a>>,
    targets: Vec<Option<usize>>,
    sources: Vec<Option<usize>>,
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

    /// Returns the elements whose label occurs once in each list.
    fn uniquely_labelled(&self) -> Vec<(usize, usize)> {
        let key = |identity: &Identity<'a>| Some((identity.kind, identity.label.clone()?));
        let mut groups = self.group(
            |from| key(&self.old_identities[from]),
            |to| key(&self.new_identities[to]),
        );
        groups.remove(&None);
        let unique = groups
            .into_values()
            .filter(|(olds, news)| olds.len() == 1 && news.len() == 1);
        unique.map(|(olds, news)| (olds[0], news[0])).collect()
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
        self.group(
            |from| self.targets[..from].iter().rposition(Option::is_some),
            |to| self.sources[..to].iter().rev().find_map(|from| *from),
        )
    }

    fn in_gap(&mut self, olds: &[usize], news: &[usize], labelled: &[(usize, usize)]) {
        for &(from, to) in labelled {
            if olds.binary_search(&from).is_ok() && news.binary_search(&to).is_ok() {
                self.link(from, to);
            }
        }
        if olds.len() == news.len() {
            for (&from, &to) in olds.iter().zip(news) {
                if self.targets[from].is_none() && self.is_edited(from, to, news) {
                    self.link(from, to);
                }
            }
        }
    }

    /// Returns whether an element was changed in its place, and resembles no `rival` more.
    fn is_edited(&self, from: usize, to: usize, rivals: &[usize]) -> bool {
        let old = &self.old_identities[from];
        let new = &self.new_identities[to];
        let likeness = |to: usize| old.shared(&self.new_identities[to]).count();
        let shared = likeness(to);
        let is_list = matches!(self.old[from].content(), Json::Array(_));
        (old.kind, &old.label) == (new.kind, &new.label)
            && (shared > 0 || old.len() == 1 || is_list)
            && (shared + 1 >= old.len() || rivals.iter().all(|rival| likeness(*rival) <= shared))
    }

    /// Returns whether an element that seems to be gone might be one of those that seem new.
    fn is_uncertain(&self, from: usize, in_gap: &[usize]) -> bool {
        if self.targets[from].is_some() || self.unknown(from).is_empty() {
            return false;
        }
        let mut arrivals = (0..self.new.len()).filter(|to| self.sources[*to].is_none());
        arrivals.any(|to| !self.is_another(from, to, in_gap.binary_search(&to).is_ok()))
    }

    fn is_another(&self, from: usize, to: usize, is_in_its_place: bool) -> bool {
        let old = &self.old_identities[from];
        let new = &self.new_identities[to];
        if old.len() == 0 || old.kind != new.kind || is_replaced(&self.old[from], &self.new[to]) {
            return true;
        }
        if old.label == new.label {
            return false;
        }
        // It may have been renamed, if anything else speaks for that.
        let mut shared = old.shared(new);
        if is_in_its_place {
            return old.len() > 1 && shared.next().is_none();
        }
        let others = || self.old_identities.iter().enumerate();
        shared.all(|member| others().any(|(index, other)| index != from && other.has(member)))
    }
}
