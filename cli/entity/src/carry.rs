//! Carries the data that this code does not know from a call's old state and items to its new ones.

use crate::json::Json;
use crate::json::loss::RoundTrip;
use crate::json::unknown::transfer::Transfer;
use crate::json::unknown::{Step, Unknown};
use crate::lazy_map::field::Maps;
use crate::lazy_map::items::Seen;
use crate::{Result, effect};
use std::collections::BTreeMap;

/// The first step of each path.
const STATE: Step<'_> = Step::Field("state");
const MAPS: Step<'_> = Step::Field("maps");

/// A state that a call has changed, without its maps.
pub(crate) struct Rewrite<'a> {
    /// `None` if this code knows all of it.
    pub(crate) stored: Option<Json>,
    /// What the handler was given, typed.
    pub(crate) known: Json,
    /// What the handler has left, typed.
    pub(crate) new: &'a Json,
    /// Returns the names of the type's fields.
    pub(crate) declared: fn() -> &'static [&'static str],
    pub(crate) round_trip: RoundTrip,
}

/// An item that the handler has read, and then changed or removed.
struct OldItem<'a> {
    map: &'a str,
    key: String,
    stored: Json,
    known: Json,
    round_trip: RoundTrip,
}

impl<'a> OldItem<'a> {
    fn new(map: &'a str, item: Seen) -> Result<Self> {
        let stored = serde_json::from_str(&item.text)?;
        Ok(Self {
            map,
            key: item.key,
            known: (item.round_trip)(&stored)?,
            stored,
            round_trip: item.round_trip,
        })
    }
}

/// Adds unknown data to the items in `maps`, and returns the new state if that has got any.
pub(crate) fn unknown_data(
    state: Option<&Rewrite<'_>>,
    old_maps: &Maps,
    maps: &mut Maps,
) -> Result<Option<Json>> {
    let in_state = state.and_then(|state| {
        let stored = state.stored.as_ref()?;
        let unknown = Unknown::find(stored, &state.known, &state.round_trip);
        Some(unknown.without((state.declared)()))
    });
    let in_state = in_state.unwrap_or_default();
    let outdated = old_maps.iter().flat_map(|(map, old)| {
        let items = old.take_outdated(&maps[map]).into_iter();
        items.map(move |item| (map.as_str(), item))
    });
    let outdated: Vec<_> = outdated.collect();
    if in_state.is_empty()
        && outdated
            .iter()
            .all(|(_, item)| (item.is_all_known)(&item.text))
    {
        return Ok(None);
    }
    let old_items = outdated
        .into_iter()
        .map(|(map, item)| OldItem::new(map, item));
    let old_items = old_items.collect::<Result<Vec<_>>>()?;
    let in_items: Vec<_> = old_items
        .iter()
        .map(|item| Unknown::find(&item.stored, &item.known, &item.round_trip))
        .collect();
    if in_state.is_empty() && in_items.iter().all(Unknown::is_empty) {
        return Ok(None);
    }

    let new_items = new_items(maps);
    let mut transfer = Transfer::default();
    if let Some(state) = state {
        transfer.follow_fields(&[STATE], &in_state, &state.known, state.new)?;
    }
    let mut added: BTreeMap<_, _> = new_items
        .iter()
        .map(|(map, key, value, _)| (path(map, key), value))
        .collect();
    for (item, unknown) in old_items.iter().zip(&in_items) {
        let path = path(item.map, &item.key);
        if !maps[item.map].is_replaced(&item.key)
            && let Some(new) = added.remove(&path)
        {
            transfer.follow(&path, unknown, &item.known, new)?;
        } else {
            transfer.depart(&path, unknown, &item.known);
        }
    }
    for (path, new) in added {
        transfer.arrive(&path, new);
    }

    let additions = transfer.finish()?;
    for (map, key, value, round_trip) in &new_items {
        if let Some(merged) = additions.add_to(&path(map, key), value, round_trip)? {
            let text = effect::payload(&format!("the item {key:?}"), &merged)?;
            let items = maps.get_mut(map).expect("the item is from this map");
            items.changes.insert(key.clone(), Some(text));
        }
    }
    state.map_or(Ok(None), |state| {
        additions.add_to(&[STATE], state.new, &state.round_trip)
    })
}

fn path<'a>(map: &'a str, key: &'a str) -> [Step<'a>; 3] {
    [MAPS, Step::Field(map), Step::Field(key)]
}

/// Returns the map, the key and the typed value of each item that the handler has inserted.
fn new_items(maps: &Maps) -> Vec<(String, String, Json, RoundTrip)> {
    let items = maps.iter().flat_map(|(map, items)| {
        items.inserted().filter_map(move |(key, text, round_trip)| {
            let value = round_trip(&serde_json::from_str(text).ok()?).ok()?;
            Some((map.clone(), key.clone(), value, round_trip))
        })
    });
    items.collect()
}
