//! Extracts a state's maps during serialization, and connects them during deserialization.
//!
//! Only derived code reaches an entity's fields, and serde passes it no context. The context is
//! therefore kept in thread-locals, which are set only while a state is converted. At any other
//! time, a map is written and read as an object with all of its items.

use super::LazyMap;
use super::items::{Items, Stored};
use super::versions::Versions;
use crate::json::{Json, MAP, NULL, Object};
use crate::reader::Reader;
use crate::{Error, Result, Value};
use serde::de::{self, Deserialize, DeserializeOwned, Deserializer};
use serde::ser::{self, Serialize, SerializeMap, Serializer};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Arc;
use std::thread::LocalKey;

/// An entity's maps, by field.
pub(crate) type Maps = BTreeMap<String, Items>;

thread_local! {
    static WRITTEN: RefCell<Option<Vec<Items>>> = const { RefCell::new(None) };
    static READER: RefCell<Option<(Arc<Reader>, Versions)>> = const { RefCell::new(None) };
}

/// Sets a thread-local until it is dropped, also by a panic.
struct Scope<T: 'static>(&'static LocalKey<RefCell<Option<T>>>);

impl<T> Scope<T> {
    fn enter(key: &'static LocalKey<RefCell<Option<T>>>, value: T) -> Self {
        key.set(Some(value));
        Self(key)
    }
}

impl<T> Drop for Scope<T> {
    fn drop(&mut self) {
        self.0.take();
    }
}

/// Encodes a state without its maps, and with typed fields.
pub(crate) fn split(entity: &impl Serialize) -> Result<(Json, Maps)> {
    let _scope = Scope::enter(&WRITTEN, Vec::new());
    let mut json = Json::typed("the state", entity)?.into_content();
    let mut written = WRITTEN.take().unwrap_or_default();
    let mut maps = Maps::new();
    if let Json::Object(fields) = &mut json {
        fields.retain(|name, field| {
            let Json::Map(index) = field else {
                return true;
            };
            maps.insert(name.clone(), std::mem::take(&mut written[*index]));
            false
        });
    }
    if maps.len() < written.len() {
        return Err(Error::failed(
            "the state has a `LazyMap` inside a field: expected it to be a field of the entity",
        ));
    }
    Ok((json, maps))
}

/// Gives `state` a field for each map, and calls `read` on it. With a reader, the maps continue the
/// stored ones, and an object in their place becomes their changes.
pub(crate) fn join<T>(
    mut state: Object,
    maps: &Maps,
    versions: Versions,
    reader: Option<&Arc<Reader>>,
    read: impl FnOnce(Object) -> Result<T>,
) -> Result<T> {
    if maps.is_empty() {
        return read(state);
    }
    for name in maps.keys() {
        let items = state.shift_remove(name);
        let items = items.filter(|items| *items != NULL);
        let mut field = items.unwrap_or_else(|| Json::Object(Object::new()));
        if let Json::Object(items) = &mut field {
            for (key, item) in items {
                *item = versions.read(name, key, item)?;
            }
        }
        if reader.is_some() {
            field = Json::Array(vec![Json::Scalar(name.as_str().into()), field]);
        }
        state.insert(name.clone(), field);
    }
    let _scope = reader.map(|reader| Scope::enter(&READER, (Arc::clone(reader), versions)));
    read(state)
}

impl<V: Serialize + DeserializeOwned> Serialize for LazyMap<V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let index = WRITTEN.with_borrow_mut(|written| {
            let written = written.as_mut()?;
            written.push(self.items.clone());
            Some(written.len() - 1)
        });
        if let Some(index) = index {
            return serializer.serialize_newtype_struct(MAP, &index);
        }
        let mut object = serializer.serialize_map(None)?;
        // The stored text may have fields that `V` no longer has, or hides.
        for item in self.iter() {
            let (key, value) = item.map_err(|error| {
                if let Some(stored) = &self.items.stored {
                    stored.reader.fail(&error);
                }
                ser::Error::custom(error.reason())
            })?;
            object.serialize_entry(&key, &value)?;
        }
        object.end()
    }
}

impl<'de, V> Deserialize<'de> for LazyMap<V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = Json::deserialize(deserializer)?;
        let (stored, json) = match (json.as_array(), READER.with_borrow(Clone::clone)) {
            ([Json::Scalar(Value::String(field)), items], Some((reader, versions))) => (
                Some(Arc::new(Stored::new(field.clone(), versions, reader))),
                items,
            ),
            _ => (None, &json),
        };
        let object = json.as_object();
        let object = object.ok_or_else(|| de::Error::custom("expected an object"))?;
        let change = |(key, value): (&String, &Json)| (key.clone(), Some(value.to_string()));
        let changes = object.iter().map(change).collect();
        Ok(Self {
            items: Items {
                stored,
                changes,
                ..Items::default()
            },
            value: PhantomData,
        })
    }
}
