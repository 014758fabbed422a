//! Reads and validates the lines of an import. A value is never parsed and written again, which
//! would round its numbers.

use crate::commands::entity::export::{ITEM_MARK, depth, marks};
use chatroom_entity_protocol::limits::{MAX_DEPTH, MAX_NAME, MAX_PAYLOAD};
use chatroom_entity_protocol::{Fields, is_name};
use serde::de::{
    self, Deserialize, DeserializeOwned, Deserializer, IgnoredAny, MapAccess, Visitor,
};
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, BufRead, Read};
use std::num::NonZeroU32;

/// The size in bytes of the longest line, which is well above that of any line of an export.
const MAX_LINE: usize = 8 << 20;
/// The kinds of lines that an export has, and an import leaves out.
const OTHER_KINDS: [&str; 8] = [
    "event",
    "call",
    "timer",
    "send",
    "task",
    "ask",
    "deferred",
    "dead_letter",
];
/// The fields that tell such lines apart, and do not change while the work waits.
const LASTING_FIELDS: [&str; 14] = [
    "id",
    "number",
    "name",
    "handler",
    "arguments",
    "arguments_text",
    "value",
    "value_text",
    "to",
    "route",
    "message",
    "date",
    "schedule",
    "zone",
];

/// Reads the next line, or as much of it as shows that it is too long. Returns whether there was one.
pub(super) fn read_line(source: &mut dyn BufRead, line: &mut Vec<u8>) -> io::Result<bool> {
    line.clear();
    Read::take(&mut *source, MAX_LINE as u64 + 1).read_until(b'\n', line)?;
    if line.len() > MAX_LINE && !line.ends_with(b"\n") {
        source.skip_until(b'\n')?;
    }
    Ok(!line.is_empty())
}

/// Returns whether the input has ended within the JSON of this line.
pub(super) fn is_cut(line: &[u8]) -> bool {
    line.len() <= MAX_LINE
        && !line.ends_with(b"\n")
        && serde_json::from_slice::<IgnoredAny>(line).is_err_and(|error| error.is_eof())
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Line {
    Blank,
    /// A state or an item, as an encoded [`Row`].
    Data(String),
    /// A line that can't be imported.
    Other {
        kind: &'static str,
        /// Its type, key, kind, handler and a hash, with tabs between them. Two exports give the
        /// same identity to the same piece of work.
        identity: String,
    },
    End(End),
}

/// The last line of an export.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct End {
    pub(super) is_complete: bool,
    /// How many other lines the export has. Input that was written by hand need not say.
    pub(super) lines: Option<u64>,
    /// Whether 0.1.6 or an earlier release wrote it.
    pub(super) is_old: bool,
}

impl Line {
    /// Parses the line with this number, or says what is wrong with it.
    pub(super) fn parse(bytes: &[u8], number: u64) -> Result<Self, String> {
        if bytes.len() > MAX_LINE {
            return Err(format!(
                "it has more than {MAX_LINE} bytes: expected one JSON object on each line"
            ));
        }
        let text = str::from_utf8(bytes)
            .map_err(|error| format!("byte {}: expected UTF-8", error.valid_up_to() + 1))?;
        // If files were concatenated, any line may begin with a byte order mark.
        let text = text.trim_start_matches('\u{feff}').trim_ascii_end();
        if text.is_empty() {
            return Ok(Self::Blank);
        }
        let mut object = Object::parse(text)?;
        let kind: String = object.take("kind", "a string")?;
        match &*kind {
            "state" | "item" => object.into_row(&kind, number).map(Self::Data),
            "end" => Ok(Self::End(End {
                is_complete: object.take("complete", "true or false")?,
                lines: object.take_optional("lines", "a whole number")?,
                is_old: object.0.contains_key("date") && !object.0.contains_key("format"),
            })),
            _ => match OTHER_KINDS.into_iter().find(|other| *other == kind) {
                Some(kind) => Ok(Self::Other {
                    kind,
                    identity: object.into_identity(kind)?,
                }),
                None => Err(format!(
                    "`kind` is {:?}: expected \"state\", \"item\" or another kind of an export",
                    beginning(&kind)
                )),
            },
        }
    }
}

/// A state or an item. Its encoding has these fields with tabs between them. No name has a lower
/// character, so sorting puts the rows of an entity together, with its state first.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Row<'a> {
    pub(super) entity_type: &'a str,
    pub(super) key: &'a str,
    /// This and `item` are empty for a state.
    pub(super) map: &'a str,
    pub(super) item: &'a str,
    pub(super) line: u64,
    /// The text to store.
    pub(super) value: &'a str,
}

impl<'a> Row<'a> {
    /// The empty text gives a row of no entity.
    pub(super) fn decode(text: &'a str) -> Self {
        let mut fields = Fields::new(text);
        Self {
            entity_type: fields.text(),
            key: fields.text(),
            map: fields.text(),
            item: fields.text(),
            line: fields.text().parse().unwrap_or_default(),
            value: fields.rest(),
        }
    }

    pub(super) const fn is_state(&self) -> bool {
        self.map.is_empty()
    }

    pub(super) fn has_entity_of(&self, other: &Row<'_>) -> bool {
        self.key == other.key && self.entity_type == other.entity_type
    }
}

/// The fields of a line that have not been taken yet.
struct Object<'a>(BTreeMap<String, &'a RawValue>);

impl<'a> Deserialize<'a> for Object<'a> {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(BTreeMap::new()))
    }
}

/// Refuses a repeated field, of which an index would take the first value, and a worker the last.
impl<'a> Visitor<'a> for Object<'a> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut fields: A) -> Result<Self, A::Error> {
        while let Some((name, value)) = fields.next_entry::<String, _>()? {
            if self.0.contains_key(&name) {
                let name = beginning(&name);
                return Err(de::Error::custom(format!(
                    "`{name}` is repeated: expected each field once"
                )));
            }
            self.0.insert(name, value);
        }
        Ok(self)
    }
}

impl<'a> Object<'a> {
    fn parse(text: &'a str) -> Result<Self, String> {
        if !text.trim_ascii_start().starts_with('{') {
            return Err(format!("{}: expected a JSON object", beginning(text)));
        }
        serde_json::from_str(text).map_err(|error| {
            // The library counts the lines of this one line.
            let message = error.to_string();
            let reason = message.split(" at line ").next().unwrap_or_default();
            if error.is_data() {
                return reason.into();
            }
            format!("invalid JSON at column {}: {reason}", error.column())
        })
    }

    fn take_text(&mut self, name: &str, expected: &str) -> Result<&'a str, String> {
        let value = self.0.remove(name).map(RawValue::get);
        value.ok_or_else(|| format!("`{name}` is missing: expected {expected}"))
    }

    fn take<T: DeserializeOwned>(&mut self, name: &str, expected: &str) -> Result<T, String> {
        let text = self.take_text(name, expected)?;
        serde_json::from_str(text)
            .map_err(|_| format!("`{name}` is {}: expected {expected}", beginning(text)))
    }

    fn take_name(&mut self, field: &str) -> Result<String, String> {
        let name: String = self.take(field, "a string")?;
        if !is_name(&name) {
            return Err(format!(
                "`{field}` is {:?}: expected 1 to {MAX_NAME} bytes without control characters",
                beginning(&name)
            ));
        }
        Ok(name)
    }

    /// A tool that selects fields writes `null` for one that is absent.
    fn take_optional<T: DeserializeOwned>(
        &mut self,
        name: &str,
        expected: &str,
    ) -> Result<Option<T>, String> {
        if !self.0.contains_key(name) {
            return Ok(None);
        }
        self.take(name, expected)
    }

    fn take_marks(&mut self) -> Result<Option<marks::Marks>, String> {
        let marks = self.take_optional("marks", "an object")?;
        if let Some((place, value, expected)) = marks.as_ref().and_then(marks::mistake) {
            let value = beginning(&value.to_string());
            return Err(format!(
                "in `marks`, `{place}` is {value}: expected {expected}"
            ));
        }
        Ok(marks)
    }

    fn into_identity(mut self, kind: &str) -> Result<String, String> {
        let entity_type = self.take_name("type")?;
        let key = self.take_name("key")?;
        // The date of a schedule is that of its next run.
        if self.0.contains_key("schedule") {
            self.0.remove("date");
        }
        let mut hasher = DefaultHasher::new();
        for name in LASTING_FIELDS {
            // A JSON tool may have changed the spaces, the escapes and the order of members.
            let text = self.0.get(name).map_or("null", |value| value.get());
            let value = serde_json::from_str::<Value>(text);
            value.map_err(|_| text).hash(&mut hasher);
        }
        let handler = self.take_name("handler").unwrap_or_default();
        let hash = hasher.finish();
        Ok(format!("{entity_type}\t{key}\t{kind}\t{handler}\t{hash}"))
    }

    fn into_row(mut self, kind: &str, line: u64) -> Result<String, String> {
        let entity_type = self.take_name("type")?;
        let key = self.take_name("key")?;
        let value = self.take_text("value", "JSON")?;
        if depth(value) > MAX_DEPTH {
            return Err(format!("`value` is nested more than {MAX_DEPTH} deep"));
        }
        // An export of 0.1.6 has its marks in the value.
        let marks = self.take_marks()?.unwrap_or_else(|| marks::read(value));
        let mut value = marks::write(value, &marks).trim_start().to_owned();
        let mut map = String::new();
        let mut item = String::new();
        if kind == "item" {
            map = self.take_name("map")?;
            item = self.take_name("item")?;
            let mut version = NonZeroU32::MIN;
            if self.0.contains_key("version") {
                version = self.take("version", "a whole number from 1")?;
            }
            value = with_version(value, version);
        } else if !value.starts_with('{') {
            return Err(format!(
                "`value` is {}: expected an object",
                beginning(&value)
            ));
        } else if let Err(reason) = Object::parse(&value) {
            return Err(format!("in `value`, {reason}"));
        }
        if value.len() > MAX_PAYLOAD {
            let size = value.len();
            return Err(format!(
                "`value` has {size} bytes: expected at most {MAX_PAYLOAD}"
            ));
        }
        if let Some(name) = self.0.keys().next() {
            return Err(format!(
                "a line of the kind \"{kind}\" has no field `{}`",
                beginning(name)
            ));
        }
        Ok(format!(
            "{entity_type}\t{key}\t{map}\t{item}\t{line}\t{value}"
        ))
    }
}

/// Returns an item as workers store it. A value that only looks as if it had a version gets one too.
fn with_version(value: String, version: NonZeroU32) -> String {
    let looks_versioned = || {
        value.starts_with('[')
            && serde_json::from_str::<(String, IgnoredAny, IgnoredAny)>(&value)
                .is_ok_and(|(mark, ..)| mark == ITEM_MARK)
    };
    if version.get() > 1 || looks_versioned() {
        format!("[\"{ITEM_MARK}\",{version},{value}]")
    } else {
        value
    }
}

/// Returns as much of a wrong value as an error quotes.
fn beginning(text: &str) -> String {
    match text.char_indices().nth(40) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.into(),
    }
}
