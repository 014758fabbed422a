//! JSON that keeps what [`Value`] loses: the order of a map, and why something is written as `null`.
//!
//! serde_json's feature `preserve_order` would keep the order too, but it would also change every
//! other `Value` in the user's program.

mod serializer;

use crate::{Error, Result, Value};
use indexmap::IndexMap;
use serde::de::{self, Deserialize, DeserializeOwned, Deserializer, MapAccess, SeqAccess};
use serde::{Serialize, Serializer};
use serde_ignored::Path;
use std::{fmt, mem};

/// The name of the struct in which serde_json passes a number under `arbitrary_precision`.
const NUMBER: &str = "$serde_json::private::Number";

/// The name of the struct in which a `LazyMap` passes the number for [`Json::Map`].
pub(crate) const MAP: &str = "$chatroom::Map";

pub(crate) static NULL: Json = Json::Scalar(Value::Null);

pub(crate) type Object = IndexMap<String, Json>;

/// A JSON value. `==` ignores the order of objects.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Json {
    /// Null, a boolean, a number or a string.
    Scalar(Value),
    Array(Vec<Json>),
    Object(Object),
    /// `NaN`, `inf` or `-inf`, which is written as `null`.
    NotFinite(String),
    /// A `Some` that is written as `null`, such as `Some(None)`.
    SomeNull,
    /// The place of the n-th `LazyMap` in a state, until that is taken out.
    Map(usize),
}

/// Encodes a value whose reader's type is unknown.
pub(crate) fn to_json(what: &str, value: impl Serialize) -> Result<Json> {
    let json = Json::of(what, value)?;
    match json.loss(None) {
        Some(loss) => Err(Error::failed(format!("{what} has no JSON form: {loss}"))),
        None => Ok(json),
    }
}

/// Like [`Json::loss`], for an object.
pub(crate) fn loss(fields: &Object, read_back: Option<&Object>) -> Option<Loss> {
    gravest(fields.iter().filter_map(|(name, field)| {
        let back = read_back.map(|fields| fields.get(name).unwrap_or(&NULL));
        Some(field.loss(back)?.within(name))
    }))
}

fn gravest(losses: impl Iterator<Item = Loss>) -> Option<Loss> {
    losses.min_by_key(|loss| !loss.is_number)
}

/// Returns whether two objects are equal, and have the same order at every level.
pub(crate) fn are_identical(left: &Object, right: &Object) -> bool {
    let mut pairs = left.values().zip(right.values());
    left.keys().eq(right.keys()) && pairs.all(|(left, right)| left.is_identical(right))
}

impl Json {
    /// Encodes a value, which [`Json::loss`] has yet to check.
    pub(crate) fn of(what: &str, value: impl Serialize) -> Result<Self> {
        value
            .serialize(serializer::Serializer)
            .map_err(|error| Error::failed(format!("{what} has no JSON form: {error}")))
    }

    /// Decodes a value, and tells `ignored` of each field that `T` does not have.
    pub(crate) fn read<T: DeserializeOwned>(
        &self,
        mut ignored: impl FnMut(Path<'_>),
    ) -> Result<T, serde_path_to_error::Error<serde_json::Error>> {
        let text = self.to_string();
        let mut reader = serde_json::Deserializer::from_str(&text);
        serde_ignored::deserialize(&mut reader, &mut ignored).or_else(|_| {
            // The errors of a `Value` are clearer, and name no column of a text that nobody sees.
            let reader = serde_ignored::Deserializer::new(self.to_value(), &mut ignored);
            serde_path_to_error::deserialize(reader)
        })
    }

    /// Fails unless a `T` is read from this, and no part turns into another value.
    pub(crate) fn check_readable<T: Serialize + DeserializeOwned>(&self, what: &str) -> Result<()> {
        let read_back = self.read::<T>(|_| {}).map_err(Error::failed);
        let read_back = read_back.and_then(|value| Self::of(what, value));
        let problem = match (self.loss(read_back.as_ref().ok()), read_back) {
            (Some(loss), _) => loss.to_string(),
            (None, Err(error)) => error.reason().to_owned(),
            (None, Ok(_)) => return Ok(()),
        };
        Err(Error::failed(format!(
            "{what} could not be read back: {problem}"
        )))
    }

    /// Turns each float without a fraction into an integer, unless parsing may have rounded it.
    pub(crate) fn with_integers(mut self) -> Self {
        const EXACT: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;
        let convert = |json: &mut Self| *json = mem::replace(json, NULL.clone()).with_integers();
        match &mut self {
            Self::Array(elements) => elements.iter_mut().for_each(convert),
            Self::Object(fields) => fields.values_mut().for_each(convert),
            Self::Scalar(value) => {
                let is_whole = |float: &f64| float.fract() == 0.0 && float.abs() < EXACT;
                if let Some(float) = value.as_f64().filter(is_whole) {
                    *value = (float as i64).into();
                }
            }
            Self::NotFinite(_) | Self::SomeNull | Self::Map(_) => {}
        }
        self
    }

    pub(crate) fn to_value(&self) -> Value {
        serde_json::to_value(self).expect("all keys are strings")
    }

    pub(crate) fn as_object(&self) -> Option<&Object> {
        if let Self::Object(fields) = self {
            return Some(fields);
        }
        None
    }

    pub(crate) fn as_array(&self) -> &[Self] {
        if let Self::Array(elements) = self {
            return elements;
        }
        &[]
    }

    /// Returns an object's field, or else null.
    pub(crate) fn field(&self, name: &str) -> &Self {
        let field = self.as_object().and_then(|fields| fields.get(name));
        field.unwrap_or(&NULL)
    }

    /// Returns an array's elements or an object's values.
    pub(crate) fn children(&self) -> impl Iterator<Item = &Self> {
        let values = self.as_object().into_iter().flat_map(Object::values);
        self.as_array().iter().chain(values)
    }

    /// Returns whether some part that is not null is written as `null`.
    pub(crate) fn may_lose(&self) -> bool {
        self.loss(Some(&NULL)).is_some()
    }

    /// Describes a part that `null` misrepresents, a number first. `read_back` is what the reader
    /// makes of this JSON, if that is known: a type may have its own rule for `null`.
    pub(crate) fn loss(&self, read_back: Option<&Self>) -> Option<Loss> {
        let problem = match self {
            Self::NotFinite(float) if read_back != Some(self) => {
                format!("expected a finite number, got {float}")
            }
            Self::SomeNull if read_back.is_some_and(|json| json != self) => {
                "expected a `Some` whose content is not null, since it becomes `None`".to_owned()
            }
            Self::Scalar(_) | Self::NotFinite(_) | Self::SomeNull | Self::Map(_) => return None,
            Self::Array(elements) => {
                return gravest(elements.iter().enumerate().filter_map(|(index, element)| {
                    let back = read_back.map(|json| json.as_array().get(index).unwrap_or(&NULL));
                    Some(element.loss(back)?.within(index))
                }));
            }
            Self::Object(fields) => {
                let empty = Object::new();
                return loss(
                    fields,
                    read_back.map(|json| json.as_object().unwrap_or(&empty)),
                );
            }
        };
        Some(Loss {
            path: Vec::new(),
            problem,
            is_number: matches!(self, Self::NotFinite(_)),
        })
    }

    fn is_identical(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Object(left), Self::Object(right)) => are_identical(left, right),
            (Self::Array(left), Self::Array(right)) => {
                let mut pairs = left.iter().zip(right);
                left.len() == right.len() && pairs.all(|(left, right)| left.is_identical(right))
            }
            _ => self == other,
        }
    }

    /// Gives objects the order that they had in `original`, before they were edited as a [`Value`].
    /// `before` is what was in this place. What has moved is recognized by its content or its keys.
    pub(crate) fn restore_order(&mut self, before: Option<&Self>, original: &Self) {
        if self.children().next().is_none() {
            return;
        }
        let before = before
            .filter(|json| json.children().next().is_some())
            .or_else(|| original.find(&|json| json == self))
            .or_else(|| original.find(&|json| json.has_keys_of(self)))
            .unwrap_or(&NULL);
        if let Self::Array(elements) = self {
            for (index, element) in elements.iter_mut().enumerate() {
                element.restore_order(before.as_array().get(index), original);
            }
        } else if let Self::Object(fields) = self {
            if let Some(old) = before.as_object() {
                fields.sort_by_cached_key(|name, _| old.get_index_of(name).unwrap_or(usize::MAX));
            }
            for (name, field) in fields {
                field.restore_order(Some(before.field(name)), original);
            }
        }
    }

    fn find(&self, is_wanted: &impl Fn(&Self) -> bool) -> Option<&Self> {
        if is_wanted(self) {
            return Some(self);
        }
        self.children().find_map(|child| child.find(is_wanted))
    }

    fn has_keys_of(&self, other: &Self) -> bool {
        let (Self::Object(left), Self::Object(right)) = (self, other) else {
            return false;
        };
        left.len() == right.len() && left.keys().all(|name| right.contains_key(name))
    }
}

/// A part of a value that its JSON does not represent.
pub(crate) struct Loss {
    path: Vec<String>,
    problem: String,
    pub(crate) is_number: bool,
}

impl Loss {
    fn within(mut self, step: impl ToString) -> Self {
        self.path.insert(0, step.to_string());
        self
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.path.is_empty() {
            write!(formatter, "{}: ", self.path.join("."))?;
        }
        formatter.write_str(&self.problem)
    }
}

impl fmt::Display for Json {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}

impl Serialize for Json {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Scalar(value) => value.serialize(serializer),
            Self::Array(elements) => serializer.collect_seq(elements),
            Self::Object(fields) => serializer.collect_map(fields),
            Self::NotFinite(_) | Self::SomeNull | Self::Map(_) => serializer.serialize_unit(),
        }
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Visitor)
    }
}

struct Visitor;

macro_rules! visit_scalars {
    ($($method:ident($scalar:ty)),*) => {$(
        fn $method<E>(self, value: $scalar) -> Result<Json, E> {
            Ok(Json::Scalar(value.into()))
        }
    )*};
}

impl<'de> de::Visitor<'de> for Visitor {
    type Value = Json;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("JSON")
    }

    visit_scalars! {
        visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str)
    }

    fn visit_unit<E>(self) -> Result<Json, E> {
        Ok(NULL.clone())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, access: A) -> Result<Json, A::Error> {
        Vec::deserialize(de::value::SeqAccessDeserializer::new(access)).map(Json::Array)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Json, A::Error> {
        let mut fields = Object::new();
        while let Some((name, field)) = access.next_entry()? {
            fields.insert(name, field);
        }
        let may_be_number = fields.contains_key(NUMBER);
        let json = Json::Object(fields);
        if may_be_number && let Ok(number) = serde_json::from_str(&json.to_string()) {
            return Ok(Json::Scalar(Value::Number(number)));
        }
        Ok(json)
    }
}
