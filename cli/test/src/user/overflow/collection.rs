//! The lists, sets and dicts in a state, each addressed by a JSON pointer.

use serde_json::{Map, Value};

/// Reads a state. That of a new entity is `null`.
pub(super) fn parse(state: &str) -> Value {
    serde_json::from_str(state).unwrap_or_default()
}

pub(super) fn len(collection: &Value) -> usize {
    let members = collection.as_object().map(Map::len);
    members.or(collection.as_array().map(Vec::len)).unwrap_or(0)
}

/// Returns the size of the collection at `pointer`.
pub(super) fn len_at(state: &str, pointer: &str) -> usize {
    parse(state).pointer(pointer).map_or(0, len)
}

/// Returns the field of the state in which a pointer ends up.
pub(super) fn field(pointer: &str) -> &str {
    pointer.split('/').nth(1).unwrap_or_default()
}

/// Returns the collection with only the items that `keep` accepts. It gets their names, which are
/// empty in a list, and their values.
pub(super) fn filter(collection: &Value, keep: impl Fn(&str, &Value) -> bool) -> Value {
    let mut kept = collection.clone();
    if let Some(members) = kept.as_object_mut() {
        members.retain(|name, value| keep(name, value));
    } else if let Some(items) = kept.as_array_mut() {
        items.retain(|value| keep("", value));
    }
    kept
}

/// Returns the items that mention `key`.
fn mentions(collection: &Value, key: &str) -> Value {
    filter(collection, |name, value| {
        name.contains(key) || value.to_string().contains(key)
    })
}

/// Returns the collections that have grown by an item which mentions `key`.
pub(super) fn gains(before: &Value, after: &Value, key: &str) -> Vec<String> {
    let mut pointers = Vec::new();
    for (name, new) in after.as_object().into_iter().flatten() {
        let old = &before[name];
        if old == new {
            continue;
        }
        let pointer = format!("/{}", name.replace('~', "~0").replace('/', "~1"));
        if len(new) > len(old) && len(&mentions(new, key)) > len(&mentions(old, key)) {
            pointers.push(pointer.clone());
        }
        let inner = gains(old, new, key).into_iter();
        pointers.extend(inner.map(|inner| format!("{pointer}{inner}")));
    }
    pointers
}
