//! Generates calls from their types, with a deserializer that invents whatever it is asked for.

use super::Random;
use serde::de::value::{Error, StrDeserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};

/// Maximum number of elements in a list or map.
const MAX_LENGTH: u64 = 3;
/// Below this depth, options and collections are empty, so that recursive types stay small.
const FILLED_DEPTH: usize = 5;
/// The depth at which an attempt fails, since a recursive enum may never choose a leaf.
const MAX_DEPTH: usize = 12;

type Names = &'static [&'static str];

/// Generates this variant of an enum. It fails if a type rejects the value that it is offered.
pub(super) fn variant<T: DeserializeOwned>(
    name: &'static str,
    random: &mut Random,
) -> Result<T, Error> {
    T::deserialize(Generator {
        random,
        variant: Some(name),
        depth: 0,
    })
}

struct Generator<'a> {
    random: &'a mut Random,
    variant: Option<&'static str>,
    depth: usize,
}

impl<'a> Generator<'a> {
    fn nested(&mut self) -> Result<Generator<'_>, Error> {
        if self.depth == MAX_DEPTH {
            return Err(Error::custom("the type is nested too deeply"));
        }
        Ok(Generator {
            random: self.random,
            variant: None,
            depth: self.depth + 1,
        })
    }

    fn length(&mut self) -> usize {
        let most = if self.depth > FILLED_DEPTH {
            0
        } else {
            MAX_LENGTH
        };
        self.random.number(0..=most) as usize
    }

    /// Favours small numbers, which often equal each other and hit boundaries.
    fn unsigned(&mut self) -> u64 {
        let most = self.random.choose(&[3, 10, 100]);
        self.random.number(0..=most)
    }

    fn signed(&mut self) -> i64 {
        let sign = if self.random.chance(0.1) { -1 } else { 1 };
        sign * self.unsigned() as i64
    }

    fn items(self, left: usize) -> Items<'a> {
        Items {
            generator: self,
            left,
        }
    }
}

macro_rules! scalars {
    ($($($method:ident)+ => $visit:ident($make:expr);)+) => {$($(
        fn $method<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
            let make: fn(&mut Self) -> _ = $make;
            visitor.$visit(make(&mut self))
        }
    )+)+};
}

impl<'de> Deserializer<'de> for Generator<'_> {
    type Error = Error;

    scalars! {
        deserialize_bool => visit_bool(|generator| generator.random.chance(0.5));
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
            => visit_u64(Self::unsigned);
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
            => visit_i64(Self::signed);
        deserialize_f32 deserialize_f64 => visit_f64(|generator| generator.signed() as f64 / 2.0);
        deserialize_char => visit_char(|generator| generator.random.choose(&['a', 'b', 'é']));
        deserialize_str deserialize_string deserialize_identifier deserialize_ignored_any
            => visit_str(|generator| generator.random.name());
        deserialize_bytes deserialize_byte_buf
            => visit_bytes(|generator| generator.random.name().as_bytes());
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.random.chance(0.5) {
            self.deserialize_i64(visitor)
        } else {
            self.deserialize_str(visitor)
        }
    }

    fn deserialize_option<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        if self.length() == 0 {
            visitor.visit_none()
        } else {
            visitor.visit_some(self.nested()?)
        }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        let length = self.length();
        visitor.visit_seq(self.items(length))
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_seq(self.items(length))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_seq(self.items(length))
    }

    fn deserialize_map<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        let length = self.length();
        visitor.visit_map(self.items(length))
    }

    // By position, since `fields` includes aliases, which a map would offer as duplicates.
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_seq(self.items(fields.len()))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        mut self,
        _: &str,
        variants: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        if self.variant.is_none() && !variants.is_empty() {
            self.variant = Some(self.random.choose(variants));
        }
        visitor.visit_enum(self)
    }

    // Types such as `IpAddr` then ask for numbers instead of a string in their own syntax.
    fn is_human_readable(&self) -> bool {
        false
    }
}

impl<'de> EnumAccess<'de> for Generator<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        let name = StrDeserializer::new(self.variant.unwrap_or_default());
        Ok((seed.deserialize(name)?, self))
    }
}

impl<'de> VariantAccess<'de> for Generator<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.nested()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self.items(length))
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self.items(fields.len()))
    }
}

/// The elements of a sequence, or the entries of a map.
struct Items<'a> {
    generator: Generator<'a>,
    left: usize,
}

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        self.next_value_seed(seed).map(Some)
    }
}

impl<'de> MapAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.generator.nested()?)
    }
}
