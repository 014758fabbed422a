//! Edits a state as text. A worker may mark fields with spaces, and the whole state on its first key,
//! so a state that was parsed and written again would be read differently.

use super::collection::parse;
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

/// A member of an object, or an element of an array.
struct Part {
    name: Option<String>,
    /// Where it begins, with its name.
    start: usize,
    value: Range<usize>,
}

/// Returns the parts of an object or array in their order. Other JSON has none.
fn parts(json: &str) -> Vec<Part> {
    let mut values: Vec<_> = match serde_json::from_str::<BTreeMap<String, &RawValue>>(json) {
        Ok(members) => members
            .into_iter()
            .map(|(name, value)| (Some(name), value))
            .collect(),
        Err(_) => {
            let elements: Vec<&RawValue> = serde_json::from_str(json).unwrap_or_default();
            elements.into_iter().map(|value| (None, value)).collect()
        }
    };
    values.sort_by_key(|(_, value)| value.get().as_ptr());
    let mut end = 0;
    let locate = |(name, value): (Option<String>, &RawValue)| {
        let separator = json[end..].find(['{', '[', ',']);
        let start = end + separator.expect("a bracket or a comma precedes each part") + 1;
        let offset = value.get().as_ptr().addr() - json.as_ptr().addr();
        end = offset + value.get().len();
        Part {
            name,
            start,
            value: offset..end,
        }
    };
    values.into_iter().map(locate).collect()
}

/// Returns where the member is to which a JSON pointer leads.
pub(super) fn span(json: &str, pointer: &str) -> Option<Range<usize>> {
    let mut names = pointer.split('/').skip(1);
    names.try_fold(0..json.len(), |outer, name| {
        let name = Some(name.replace("~1", "/").replace("~0", "~"));
        let mut parts = parts(&json[outer.clone()]).into_iter();
        let inner = parts.find(|part| part.name == name)?.value;
        Some(outer.start + inner.start..outer.start + inner.end)
    })
}

/// Repeats the change of each integer since `before` so many `times`.
pub(super) fn extrapolate(before: &Value, json: &str, times: u32) -> String {
    if let (Some(old), Ok(new)) = (before.as_i64(), json.parse::<i64>()) {
        let change = new.saturating_sub(old).saturating_mul(times.into());
        return new.saturating_add(change).to_string();
    }
    let mut edited = json.to_owned();
    for Part { name, value, .. } in parts(json).into_iter().rev() {
        if let Some(name) = name {
            let member = extrapolate(&before[&name], &json[value.clone()], times);
            edited.replace_range(value, &member);
        }
    }
    edited
}

#[derive(Clone)]
pub(super) struct Item {
    name: Option<String>,
    /// Its JSON, which in an object begins with the name.
    text: String,
    value_start: usize,
}

/// The items of a collection, as they were written.
#[derive(Default)]
pub(super) struct Items {
    is_object: bool,
    items: Vec<Item>,
    names: BTreeSet<String>,
}

impl Items {
    pub(super) fn of(json: &str) -> Self {
        let items = parts(json).into_iter().map(|part| Item {
            name: part.name,
            text: json[part.start..part.value.end].into(),
            value_start: part.value.start - part.start,
        });
        Self::new(json.starts_with('{'), items.collect())
    }

    fn new(is_object: bool, items: Vec<Item>) -> Self {
        Self {
            is_object,
            names: items.iter().filter_map(|item| item.name.clone()).collect(),
            items,
        }
    }

    pub(super) const fn len(&self) -> usize {
        self.items.len()
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub(super) fn filter(&self, keep: impl Fn(&Item) -> bool) -> Self {
        let kept = self.items.iter().filter(|item| keep(item));
        Self::new(self.is_object, kept.cloned().collect())
    }

    /// Returns the items that mention `key`.
    pub(super) fn mentions(&self, key: &str) -> Self {
        self.filter(|item| {
            let value = parse(&item.text[item.value_start..]);
            item.name.as_ref().is_some_and(|name| name.contains(key))
                || value.to_string().contains(key)
        })
    }

    /// Appends items, except those whose names it has already.
    pub(super) fn extend(&mut self, more: Self) {
        if self.is_object != more.is_object {
            *self = more;
            return;
        }
        for item in more.items {
            if item.name.clone().is_none_or(|name| self.names.insert(name)) {
                self.items.push(item);
            }
        }
    }
}

impl fmt::Display for Items {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let texts: Vec<_> = self.items.iter().map(|item| &*item.text).collect();
        let [open, close] = if self.is_object {
            ['{', '}']
        } else {
            ['[', ']']
        };
        write!(f, "{open}{}{close}", texts.join(","))
    }
}

#[test]
fn edits_keep_marks_order_and_numbers() {
    for collection in [
        r#"[{"z" :null,"id":"ann"},{"z"  :1e400,"id":"b,]"}]"#,
        r#"{"z,{":{"y" :"ann"},"a":{"y"        :0.10}}"#,
    ] {
        let state = format!(r#"{{"z"    :7,"a/b" :{{"rows"  :{collection},"n" :5}}}}"#);
        let found = span(&state, "/a~1b/rows").unwrap();
        assert_eq!(&state[found], collection);
        assert_eq!(span(&state, "/z/rows"), None);

        let items = Items::of(collection);
        let mut pile = Items::default();
        pile.extend(items.mentions("ann"));
        assert_eq!(pile.len(), 1);
        pile.extend(items.filter(|item| !item.text.contains("ann")));
        assert_eq!(pile.to_string(), collection);

        let before = parse(r#"{"z":7,"a/b":{"n":3}}"#);
        let later = state.replace(":5}", ":205}");
        assert_eq!(extrapolate(&before, &state, 100), later);
    }
}
