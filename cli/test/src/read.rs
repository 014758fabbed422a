//! What a handler reads beside its state, and the data that the model expects for that.

use crate::effect::Edit;
use crate::message::fields;
use std::collections::BTreeMap;
use std::fmt;

/// The items of an entity's maps, by the map's name and their key.
pub(crate) type Maps = BTreeMap<String, BTreeMap<String, String>>;

pub(crate) fn edit_map(maps: &mut Maps, map: &str, edit: &Edit) {
    let items = maps.entry(map.into()).or_default();
    match edit {
        Edit::Put { key, value } => drop(items.insert(key.clone(), value.clone())),
        Edit::Remove { key } => drop(items.remove(key)),
        Edit::Clear => items.clear(),
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Read {
    /// A bound is `[KEY`, `(KEY` or empty.
    Items {
        map: String,
        from: String,
        to: String,
        is_descending: bool,
        limit: usize,
    },
    Events {
        after: usize,
        limit: usize,
    },
}

pub(crate) const fn direction(is_descending: bool) -> &'static str {
    if is_descending { "desc" } else { "asc" }
}

impl Read {
    /// Parses the fields after the task's number.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        Some(match fields(text) {
            ["items", map, from, to, order @ ("asc" | "desc"), limit] => Self::Items {
                map: map.into(),
                from: from.into(),
                to: to.into(),
                is_descending: order == "desc",
                limit: limit.parse().ok()?,
            },
            ["events", after, limit, "", ..] => Self::Events {
                after: after.parse().ok()?,
                limit: limit.parse().ok()?,
            },
            _ => return None,
        })
    }

    /// Returns the fields after `ok` for an entity that retains all its events.
    pub(crate) fn data(&self, maps: &Maps, events: &[String]) -> String {
        self.retained_data(maps, events, 0)
    }

    /// Returns the same for one whose first `dropped` events are gone.
    pub(crate) fn retained_data(&self, maps: &Maps, events: &[String], dropped: usize) -> String {
        match self {
            Self::Items {
                map,
                from,
                to,
                is_descending,
                limit,
            } => {
                let items = maps.get(map).into_iter().flatten();
                let mut items: Vec<_> = items
                    .filter(|(key, _)| is_within(key, from, str::gt) && is_within(key, to, str::lt))
                    .collect();
                if *is_descending {
                    items.reverse();
                }
                let mut data = items.len().to_string();
                let page = items.iter().take(*limit);
                data.extend(page.flat_map(|(key, value)| ["\t", key, "\t", value]));
                data
            }
            Self::Events { after, limit } => {
                let after = dropped.max(*after).min(events.len());
                let mut data = format!("{}\t{}", events.len(), after + 1);
                let page = events.iter().skip(after).take(*limit);
                data.extend(page.flat_map(|event| ["\t", event]));
                data
            }
        }
    }
}

fn is_within(key: &str, bound: &str, is_inside: fn(&str, &str) -> bool) -> bool {
    let limit = bound.split_at_checked(1);
    limit.is_none_or(|(bracket, limit)| is_inside(key, limit) || (bracket == "[" && key == limit))
}

/// Formatted as the fields of a message.
impl fmt::Display for Read {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Items {
                map,
                from,
                to,
                is_descending,
                limit,
            } => {
                let direction = direction(*is_descending);
                write!(f, "items\t{map}\t{from}\t{to}\t{direction}\t{limit}")
            }
            Self::Events { after, limit } => write!(f, "events\t{after}\t{limit}"),
        }
    }
}
