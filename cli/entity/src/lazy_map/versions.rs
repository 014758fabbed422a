//! Tags an item with its version when it is stored, and upgrades it when it is read. In between, a
//! map holds only plain values of the current version.
//!
//! An item above version 1 is stored as `[MARK, version, value]`. A field in the value would not
//! work: the value need not be an object, and code unaware of versions would ignore the field.

use crate::json::Json;
use crate::{Entity, Error, Result, Value, effect, panics, upgrade};

const MARK: &str = "$item_version";

/// What an entity type declares about the items of its maps.
#[derive(Clone, Copy)]
pub(crate) struct Versions {
    by_map: &'static [(&'static str, u32)],
    upgrade: fn(&str, &mut Value, u32) -> Result<()>,
}

impl Versions {
    pub(crate) fn of<E: Entity>() -> Self {
        Self {
            by_map: E::ITEM_VERSIONS,
            upgrade: E::upgrade_item,
        }
    }

    /// Returns what is stored for a value. One that only looks as if it had a version gets one too.
    pub(crate) fn write(self, map: &str, value: Json) -> Json {
        let version = self.current(map);
        if version == 1 && split(&value).is_none() {
            return value;
        }
        let mark = Json::Scalar(MARK.into());
        Json::Array(vec![mark, Json::Scalar(version.into()), value])
    }

    /// Returns the value of a stored item.
    pub(crate) fn read(self, map: &str, key: &str, item: &Json) -> Result<Json> {
        let first = Json::Scalar(1.into());
        let (version, value) = split(item).unwrap_or((&first, item));
        let mut value = value.clone();
        let step =
            |value: &mut Value, version| panics::as_error(|| (self.upgrade)(map, value, version));
        upgrade::run(&mut value, version, self.current(map), step).map_err(|error| {
            let reason = error.reason();
            Error::retry(format!("can't read the item {key:?} of `{map}`: {reason}"))
        })?;
        Ok(value)
    }

    pub(super) fn write_text(self, map: &str, key: &str, text: &str) -> Result<String> {
        if self.is_plain(map, text) {
            return Ok(text.to_owned());
        }
        let item = self.write(map, serde_json::from_str(text)?);
        effect::payload(&format!("the item {key:?}"), &item)
    }

    pub(super) fn read_text(self, map: &str, key: &str, text: String) -> Result<String> {
        if self.is_plain(map, &text) {
            return Ok(text);
        }
        let item = serde_json::from_str(&text).map_err(Error::retry)?;
        Ok(self.read(map, key, &item)?.to_string())
    }

    /// Spares a map without versions the parsing. An import may spell the mark with escapes.
    fn is_plain(self, map: &str, text: &str) -> bool {
        self.current(map) == 1
            && !(text.trim_start().starts_with('[')
                && (text.contains(MARK) || text.contains("\\u")))
    }

    fn current(self, map: &str) -> u32 {
        let declared = self.by_map.iter().find(|(name, _)| *name == map);
        declared.map_or(1, |(_, version)| *version)
    }
}

/// Returns the version and the value of an item that has both.
fn split(item: &Json) -> Option<(&Json, &Json)> {
    match item.as_array() {
        [Json::Scalar(mark), version, value] if mark == MARK => Some((version, value)),
        _ => None,
    }
}
