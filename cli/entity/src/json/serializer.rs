//! Turns a value into [`Json`], in serde_json's representation.
//!
//! Maps and sequences keep their order. The fields of structs and the entries of hashed collections
//! are sorted, so that equal values have the same text in every process: that is how a server
//! recognizes a retried call.

use super::{Json, MAP, NULL, NUMBER, Object, Shape, Struct};
use crate::Value;
use serde::Serialize;
use serde::ser::{self, Error as _, SerializeMap as _};
use serde_json::value::Serializer as ToValue;
use serde_json::{Error, Result};
use std::any::type_name;

/// The name of the struct in which serde_json passes the text of a `RawValue`.
const RAW_VALUE: &str = "$serde_json::private::RawValue";

pub(super) struct Serializer;

macro_rules! serialize_scalars {
    ($($method:ident($scalar:ty)),*) => {$(
        fn $method(self, value: $scalar) -> Result<Json> {
            ToValue.$method(value).map(Json::Scalar)
        }
    )*};
}

impl ser::Serializer for Serializer {
    type Ok = Json;
    type Error = Error;
    type SerializeSeq = Elements;
    type SerializeTuple = Elements;
    type SerializeTupleStruct = Elements;
    type SerializeTupleVariant = Elements;
    type SerializeMap = Fields;
    type SerializeStruct = Fields;
    type SerializeStructVariant = Fields;

    serialize_scalars! {
        serialize_bool(bool), serialize_char(char), serialize_str(&str),
        serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64),
        serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64),
        serialize_i128(i128), serialize_u128(u128)
    }

    fn serialize_f32(self, value: f32) -> Result<Json> {
        if !value.is_finite() {
            return self.serialize_f64(value.into());
        }
        Ok(Json::F32(value))
    }

    fn serialize_f64(self, value: f64) -> Result<Json> {
        if !value.is_finite() {
            return Ok(Json::NotFinite(value.to_string()));
        }
        Ok(Json::Scalar(value.into()))
    }

    fn serialize_bytes(self, bytes: &[u8]) -> Result<Json> {
        self.collect_seq(bytes)
    }

    fn serialize_none(self) -> Result<Json> {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Json> {
        let json = value.serialize(self)?;
        Ok(if json == NULL { Json::SomeNull } else { json })
    }

    fn serialize_unit(self) -> Result<Json> {
        Ok(NULL.clone())
    }

    fn serialize_unit_struct(self, _: &str) -> Result<Json> {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Result<Json> {
        Ok(Json::Variant(variant.to_owned()))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        value: &T,
    ) -> Result<Json> {
        if name == MAP {
            return serde_json::from_value(value.serialize(ToValue)?).map(Json::Map);
        }
        let content = value.serialize(self)?;
        // An `Option` and a state must still recognize these.
        if content == NULL || matches!(content, Json::Map(_)) {
            return Ok(content);
        }
        let fields = Vec::new();
        let shape = Shape { name, fields };
        Ok(Json::Struct(Box::new(Struct { shape, content })))
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        variant: &str,
        value: &T,
    ) -> Result<Json> {
        Ok(tagged(Some(variant), value.serialize(self)?))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Elements> {
        Ok(Elements::default())
    }

    fn serialize_tuple(self, _: usize) -> Result<Elements> {
        Ok(Elements::default())
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Elements> {
        Ok(Elements::default())
    }

    fn serialize_tuple_variant(
        self,
        _: &str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Elements> {
        Ok(Elements {
            variant: Some(variant),
            ..Elements::default()
        })
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Fields> {
        Ok(Fields::default())
    }

    fn serialize_struct(self, name: &'static str, length: usize) -> Result<Fields> {
        let fields = Vec::with_capacity(length);
        Ok(Fields {
            shape: Shape { name, fields },
            fields: Object::with_capacity(length),
            ..Fields::default()
        })
    }

    fn serialize_struct_variant(
        self,
        _: &str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Fields> {
        Ok(Fields {
            variant: Some(variant),
            ..Fields::default()
        })
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<Json> {
        let elements = items.into_iter().map(|item| item.serialize(Self));
        let mut elements = elements.collect::<Result<Vec<_>>>()?;
        if is_hashed::<I>() {
            elements.sort_by_cached_key(Json::to_string);
        }
        Ok(Json::Array(elements))
    }

    fn collect_map<K: Serialize, V: Serialize, I: IntoIterator<Item = (K, V)>>(
        self,
        entries: I,
    ) -> Result<Json> {
        let mut map = Fields::default();
        for (key, value) in entries {
            map.serialize_entry(&key, &value)?;
        }
        if is_hashed::<I>() {
            map.fields.sort_keys();
        }
        map.end()
    }
}

/// serde does not say whether a collection's order means anything, so this goes by its name. One
/// that is not recognized keeps its order, which loses nothing.
fn is_hashed<Collection>() -> bool {
    let path = type_name::<Collection>().split('<').next();
    path.is_some_and(|path| path.ends_with("::HashMap") || path.ends_with("::HashSet"))
}

fn tagged(variant: Option<&str>, content: Json) -> Json {
    match variant {
        Some(variant) => Json::Object([(variant.to_owned(), content)].into()),
        None => content,
    }
}

#[derive(Default)]
pub(super) struct Elements {
    variant: Option<&'static str>,
    elements: Vec<Json>,
}

macro_rules! serialize_elements {
    ($($sequence:ident::$method:ident),*) => {$(
        impl ser::$sequence for Elements {
            type Ok = Json;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<()> {
                self.elements.push(value.serialize(Serializer)?);
                Ok(())
            }

            fn end(self) -> Result<Json> {
                Ok(tagged(self.variant, Json::Array(self.elements)))
            }
        }
    )*};
}

serialize_elements! {
    SerializeSeq::serialize_element, SerializeTuple::serialize_element,
    SerializeTupleStruct::serialize_field, SerializeTupleVariant::serialize_field
}

#[derive(Default)]
pub(super) struct Fields {
    variant: Option<&'static str>,
    shape: Shape,
    fields: Object,
    /// The key of a map's next value.
    key: String,
}

impl ser::SerializeMap for Fields {
    type Ok = Json;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<()> {
        // serde_json's rules for keys are reachable only through a map.
        if let Value::Object(entry) = ser::Serializer::collect_map(ToValue, [(key, ())])? {
            self.key = entry.into_iter().map(|(key, _)| key).collect();
        }
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<()> {
        let key = std::mem::take(&mut self.key);
        self.insert(key, value.serialize(Serializer))
    }

    fn end(self) -> Result<Json> {
        Ok(Json::Object(self.fields))
    }
}

macro_rules! serialize_fields {
    ($($structure:ident),*) => {$(
        impl ser::$structure for Fields {
            type Ok = Json;
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(
                &mut self,
                name: &'static str,
                value: &T,
            ) -> Result<()> {
                let mut json = value.serialize(Serializer);
                // Derived code passes a bare `str` only as the tag of an enum.
                if self.shape.fields.is_empty()
                    && type_name::<T>() == "str"
                    && let Ok(Json::Scalar(Value::String(tag))) = &mut json
                    && name != NUMBER
                    && name != RAW_VALUE
                {
                    json = Ok(Json::Variant(std::mem::take(tag)));
                }
                self.shape.fields.push(name);
                self.insert(name.to_owned(), json)
            }

            fn skip_field(&mut self, name: &'static str) -> Result<()> {
                self.shape.fields.push(name);
                Ok(())
            }

            fn end(self) -> Result<Json> {
                self.into_struct()
            }
        }
    )*};
}

serialize_fields! { SerializeStruct, SerializeStructVariant }

impl Fields {
    fn insert(&mut self, name: String, value: Result<Json>) -> Result<()> {
        let value = value.map_err(|error| Error::custom(format_args!("{name}: {error}")))?;
        let (index, first) = self.fields.insert_full(name, value);
        let (name, last) = self.fields.get_index_mut(index).expect("it was inserted");
        let Some(first) = first.filter(|first| first.to_value() != last.to_value()) else {
            return Ok(());
        };
        if matches!((&first, &*last), (Json::Map(_), _) | (_, Json::Map(_))) {
            return Err(Error::custom(format_args!(
                "{name}: expected no other value with the name of a `LazyMap`"
            )));
        }
        *last = Json::Twice(Box::new([first, last.clone()]));
        Ok(())
    }

    fn into_struct(mut self) -> Result<Json> {
        if let Some((name, Json::Scalar(Value::String(text)))) = self.fields.first()
            && (name == NUMBER || name == RAW_VALUE)
        {
            return serde_json::from_str(text);
        }
        self.fields.sort_keys();
        let typed = Struct {
            shape: self.shape,
            content: Json::Object(self.fields),
        };
        Ok(tagged(self.variant, Json::Struct(Box::new(typed))))
    }
}
