//! A state field whose items are stored individually.

pub(crate) mod field;
pub(crate) mod items;
mod range;
pub(crate) mod versions;

use crate::json::{Json, loss};
use crate::testing::renames;
use crate::{Error, Result, effect};
use items::Items;
use range::Range;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt;
use std::marker::PhantomData;
use std::ops::RangeBounds;

/// An ordered map that does not count towards the size of its entity's state. A call reads only
/// the items that it asks for, sees its own changes, and commits them with its other effects.
///
/// The map must be a field of the entity itself, and its items are stored under that field's name.
/// A key has 1 to 256 bytes without control characters. Keys are ordered like [`str`]. To change
/// the type of the values, see [`Entity::ITEM_VERSIONS`](crate::Entity::ITEM_VERSIONS).
///
/// A method that reads fails with [`Error::retry`] if the server does not answer, or if an item is
/// not a `V`. Propagate the error with `?`. Serializing the map, as in a reply, reads all of it.
///
/// The field can't be renamed. If the field was a `BTreeMap<String, V>` before, its items move into
/// the map with the next call.
///
/// An item that a call reads and inserts again keeps the fields that `V` does not know, by [the
/// rules for a state](crate::Entity#unknown-fields), so a call holds on to the items that it reads.
/// To replace an item with all its fields, insert it without reading it, or remove it first.
pub struct LazyMap<V> {
    items: Items,
    value: PhantomData<fn() -> V>,
}

impl<V: Serialize + DeserializeOwned> LazyMap<V> {
    /// Returns a copy of an item's value. To change the item, insert the changed copy.
    pub fn get(&self, key: &str) -> Result<Option<V>> {
        self.note_use();
        let text = self.items.get(key)?;
        text.map(|text| self.decode(key, text)).transpose()
    }

    /// Adds or replaces an item, without reading it.
    ///
    /// # Errors
    /// Fails if the key is invalid, or the value can't be serialized to at most 256 KiB of JSON.
    pub fn insert(&mut self, key: &str, value: V) -> Result<()> {
        self.note_use();
        let key = effect::name("the item's key", key)?;
        let what = format!("the item {key:?}");
        let json = Json::typed(&what, &value)?;
        let losses = loss::of_stored(&json, loss::round_trip::<V>);
        let problem = format_args!("{what} could not be read back");
        loss::refuse(problem, &losses)?;
        let text = effect::payload(&what, &json.plain())?;
        self.items.insert(key, text, loss::round_trip::<V>);
        Ok(())
    }

    /// Removes an item if there is one, without reading it.
    pub fn remove(&mut self, key: &str) {
        self.items.remove(key);
    }

    /// Removes all items, without reading them. Assigning the default value does the same.
    pub fn clear(&mut self) {
        self.items = Items::default();
    }

    /// Returns the number of items. Reads only the items that this call has changed.
    pub fn len(&self) -> Result<u64> {
        self.items.count()
    }

    /// Returns whether the map has no item.
    pub fn is_empty(&self) -> Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Returns all items in order, reading them page by page. Iteration ends after a failed read.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Result<(String, V)>> {
        self.range(..)
    }

    /// Like [`LazyMap::iter`], for a range of keys such as `"2030-01".."2030-02"`.
    pub fn range<'a, R: RangeBounds<&'a str>>(
        &self,
        keys: R,
    ) -> impl DoubleEndedIterator<Item = Result<(String, V)>> + use<'_, V, R> {
        self.note_use();
        let from = keys.start_bound().map(|key| (*key).to_owned());
        let to = keys.end_bound().map(|key| (*key).to_owned());
        Range::new(&self.items, from, to).map(|item| {
            let (key, text) = item?;
            let value = self.decode(&key, text)?;
            Ok((key, value))
        })
    }

    /// Like a state, an item may have been written by newer code.
    fn decode(&self, key: &str, text: String) -> Result<V> {
        let value = serde_json::from_str(&text)
            .map_err(|error| Error::retry(format!("can't read the item {key:?}: {error}")))?;
        self.items.note_read::<V>(key, text);
        Ok(value)
    }

    fn note_use(&self) {
        if let Some(stored) = &self.items.stored {
            renames::note_map::<V>(&stored.field, stored.versions);
        }
    }
}

impl<V> Default for LazyMap<V> {
    fn default() -> Self {
        Self {
            items: Items::default(),
            value: PhantomData,
        }
    }
}

impl<V> Clone for LazyMap<V> {
    fn clone(&self) -> Self {
        Self {
            items: self.items.clone(),
            value: PhantomData,
        }
    }
}

impl<V> fmt::Debug for LazyMap<V> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("LazyMap")
            .field("changes", &self.items.changes)
            .finish_non_exhaustive()
    }
}
