//! Gives an entity the state and the maps that an operator has sent, without running a handler.
//!
//! An entity changes in one turn, however large it is. The items of its earlier parts are *staged*
//! in maps that no entity has yet, and the last part puts those in the place of the old ones.
//!
//! Any part may be repeated. If the entity must not be overwritten, its parts are only compared, so
//! that a repeated import can tell its own work from other data.

use super::Entities;
use super::maps::{Map, check_map_count, size_of_item};
use super::quota::no_room;
use super::records::Kind;
use super::timers::MINUTE;
use crate::agent::Turn;
use crate::codec::{Read, Write};
use crate::types::Store;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use chatroom_entity_protocol::import::{Imported, Part};
use chatroom_entity_protocol::{Code, Failure};
use chatroom_machine::Duration;

/// How long staged items wait for the next part.
const PATIENCE: Duration = MINUTE.times(10);

/// The parts of an entity that have arrived. After the last one it has no maps, and only serves to
/// recognise repetitions.
struct Staged {
    id: u64,
    items: u64,
    maps: BTreeMap<String, Map>,
}

impl Staged {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.number(self.id);
        out.number(self.items);
        out.list(&self.maps, |out, (name, map)| {
            out.bytes(name.as_bytes());
            map.write(out);
        });
        out
    }

    fn read(from: &mut &[u8]) -> Option<Self> {
        let map = |from: &mut &[u8]| Some((String::from(from.text()?), Map::read(from)?));
        Some(Self {
            id: from.number()?,
            items: from.number()?,
            maps: from.list(map)?.into_iter().collect(),
        })
    }
}

impl Entities {
    pub(super) fn import(
        &mut self,
        turn: &Turn<'_>,
        key: &str,
        part: Part<'_>,
    ) -> Result<Imported, Failure> {
        // A stored log may have an import just before its switch to the rules that have imports.
        if !turn.rules.has_imports() {
            let reason = "the shard has yet to switch to the format that has imports";
            return Err(Failure::new(Code::Unavailable, reason));
        }
        let exists =
            !self.state(key).is_empty() || self.records.first(&Kind::Map.key(key)).is_some();
        if exists && (part.is_whole() || !part.overwrites) && self.has_part(key, part) {
            return Ok(Imported::Unchanged);
        }
        if exists && !part.overwrites {
            return Ok(Imported::Differs);
        }

        let own = self.staged(key).filter(|staged| staged.id == part.id);
        let mut staged = own.unwrap_or(Staged {
            id: part.id,
            items: 0,
            maps: BTreeMap::new(),
        });
        if staged.items > part.earlier {
            return Ok(if part.is_last {
                Imported::Unchanged
            } else {
                Imported::Staged
            });
        }
        if let Err(failure) = self.check_part(turn, key, &staged, part) {
            // The earlier parts may be what has filled the shard, and must not block its calls.
            if staged.items > 0 {
                self.discard_staged(turn, key);
            }
            return Err(failure);
        }
        if part.earlier == 0 {
            self.discard_staged(turn, key);
        }
        for [name, item, value] in part.items() {
            let map = staged.maps.entry(name.into());
            let map = map.or_insert_with(|| self.new_map());
            self.change_item(map, item, Some(value));
            staged.items += 1;
        }
        if part.is_last {
            self.replace(turn, key, part.state, core::mem::take(&mut staged.maps));
        }
        if !part.is_whole() {
            let deadline = (turn.now() + PATIENCE).as_micros();
            self.records
                .put_until(&Kind::Staged.key(key), &staged.encode(), deadline);
        }
        Ok(match (part.is_last, exists) {
            (false, _) => Imported::Staged,
            (true, false) => Imported::Added,
            (true, true) => Imported::Replaced,
        })
    }

    /// Returns whether an entity has the items of a part and, if that is the last, its state and no
    /// further items.
    fn has_part(&self, key: &str, part: Part<'_>) -> bool {
        let has_item = |[map, item, value]: [&str; 3]| self.item(key, map, item) == Some(value);
        let has_rest = || {
            let items: u64 = self.map_sizes(key).iter().map(|(_, count)| count).sum();
            self.state(key) == part.state
                && items.checked_sub(part.earlier) == Some(part.items().count() as u64)
        };
        (!part.is_last || has_rest()) && part.items().all(has_item)
    }

    /// Checks that a part can be added to the earlier ones.
    fn check_part(
        &self,
        turn: &Turn<'_>,
        key: &str,
        staged: &Staged,
        part: Part<'_>,
    ) -> Result<(), Failure> {
        if staged.items < part.earlier {
            let reason = "the entity's earlier parts are gone: it was deleted or imported meanwhile, or they have waited for too long";
            return Err(Failure::new(Code::Rejected, reason));
        }
        if self.is_full(turn) && self.grows(key, part) {
            let used = turn.used_by_others + self.used();
            let reason = no_room(used, Store::quota(turn.attributes));
            return Err(Failure::new(Code::Full, reason));
        }
        let mut names: BTreeSet<_> = staged.maps.keys().map(String::as_str).collect();
        names.extend(part.items().map(|[map, ..]| map));
        check_map_count(names.len())
    }

    /// Returns whether a part needs more room than it frees. Staged items free none.
    pub(crate) fn grows(&self, key: &str, part: Part<'_>) -> bool {
        let items = part
            .items()
            .map(|[_, item, value]| size_of_item(item, value));
        let new = part.state.len() + items.sum::<usize>();
        !part.is_whole() || new > self.state(key).len() + self.size_of_maps(key)
    }

    fn replace(&mut self, turn: &Turn<'_>, key: &str, state: &str, maps: BTreeMap<String, Map>) {
        // A bucket that has given out no number counts as empty, and a restore would overwrite it.
        self.next_number();
        self.set_state(key, state);
        self.clear_maps(turn, key);
        for (name, map) in maps {
            self.store_map(key, &name, map);
        }
        self.restart_oldest(key);
    }

    fn staged(&self, key: &str) -> Option<Staged> {
        self.records.read(&Kind::Staged.key(key), Staged::read)
    }

    /// Removes what an unfinished import has sent of an entity.
    pub(super) fn discard_staged(&mut self, turn: &Turn<'_>, key: &str) {
        if let Some(staged) = self.staged(key) {
            self.records.remove(&Kind::Staged.key(key));
            for map in staged.maps.into_values() {
                self.discard(turn, &map.record(""));
            }
        }
    }
}
