//! Detects what a value loses in a round trip through JSON.
//!
//! A user's type need not support `==`, so the value is serialized, deserialized and serialized
//! again, and the two outputs of [`Json::typed`] are compared. This misses whatever `Serialize`
//! hides.

use super::{Json, NULL, Struct};
use crate::{Error, Result, Value};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

/// How often a trip must have the same outcome before a difference is blamed on the value, and not
/// on a nonce, a clock or the order of a hash table.
pub(crate) const REPEATS: usize = 32;

/// How many further trips a value gets to stop changing. A conversion that truncates may need a
/// few, and an escape may double a text with each.
const TRIPS_TO_SETTLE: usize = 6;

/// A part of a value that is not read as it was written.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Loss {
    path: Vec<String>,
    pub(crate) kind: Kind,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    NotFinite(String),
    Unreadable(String),
    /// Two values have one name, as by `serde(flatten)`.
    Shadowed,
    /// One struct is read as another, as by `serde(untagged)`.
    OtherType {
        written: String,
        read: String,
    },
    /// A struct leaves out a field, which then gets another value.
    Omitted,
    /// It changes again each time that it is stored.
    Drifts,
    SomeNull,
    /// Any other change. A deserializer that normalizes makes one on purpose.
    Changed,
}

/// Reads a `T` and writes it again.
pub(crate) fn round_trip<T: Serialize + DeserializeOwned>(json: &Json) -> Result<Json> {
    let value: T = json.read(|_| {}).map_err(Error::failed)?;
    Json::typed("the value", value)
}

/// Returns the losses of a value whose reader's type is unknown.
pub(crate) fn of_output(written: &Json) -> Vec<Loss> {
    let mut losses = compare(written, None);
    // Overriding a flattened field is a way to build a reply.
    for loss in losses.iter_mut().filter(|loss| loss.kind == Kind::Shadowed) {
        loss.kind = Kind::Changed;
    }
    losses
}

/// Returns the losses of arguments, for which leaving out a field asks for its default.
pub(crate) fn of_arguments(written: &Json, read_back: Result<Json>) -> Vec<Loss> {
    let mut losses = between(written, &read_back);
    losses.retain(|loss| loss.kind != Kind::Omitted);
    losses
}

/// Returns the losses of a state or an item, which makes the trip many times.
pub(crate) fn of_stored(written: &Json, round_trip: impl Fn(&Json) -> Result<Json>) -> Vec<Loss> {
    let first = round_trip(written);
    let mut losses = between(written, &first);
    excuse_derived_fields(&mut losses, written, &round_trip);
    if losses.iter().any(|loss| loss.kind == Kind::Changed)
        && let Ok(first) = first
    {
        let changes =
            |json| -> BTreeSet<_> { between(&first, &round_trip(json)).into_iter().collect() };
        let mut drifting = changes(&first);
        for _ in 0..REPEATS {
            if drifting.is_empty() {
                break;
            }
            let noise = changes(written);
            drifting.retain(|loss| !noise.contains(loss));
            losses.retain(|loss| !noise.contains(loss));
        }
        let mut latest = Ok(first);
        for _ in 0..TRIPS_TO_SETTLE {
            if !drifting.is_empty()
                && let Ok(json) = latest
            {
                latest = round_trip(&json);
                drifting = &drifting & &between(&json, &latest).into_iter().collect();
            }
        }
        for loss in &mut losses {
            if loss.kind == Kind::Changed && drifting.contains(loss) {
                loss.kind = Kind::Drifts;
            }
        }
    }
    losses
}

/// Leaving out a field loses nothing if reading would fill in a `null` as well.
fn excuse_derived_fields(
    losses: &mut [Loss],
    written: &Json,
    round_trip: impl Fn(&Json) -> Result<Json>,
) {
    let is_omitted = |loss: &Loss| loss.kind == Kind::Omitted;
    if !losses.iter().any(is_omitted) {
        return;
    }
    let mut explicit = written.clone().plain();
    for loss in losses.iter().filter(|loss| is_omitted(loss)) {
        add_null(&mut explicit, &loss.path);
    }
    let remaining: BTreeSet<_> = between(written, &round_trip(&explicit))
        .into_iter()
        .collect();
    for loss in losses {
        if is_omitted(loss) && remaining.contains(loss) {
            loss.kind = Kind::Changed;
        }
    }
}

fn add_null(json: &mut Json, path: &[String]) {
    match (json, path) {
        (Json::Object(fields), [name, rest @ ..]) => {
            add_null(fields.entry(name.clone()).or_insert(NULL.clone()), rest);
        }
        (Json::Array(elements), [index, rest @ ..]) => {
            let index: usize = index.parse().expect("the path is one of this value");
            add_null(&mut elements[index], rest);
        }
        _ => {}
    }
}

/// Returns whether two writings are of the same value.
pub(crate) fn is_none(left: &Json, right: &Json) -> bool {
    compare(left, Some(right)).is_empty()
}

fn between(written: &Json, read_back: &Result<Json>) -> Vec<Loss> {
    let mut losses = compare(written, read_back.as_ref().ok());
    if let Err(error) = read_back {
        losses.push(Kind::Unreadable(error.reason().to_owned()).into());
    }
    losses
}

fn compare(written: &Json, read: Option<&Json>) -> Vec<Loss> {
    // A type may have its own rule for `null`, so even a NaN can come back.
    if read == Some(written) {
        return Vec::new();
    }
    let kind = match (written, read) {
        (Json::NotFinite(float), _) => Kind::NotFinite(float.clone()),
        (Json::SomeNull, Some(_)) => Kind::SomeNull,
        (Json::Twice(_), Some(Json::Twice(_))) => Kind::Changed,
        (Json::Twice(_), _) => Kind::Shadowed,
        (Json::Struct(left), Some(Json::Struct(right))) if has_other_tag(left, right) => {
            // serde does not mistake a tag, so the type has chosen the other variant.
            let mut losses = compare_fields(&left.content, Some(&right.content), || Kind::Changed);
            losses.retain(|loss| !matches!(loss.kind, Kind::OtherType { .. }));
            return losses;
        }
        (Json::Struct(left), Some(Json::Struct(right))) if left.shape != right.shape => {
            Kind::OtherType {
                written: left.shape.to_string(),
                read: right.shape.to_string(),
            }
        }
        (Json::Struct(left), Some(Json::Struct(right))) if !left.shape.fields.is_empty() => {
            return compare_fields(&left.content, Some(&right.content), || Kind::Omitted);
        }
        (Json::Struct(left), Some(Json::Struct(right))) => {
            return compare(&left.content, Some(&right.content));
        }
        (Json::Struct(left), _) => return compare(&left.content, read),
        (_, Some(Json::Struct(right))) => return compare(written, Some(&right.content)),
        (Json::Object(_), _) => return compare_fields(written, read, || Kind::Changed),
        (Json::Array(elements), _) => return compare_elements(elements, read),
        (_, Some(read)) if !is_rounding(written, read) => Kind::Changed,
        _ => return Vec::new(),
    };
    vec![kind.into()]
}

/// An enum with `serde(tag)` is written as a struct whose first field is a text.
fn has_other_tag(left: &Struct, right: &Struct) -> bool {
    let Some(tag) = left.shape.fields.first() else {
        return false;
    };
    // With `serde(content)`, variants have the same two fields.
    let may_be_enum = left.shape != right.shape || left.shape.fields.len() == 2;
    may_be_enum
        && matches!(
            (left.content.field(tag), right.content.field(tag)),
            (Json::Scalar(Value::String(left)), Json::Scalar(Value::String(right))) if left != right
        )
}

/// `added` describes a field that only `read` has.
fn compare_fields(written: &Json, read: Option<&Json>, added: fn() -> Kind) -> Vec<Loss> {
    let mut losses = Vec::new();
    for (name, field) in written.as_object().into_iter().flatten() {
        let found = compare(field, read.map(|json| json.field(name)));
        losses.extend(found.into_iter().map(|loss| loss.within(name)));
    }
    match (written, read) {
        (Json::Object(written), Some(Json::Object(read))) => {
            let names = read.keys().filter(|name| !written.contains_key(*name));
            losses.extend(names.map(|name| Loss::from(added()).within(name)));
        }
        (_, Some(_)) => losses.push(Kind::Changed.into()),
        (_, None) => {}
    }
    losses
}

/// A heap or a set may come back in another order, so elements are paired by their content first.
fn compare_elements(written: &[Json], read: Option<&Json>) -> Vec<Loss> {
    let content = |json: &Json| json.to_value().to_string();
    let others = read.map_or(&[][..], Json::as_array);
    let mut by_content = BTreeMap::<_, VecDeque<_>>::new();
    for other in others {
        let equal = by_content.entry(content(other)).or_default();
        equal.push_back(other);
    }
    let has_same_length = matches!(read, Some(Json::Array(_))) && others.len() == written.len();
    let mut losses = Vec::new();
    for (index, element) in written.iter().enumerate() {
        let other = read.map(|_| {
            let equal = by_content.get_mut(&content(element));
            let in_place = others.get(index).filter(|_| has_same_length);
            let other = equal.and_then(VecDeque::pop_front).or(in_place);
            other.unwrap_or(&NULL)
        });
        let found = compare(element, other);
        losses.extend(found.into_iter().map(|loss| loss.within(index)));
    }
    if read.is_some() && !has_same_length {
        losses.push(Kind::Changed.into());
    }
    losses
}

/// A conversion of units and its inverse may not restore the last bits of a float.
fn is_rounding(written: &Json, read: &Json) -> bool {
    let epsilon = match (written, read) {
        (Json::F32(_), Json::F32(_)) => f64::from(f32::EPSILON),
        (Json::Scalar(left), Json::Scalar(right)) if left.is_f64() && right.is_f64() => {
            f64::EPSILON
        }
        _ => return false,
    };
    let floats = written.to_value().as_f64().zip(read.to_value().as_f64());
    floats.is_some_and(|(left, right)| (left - right).abs() <= 16.0 * epsilon * left.abs())
}

impl Loss {
    /// Returns the outermost field that has the part.
    pub(crate) fn field(&self) -> Option<&String> {
        self.path.first()
    }

    fn within(mut self, step: impl ToString) -> Self {
        self.path.insert(0, step.to_string());
        self
    }
}

impl From<Kind> for Loss {
    fn from(kind: Kind) -> Self {
        let path = Vec::new();
        Self { path, kind }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.path.is_empty() {
            write!(formatter, "{}: ", self.path.join("."))?;
        }
        formatter.write_str(match &self.kind {
            Kind::NotFinite(float) => {
                return write!(formatter, "expected a finite number, got {float}");
            }
            Kind::OtherType { written, read } => {
                return write!(
                    formatter,
                    "expected `{written}`, but it is read as `{read}`"
                );
            }
            Kind::Unreadable(reason) => reason,
            Kind::Shadowed => "expected one value of this name, got two",
            Kind::Omitted => "it is left out, and would be read back as its default",
            Kind::Drifts => "it changes with each write: expected reading to undo writing",
            Kind::SomeNull => {
                "expected a `Some` whose content is not null, since it becomes `None`"
            }
            Kind::Changed => "it is read as another value than was written",
        })
    }
}
