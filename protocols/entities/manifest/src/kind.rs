//! Reads the text of a condition, in a URL or on a command line, as a value of its field.

use crate::{Index, Manifest};
use chatroom_entity_protocol::find::Collation;
use chatroom_entity_protocol::instant;
use chatroom_entity_protocol::limits::{MAX_CONTEXT, MAX_DEPTH};
use serde::{Deserialize, Serialize};
use serde_json::{Number, Value, json};
use std::mem::discriminant;

/// Which values an indexed field has, besides `null`. Shards store its JSON.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// Any string.
    Text,
    /// A whole number.
    Integer,
    /// Any number.
    Number,
    /// `true` or `false`.
    Boolean,
    /// A number that may be stored as a string.
    Decimal,
    /// A date and time.
    Instant,
    /// A day.
    Date,
    /// A UUID.
    Uuid,
    /// One of these values.
    OneOf(Vec<Value>),
    /// The first of these that can read a value.
    Union(Vec<Self>),
    /// A value is JSON if it can be, and else a string.
    Unknown,
}

impl Kind {
    /// Returns the kind of an index's field.
    #[must_use]
    pub fn of(index: &Index, manifest: &Manifest) -> Self {
        match Collation::parse(&index.collation) {
            Some(Collation::Decimal) => return Self::Decimal,
            Some(Collation::Instant) => return Self::Instant,
            Some(Collation::Plain) | None => {}
        }
        let mut alternatives = Alternatives::default();
        if let Some(schema) = &index.schema {
            alternatives.add(schema, manifest, MAX_DEPTH);
        }
        let Alternatives {
            mut types,
            mut values,
        } = alternatives;
        types.retain(|name| *name != "null");
        values.retain(|value| !value.is_null());
        let mut kinds: Vec<_> = types
            .into_iter()
            .map(|name| match name {
                "string" => Self::Text,
                "integer" => Self::Integer,
                "number" => Self::Number,
                "boolean" => Self::Boolean,
                "date" => Self::Date,
                "uuid" => Self::Uuid,
                _ => Self::Unknown,
            })
            .collect();
        if !values.is_empty() {
            kinds.push(Self::OneOf(values));
        }
        let takes_all = |kind: &Self| matches!(kind, Self::Text | Self::Unknown);
        match kinds.len() {
            0 if index.default.is_string() => Self::Text,
            1 => kinds.remove(0),
            2.. if !kinds.iter().any(takes_all) => Self::Union(kinds),
            _ => Self::Unknown,
        }
    }

    /// Returns the JSON of this kind or, if a description has no room for that, of a wider one.
    pub(crate) fn encode(&self) -> String {
        let exact = json!(self).to_string();
        if exact.len() <= MAX_CONTEXT {
            exact
        } else if matches!(self, Self::OneOf(values) if values.iter().all(Value::is_string)) {
            Self::Text.encode()
        } else {
            Self::Unknown.encode()
        }
    }

    /// Returns whether JSON that is no value of this kind still has a place in their order, as 1.5
    /// has among integers, and "2030-01" among dates.
    #[must_use]
    pub fn is_bounded_by(&self, bound: &Value) -> bool {
        match self {
            Self::Integer | Self::Number => bound.is_number(),
            Self::Boolean => bound.is_boolean(),
            Self::Text | Self::Uuid => bound.is_string(),
            Self::Date => bound
                .as_str()
                .is_some_and(|text| text.chars().take(4).all(|digit| digit.is_ascii_digit())),
            // Servers refuse a string that the collation can't read.
            Self::Instant => bound.is_string(),
            Self::Decimal => bound.is_string() || bound.is_number(),
            Self::OneOf(values) => values
                .iter()
                .any(|value| discriminant(value) == discriminant(bound)),
            Self::Union(kinds) => kinds.iter().any(|kind| kind.is_bounded_by(bound)),
            Self::Unknown => true,
        }
    }

    /// Returns the schema of exactly what [`Self::read`] takes.
    #[must_use]
    pub fn schema(&self) -> Value {
        match self {
            Self::Text | Self::Unknown => json!({ "type": "string" }),
            Self::Integer => json!({ "type": "integer" }),
            Self::Number | Self::Decimal => json!({ "type": "number" }),
            Self::Boolean => json!({ "type": "boolean" }),
            Self::Instant => json!({ "type": "string", "format": "date-time" }),
            Self::Date => json!({ "type": "string", "format": "date" }),
            Self::Uuid => json!({ "type": "string", "format": "uuid" }),
            Self::OneOf(values) => json!({ "enum": values }),
            Self::Union(kinds) => {
                json!({ "anyOf": kinds.iter().map(Self::schema).collect::<Vec<_>>() })
            }
        }
    }

    /// Returns the JSON for the text of a value, or what was expected. Numbers keep their digits.
    pub fn read(&self, text: &str) -> Result<String, String> {
        let is_number = text.trim() == text && text.parse::<Number>().is_ok();
        let is_boolean = matches!(text, "true" | "false");
        let literal = |fits: bool, expected: &str| {
            if fits {
                Ok(text.into())
            } else {
                Err(expected.into())
            }
        };
        match self {
            Self::Integer => literal(is_number && !text.contains(['.', 'e', 'E']), "an integer"),
            Self::Number => literal(is_number, "a number"),
            Self::Boolean => literal(is_boolean, "true or false"),
            // As a string, it reaches the hook without rounding.
            Self::Decimal if is_number => Ok(json!(text).to_string()),
            Self::Decimal => Err("a number".into()),
            Self::Unknown if is_number || is_boolean => Ok(text.into()),
            Self::Unknown => {
                let quoted = serde_json::from_str::<String>(text);
                Ok(json!(quoted.as_deref().unwrap_or(text)).to_string())
            }
            Self::Text => Ok(json!(text).to_string()),
            Self::Instant => {
                // The `+` of an offset arrives as a space, unless it was escaped.
                let mended = text
                    .rsplit_once(' ')
                    .map(|(time, zone)| format!("{time}+{zone}"));
                let mut readings = [text].into_iter().chain(mended.as_deref());
                let date = readings.find(|text| instant::parse(text).is_some());
                date.map(|date| json!(date).to_string())
                    .ok_or_else(|| "a date and time such as 2030-01-31T09:00:00Z".into())
            }
            Self::Date if text.len() == "YYYY-MM-DD".len() && instant::parse(text).is_some() => {
                Ok(json!(text).to_string())
            }
            Self::Date => Err("a date such as 2030-01-31".into()),
            // A state has it in lower case.
            Self::Uuid if is_uuid(text) => Ok(json!(text.to_ascii_lowercase()).to_string()),
            Self::Uuid => Err("a UUID with hyphens".into()),
            Self::Union(kinds) => {
                let mut expected = Vec::new();
                for kind in kinds {
                    match kind.read(text) {
                        Ok(json) => return Ok(json),
                        Err(what) => expected.push(what),
                    }
                }
                Err(expected.join(", or "))
            }
            Self::OneOf(values) => {
                let spell = |value: &Value| {
                    value
                        .as_str()
                        .map_or_else(|| value.to_string(), String::from)
                };
                let found = values.iter().find(|value| spell(value) == text);
                found.map(Value::to_string).ok_or_else(|| {
                    format!(
                        "one of {}",
                        values.iter().map(spell).collect::<Vec<_>>().join(", ")
                    )
                })
            }
        }
    }
}

fn is_uuid(text: &str) -> bool {
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && text
            .bytes()
            .all(|byte| byte == b'-' || byte.is_ascii_hexdigit())
}

/// What a JSON schema allows: all values of some types or formats, and some further values.
#[derive(Default)]
struct Alternatives<'a> {
    types: Vec<&'a str>,
    values: Vec<Value>,
}

impl<'a> Alternatives<'a> {
    fn add(&mut self, schema: &'a Value, manifest: &'a Manifest, depth: usize) {
        let list = |name| schema[name].as_array().into_iter().flatten();
        if let Some(value) = schema.get("const") {
            self.values.push(value.clone());
        } else if schema["enum"].is_array() {
            self.values.extend(list("enum").cloned());
        } else if let Some(format @ ("date" | "uuid")) = schema["format"].as_str() {
            self.types.push(format);
        } else if let Some(name) = schema.get("type") {
            self.types
                .extend(list("type").chain([name]).filter_map(Value::as_str));
        } else if depth > 0 {
            let name = schema["$ref"]
                .as_str()
                .and_then(|path| path.rsplit('/').next());
            let named = name.and_then(|name| manifest.schemas.get(name));
            for part in ["anyOf", "oneOf", "allOf"]
                .into_iter()
                .flat_map(list)
                .chain(named)
            {
                self.add(part, manifest, depth - 1);
            }
        }
    }
}
