//! Finds the names of a type's variants or fields, which derived code passes to a deserializer.

use serde::de::value::{Error, StrDeserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, VariantAccess, Visitor,
};
use std::collections::BTreeSet;
use std::mem;

type Names = &'static [&'static str];

/// The serialized names in a type, aliases included. A list is empty if it does not apply.
#[derive(Default)]
pub(crate) struct TypeNames {
    pub(crate) variants: Names,
    pub(crate) fields: Names,
    /// The variant to look into.
    variant: Option<&'static str>,
    has_fields: bool,
    /// Tells that variant from others, under whichever name it was asked for.
    identity: String,
}

pub(crate) fn of<T: DeserializeOwned>() -> TypeNames {
    let mut names = TypeNames::default();
    // This always fails, after it has recorded the names.
    let _ = T::deserialize(&mut names);
    names
}

/// Returns the fields of an enum's variant, unless they are hidden, as by `serde(flatten)`.
pub(crate) fn arguments<T: DeserializeOwned>(variant: &'static str) -> Option<Names> {
    let names = of_variant::<T>(variant);
    names.has_fields.then_some(names.fields)
}

/// Returns the names of an enum's variants, except for the `excluded` ones and their aliases.
pub(crate) fn variants_except<T: DeserializeOwned>(excluded: Names) -> Vec<&'static str> {
    let identity = |name: &&'static str| of_variant::<T>(name).identity;
    let mut names = of::<T>().variants.to_vec();
    let identities: BTreeSet<_> = names.iter().map(identity).collect();
    // Code that was not derived may give all variants the same identity.
    if identities.len() > 1 {
        let excluded: BTreeSet<_> = excluded.iter().map(identity).collect();
        names.retain(|name| !excluded.contains(&identity(name)));
    }
    names.retain(|name| !excluded.contains(name));
    names
}

fn of_variant<T: DeserializeOwned>(variant: &'static str) -> TypeNames {
    let mut names = TypeNames {
        variant: Some(variant),
        ..TypeNames::default()
    };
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
        if self.variant.is_some() {
            return visitor.visit_enum(self);
        }
        self.deserialize_any(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.fields = fields;
        self.has_fields = true;
        self.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map identifier ignored_any
    }
}

impl<'de> EnumAccess<'de> for &mut TypeNames {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        let name = StrDeserializer::new(self.variant.take().unwrap_or_default());
        // Derived code turns each name into a variant of a private enum.
        let variant = seed.deserialize(name)?;
        self.identity = format!("{:?}", mem::discriminant(&variant));
        Ok((variant, self))
    }
}

impl<'de> VariantAccess<'de> for &mut TypeNames {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        self.has_fields = true;
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_any(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_struct("", fields, visitor)
    }
}
