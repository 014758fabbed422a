//! Finds the fields whose default is generated, such as a random token or the current time.

use crate::json::Object;
use crate::{Entity, Result, state};
use std::any::TypeId;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

/// For each entity type, the defaults that have always been the same in this process. Two
/// defaults in a row would not do, since a clock may not have moved between them.
static CONSTANT: Mutex<BTreeMap<TypeId, Object>> = Mutex::new(BTreeMap::new());

/// Makes another default state, and returns the fields that have ever had different defaults.
pub(crate) fn generated<E: Entity>() -> Result<Vec<String>> {
    let default = state::to_object(&E::default())?;
    let mut types = CONSTANT.lock().unwrap_or_else(PoisonError::into_inner);
    let constant = types
        .entry(TypeId::of::<E>())
        .or_insert_with(|| default.clone());
    constant.retain(|name, value| default.get(name) == Some(value));
    let names = default.into_keys();
    Ok(names.filter(|name| !constant.contains_key(name)).collect())
}
