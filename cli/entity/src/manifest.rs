//! Describes an application to its supervisor.
//!
//! The crate with the manifest's types also pulls in a calendar library, which a program without
//! schedules should not have to build. This module therefore writes plain JSON, and a test reads it
//! into those types.

mod field_type;
mod indexed;
#[cfg(feature = "schemars")]
pub(crate) mod schemas;

use crate::call::public_handlers;
use crate::json::Json;
use crate::task::Registry;
use crate::{Entity, Index, Map, Result, Value, defaults, json, names, state};

/// Returns the manifest's member for one type.
pub(crate) fn describe<E: Entity>() -> Result<Value> {
    let (default, maps) = state::split(&E::default())?;
    let generated = defaults::generated::<E>()?;
    let index = |&Index { field, collation }| {
        let value = default.get(field).map(Json::to_value);
        let schema = indexed::schema::<E>(field, value.as_ref().unwrap_or_default());
        let value = value.unwrap_or_else(|| indexed::omitted_default::<E>(field));
        // Workers that declared different defaults would have the index built again and again.
        let value = (!generated.iter().any(|name| name == field)).then_some(value);
        json!({ "field": field, "collation": collation.name(), "default": value, "schema": schema })
    };
    let handler = |name: &'static str| {
        let arguments = names::arguments::<E::Call>(name).map(|fields| {
            let fields: Map<_, _> = fields
                .iter()
                .map(|&field| (field.to_owned(), json!({})))
                .collect();
            json!({ "type": "object", "properties": fields, "additionalProperties": false })
        });
        let handler = json!({ "query": E::QUERIES.contains(&name), "arguments": arguments });
        (name.to_owned(), handler)
    };
    Ok(json!({
        "upgrades_to": (E::VERSION > 1).then_some(E::VERSION),
        "io": E::IO,
        "indexes": E::INDEXES.iter().map(index).collect::<Vec<_>>(),
        "maps": maps.keys().collect::<Vec<_>>(),
        "handlers": public_handlers::<E>().into_iter().map(handler).collect::<Map<_, _>>(),
    }))
}

pub(crate) fn of(registry: &Registry) -> Result<Value> {
    let mut types = Map::new();
    for (name, entity_type) in &registry.types {
        types.insert((*name).to_owned(), (entity_type.describe)()?);
    }
    let tasks = registry.functions.iter().map(|(name, function)| {
        let options = json!({
            "attempts": function.policy.attempts,
            "timeout": function.policy.timeout,
            "backoff": function.policy.backoff,
            "concurrency": function.policy.concurrency,
        });
        ((*name).to_owned(), options)
    });
    Ok(json!({
        "types": types,
        "tasks": tasks.into_iter().collect::<Map<_, _>>(),
        "authorizes": registry.hook.is_some(),
    }))
}
