//! The limits of a GoOvid configuration file, and of the errors about it.
//!
//! A value of two bytes in the file takes hundreds in a running server, so the file's size alone
//! does not bound the memory. A first pass therefore measures the JSON without keeping any of it.

use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use std::fmt;

/// The maximum size of the file in bytes.
pub(super) const MAX_SIZE: usize = 64 << 20;
/// The maximum number of JSON values, at any depth.
const MAX_VALUES: usize = 500_000;
/// The maximum size of all strings and keys together, in bytes.
const MAX_STRINGS: usize = 8 << 20;
/// The maximum size of a key in bytes.
const MAX_KEY: usize = 255;
/// How many mistakes are reported at once.
pub(super) const MAX_MISTAKES: usize = 20;
/// How many bytes a long text keeps at each end in an error.
const EXCERPT: usize = 120;

/// Shortens a long string by removing its middle. An error keeps its location and its expectation,
/// which are at the two ends.
pub(super) fn abridge(text: &str) -> String {
    if text.len() <= 3 * EXCERPT {
        return text.to_owned();
    }
    let head = (0..=EXCERPT).rev().find_map(|end| text.get(..end));
    let tail = (text.len() - EXCERPT..=text.len()).find_map(|start| text.get(start..));
    [head.unwrap_or_default(), tail.unwrap_or_default()].join("…")
}

/// Checks that a text begins with JSON that is within the limits.
pub(super) fn check(text: &str) -> serde_json::Result<()> {
    Totals::default().deserialize(&mut serde_json::Deserializer::from_str(text))
}

/// What has been read so far.
#[derive(Default)]
struct Totals {
    values: usize,
    string_bytes: usize,
}

impl Totals {
    fn add_values<E: de::Error>(&mut self, count: usize) -> Result<(), E> {
        self.values += count;
        if self.values > MAX_VALUES {
            return Err(E::custom(format_args!(
                "too many values: expected at most {MAX_VALUES} in the file, and found another"
            )));
        }
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for &mut Totals {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        self.add_values::<D::Error>(1)?;
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Totals {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_i64<E>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<(), E> {
        self.string_bytes += text.len();
        if self.string_bytes > MAX_STRINGS {
            return Err(E::custom(format_args!(
                "expected at most {MAX_STRINGS} bytes of strings in the file, and reached {}",
                self.string_bytes
            )));
        }
        // In an attribute, a string with commas is a list.
        self.add_values(text.matches(',').count())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        while list.next_element_seed(&mut *self)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(key) = map.next_key::<String>()? {
            if key.len() > MAX_KEY {
                return Err(de::Error::custom(format_args!(
                    "the key {:?} has {} bytes: expected at most {MAX_KEY}",
                    abridge(&key),
                    key.len()
                )));
            }
            self.visit_str::<A::Error>(&key)?;
            map.next_value_seed(&mut *self)?;
        }
        Ok(())
    }
}
