//! A map for sequence numbers that are inserted in ascending order, and mostly removed in that
//! order.

use alloc::collections::VecDeque;

/// The map is compacted when its tombstones outnumber its values by more than this.
const GAPS: usize = 64;

#[derive(Debug)]
pub(crate) struct Window<T> {
    /// The entries in ascending order. `None` is a tombstone, which is never at the front.
    items: VecDeque<(u64, Option<T>)>,
    gaps: usize,
}

/// Returns the index of the item whose key, given by `of`, is `number`. The items must be sorted.
/// Takes constant time if the keys up to it are consecutive, and a binary search otherwise.
pub(crate) fn find<T>(items: &VecDeque<T>, number: u64, of: impl Fn(&T) -> u64) -> Option<usize> {
    let guess = usize::try_from(number.checked_sub(of(items.front()?))?).unwrap_or(usize::MAX);
    match items.get(guess) {
        Some(item) if of(item) == number => Some(guess),
        Some(_) | None => items.binary_search_by_key(&number, of).ok(),
    }
}

impl<T> Default for Window<T> {
    fn default() -> Self {
        Self {
            items: VecDeque::new(),
            gaps: 0,
        }
    }
}

impl<T> Window<T> {
    /// Adds a value with a higher number than all before.
    pub(crate) fn push(&mut self, number: u64, value: T) {
        self.items.push_back((number, Some(value)));
    }

    pub(crate) fn get(&self, number: u64) -> Option<&T> {
        let at = find(&self.items, number, |item| item.0)?;
        self.items[at].1.as_ref()
    }

    pub(crate) fn remove(&mut self, number: u64) {
        if let Some(at) = find(&self.items, number, |item| item.0) {
            self.gaps += usize::from(self.items[at].1.take().is_some());
        }
        while self.items.front().is_some_and(|item| item.1.is_none()) {
            self.items.pop_front();
            self.gaps -= 1;
        }
        if 2 * self.gaps > self.items.len() + GAPS {
            self.gaps = 0;
            self.items.retain(|(_, value)| value.is_some());
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        let items = self.items.iter();
        items.filter_map(|(number, value)| Some((*number, value.as_ref()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeMap;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn behaves_like_a_map_and_stays_small(back in prop::collection::vec(0..6_u64, 0..600)) {
            let mut window = Window::default();
            let mut map = BTreeMap::new();
            for (number, back) in (10..).zip(back) {
                window.push(number, back);
                map.insert(number, back);
                for gone in [number - back, number - 1] {
                    window.remove(gone | 1);
                    map.remove(&(gone | 1));
                }
                prop_assert_eq!(window.get(number - back), map.get(&(number - back)));
                prop_assert!(window.items.len() <= 2 * map.len() + GAPS);
            }
            prop_assert!(window.iter().eq(map.iter().map(|(number, value)| (*number, value))));
        }
    }
}
