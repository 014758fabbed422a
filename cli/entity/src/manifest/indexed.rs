//! Finds out which values an indexed field takes, since a state's type declares no schema.
//!
//! The gateway gets a condition as text. It needs to know whether `?field=5` means a number or a
//! string, and which texts are other spellings of a value, or none.

use super::field_type::FieldType;
use crate::json::{Json, Object};
use crate::{Entity, Value, json, panics, state};

/// An unusual and the usual spelling of one UUID. Only a parser of UUIDs turns one into the other.
const UUID: [&str; 2] = [
    "0123ABCD00004000800000000000000A",
    "0123abcd-0000-4000-8000-00000000000a",
];
/// A string that is no variant's name and no UUID.
const OTHER_TEXT: &str = "?";

/// Returns the JSON schema of a field. `default` is null if the default state leaves the field out.
pub(super) fn schema<E: Entity>(field: &str, default: &Value) -> Value {
    let takes = |value: &Value| stored::<E>(field, value).is_some();
    let is_optional = takes(&Value::Null);

    let mut values = variants::<E>(field);
    // With `serde(other)`, an enum takes any string.
    if !values.is_empty() && !takes(&json!(OTHER_TEXT)) {
        values.extend(is_optional.then_some(Value::Null));
        return json!({ "enum": values });
    }

    // The default shows the type, unless it is null.
    let examples = [json!(true), json!(0.5), json!(1)];
    let example = if default.is_null() && !takes(&json!("1")) {
        examples.iter().find(|example| takes(example))
    } else {
        Some(default)
    };
    let name = match example {
        Some(Value::Bool(_)) => "boolean",
        Some(Value::Number(number)) if number.is_f64() => "number",
        Some(Value::Number(_)) => "integer",
        // Some numbers have no 1, such as an enum that is stored as its discriminant.
        None if let FieldType::Number(name) = FieldType::of::<E>(field) => name,
        _ => "string",
    };
    let types = if is_optional {
        json!([name, "null"])
    } else {
        json!(name)
    };
    if is_uuid::<E>(field, default) {
        return json!({ "type": types, "format": "uuid" });
    }
    json!({ "type": types })
}

/// Returns the default of a field that the default state leaves out, as `serde(skip_serializing_if)`
/// does. That is null, unless the field is no `Option`, and exactly one usual value is left out.
pub(super) fn omitted_default<E: Entity>(field: &str) -> Value {
    let is_omitted =
        |value: &Value| stored::<E>(field, value).is_some_and(|state| !state.contains_key(field));
    if is_omitted(&Value::Null) {
        return Value::Null;
    }
    let mut omitted = variants::<E>(field);
    omitted.extend([json!(false), json!(true), json!(0), json!(1), json!("")]);
    omitted.retain(is_omitted);
    match &omitted[..] {
        [only] => only.clone(),
        _ => Value::Null,
    }
}

/// Returns the variants without fields, if the field is an enum.
fn variants<E: Entity>(field: &str) -> Vec<Value> {
    let FieldType::Enum(names) = FieldType::of::<E>(field) else {
        return Vec::new();
    };
    let names = names.iter().map(|name| json!(name));
    names
        .filter(|name| stored::<E>(field, name).is_some())
        .collect()
}

fn is_uuid<E: Entity>(field: &str, default: &Value) -> bool {
    let [given, usual] = UUID;
    let respelt = |text| {
        stored::<E>(field, &json!(text))?
            .get(field)
            .map(Json::to_value)
    };
    // Other fields are spared the attempt, since a panic can't be caught with `panic = "abort"`.
    let is_candidate = default.is_null() || default.as_str().map(str::len) == Some(usual.len());
    is_candidate && respelt(given) == Some(json!(usual)) && respelt(OTHER_TEXT).is_none()
}

/// Returns what is stored of the default state with this value, unless the field refuses it.
fn stored<E: Entity>(field: &str, value: &Value) -> Option<Object> {
    let given = [(field.to_owned(), Json::Scalar(value.clone()))].into();
    // A field's own code may trust what it reads, and so refuse a value with a panic.
    panics::catch_unpoisoned(|| state::to_object(&state::read::<E>(&given, None).ok()?).ok())?
}
