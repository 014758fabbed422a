//! Finds the field that a `serde(alias)` belongs to.
//!
//! Derived code reveals the field only in the error for an object that has both names. It passes
//! the field to the error's constructor, so a custom error type can capture it.

use crate::json::{Json, NULL, Object};
use serde::de::value::StrDeserializer;
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, MapAccess, Visitor};
use std::fmt;

/// Returns a field of `T` that `object` has under two names, unless another error comes first.
pub(crate) fn duplicate_field<T: DeserializeOwned>(object: &Object) -> Option<&'static str> {
    let entries = Entries {
        rest: object.iter(),
        value: &NULL,
    };
    T::deserialize(entries).err()?.duplicate
}

#[derive(Debug)]
struct Error {
    duplicate: Option<&'static str>,
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, formatter)
    }
}

impl std::error::Error for Error {}

impl de::Error for Error {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self { duplicate: None }
    }

    fn duplicate_field(field: &'static str) -> Self {
        let duplicate = Some(field);
        Self { duplicate }
    }
}

struct Entries<'a> {
    rest: indexmap::map::Iter<'a, String, Json>,
    /// The value of the last key.
    value: &'a Json,
}

impl<'de> MapAccess<'de> for Entries<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        let Some((key, value)) = self.rest.next() else {
            return Ok(None);
        };
        self.value = value;
        seed.deserialize(StrDeserializer::new(key)).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        let value = seed.deserialize(self.value.to_value());
        value.map_err(de::Error::custom)
    }
}

impl<'de> Deserializer<'de> for Entries<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}
