//! Detects a field that may have been renamed: a stored object has a field that the code ignores,
//! and lacks one that the code writes.
//!
//! Only a map's methods know the type of its values, so a map is checked only once a handler has
//! used it in the current run.

use crate::json::{self, Json};
use crate::lazy_map::versions::Versions;
use crate::state::Original;
use crate::{Result, Value};
use chatroom_entity_protocol::testing::has_data;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;

type Object = serde_json::Map<String, Value>;

/// Reads an item as its type, and writes it again.
type RoundTrip = fn(&Json) -> Result<Json>;

/// How the items of each map are read, by field.
type Maps = BTreeMap<String, (Versions, RoundTrip)>;

thread_local! {
    /// The maps that the running handler has used. `None` outside a simulation.
    static USED: RefCell<Option<Maps>> = const { RefCell::new(None) };
}

/// Notes that a handler uses the map in `field`.
pub(crate) fn note_map<V: Serialize + DeserializeOwned>(field: &str, versions: Versions) {
    USED.with_borrow_mut(|used| {
        if let Some(used) = used {
            used.insert(field.to_owned(), (versions, json::loss::round_trip::<V>));
        }
    });
}

/// Finds the warnings of one run.
#[derive(Default)]
pub(super) struct Renames {
    /// By entity type.
    maps: BTreeMap<String, Maps>,
}

impl Renames {
    /// Runs a handler of an entity type, and learns the maps that it uses.
    pub(super) fn watch<T>(&mut self, entity_type: &str, handler: impl FnOnce() -> T) -> T {
        USED.set(Some(BTreeMap::new()));
        let result = handler();
        if let Some(used) = USED.take().filter(|used| !used.is_empty()) {
            let maps = self.maps.entry(entity_type.to_owned()).or_default();
            maps.extend(used);
        }
        result
    }

    pub(super) fn knows(&self, entity_type: &str) -> bool {
        self.maps.contains_key(entity_type)
    }

    /// Returns the warnings for a state that has each of its maps as an object.
    pub(super) fn warnings(&self, entity_type: &str, state: &Json) -> BTreeSet<String> {
        let mut warnings = BTreeSet::new();
        for (map, (versions, round_trip)) in self.maps.get(entity_type).into_iter().flatten() {
            for (key, item) in state.field(map).as_object().into_iter().flatten() {
                let item = versions.read(map, key, item);
                let Ok((known, item)) = item.and_then(|item| Ok((round_trip(&item)?, item))) else {
                    warnings.insert(format!(
                        "the code can't read a stored item of {entity_type}.{map}: a call that needs it would wait [unreadable-item:{entity_type}.{map}]"
                    ));
                    continue;
                };
                compare(
                    &item.to_value(),
                    &known.to_value(),
                    &mut |field, missing| {
                        warnings.insert(format!(
                        "an item of {entity_type}.{map} has data in {field}, which the code does not know, and lacks {missing}: if the field was renamed, raise the map's version in `ITEM_VERSIONS` and write an `upgrade_item` [renamed-field:{entity_type}.{map}.{field}]"
                    ));
                    },
                );
            }
        }
        warnings
    }
}

/// Returns the warnings for the fields of a state other than its maps, at any depth.
pub(super) fn in_state(entity_type: &str, state: &Original) -> BTreeSet<String> {
    let mut warnings = BTreeSet::new();
    if !state.is_all_known() {
        let stored = Json::Object(state.stored.clone()).to_value();
        let known = Json::Object(state.known()).to_value();
        compare(&stored, &known, &mut |field, missing| {
            warnings.insert(format!(
                "a stored {entity_type} has data in {field}, which the code does not know, and lacks {missing}: if the field was renamed, move its data in `upgrade` [renamed-field:{entity_type}.{field}]"
            ));
        });
    }
    warnings
}

/// Reports each field whose data is lost, with the fields that may have taken its place.
fn compare(stored: &Value, known: &Value, report: &mut dyn FnMut(&str, &str)) {
    let mut objects = Vec::new();
    pair_objects(stored, known, &mut objects);
    let added: Vec<_> = objects
        .iter()
        .flat_map(|(stored, known)| only_in(known, stored))
        .collect();
    for (stored, known) in objects {
        let missing: Vec<_> = only_in(known, stored).collect();
        for (name, value) in only_in(stored, known) {
            let is_filled = has_data(&value.to_string());
            // A default of 100 would replace a stored 0.
            let replaces = |default: &Value| {
                is_filled
                    || discriminant(default) == discriminant(value)
                        && has_data(&default.to_string())
            };
            // An alias has moved it.
            let keeps = |other: &Value| json::is_spelling_of(value, other);
            if missing.iter().any(|(_, other)| keeps(other)) {
                continue;
            }
            let heirs = missing.iter().filter(|(_, default)| replaces(default));
            let heirs: Vec<_> = heirs.map(|(name, _)| *name).collect();
            if !heirs.is_empty() {
                report(name, &heirs.join(" and "));
            } else if is_filled && added.iter().any(|(own, new)| *own == name && !keeps(new)) {
                report(name, &format!("{name} in another place"));
            }
        }
    }
}

fn only_in<'a>(one: &'a Object, other: &'a Object) -> impl Iterator<Item = (&'a str, &'a Value)> {
    let fields = one.iter().filter(|(name, _)| !other.contains_key(*name));
    fields.map(|(name, value)| (name.as_str(), value))
}

/// Collects each stored object, with what the code writes in its place.
fn pair_objects<'a>(
    stored: &'a Value,
    known: &'a Value,
    pairs: &mut Vec<(&'a Object, &'a Object)>,
) {
    match (stored, known) {
        (Value::Object(stored), Value::Object(known)) => {
            pairs.push((stored, known));
            for (name, value) in stored {
                if let Some(known) = known.get(name) {
                    pair_objects(value, known, pairs);
                }
            }
        }
        (Value::Array(stored), Value::Array(known)) => {
            // A set may come back in another order.
            let kept: BTreeSet<_> = known.iter().map(Value::to_string).collect();
            for (stored, known) in stored.iter().zip(known) {
                if !kept.contains(&stored.to_string()) {
                    pair_objects(stored, known, pairs);
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_field_is_lost_whatever_its_value_or_its_new_place() {
        for (stored, known, is_lost) in [
            (json!({"a": 5}), json!({"b": 0}), true),
            (json!({"a": 0}), json!({"b": 100}), true),
            (json!({"a": false}), json!({"b": true}), true),
            (json!({"a": []}), json!({"b": [1]}), true),
            (json!({"a": 5, "p": {}}), json!({"p": {"a": 0}}), true),
            (json!({"p": {"a": 5}}), json!({"a": 0, "p": {}}), true),
            (json!({"a": 5}), json!({}), false),
            (json!({"a": 5}), json!({"b": 5}), false),
            (json!({"a": 0}), json!({"b": "EUR"}), false),
            (json!({"a": 5, "p": {}}), json!({"p": {"a": 5}}), false),
            (json!({"a": 5, "p": {}}), json!({"p": {"b": 0}}), false),
        ] {
            let mut is_reported = false;
            compare(&stored, &known, &mut |_, _| is_reported = true);
            assert_eq!(is_reported, is_lost, "{stored} {known}");
        }
    }
}
