//! Finds the type of a struct's field, by what derived code asks of a deserializer.

use crate::panics;
use serde::de::value::{Error, MapDeserializer};
use serde::de::{DeserializeOwned, Deserializer, Error as _, IntoDeserializer, Visitor};
use std::iter;

/// The type of a field, also within an `Option` or a newtype.
pub(super) enum FieldType {
    /// An enum with these variants, aliases included.
    Enum(&'static [&'static str]),
    /// A number, with the name of its type in a JSON schema.
    Number(&'static str),
    /// Any other type, or one that is hidden, as by `serde(flatten)`.
    Other,
}

impl FieldType {
    pub(super) fn of<T: DeserializeOwned>(field: &str) -> Self {
        let mut found = Self::Other;
        let fields = MapDeserializer::new(iter::once((field, &mut found)));
        // This fails after it has recorded the type, and a field's own code may then panic.
        panics::catch_unpoisoned(|| T::deserialize(fields));
        found
    }
}

impl IntoDeserializer<'_> for &mut FieldType {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

macro_rules! record_number {
    ($name:literal: $($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            *self = FieldType::Number($name);
            self.deserialize_any(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut FieldType {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom(""))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        *self = FieldType::Enum(variants);
        self.deserialize_any(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    record_number! { "number": deserialize_f32 deserialize_f64 }
    record_number! {
        "integer":
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64
    }

    serde::forward_to_deserialize_any! {
        bool char str string bytes byte_buf unit unit_struct seq tuple tuple_struct map
        struct identifier ignored_any
    }
}
