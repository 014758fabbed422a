//! Adds the schemas of handlers' arguments to a manifest.

use crate::{Value, json};
use schemars::generate::SchemaSettings;
use schemars::{Schema, SchemaGenerator};

/// A type's name, and what makes the schema of its enum of calls.
pub(crate) type Calls = (&'static str, fn(&mut SchemaGenerator) -> Schema);

pub(crate) fn add(mut manifest: Value, types: &[Calls]) -> Value {
    let mut settings = SchemaSettings::draft2020_12();
    settings.definitions_path = "/components/schemas".into();
    // One generator gives different names to the different types that are both called `Item`.
    let mut generator = settings.into_generator();
    let enums: Vec<_> = types
        .iter()
        .map(|(_, schema)| schema(&mut generator))
        .collect();
    manifest["schemas"] = generator.take_definitions(true).into();
    for ((name, _), calls) in types.iter().zip(enums) {
        let calls = calls.to_value();
        // An enum whose variants have no fields and no comments is a list of names.
        for variant in calls["oneOf"].as_array().into_iter().flatten() {
            let handler = variant.get("const").unwrap_or(&variant["required"][0]);
            let handler = handler.as_str().unwrap_or_default();
            let arguments = arguments(&manifest, &variant["properties"][handler]);
            let Some(described) = manifest["types"][name]["handlers"].get_mut(handler) else {
                continue;
            };
            if let Some(description) = variant.get("description") {
                described["description"] = description.clone();
            }
            if let Some(arguments) = arguments {
                described["arguments"] = arguments;
            }
        }
    }
    manifest
}

/// Looks up the struct of a variant such as `Start(Order)`, and says that no other field is taken.
fn arguments(manifest: &Value, schema: &Value) -> Option<Value> {
    let reference = schema["$ref"].as_str();
    let pointer = reference.and_then(|reference| reference.strip_prefix("#/components"));
    let schema = pointer.map_or(Some(schema), |pointer| manifest.pointer(pointer))?;
    let mut schema = schema.as_object()?.clone();
    // Those have fields of their own, from `serde(flatten)`.
    if !schema.contains_key("oneOf") && !schema.contains_key("anyOf") {
        schema.entry("additionalProperties").or_insert(json!(false));
    }
    Some(schema.into())
}
