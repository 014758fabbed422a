//! Reads and writes states so that old and new code can alternate on the same state.
//!
//! A stored field is *unknown* if it is absent when the freshly read struct is serialized again.
//! Such fields are copied into the new state.

use crate::guard::Guard;
use crate::json::loss::{self, Kind};
use crate::json::{self, Json, Object};
use crate::lazy_map::field::{self, Maps};
use crate::lazy_map::versions::Versions;
use crate::reader::Reader;
use crate::{Entity, Error, Result, Value, aliases, defaults, names, upgrade};
use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::Arc;

const VERSION: &str = "$version";

/// A state as it was before a handler ran.
pub(crate) struct Original {
    /// What the server has stored, after upgrades.
    pub(crate) stored: Object,
    /// The part of `stored` that this code knows, with defaults.
    pub(crate) known: Object,
    /// The same as [`Json::typed`] has it, which shows the changes that JSON would lose.
    typed: Object,
    maps: Maps,
    is_new: bool,
    /// Whether it had an older version, or an object in the place of a map.
    upgraded: bool,
}

/// What a call has changed.
#[derive(Default)]
pub(crate) struct Changes {
    /// The effects on its maps.
    pub(crate) maps: Vec<String>,
    /// The state to store, or `None` if the next call would see it anyway.
    pub(crate) state: Option<Json>,
}

/// Reads a stored state, which is empty for a new key. Without a reader, it has each of its maps as
/// an object.
pub(crate) fn load<E: Entity>(text: &str, reader: Option<&Arc<Reader>>) -> Result<(E, Original)> {
    let (entity, mut stored, mut upgraded) = if text.is_empty() {
        (E::default(), Object::new(), false)
    } else {
        let Json::Object(mut stored) = serde_json::from_str(text)? else {
            return Err(Error::failed("expected a JSON object"));
        };
        let upgraded = upgrade::<E>(&mut stored)?;
        (read(&stored, reader)?, stored, upgraded)
    };
    let (typed, maps) = split_typed(&entity)?;
    for name in maps.keys() {
        upgraded |= stored.shift_remove(name).is_some();
    }
    let original = Original {
        stored,
        known: plain(typed.clone()),
        typed,
        maps,
        is_new: text.is_empty(),
        upgraded,
    };
    Ok((entity, original))
}

impl Original {
    /// Like [`snapshot`], before the handler ran.
    pub(crate) fn snapshot(&self) -> Object {
        with_put_items(self.known.clone(), &self.maps)
    }

    /// Returns a field that the handler has changed, if there is one.
    pub(crate) fn changed_field<E: Entity>(&self, entity: &E) -> Result<Option<String>> {
        let (new, maps) = split(entity)?;
        let is_changed = |name: &&String| {
            new.get(*name) != self.known.get(*name) || maps.get(*name) != self.maps.get(*name)
        };
        let mut names = new.keys().chain(self.known.keys()).chain(maps.keys());
        Ok(names.find(is_changed).cloned())
    }

    pub(crate) fn save<E: Entity>(self, entity: &E, guard: Guard<'_>) -> Result<Changes> {
        let (typed, maps) = split_typed(entity)?;
        let mut new = plain(typed.clone());
        if !maps.keys().eq(self.maps.keys()) {
            return Err(Error::failed(
                "a `LazyMap` has come or gone: expected it in every state, and not in an `Option`",
            ));
        }
        // Only a key with a state is listed, and has its maps read.
        let has_first_items = self.is_new && maps != self.maps;
        let is_same = json::are_identical(&new, &self.known)
            && typed == self.typed
            && !self.upgraded
            && !has_first_items
            && self.is_repeatable::<E>()?;
        let mut changes = Changes::default();
        if is_same && self.is_new {
            return Ok(changes);
        }
        for (name, items) in &maps {
            changes
                .maps
                .extend(items.effects(name, Versions::of::<E>(), self.is_new)?);
        }
        if !is_same {
            self.check::<E>(typed, &mut new, guard)?;
            changes.state = Some(self.merge::<E>(new));
        }
        Ok(changes)
    }

    /// Fails the call that makes a state unreadable, which would otherwise block all later calls,
    /// or that leaves a state which they would read as another one.
    fn check<E: Entity>(&self, typed: Object, new: &mut Object, guard: Guard<'_>) -> Result<()> {
        const UNREADABLE: &str = "the new state could not be read back";
        // Reading takes this field away, so only a constant that repeats the version survives.
        if let Some(value) = new.get(VERSION)
            && (value.to_value() != E::VERSION || self.known.get(VERSION) != Some(value))
        {
            return Err(Error::failed(format!(
                "{UNREADABLE}: {VERSION}: expected another name, since this one holds its version"
            )));
        }
        let mut losses = loss::of_stored(&Json::Object(typed), |json| {
            let state = json.as_object().expect("a state is an object");
            round_trip::<E>(state).map_err(|error| with_flattened_field::<E>(error, state))
        });
        let mut fields = losses.iter().filter_map(|loss| loss.field());
        if let Some(name) = fields.find(|name| !new.contains_key(*name)) {
            return Err(Error::failed(format!(
                "the new state leaves out `{name}`, which would be read back as its default"
            )));
        }
        // A field that this call has not changed stops drifting if it stays as it is stored.
        let mut kept = Object::new();
        losses.retain(|loss| {
            if loss.kind == Kind::Drifts
                && let Some(name) = loss.field()
                && new.get(name) == self.known.get(name)
                && let Some(stored) = self.stored.get(name)
            {
                kept.entry(name.clone()).or_insert_with(|| stored.clone());
                return false;
            }
            true
        });
        new.extend(kept);
        guard.check_losses(E::NAME, UNREADABLE, &losses)
    }

    /// Adds the unknown fields to a new state.
    fn merge<E: Entity>(mut self, mut new: Object) -> Json {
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
            if merged != new && are_read_alike::<E>(&new, &merged) {
                new = merged;
            }
        }
        with_version::<E>(new)
    }

    /// Returns whether reading the state again gives the same value. It does not if a missing
    /// field has a generated default, which the handler may have told to its caller.
    fn is_repeatable<E: Entity>(&self) -> Result<bool> {
        if self.known == self.stored {
            return Ok(true);
        }
        let again = if self.is_new {
            E::default()
        } else {
            read(&self.stored, None)?
        };
        let generated = defaults::generated::<E>()?;
        Ok(to_object(&again)? == self.known
            && generated.iter().all(|name| self.stored.contains_key(name)))
    }
}

pub(crate) fn with_version<E: Entity>(mut state: Object) -> Json {
    if E::VERSION > 1 {
        state.shift_insert(0, VERSION.to_owned(), Json::Scalar(E::VERSION.into()));
    }
    Json::Object(state)
}

/// Returns the fields that are stored together, which are all but the maps.
pub(crate) fn to_object<E: Entity>(entity: &E) -> Result<Object> {
    Ok(split(entity)?.0)
}

/// Returns all fields, with the items that the call has put in the place of each map.
pub(crate) fn snapshot<E: Entity>(entity: &E) -> Result<Object> {
    let (object, maps) = split(entity)?;
    Ok(with_put_items(object, &maps))
}

fn with_put_items(mut object: Object, maps: &Maps) -> Object {
    object.extend(maps.iter().map(|(name, items)| (name.clone(), items.put())));
    object
}

pub(crate) fn split<E: Entity>(entity: &E) -> Result<(Object, Maps)> {
    let (typed, maps) = split_typed(entity)?;
    Ok((plain(typed), maps))
}

fn plain(mut typed: Object) -> Object {
    for field in typed.values_mut() {
        *field = mem::replace(field, json::NULL.clone()).plain();
    }
    typed
}

fn split_typed<E: Entity>(entity: &E) -> Result<(Object, Maps)> {
    let (Json::Object(object), maps) = field::split(entity)? else {
        let name = E::NAME;
        return Err(Error::failed(format!(
            "{name} must be a struct with named fields; without any, write `struct {name} {{}}`"
        )));
    };
    Ok((object, maps))
}

/// Brings a state to the current version, and returns whether it was older.
fn upgrade<E: Entity>(state: &mut Object) -> Result<bool> {
    let stored = state.shift_remove(VERSION);
    let stored = stored.unwrap_or(Json::Scalar(1.into()));
    let step = |state: &mut Value, version| {
        E::upgrade(state.as_object_mut().expect("it stays an object"), version)
    };
    let mut json = Json::Object(mem::take(state));
    let was_older = upgrade::run(&mut json, &stored, E::VERSION, step)?;
    if let Json::Object(upgraded) = json {
        *state = upgraded;
    }
    Ok(was_older)
}

pub(crate) fn read<E: Entity>(stored: &Object, reader: Option<&Arc<Reader>>) -> Result<E> {
    let (defaults, maps) = split(&E::default())?;
    field::join(stored, &maps, Versions::of::<E>(), reader, |stored| {
        read_with(stored, defaults)
    })
}

fn read_with<E: Entity>(stored: &Object, mut defaults: Object) -> Result<E> {
    defaults.retain(|name, _| !stored.contains_key(name));
    loop {
        let state = Json::Object(stored.clone().into_iter().chain(defaults.clone()).collect());
        let error = match state.read(|_| {}) {
            Ok(entity) => return Ok(entity),
            Err(error) => error,
        };
        // A field that is stored under its alias needs no default.
        let duplicate = state.as_object().and_then(aliases::duplicate_field::<E>);
        if duplicate
            .and_then(|name| defaults.shift_remove(name))
            .is_none()
        {
            return Err(Error::failed(error));
        }
    }
}

fn round_trip<E: Entity>(state: &Object) -> Result<Json> {
    let (typed, _) = split_typed(&read::<E>(state, None)?)?;
    Ok(Json::Object(typed))
}

/// serde knows no path below `serde(flatten)`, so this looks for a field that is unreadable alone.
fn with_flattened_field<E: Entity>(error: Error, state: &Object) -> Error {
    let culprit = state.iter().find(|&(name, json)| {
        let alone = [(name.clone(), json.clone())].into();
        read::<E>(&alone, None).is_err_and(|other| other == error)
    });
    match culprit {
        Some((name, _)) if error.reason().split(['.', ':', '[']).next() != Some(name) => {
            Error::failed(format!("{name}: {}", error.reason()))
        }
        _ => error,
    }
}

/// Returns whether what `merged` adds to a state is really unknown. A nested alias is not, nor is
/// a key that reading normalizes: either would bring back what the handler has removed.
fn are_read_alike<E: Entity>(new: &Object, merged: &Object) -> bool {
    let (Ok(without), Ok(with)) = (round_trip::<E>(new), round_trip::<E>(merged)) else {
        return false;
    };
    // A state that differs from one reading to the next proves nothing.
    let varies = |_| round_trip::<E>(new).is_ok_and(|again| !loss::is_none(&without, &again));
    loss::is_none(&without, &with) || (0..loss::REPEATS).any(varies)
}

fn keep_field(name: String, stored: Json, known: &Object, new: &mut Object) {
    match (known.get(&name), new.get_mut(&name)) {
        (Some(known), Some(new)) => keep_unknown(stored, known, new),
        (None, None) => drop(new.insert(name, stored)),
        // The handler has added or removed the field.
        (None, Some(_)) | (Some(_), None) => {}
    }
}

fn keep_unknown(stored: Json, known: &Json, new: &mut Json) {
    match (stored, known, new) {
        (Json::Object(stored), Json::Object(known), Json::Object(new)) => {
            for (name, stored) in stored {
                keep_field(name, stored, known, new);
            }
        }
        // Elements move, so they are recognized by their content.
        (Json::Array(stored), Json::Array(known), Json::Array(new)) => {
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
fn agree(left: &Json, right: &Json) -> bool {
    match (left, right) {
        (Json::Object(left), Json::Object(right)) => left
            .iter()
            .all(|(name, left)| right.get(name).is_none_or(|right| agree(left, right))),
        (Json::Array(left), Json::Array(right)) => {
            left.len() == right.len()
                && left
                    .iter()
                    .zip(right)
                    .all(|(left, right)| agree(left, right))
        }
        (Json::Scalar(stored), Json::Scalar(known)) => json::is_spelling_of(stored, known),
        _ => left == right,
    }
}
