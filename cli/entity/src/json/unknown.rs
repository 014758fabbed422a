//! Finds the stored data that this code does not know, such as a field that newer code has added.
//!
//! Such data is missing when the freshly read value is written again. But so is an alias, or a key
//! that reading normalizes. What tells them apart is that reading ignores unknown data, even if it
//! is replaced by nonsense.

mod identity;
mod pairing;
pub(crate) mod transfer;

use super::{Json, is_spelling_of, loss};
use crate::{Result, Value};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

const NONSENSE: &str = "$nonsense";

/// Leads from a value to one of its parts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step<'a> {
    Field(&'a str),
    Index(usize),
}

/// The unknown data in a value.
#[derive(Default, PartialEq)]
pub(crate) struct Unknown<'a> {
    fields: BTreeMap<&'a str, &'a Json>,
    /// The stored form of a variant that is read as `serde(other)`, or of a set whose elements
    /// differ only in unknown fields.
    whole: Option<&'a Json>,
    /// By their place in the value as this code writes it. None is empty.
    parts: BTreeMap<Step<'a>, Self>,
}

static NOTHING: Unknown<'static> = Unknown {
    fields: BTreeMap::new(),
    whole: None,
    parts: BTreeMap::new(),
};

impl<'a> Unknown<'a> {
    /// `known` is what `round_trip` makes of `stored`.
    pub(crate) fn find(
        stored: &'a Json,
        known: &'a Json,
        round_trip: &dyn Fn(&Json) -> Result<Json>,
    ) -> Self {
        let mut search = Search {
            stored,
            known,
            round_trip,
            path: Vec::new(),
            verdicts: BTreeMap::new(),
        };
        search.in_value(stored, known)
    }

    /// Takes back outermost fields that the type reads, though it does not write them.
    pub(crate) fn without(mut self, declared: &[&str]) -> Self {
        self.fields.retain(|name, _| !declared.contains(name));
        self
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == NOTHING
    }

    /// Returns the path of an unknown field, unless the outermost field is `exempt`.
    pub(crate) fn field(&self, exempt: fn(&str) -> bool) -> Option<String> {
        let in_part =
            |(step, part): (&Step<'_>, &Self)| Some(format!("{step}.{}", part.field(|_| false)?));
        let own = self.fields.keys().map(ToString::to_string);
        let mut paths = own.chain(self.parts.iter().filter_map(in_part));
        paths.find(|path| !exempt(path))
    }

    fn part(&self, step: Step<'a>) -> &Self {
        self.parts.get(&step).unwrap_or(&NOTHING)
    }
}

struct Search<'a, 'f> {
    stored: &'a Json,
    known: &'a Json,
    round_trip: &'f dyn Fn(&Json) -> Result<Json>,
    /// The current place in `stored`.
    path: Vec<Step<'a>>,
    /// Whether a type ignores a name, so that a long list needs only one trial.
    verdicts: BTreeMap<(String, &'a str), bool>,
}

impl<'a> Search<'a, '_> {
    fn in_value(&mut self, stored: &'a Json, known: &'a Json) -> Unknown<'a> {
        let mut unknown = Unknown::default();
        match (stored, known.content()) {
            _ if is_covered(stored, known) => {}
            (Json::Object(_), Json::Object(_)) => return self.in_object(stored, known),
            (Json::Array(elements), Json::Array(known)) => {
                for (index, place) in places(elements, known).into_iter().enumerate() {
                    let element = &elements[index];
                    let twin = || known.iter().find(|known| agree(element, known));
                    let Some(known) = place.map(|place| &known[place]).or_else(twin) else {
                        continue;
                    };
                    let part = self.in_part(Step::Index(index), element, known);
                    match place {
                        _ if part.is_empty() => {}
                        Some(place) => drop(unknown.parts.insert(Step::Index(place), part)),
                        None => unknown.whole = Some(stored),
                    }
                }
            }
            (Json::Scalar(Value::String(name)), Json::Variant(other)) => {
                let spoil = |variant: &mut Json| *variant = Json::Scalar(NONSENSE.into());
                if self.is_ignored((format!("::{other}"), name), spoil) {
                    unknown.whole = Some(stored);
                }
            }
            _ => {}
        }
        unknown
    }

    fn in_object(&mut self, stored: &'a Json, known: &'a Json) -> Unknown<'a> {
        let stored = stored.as_object().expect("it is an object");
        let fields = known.content().as_object().expect("it is an object");
        let mut unknown = Unknown::default();
        for (name, value) in stored {
            let counterpart = if let Some(same) = fields.get_key_value(name) {
                Some(same)
            } else if self.is_ignored_field(known, name) {
                unknown.fields.insert(name, value);
                None
            } else {
                // It has been read under another name.
                let mut added = fields
                    .iter()
                    .filter(|(name, _)| !stored.contains_key(*name));
                added.find(|(name, field)| {
                    !unknown.parts.contains_key(&Step::Field(name)) && agree(value, field)
                })
            };
            if let Some((known_name, field)) = counterpart {
                let part = self.in_part(Step::Field(name), value, field);
                if !part.is_empty() {
                    unknown.parts.insert(Step::Field(known_name), part);
                }
            }
        }
        unknown
    }

    fn in_part(&mut self, step: Step<'a>, stored: &'a Json, known: &'a Json) -> Unknown<'a> {
        self.path.push(step);
        let unknown = self.in_value(stored, known);
        self.path.pop();
        unknown
    }

    fn is_ignored_field(&mut self, owner: &Json, name: &'a str) -> bool {
        let owner = match owner.shape() {
            Some(shape) => shape.to_string(),
            None => format!(
                "{:?}",
                owner.content().as_object().map(|fields| fields.keys())
            ),
        };
        self.is_ignored((owner, name), |object| {
            let Json::Object(fields) = object else {
                unreachable!("it has a field");
            };
            let nonsense = Json::Array(vec![Json::Array(vec![Json::Scalar(NONSENSE.into())])]);
            // If the reader rejects unknown fields here, it knows this one.
            fields.insert(NONSENSE.to_owned(), nonsense.clone());
            fields[name] = nonsense;
        })
    }

    /// Returns whether the value is read as before, after `spoil` has changed the current place.
    fn is_ignored(&mut self, question: (String, &'a str), spoil: impl FnOnce(&mut Json)) -> bool {
        *self.verdicts.entry(question).or_insert_with(|| {
            let mut trial = self.stored.clone();
            spoil(at(&mut trial, &self.path));
            loss::is_read_as(&trial, self.known, self.stored, self.round_trip)
        })
    }
}

/// Returns whether each stored field and variant is in the same place of the known value.
fn is_covered(stored: &Json, known: &Json) -> bool {
    match (stored, known.content()) {
        (Json::Object(stored), Json::Object(known)) => stored.iter().all(|(name, field)| {
            known
                .get(name)
                .is_some_and(|known| is_covered(field, known))
        }),
        (Json::Array(stored), Json::Array(known)) => {
            let mut pairs = stored.iter().zip(known);
            stored.len() == known.len() && pairs.all(|(stored, known)| is_covered(stored, known))
        }
        (Json::Scalar(stored), Json::Variant(known)) => stored == known,
        _ => true,
    }
}

/// Returns where reading has put each stored element. A set may reorder and merge them.
fn places(stored: &[Json], known: &[Json]) -> Vec<Option<usize>> {
    // An added field that is the same everywhere is a default, and says nothing about the order.
    let mut defaults = BTreeMap::new();
    let mut added = stored
        .iter()
        .zip(known)
        .flat_map(|(stored, known)| only_in(known, stored));
    let may_be_renamed = added.any(|(name, value)| *defaults.entry(name).or_insert(value) != value);
    let is_in_place = |index: &usize| {
        let element = &stored[*index];
        known.get(*index).is_some_and(|known| {
            agree(element, known) && !(may_be_renamed && renamed(element, known) == Some(0))
        })
    };
    let mut places: Vec<_> = (0..stored.len())
        .map(|index| Some(index).filter(is_in_place))
        .collect();
    let mut free: Vec<_> = (0..known.len())
        .filter(|index| places.get(*index) != Some(&Some(*index)))
        .collect();
    for (place, element) in places.iter_mut().zip(stored) {
        if place.is_none() && element.children().next().is_some() {
            let found = (0..free.len()).filter(|found| agree(element, &known[free[*found]]));
            let found = found.min_by_key(|found| Reverse(renamed(element, &known[free[*found]])));
            *place = found.map(|found| free.remove(found));
        }
    }
    // Reading has changed the remaining elements.
    if stored.len() == known.len() {
        for (place, index) in places.iter_mut().filter(|place| place.is_none()).zip(free) {
            *place = Some(index);
        }
    }
    places
}

/// Counts the fields that seem to have been read under another name, if any could have been.
fn renamed(stored: &Json, known: &Json) -> Option<usize> {
    let dropped = only_in(stored, known);
    let added = only_in(known, stored);
    dropped.clone().next().and(added.clone().next())?;
    let is_added = |(_, value): &(_, &Json)| added.clone().any(|(_, added)| agree(value, added));
    Some(dropped.filter(is_added).count())
}

/// Returns the fields that `other` lacks.
fn only_in<'j>(
    json: &'j Json,
    other: &'j Json,
) -> impl Iterator<Item = (&'j String, &'j Json)> + Clone {
    let others = other.content().as_object();
    let fields = json.content().as_object().into_iter().flatten();
    fields.filter(move |(name, _)| others.is_some_and(|others| !others.contains_key(*name)))
}

/// Returns whether two values are equal in all fields that both have.
fn agree(stored: &Json, known: &Json) -> bool {
    match (stored, known.content()) {
        (Json::Object(stored), Json::Object(known)) => stored
            .iter()
            .all(|(name, stored)| known.get(name).is_none_or(|known| agree(stored, known))),
        (Json::Array(stored), Json::Array(known)) => {
            let is_known = |(index, element)| {
                let mut from_its_place = known[index..].iter().chain(&known[..index]);
                from_its_place.any(|known| agree(element, known))
            };
            stored.len() == known.len() && stored.iter().enumerate().all(is_known)
        }
        (Json::Scalar(stored), Json::Scalar(known)) if !known.is_f64() => stored == known,
        (Json::Scalar(_), Json::Object(_) | Json::Array(_)) => false,
        (Json::Scalar(stored), known) => {
            let known = known.to_value();
            // A JSON tool may write `1.0` as `1`.
            is_spelling_of(stored, &known) || known.is_f64() && stored.as_f64() == known.as_f64()
        }
        _ => false,
    }
}

/// Returns a part of a plain value.
fn at<'j>(json: &'j mut Json, path: &[Step<'_>]) -> &'j mut Json {
    path.iter().fold(json, |json, step| match (json, *step) {
        (Json::Object(fields), Step::Field(name)) => &mut fields[name],
        (Json::Array(elements), Step::Index(index)) => &mut elements[index],
        _ => unreachable!("the path is one of this value"),
    })
}

impl fmt::Display for Step<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Field(name) => name.fmt(formatter),
            Self::Index(index) => index.fmt(formatter),
        }
    }
}
