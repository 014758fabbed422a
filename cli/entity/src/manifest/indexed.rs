//! Finds out which values an indexed field takes, since a state's type declares no schema.
//!
//! The gateway and `chatroom entity find` get a condition as text. They need to know whether
//! `?field=5` means a number or a string, and which texts are other spellings of a value, or none.

use crate::json::Json;
use crate::{Entity, Value, json, names, state};

/// One UUID in a spelling that only a parser of UUIDs turns into the usual one, and in that.
const UUID: [&str; 2] = [
    "0123ABCD00004000800000000000000A",
    "0123abcd-0000-4000-8000-00000000000a",
];

/// Returns the JSON schema of a field that has this default.
pub(super) fn schema<E: Entity>(field: &str, default: &Value) -> Value {
    let takes = |value: &Value| read::<E>(field, value).is_some();
    let is_optional = takes(&Value::Null);

    let variants = names::variants_of_field::<E>(field).iter();
    let mut values: Vec<_> = variants.map(|name| json!(name)).filter(takes).collect();
    // With `serde(other)`, an enum takes any string.
    if !values.is_empty() && !takes(&json!("1")) {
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
        _ => "string",
    };
    let mut schema =
        json!({ "type": if is_optional { json!([name, "null"]) } else { json!(name) } });
    if is_uuid::<E>(field, default) {
        schema["format"] = json!("uuid");
    }
    schema
}

fn is_uuid<E: Entity>(field: &str, default: &Value) -> bool {
    let [given, usual] = UUID;
    let stored = || {
        let state = state::to_object(&read::<E>(field, &json!(given))?).ok()?;
        state.get(field).map(Json::to_value)
    };
    // Other fields are spared the attempt, since their own code may trust what it reads.
    let is_candidate = default.is_null() || default.as_str().map(str::len) == Some(usual.len());
    is_candidate && stored() == Some(json!(usual))
}

/// Returns the default state with this value in one field, unless the field refuses it.
fn read<E: Entity>(field: &str, value: &Value) -> Option<E> {
    let state = [(field.to_owned(), Json::Scalar(value.clone()))].into();
    state::read(&state, None).ok()
}
