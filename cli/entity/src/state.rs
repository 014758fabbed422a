//! Reads and writes states so that old and new code can take turns on them.
//!
//! A stored field is *unknown* if it is absent when the freshly read struct is serialized again.
//! Such fields are copied into the new state.

use crate::entity::to_json;
use crate::{Entity, Error, Map, Result, Value, names};
use std::collections::{BTreeMap, VecDeque};

const VERSION: &str = "$version";

type Object = Map<String, Value>;

/// A state as it was before a handler ran.
pub(crate) struct Original {
    /// What the server has stored, after upgrades.
    stored: Object,
    /// The part of `stored` that this code knows, with defaults.
    known: Object,
    upgraded: bool,
}

/// Reads a stored state, which is empty for a new key.
pub(crate) fn load<E: Entity>(text: &str) -> Result<(E, Original)> {
    let (entity, stored, upgraded) = if text.is_empty() {
        (E::default(), Object::new(), false)
    } else {
        let mut stored = serde_json::from_str(text)?;
        let upgraded = upgrade::<E>(&mut stored)?;
        (read(&stored)?, stored, upgraded)
    };
    let known = to_object(&entity)?;
    Ok((
        entity,
        Original {
            stored,
            known,
            upgraded,
        },
    ))
}

impl Original {
    /// Returns the state to store, or `None` if it is unchanged.
    pub(crate) fn save<E: Entity>(mut self, entity: &E) -> Result<Option<Value>> {
        let mut new = to_object(entity)?;
        if new == self.known && !self.upgraded {
            return Ok(None);
        }
        check_readable::<E>(&new)?;
        // A field's alias looks unknown, but can't be stored beside the field's current name.
        let fields = names::of::<E>().fields;
        self.stored
            .retain(|name, _| self.known.contains_key(name) || !fields.contains(&name.as_str()));
        for (name, stored) in self.stored {
            if self.known.get(&name) == Some(&stored) {
                continue;
            }
            let mut merged = new.clone();
            keep_field(name, stored, &self.known, &mut merged);
            // The aliases of nested structs can only be found by trying.
            if read::<E>(&merged).is_ok() {
                new = merged;
            }
        }
        Ok(Some(with_version::<E>(new)))
    }
}

pub(crate) fn with_version<E: Entity>(mut state: Object) -> Value {
    if E::VERSION > 1 {
        state.insert(VERSION.to_owned(), E::VERSION.into());
    }
    state.into()
}

pub(crate) fn to_object<E: Entity>(entity: &E) -> Result<Object> {
    let Value::Object(object) = to_json("the state", entity)? else {
        let name = E::NAME;
        return Err(Error::failed(format!(
            "{name} must be a struct with named fields; without any, write `struct {name} {{}}`"
        )));
    };
    Ok(object)
}

/// Brings a state to the current version, and returns whether it was older.
fn upgrade<E: Entity>(state: &mut Object) -> Result<bool> {
    let stored = state.remove(VERSION).unwrap_or(1.into());
    let version = stored
        .as_u64()
        .and_then(|version| u32::try_from(version).ok())
        .filter(|version| (1..=E::VERSION).contains(version))
        .ok_or_else(|| {
            Error::failed(format!(
                "it has version {stored}, and this code has version {}",
                E::VERSION
            ))
        })?;
    (version..E::VERSION).try_for_each(|version| E::upgrade(state, version))?;
    Ok(version < E::VERSION)
}

fn read<E: Entity>(stored: &Object) -> Result<E> {
    let mut state = to_object(&E::default())?;
    state.extend(stored.clone());
    loop {
        let error = match serde_path_to_error::deserialize(&state) {
            Ok(entity) => return Ok(entity),
            Err(error) => error.to_string(),
        };
        // A field that is stored under its alias needs no default. Only the text of serde's error
        // tells which field an alias belongs to.
        let duplicate = error
            .strip_prefix("duplicate field `")
            .and_then(|rest| rest.strip_suffix('`'))
            .filter(|name| !stored.contains_key(*name));
        if duplicate.and_then(|name| state.remove(name)).is_none() {
            return Err(Error::failed(error));
        }
    }
}

/// Fails the call that makes a state unreadable, which would otherwise block all later calls.
fn check_readable<E: Entity>(state: &Object) -> Result<()> {
    let entity: E = read(state).map_err(|error| {
        Error::failed(format!(
            "the new state could not be read back: {}",
            error.reason()
        ))
    })?;
    match to_object(&entity)?
        .keys()
        .find(|name| !state.contains_key(*name))
    {
        None => Ok(()),
        Some(name) => Err(Error::failed(format!(
            "the new state leaves out `{name}`, which would be read back as its default"
        ))),
    }
}

fn keep_field(name: String, stored: Value, known: &Object, new: &mut Object) {
    match (known.get(&name), new.get_mut(&name)) {
        (Some(known), Some(new)) => keep_unknown(stored, known, new),
        (None, None) => drop(new.insert(name, stored)),
        // The handler has added or removed the field.
        (None, Some(_)) | (Some(_), None) => {}
    }
}

fn keep_unknown(stored: Value, known: &Value, new: &mut Value) {
    match (stored, known, new) {
        (Value::Object(stored), Value::Object(known), Value::Object(new)) => {
            for (name, stored) in stored {
                keep_field(name, stored, known, new);
            }
        }
        // Elements move, so they are recognized by their content.
        (Value::Array(stored), Value::Array(known), Value::Array(new)) => {
            let mut by_content = BTreeMap::<_, VecDeque<_>>::new();
            for (stored, known) in stored.into_iter().zip(known) {
                // Reading a set may have changed its order.
                if agree(&stored, known) {
                    by_content
                        .entry(known.to_string())
                        .or_default()
                        .push_back((stored, known));
                }
            }
            for element in new {
                let equal = by_content.get_mut(&element.to_string());
                if let Some((stored, known)) = equal.and_then(VecDeque::pop_front) {
                    keep_unknown(stored, known, element);
                }
            }
        }
        _ => {}
    }
}

/// Returns whether two values are equal in all fields that both have.
fn agree(left: &Value, right: &Value) -> bool {
    match (left, right) {
        (Value::Object(left), Value::Object(right)) => left
            .iter()
            .all(|(name, left)| right.get(name).is_none_or(|right| agree(left, right))),
        (Value::Array(left), Value::Array(right)) => {
            left.len() == right.len()
                && left
                    .iter()
                    .zip(right)
                    .all(|(left, right)| agree(left, right))
        }
        _ => left == right,
    }
}
