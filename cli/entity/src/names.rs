//! Finds the names of a type's variants or fields, which derived code passes to a deserializer.

use serde::de::{DeserializeOwned, Deserializer, Error as _, Visitor, value::Error};

type Names = &'static [&'static str];

/// The serialized names in a type, aliases included. A list is empty if it does not apply.
#[derive(Default)]
pub(crate) struct TypeNames {
    pub(crate) variants: Names,
    pub(crate) fields: Names,
}

pub(crate) fn of<T: DeserializeOwned>() -> TypeNames {
    let mut names = TypeNames::default();
    // This always fails, after it has recorded the names.
    let _ = T::deserialize(&mut names);
    names
}

impl<'de> Deserializer<'de> for &mut TypeNames {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom(""))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        variants: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.variants = variants;
        self.deserialize_any(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.fields = fields;
        self.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map identifier ignored_any
    }
}
