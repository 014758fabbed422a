//! Detects what a value loses in a round trip through JSON.
//!
//! A user's type need not support `==`, so the value is serialized, deserialized and serialized
//! again, and the two outputs of [`Json::typed`] are compared. This misses whatever `Serialize`
//! hides.

use super::{Json, NULL};
use crate::{Error, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

/// How often a trip must have the same outcome before a difference is blamed on the value, and not
/// on a nonce, a clock or the order of a hash table.
const REPEATS: usize = 32;

/// Reads a value as its type, and writes it again.
pub(crate) type RoundTrip = fn(&Json) -> Result<Json>;

/// A part of a value that is not read as it was written.
pub(crate) struct Loss {
    path: Vec<String>,
    pub(crate) kind: Kind,
}

#[derive(PartialEq)]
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
    SomeNull,
    /// A `None` is read as `Some(None)`.
    NoneAsSome,
    /// Any other change.
    Changed,
}

/// Reads a `T` and writes it again.
pub(crate) fn round_trip<T: Serialize + DeserializeOwned>(json: &Json) -> Result<Json> {
    let value: T = json.read(|_| {}).map_err(Error::failed)?;
    Json::typed("the value", value)
}

/// Fails if there is a loss, and names the one that explains most.
pub(crate) fn refuse(what: impl fmt::Display, losses: &[Loss]) -> Result<()> {
    match losses.iter().min_by_key(|loss| loss.kind == Kind::Changed) {
        Some(loss) => Err(Error::failed(format!("{what}: {loss}"))),
        None => Ok(()),
    }
}

/// Returns the losses of a value whose reader's type is unknown.
pub(super) fn of_output(written: &Json) -> Vec<Loss> {
    let mut losses = compare(written, None);
    // Overriding a flattened field is a way to build a reply.
    losses.retain(|loss| loss.kind != Kind::Shadowed);
    losses
}

/// Returns the losses of a client's arguments. They are input, which a type may normalize or
/// complete with defaults, and whose receiver may have other code.
pub(crate) fn of_input(written: &Json, read_back: &Result<Json>) -> Vec<Loss> {
    let mut losses = between(written, read_back);
    losses.retain(|loss| {
        !matches!(
            loss.kind,
            Kind::Changed | Kind::Omitted | Kind::Unreadable(_)
        )
    });
    losses
}

/// Returns the losses of a state, an item, or the arguments of pending work.
pub(crate) fn of_stored(written: &Json, round_trip: impl Fn(&Json) -> Result<Json>) -> Vec<Loss> {
    let first = round_trip(written);
    let mut losses = between(written, &first);
    if let Ok(first) = first {
        remove_noise(&mut losses, &first, || round_trip(written));
    }
    losses
}

/// Returns whether `json` is read like `model`, whose round trip has given `expected`.
pub(super) fn is_read_as(
    json: &Json,
    expected: &Json,
    model: &Json,
    round_trip: impl Fn(&Json) -> Result<Json>,
) -> bool {
    let Ok(read) = round_trip(json) else {
        return false;
    };
    let mut losses = compare(expected, Some(&read));
    remove_noise(&mut losses, expected, || round_trip(model));
    losses.is_empty()
}

/// A part that differs from one trip to the next proves nothing.
fn remove_noise(losses: &mut Vec<Loss>, first: &Json, again: impl Fn() -> Result<Json>) {
    for _ in 0..REPEATS {
        if !losses.iter().any(|loss| loss.kind == Kind::Changed) {
            return;
        }
        let noise = between(first, &again());
        let noise: BTreeSet<_> = noise.iter().map(Loss::place).collect();
        losses.retain(|loss| loss.kind != Kind::Changed || !noise.contains(loss.place()));
    }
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
        (_, Some(Json::SomeNull)) if *written == NULL => Kind::NoneAsSome,
        (Json::Twice(_), Some(Json::Twice(_))) => Kind::Changed,
        (Json::Twice(values), _) => {
            let mut losses = compare(&values[1], None);
            losses.push(Kind::Shadowed.into());
            return losses;
        }
        // serde does not mistake a tag, so the type has chosen the other variant.
        (_, Some(read)) if written.has_other_tag(read) && written.shape() != read.shape() => {
            Kind::Changed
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
        (_, Some(read)) if !is_same_scalar(written, read) => Kind::Changed,
        _ => return Vec::new(),
    };
    vec![kind.into()]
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
fn is_same_scalar(written: &Json, read: &Json) -> bool {
    let epsilon = match (written, read) {
        (Json::Variant(_), _) | (_, Json::Variant(_)) => {
            return written.to_value() == read.to_value();
        }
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

    /// Returns the path of the whole value that varies if this part does. Random bytes differ in
    /// other places each time, and a `SystemTime` seldom in its seconds.
    fn place(&self) -> &[String] {
        let is_name =
            |step: &String| step.parse::<usize>().is_err() && !step.ends_with("_since_epoch");
        &self.path[..self
            .path
            .iter()
            .rposition(is_name)
            .map_or(0, |last| last + 1)]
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
            Kind::NoneAsSome => "it is `None`, and would be read back as `Some(None)`",
            Kind::SomeNull => {
                "expected a `Some` whose content is not null, since it becomes `None`"
            }
            Kind::Changed => "it is read as another value: expected reading to undo writing",
        })
    }
}
