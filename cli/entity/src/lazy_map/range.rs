//! Merges the pages of a stored map with a call's changes, from either end.

use super::items::Items;
use crate::{Result, effect};
use chatroom_entity_protocol::limits::MAX_PAGE;
use chatroom_entity_protocol::read::Direction;
use std::collections::VecDeque;
use std::ops::Bound::{self, Excluded, Included, Unbounded};

/// The size of the first page. It doubles, so that `take(3)` reads little and a scan reads seldom.
const FIRST_PAGE: u64 = 16;

pub(super) struct Range<'a> {
    items: &'a Items,
    /// The bounds of the keys that have not been returned.
    from: Bound<String>,
    to: Bound<String>,
    /// The next stored items in `direction`.
    page: VecDeque<(String, String)>,
    direction: Direction,
    is_last_page: bool,
    limit: u64,
    has_failed: bool,
}

impl<'a> Range<'a> {
    pub(super) fn new(items: &'a Items, from: Bound<String>, to: Bound<String>) -> Self {
        Self {
            items,
            from,
            to,
            page: VecDeque::new(),
            direction: Direction::Ascending,
            is_last_page: false,
            limit: FIRST_PAGE,
            has_failed: false,
        }
    }

    fn bounds(&self) -> (Bound<&str>, Bound<&str>) {
        let from = self.from.as_ref().map(String::as_str);
        (from, self.to.as_ref().map(String::as_str))
    }

    fn is_empty(&self) -> bool {
        match self.bounds() {
            (Included(from), Included(to)) => from > to,
            (Included(from) | Excluded(from), Included(to) | Excluded(to)) => from >= to,
            (Unbounded, _) | (_, Unbounded) => false,
        }
    }

    fn step(&mut self, direction: Direction) -> Option<Result<(String, String)>> {
        if direction != self.direction {
            self.direction = direction;
            self.page.clear();
            self.is_last_page = false;
        }
        while !self.has_failed && !self.is_empty() {
            if let Err(error) = self.fill_page() {
                self.has_failed = true;
                return Some(Err(error));
            }
            let (key, value) = self.take_nearest()?;
            match direction {
                Direction::Ascending => self.from = Excluded(key.clone()),
                Direction::Descending => self.to = Excluded(key.clone()),
            }
            let value = match (value, &self.items.stored) {
                (None, _) => continue,
                (Some(item), Some(stored)) if !self.items.changes.contains_key(&key) => {
                    stored.value(&key, item)
                }
                (Some(value), _) => Ok(value),
            };
            self.has_failed = value.is_err();
            return Some(value.map(|value| (key, value)));
        }
        None
    }

    fn fill_page(&mut self) -> Result<()> {
        if let Some(stored) = &self.items.stored
            && self.page.is_empty()
            && !self.is_last_page
        {
            for bound in [&self.from, &self.to] {
                if let Included(key) | Excluded(key) = bound
                    && !key.is_empty()
                {
                    effect::name("the range's bound", key)?;
                }
            }
            let page = stored.page(self.bounds(), self.direction, self.limit)?;
            self.is_last_page = page.items.len() as u64 >= page.count;
            self.page = page.items.into();
            self.limit = MAX_PAGE.min(self.limit * 2);
        }
        Ok(())
    }

    /// Returns the next stored or changed item, which has no value if the call has removed it.
    fn take_nearest(&mut self) -> Option<(String, Option<String>)> {
        let mut changes = self.items.changes.range::<str, _>(self.bounds());
        let change = match self.direction {
            Direction::Ascending => changes.next(),
            Direction::Descending => changes.next_back(),
        };
        let is_stored_next = match (self.page.front(), change, self.direction) {
            (Some((stored, _)), Some((changed, _)), Direction::Ascending) => stored <= changed,
            (Some((stored, _)), Some((changed, _)), Direction::Descending) => stored >= changed,
            (stored, ..) => stored.is_some(),
        };
        if !is_stored_next {
            return change.map(|(key, value)| (key.clone(), value.clone()));
        }
        let (key, stored) = self.page.pop_front()?;
        let changed = self.items.changes.get(&key).cloned();
        Some((key, changed.unwrap_or(Some(stored))))
    }
}

impl Iterator for Range<'_> {
    type Item = Result<(String, String)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step(Direction::Ascending)
    }
}

impl DoubleEndedIterator for Range<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step(Direction::Descending)
    }
}
