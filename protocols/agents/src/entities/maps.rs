//! The maps of entities, whose items are records of their own.
//!
//! Items are stored under their map's *generation*, a number that it gets with its first item. So a
//! map of any size is cleared in one step, and its items are left to the [chores](super::chores).

use super::records::{Kind, OVERHEAD, name_of, text};
use super::{Bug, Entities};
use crate::agent::Turn;
use crate::codec::{Read, Write};
use crate::keys::hash;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use chatroom_entity_protocol::limits::MAX_MAPS;
use chatroom_entity_protocol::read::{Direction, Items};
use chatroom_entity_protocol::{Code, Effect, Failure};
use core::ops::Bound::{self, Excluded, Included, Unbounded};
use core::ops::Range;

/// A map that has items.
#[derive(Clone, Copy)]
pub(super) struct Map {
    generation: u64,
    /// The total [size](size_of_item) of its items.
    bytes: usize,
}

impl Map {
    pub(super) fn read(from: &mut &[u8]) -> Option<Self> {
        Some(Self {
            generation: from.number()?,
            bytes: from.small()?,
        })
    }

    pub(super) fn write(self, out: &mut Vec<u8>) {
        out.number(self.generation);
        out.number(self.bytes as u64);
    }

    /// Returns the key of an item's record. With an empty `item`, that is the prefix of all.
    pub(super) fn record(self, item: &str) -> Vec<u8> {
        let mut record = Kind::Item.key("");
        record.number(self.generation);
        record.extend(item.bytes());
        record
    }
}

pub(super) const fn size_of_item(item: &str, value: &str) -> usize {
    OVERHEAD + item.len() + value.len()
}

pub(super) fn check_map_count(count: usize) -> Result<(), Failure> {
    if count > MAX_MAPS {
        let reason = format!("the entity would have {count} maps: expected at most {MAX_MAPS}");
        return Err(Failure::new(Code::Full, reason));
    }
    Ok(())
}

impl Entities {
    fn map(&self, key: &str, name: &str) -> Option<Map> {
        self.records.read(&Kind::Map.with(key, name), Map::read)
    }

    fn maps(&self, key: &str) -> impl Iterator<Item = (&str, Map)> {
        let records = self.records.with_prefix(Kind::Map.key(key));
        records.map_while(|mut pair| Some((name_of(pair.key), Map::read(&mut pair.value)?)))
    }

    /// Returns a number for each map of an entity, which changes with each commit that changes the map.
    pub(super) fn map_versions(&self, key: &str) -> impl Iterator<Item = u64> {
        let records = self.records.with_prefix(Kind::Map.key(key));
        records.map(|pair| hash(pair.value))
    }

    /// Returns each map of an entity with all its items.
    #[cfg(feature = "simulation")]
    pub(super) fn whole_maps<'a>(
        &'a self,
        key: &'a str,
    ) -> impl Iterator<Item = (&'a str, impl Iterator<Item = (&'a str, &'a str)>)> {
        self.maps(key).map(|(name, map)| {
            let prefix = map.record("");
            let length = prefix.len();
            let items = self.records.with_prefix(prefix);
            let items = items.map(move |pair| (text(&pair.key[length..]), text(pair.value)));
            (name, items)
        })
    }

    pub(super) fn item(&self, key: &str, name: &str, item: &str) -> Option<&str> {
        let record = self.map(key, name)?.record(item);
        self.records.get(&record).map(text)
    }

    /// Returns the total size of an entity's items.
    pub(super) fn size_of_maps(&self, key: &str) -> usize {
        self.maps(key).map(|(_, map)| map.bytes).sum()
    }

    /// Returns the size of a stored item, or 0.
    fn size_in(&self, map: Map, item: &str) -> usize {
        let value = self.records.get(&map.record(item));
        value.map_or(0, |value| size_of_item(item, text(value)))
    }

    /// Stores an item, or removes it if there is no `value`.
    pub(super) fn set_item(&mut self, key: &str, name: &str, item: &str, value: Option<&str>) {
        let mut map = self.map(key, name).unwrap_or_else(|| self.new_map());
        self.change_item(&mut map, item, value);
        self.store_map(key, name, map);
    }

    pub(super) const fn new_map(&mut self) -> Map {
        Map {
            generation: self.next_number(),
            bytes: 0,
        }
    }

    /// Changes the record of an item, and the size of its map, which has yet to be stored.
    pub(super) fn change_item(&mut self, map: &mut Map, item: &str, value: Option<&str>) {
        map.bytes -= self.size_in(*map, item);
        if let Some(value) = value {
            map.bytes += size_of_item(item, value);
            self.records.put(&map.record(item), value.as_bytes());
        } else {
            self.records.remove(&map.record(item));
        }
    }

    pub(super) fn store_map(&mut self, key: &str, name: &str, map: Map) {
        let record = Kind::Map.with(key, name);
        if map.bytes == 0 {
            return self.records.remove(&record);
        }
        let mut encoded = Vec::new();
        map.write(&mut encoded);
        // Each commit needs a new number for its call or its ticket, so this tells its changes apart.
        encoded.number(self.last_number);
        self.records.put(&record, &encoded);
    }

    pub(super) fn clear_map(&mut self, turn: &Turn<'_>, key: &str, name: &str) {
        if let Some(map) = self.map(key, name)
            && !self.injects(Bug::MapSurvives)
        {
            self.records.remove(&Kind::Map.with(key, name));
            self.discard(turn, &map.record(""));
        }
    }

    pub(super) fn clear_maps(&mut self, turn: &Turn<'_>, key: &str) {
        for name in self
            .maps(key)
            .map(|(name, _)| name.as_bytes().to_vec())
            .collect::<Vec<_>>()
        {
            self.clear_map(turn, key, text(&name));
        }
    }

    /// Returns the ranks of the records of a map's items between two keys.
    fn item_ranks(&self, map: Map, from: Bound<&str>, to: Bound<&str>) -> Range<usize> {
        let rank = |item, suffix: &[u8]| self.records.rank(&[&map.record(item), suffix].concat());
        let start = match from {
            Unbounded => rank("", &[]),
            Included(item) => rank(item, &[]),
            Excluded(item) => rank(item, &[0]),
        };
        let end = match to {
            Excluded(item) => rank(item, &[]),
            Included(item) => rank(item, &[0]),
            Unbounded => rank("", &[u8::MAX]),
        };
        start..end.max(start)
    }

    /// Returns each map of an entity with the number of its items.
    pub(super) fn map_sizes(&self, key: &str) -> Vec<(&str, u64)> {
        let count = |map| self.item_ranks(map, Unbounded, Unbounded).len() as u64;
        self.maps(key)
            .map(|(name, map)| (name, count(map)))
            .collect()
    }

    /// Returns the first items of a range, as long as `has_room` takes their sizes.
    pub(super) fn items(
        &self,
        key: &str,
        name: &str,
        (from, to): (Bound<&str>, Bound<&str>),
        direction: Direction,
        mut has_room: impl FnMut(usize) -> bool,
    ) -> Items<'_> {
        let (ranks, prefix) = match self.map(key, name) {
            Some(map) => (self.item_ranks(map, from, to), map.record("").len()),
            None => (0..0, 0),
        };
        Items {
            count: ranks.len() as u64,
            page: self
                .records
                .ranked(ranks, direction)
                .take_while(|pair| has_room(pair.key.len() + pair.value.len()))
                .map(|pair| (text(&pair.key[prefix..]), text(pair.value)))
                .collect(),
        }
    }

    /// Checks the number of maps that an entity would have with these effects.
    pub(super) fn check_maps(&self, key: &str, effects: &[Effect<'_>]) -> Result<(), Failure> {
        let mut names = BTreeSet::new();
        for effect in effects {
            if let Effect::Put { map, .. } = effect {
                names.insert(*map);
            }
        }
        names.retain(|name| self.map(key, name).is_none());
        if names.is_empty() {
            return Ok(());
        }
        check_map_count(names.len() + self.records.count(Kind::Map.key(key)))
    }

    /// Returns how many bytes of items these effects would add to the maps of `key`, and how many
    /// they would free.
    pub(super) fn item_growth(&self, key: &str, effects: &[Effect<'_>]) -> (usize, usize) {
        if effects.contains(&Effect::Delete) {
            return (0, self.maps(key).map(|(_, map)| map.bytes).sum());
        }
        // An item's last effect counts, unless its map is cleared after that.
        let mut cleared = BTreeSet::new();
        let mut sizes = BTreeMap::new();
        for effect in effects.iter().rev() {
            if let Effect::Clear(map) = *effect {
                cleared.insert(map);
            } else if let Effect::Put { map, key, value } = *effect
                && !cleared.contains(map)
            {
                sizes.entry((map, key)).or_insert(size_of_item(key, value));
            } else if let Effect::Remove { map, key } = *effect {
                sizes.entry((map, key)).or_insert(0);
            }
        }
        let in_cleared = cleared
            .iter()
            .filter_map(|name| Some(self.map(key, name)?.bytes));
        let replaced = sizes
            .keys()
            .filter(|(name, _)| !cleared.contains(name))
            .filter_map(|(name, item)| Some(self.size_in(self.map(key, name)?, item)));
        (sizes.values().sum(), in_cleared.chain(replaced).sum())
    }
}
