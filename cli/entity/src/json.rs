//! JSON that keeps what [`Value`] loses: the order of a map, and what [`loss`] needs to know.
//!
//! serde_json's feature `preserve_order` would keep the order too, but it would also change every
//! other `Value` in the user's program.

pub(crate) mod loss;
mod serializer;
pub(crate) mod unknown;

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
    /// Only from [`Json::typed`]: a finite `f32`.
    F32(f32),
    /// Only from [`Json::typed`]: the name of a variant, which is written as a string.
    Variant(String),
    /// Only from [`Json::typed`]: a struct, which is written as its content.
    Struct(Box<Struct>),
    /// Only from [`Json::typed`]: different values of one name, of which the last is written.
    Twice(Box<[Json; 2]>),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Struct {
    shape: Shape,
    content: Json,
}

/// Tells one struct from another. The variants of an untagged enum differ only in their fields.
#[derive(Clone, Debug, Default, PartialEq)]
struct Shape {
    name: &'static str,
    /// With those that are skipped. A newtype has none.
    fields: Vec<&'static str>,
}

/// Encodes a value whose reader's type is unknown.
pub(crate) fn to_json(what: &str, value: impl Serialize) -> Result<Json> {
    let json = Json::typed(what, value)?;
    json.into_output(what)
}

/// Returns the number that people mean by an `f32`: 19.99, and not 19.989999771118164.
fn shortest(float: f32) -> f64 {
    let short = float.to_string().parse().ok();
    // A reader may round twice, and arrive at a neighbour.
    let short = short.filter(|short: &f64| *short as f32 == float);
    short.unwrap_or(float.into())
}

/// Returns whether `stored` is `known`, also if an `f32` in it was stored with all its digits.
pub(crate) fn is_spelling_of(stored: &Value, known: &Value) -> bool {
    match (stored, known) {
        (Value::Array(stored), Value::Array(known)) => {
            let mut pairs = stored.iter().zip(known);
            stored.len() == known.len() && pairs.all(|(left, right)| is_spelling_of(left, right))
        }
        (Value::Object(stored), Value::Object(known)) => {
            let is_known = |(name, left)| {
                known
                    .get::<String>(name)
                    .is_some_and(|right| is_spelling_of(left, right))
            };
            stored.len() == known.len() && stored.iter().all(is_known)
        }
        _ if stored.is_f64() && stored != known => {
            stored.as_f64() == known.as_f64().map(|float| f64::from(float as f32))
        }
        _ => stored == known,
    }
}

/// Returns whether two objects are equal, and have the same order at every level.
pub(crate) fn are_identical(left: &Object, right: &Object) -> bool {
    let mut pairs = left.values().zip(right.values());
    left.keys().eq(right.keys()) && pairs.all(|(left, right)| left.is_identical(right))
}

/// Returns whether `plain` is what [`Json::plain`] makes of `typed`, without making a copy.
pub(crate) fn are_written_as(typed: &Object, plain: &Object) -> bool {
    let has_field = |(name, typed): (&String, &Json)| {
        plain
            .get(name)
            .is_some_and(|plain| typed.is_written_as(plain))
    };
    typed.len() == plain.len() && typed.iter().all(has_field)
}

/// Writes an object without making a [`Json`] of it.
pub(crate) fn text(object: &Object) -> String {
    let mut text = Vec::new();
    let written = serde_json::Serializer::new(&mut text).collect_map(object);
    written.expect("all keys are strings");
    String::from_utf8(text).expect("JSON is UTF-8")
}

impl Json {
    /// Encodes a value without any check.
    pub(crate) fn of(what: &str, value: impl Serialize) -> Result<Self> {
        Self::typed(what, value).map(Self::plain)
    }

    /// Encodes a value for [`loss`] to check.
    pub(crate) fn typed(what: &str, value: impl Serialize) -> Result<Self> {
        value
            .serialize(serializer::Serializer)
            .map_err(|error| Error::failed(format!("{what} has no JSON form: {error}")))
    }

    /// Decodes a value, and tells `ignored` of each field that `T` does not have.
    pub(crate) fn read<T: DeserializeOwned>(
        &self,
        mut ignored: impl FnMut(Path<'_>),
    ) -> Result<T, serde_path_to_error::Error<serde_json::Error>> {
        let text = serde_json::to_string(self).expect("all keys are strings");
        let mut reader = serde_json::Deserializer::from_str(&text);
        serde_ignored::deserialize(&mut reader, &mut ignored).or_else(|_| {
            // The errors of a `Value` are clearer, and name no column of a text that nobody sees.
            let reader = serde_ignored::Deserializer::new(self.to_value(), &mut ignored);
            serde_path_to_error::deserialize(reader)
        })
    }

    /// Checks a typed value whose reader's type is unknown, and makes it plain.
    pub(crate) fn into_output(self, what: &str) -> Result<Self> {
        loss::refuse(
            format_args!("{what} has no JSON form"),
            &loss::of_output(&self),
        )?;
        Ok(self.plain())
    }

    /// Removes what only [`Json::typed`] has.
    pub(crate) fn plain(self) -> Self {
        self.plain_with(shortest)
    }

    /// Like [`Json::plain`], with all digits of each `f32`, as versions up to 0.1.1 wrote them.
    #[cfg(feature = "client")]
    pub(crate) fn widened(self) -> Self {
        self.plain_with(f64::from)
    }

    fn plain_with(mut self, widen: fn(f32) -> f64) -> Self {
        self.make_plain(widen);
        self
    }

    fn make_plain(&mut self, widen: fn(f32) -> f64) {
        let take = |json: &mut Self| mem::replace(json, NULL.clone()).plain_with(widen);
        match self {
            Self::F32(float) => *self = Self::Scalar(widen(*float).into()),
            Self::Variant(name) => *self = Self::Scalar(mem::take(name).into()),
            Self::Struct(typed) => *self = take(&mut typed.content),
            Self::Twice(values) => *self = take(&mut values[1]),
            Self::Array(elements) => elements.iter_mut().for_each(|json| json.make_plain(widen)),
            Self::Object(fields) => fields.values_mut().for_each(|json| json.make_plain(widen)),
            Self::Scalar(_) | Self::NotFinite(_) | Self::SomeNull | Self::Map(_) => {}
        }
    }

    /// Removes the outermost structs, and leaves their content typed.
    pub(crate) fn into_content(mut self) -> Self {
        while let Self::Struct(typed) = self {
            self = typed.content;
        }
        self
    }

    /// Like [`Json::into_content`], and also chooses the value that is written of two.
    fn content(&self) -> &Self {
        if let Self::Struct(typed) = self {
            typed.content.content()
        } else if let Self::Twice(values) = self {
            values[1].content()
        } else {
            self
        }
    }

    /// Returns the shape of a struct with named fields, also inside a newtype.
    fn shape(&self) -> Option<&Shape> {
        let Self::Struct(typed) = self else {
            return None;
        };
        if typed.shape.fields.is_empty() {
            return typed.content.shape();
        }
        Some(&typed.shape)
    }

    /// An enum with `serde(tag)` is written as a struct whose first field names the variant.
    fn has_other_tag(&self, other: &Self) -> bool {
        self.shape().is_some_and(|shape| {
            let tags = [self, other].map(|json| json.content().field(shape.fields[0]));
            matches!(tags, [Self::Variant(left), Self::Variant(right)] if left != right)
        })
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
            Self::NotFinite(_)
            | Self::SomeNull
            | Self::Map(_)
            | Self::F32(_)
            | Self::Variant(_)
            | Self::Struct(_)
            | Self::Twice(_) => {}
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

    fn is_written_as(&self, plain: &Self) -> bool {
        match (self.content(), plain) {
            (Self::Object(typed), Self::Object(plain)) => are_written_as(typed, plain),
            (Self::Array(typed), Self::Array(plain)) => {
                let mut pairs = typed.iter().zip(plain);
                typed.len() == plain.len() && pairs.all(|(typed, plain)| typed.is_written_as(plain))
            }
            (typed @ (Self::F32(_) | Self::Variant(_)), _) => typed.clone().plain() == *plain,
            (typed, _) => typed == plain,
        }
    }

    fn is_identical(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Object(left), Self::Object(right)) => are_identical(left, right),
            (Self::Struct(left), Self::Struct(right)) => {
                left.shape == right.shape && left.content.is_identical(&right.content)
            }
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

impl fmt::Display for Shape {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name)?;
        if !self.fields.is_empty() {
            write!(formatter, " {{ {} }}", self.fields.join(", "))?;
        }
        Ok(())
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
            Self::F32(float) => serializer.serialize_f64(shortest(*float)),
            Self::Variant(name) => serializer.serialize_str(name),
            Self::Struct(typed) => typed.content.serialize(serializer),
            Self::Twice(values) => values[1].serialize(serializer),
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

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    /// Has few distinct values, so that two of them are often equal.
    fn any_typed() -> impl Strategy<Value = Json> {
        let leaves = vec![
            NULL.clone(),
            Json::SomeNull,
            Json::F32(0.1),
            Json::Scalar(0.1.into()),
            Json::Variant("a".into()),
            Json::Scalar("a".into()),
        ];
        prop::sample::select(leaves).prop_recursive(3, 8, 2, |part| {
            let in_struct = |content| {
                let shape = Shape::default();
                Json::Struct(Box::new(Struct { shape, content }))
            };
            prop_oneof![
                vec(part.clone(), 0..2).prop_map(Json::Array),
                vec(("[ab]", part.clone()), 0..3)
                    .prop_map(|all| Json::Object(Object::from_iter(all))),
                part.clone().prop_map(in_struct),
                [part.clone(), part].prop_map(|both| Json::Twice(Box::new(both))),
            ]
        })
    }

    proptest! {
        #[test]
        fn comparing_without_a_copy_agrees_with_comparing_a_plain_copy(typed in any_typed(), other in any_typed()) {
            let plain = typed.clone().plain();
            let other = other.plain();
            prop_assert!(typed.is_written_as(&plain));
            prop_assert_eq!(typed.is_written_as(&other), plain == other);
        }
    }
}
