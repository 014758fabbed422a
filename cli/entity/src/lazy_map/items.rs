//! The items of a map as JSON: a call's changes on top of what the server has.

use super::versions::Versions;
use crate::json::loss::{self, RoundTrip};
use crate::json::{Json, NULL};
use crate::reader::Reader;
use crate::{Error, Result, effect};
use chatroom_entity_protocol::read::{self, Direction, Read};
use chatroom_entity_protocol::{Effect, is_name};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::ops::Bound;
use std::sync::{Arc, Mutex, PoisonError};

#[derive(Clone, Default)]
pub(crate) struct Items {
    /// `None` if the changes are all that there is, as after `clear`.
    pub(super) stored: Option<Arc<Stored>>,
    /// A removed item has no value.
    pub(crate) changes: BTreeMap<String, Option<String>>,
    /// The keys that were removed before they got their new value.
    pub(super) replaced: BTreeSet<String>,
    /// That of the values' type, once one has been inserted.
    pub(super) round_trip: Option<RoundTrip>,
}

/// An item as a handler was given it.
pub(crate) struct Seen {
    pub(crate) key: String,
    pub(crate) text: String,
    pub(crate) round_trip: RoundTrip,
    /// Whether it came from the changes, and not from the server.
    is_local: bool,
    /// A quick test, which may be false for a text that is only spelled differently.
    pub(crate) is_all_known: fn(&str) -> bool,
}

/// The committed items of one map.
pub(super) struct Stored {
    pub(super) field: String,
    pub(super) versions: Versions,
    pub(super) reader: Arc<Reader>,
    /// The keys that have been asked for one by one.
    known: Mutex<BTreeMap<String, Option<String>>>,
    /// Each item as the handler has first read it.
    seen: Mutex<BTreeMap<String, Seen>>,
}

pub(super) struct Page {
    /// The number of items in the whole range.
    pub(super) count: u64,
    pub(super) items: Vec<(String, String)>,
}

impl Stored {
    pub(super) fn new(field: String, versions: Versions, reader: Arc<Reader>) -> Self {
        Self {
            field,
            versions,
            reader,
            known: Mutex::default(),
            seen: Mutex::default(),
        }
    }

    pub(super) fn page(
        &self,
        (from, to): (Bound<&str>, Bound<&str>),
        direction: Direction,
        limit: u64,
    ) -> Result<Page> {
        let read = Read::Items {
            map: &self.field,
            from,
            to,
            direction,
            limit,
        };
        self.reader.read(read, |fields| {
            let read::Items { count, page } = read::Items::parse(fields)?;
            let owned = |(key, value): (&str, &str)| (key.to_owned(), value.to_owned());
            let items = page.into_iter().map(owned).collect();
            Ok(Page { count, items })
        })
    }

    /// Returns the value of an item that has been read, in the current version.
    pub(super) fn value(&self, key: &str, item: String) -> Result<String> {
        let value = self.versions.read_text(&self.field, key, item);
        value.inspect_err(|error| self.reader.fail(error))
    }

    fn get(&self, key: &str) -> Result<Option<String>> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(value) = known.get(key) {
            return Ok(value.clone());
        }
        let only = Bound::Included(key);
        let mut page = self.page((only, only), Direction::Ascending, 1)?;
        let value = page.items.pop().map(|(_, value)| value);
        known.insert(key.to_owned(), value.clone());
        Ok(value)
    }
}

impl Items {
    pub(super) fn get(&self, key: &str) -> Result<Option<String>> {
        match (self.changes.get(key), &self.stored) {
            (Some(value), _) => Ok(value.clone()),
            (None, Some(stored)) if is_name(key) => stored
                .get(key)?
                .map(|item| stored.value(key, item))
                .transpose(),
            (None, _) => Ok(None),
        }
    }

    pub(super) fn note_read<V: Serialize + DeserializeOwned>(&self, key: &str, text: String) {
        if let Some(stored) = &self.stored {
            let mut seen = stored.seen.lock().unwrap_or_else(PoisonError::into_inner);
            seen.entry(key.to_owned()).or_insert_with(|| Seen {
                key: key.to_owned(),
                text,
                round_trip: loss::round_trip::<V>,
                is_local: self.changes.contains_key(key),
                is_all_known: |text| {
                    let value = serde_json::from_str::<V>(text).ok();
                    let known = value.and_then(|value| Json::typed("the item", value).ok());
                    known.is_some_and(|known| known.to_string() == text)
                },
            });
        }
    }

    /// Returns the items that the handler has read from this map, and that `new` no longer has in
    /// the same form.
    pub(crate) fn take_outdated(&self, new: &Self) -> Vec<Seen> {
        let Some(stored) = &self.stored else {
            return Vec::new();
        };
        let mut seen = mem::take(&mut *stored.seen.lock().unwrap_or_else(PoisonError::into_inner));
        let has = |items: &Self, item: &Seen| {
            items.changes.get(&item.key).and_then(Option::as_ref) == Some(&item.text)
        };
        seen.retain(|_, item| {
            // A call begins with changes if its items are still in the state.
            let is_original = !item.is_local || has(self, item);
            let is_touched = new.stored.is_none() || new.changes.contains_key(&item.key);
            is_original && is_touched && !has(new, item)
        });
        seen.into_values().collect()
    }

    /// Returns the key and the text of each new value, if the handler has inserted any.
    pub(crate) fn inserted(&self) -> impl Iterator<Item = (&String, &String, RoundTrip)> {
        let changes = self.changes.iter();
        changes.filter_map(|(key, text)| Some((key, text.as_ref()?, self.round_trip?)))
    }

    /// Returns whether the item with this key was removed before it got its new value.
    pub(crate) fn is_replaced(&self, key: &str) -> bool {
        self.stored.is_none() || self.replaced.contains(key)
    }

    pub(super) fn insert(&mut self, key: &str, text: String, round_trip: RoundTrip) {
        self.round_trip = Some(round_trip);
        if self.changes.insert(key.to_owned(), Some(text)) == Some(None) {
            self.replaced.insert(key.to_owned());
        }
    }

    pub(super) fn remove(&mut self, key: &str) {
        if self.stored.is_some() && is_name(key) {
            self.changes.insert(key.to_owned(), None);
        } else {
            self.changes.remove(key);
        }
    }

    pub(super) fn count(&self) -> Result<u64> {
        let put = self.changes.values().flatten().count() as u64;
        let Some(stored) = &self.stored else {
            return Ok(put);
        };
        let all = (Bound::Unbounded, Bound::Unbounded);
        let mut count = put + stored.page(all, Direction::Ascending, 0)?.count;
        for key in self.changes.keys() {
            count = count.saturating_sub(stored.get(key)?.is_some().into());
        }
        Ok(count)
    }

    /// Returns the items that the call has put, as an object.
    pub(crate) fn put(&self) -> Json {
        let put = self.changes.iter().filter_map(|(key, value)| {
            let value = serde_json::from_str(value.as_ref()?).unwrap_or_else(|_| NULL.clone());
            Some((key.clone(), value))
        });
        Json::Object(put.collect())
    }

    /// Returns the effects that make this the map of a field. A new entity has nothing to clear.
    pub(crate) fn effects(
        &self,
        map: &str,
        versions: Versions,
        is_new: bool,
    ) -> Result<Vec<String>> {
        let mut effects = Vec::new();
        match self.field() {
            Some(field) if field != map => {
                return Err(Error::failed(format!(
                    "the map `{field}` was moved to `{map}`: expected it to stay in its field"
                )));
            }
            None if !is_new => effects.push(Effect::Clear(map).to_string()),
            _ => {}
        }
        for (key, value) in &self.changes {
            let key = effect::name("the item's key", key)?;
            effects.push(match value {
                Some(value) => {
                    let value = &versions.write_text(map, key, value)?;
                    Effect::Put { map, key, value }.to_string()
                }
                None => Effect::Remove { map, key }.to_string(),
            });
        }
        Ok(effects)
    }

    pub(super) fn field(&self) -> Option<&str> {
        self.stored.as_ref().map(|stored| stored.field.as_str())
    }
}

impl PartialEq for Items {
    fn eq(&self, other: &Self) -> bool {
        self.field() == other.field() && self.changes == other.changes
    }
}
