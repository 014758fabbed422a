//! Reads and writes states so that old and new code can alternate on the same state.

use crate::carry::{self, Rewrite};
use crate::json::loss::{self, Kind};
use crate::json::{self, Json, Object};
use crate::lazy_map::field::{self, Maps};
use crate::lazy_map::versions::Versions;
use crate::reader::Reader;
use crate::{Entity, Error, Result, Value, aliases, defaults, names, upgrade};
use std::mem;
use std::sync::Arc;

const VERSION: &str = "$version";

/// A state as it was before a handler ran.
pub(crate) struct Original {
    /// What the server has stored, after upgrades.
    pub(crate) stored: Object,
    /// The part of `stored` that this code knows, with defaults. It is [typed](Json::typed), which
    /// shows the changes that JSON would lose.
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
        typed,
        maps,
        is_new: text.is_empty(),
        upgraded,
    };
    Ok((entity, original))
}

impl Original {
    /// Returns the part of `stored` that this code knows, with defaults.
    pub(crate) fn known(&self) -> Object {
        plain(self.typed.clone())
    }

    /// Returns whether `stored` equals [`known`](Self::known).
    pub(crate) fn is_all_known(&self) -> bool {
        json::are_written_as(&self.typed, &self.stored)
    }

    /// Like [`snapshot`], before the handler ran.
    pub(crate) fn snapshot(&self) -> Object {
        with_put_items(self.known(), &self.maps)
    }

    /// Returns a field that the handler has changed, if there is one.
    pub(crate) fn changed_field<E: Entity>(&self, entity: &E) -> Result<Option<String>> {
        let (new, maps) = split_typed(entity)?;
        if new == self.typed && maps == self.maps {
            return Ok(None);
        }
        let new = plain(new);
        let known = self.known();
        let is_changed = |name: &&String| {
            new.get(*name) != known.get(*name) || maps.get(*name) != self.maps.get(*name)
        };
        let mut names = new.keys().chain(known.keys()).chain(maps.keys());
        Ok(names.find(is_changed).cloned())
    }

    pub(crate) fn save<E: Entity>(self, entity: &E) -> Result<Changes> {
        let (typed, mut maps) = split_typed(entity)?;
        if !maps.keys().eq(self.maps.keys()) {
            return Err(Error::failed(
                "a `LazyMap` has come or gone: expected it in every state, and not in an `Option`",
            ));
        }
        // Only a key with a state is listed, and has its maps read.
        let has_first_items = self.is_new && maps != self.maps;
        let is_same = json::are_identical(&typed, &self.typed)
            && !self.upgraded
            && !has_first_items
            && self.is_repeatable::<E>()?;
        let mut changes = Changes::default();
        if is_same && self.is_new {
            return Ok(changes);
        }
        let typed = Json::Object(typed);
        let mut unstable = Object::new();
        if !is_same {
            unstable = self.check::<E>(&typed)?;
        }
        let is_all_known = self.is_all_known();
        let rewrite = (!is_same).then(|| Rewrite {
            stored: (!is_all_known).then_some(Json::Object(self.stored)),
            known: Json::Object(self.typed),
            new: &typed,
            declared: || names::of::<E>().fields,
            round_trip: round_trip::<E>,
        });
        let merged = carry::unknown_data(rewrite.as_ref(), &self.maps, &mut maps)?;
        for (name, items) in &maps {
            changes
                .maps
                .extend(items.effects(name, Versions::of::<E>(), self.is_new)?);
        }
        if !is_same && let Json::Object(mut new) = merged.unwrap_or_else(|| typed.plain()) {
            new.extend(unstable);
            changes.state = Some(with_version::<E>(new));
        }
        Ok(changes)
    }

    /// Fails the call that makes a state unreadable, which would otherwise block all later calls,
    /// or that leaves a state which they would read as another one.
    ///
    /// Returns the fields that must stay as they are stored: the call has not changed them, but
    /// writing them again would.
    fn check<E: Entity>(&self, typed: &Json) -> Result<Object> {
        let new = typed.as_object().expect("a state is an object");
        const UNREADABLE: &str = "the new state could not be read back";
        // Reading takes this field away, so only a constant that repeats the version survives.
        if let Some(value) = new.get(VERSION)
            && (value.to_value() != E::VERSION || self.typed.get(VERSION) != Some(value))
        {
            return Err(Error::failed(format!(
                "{UNREADABLE}: {VERSION}: expected another name, since this one holds its version"
            )));
        }
        let mut losses = loss::of_stored(typed, |json| {
            round_trip::<E>(json).map_err(|error| with_flattened_field::<E>(error, json))
        });
        let mut fields = losses.iter().filter_map(|loss| loss.field());
        if let Some(name) = fields.find(|name| !new.contains_key(*name)) {
            return Err(Error::failed(format!(
                "the new state leaves out `{name}`, which would be read back as its default"
            )));
        }
        let mut kept = Object::new();
        losses.retain(|loss| {
            if loss.kind == Kind::Changed
                && let Some(name) = loss.field()
                && new.get(name) == self.typed.get(name)
                && let Some(stored) = self.stored.get(name)
            {
                kept.entry(name.clone()).or_insert_with(|| stored.clone());
                return false;
            }
            true
        });
        loss::refuse(UNREADABLE, &losses)?;
        Ok(kept)
    }

    /// Returns whether reading the state again gives the same value. It does not if a missing
    /// field has a generated default, which the handler may have told to its caller.
    fn is_repeatable<E: Entity>(&self) -> Result<bool> {
        if self.is_all_known() {
            return Ok(true);
        }
        let again = if self.is_new {
            E::default()
        } else {
            read(&self.stored, None)?
        };
        let generated = defaults::generated::<E>()?;
        Ok(to_object(&again)? == self.known()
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
    // Only a state that needs further fields is copied, or one whose error must be explained.
    if maps.is_empty()
        && defaults.keys().all(|name| stored.contains_key(name))
        && let Ok(entity) = serde_json::from_str(&json::text(stored))
    {
        return Ok(entity);
    }
    field::join(
        stored.clone(),
        &maps,
        Versions::of::<E>(),
        reader,
        |stored| read_with(stored, defaults),
    )
}

fn read_with<E: Entity>(mut state: Object, mut defaults: Object) -> Result<E> {
    defaults.retain(|name, _| !state.contains_key(name));
    let stored = state.len();
    state.extend(defaults);
    let mut state = Json::Object(state);
    loop {
        let error = match state.read(|_| {}) {
            Ok(entity) => return Ok(entity),
            Err(error) => error,
        };
        // A field that is stored under its alias needs no default.
        if let Json::Object(fields) = &mut state
            && let Some(name) = aliases::duplicate_field::<E>(fields)
            && fields.get_index_of(name) >= Some(stored)
        {
            fields.shift_remove(name);
        } else {
            return Err(Error::failed(error));
        }
    }
}

fn round_trip<E: Entity>(state: &Json) -> Result<Json> {
    let state = state.as_object().expect("a state is an object");
    let (typed, _) = split_typed(&read::<E>(state, None)?)?;
    Ok(Json::Object(typed))
}

/// serde knows no path below `serde(flatten)`, so this looks for a field that is unreadable alone.
fn with_flattened_field<E: Entity>(error: Error, state: &Json) -> Error {
    let culprit = state
        .as_object()
        .into_iter()
        .flatten()
        .find(|&(name, json)| {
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
