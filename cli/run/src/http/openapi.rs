//! The OpenAPI 3.1 document, which is made from the application's manifest.
//!
//! Event streams are only mentioned in it. That version has no way to describe their events, and
//! generated clients would wait for the end of the response. So is `Idempotency-Key`: a value's
//! validity depends on earlier calls, which no schema can state.

use crate::http::find::OPTIONS;
use chatroom_entity_protocol::limits::{MAX_NAME, MAX_PAGE};
use chatroom_manifest::{Handler, Index, Kind, Manifest};
use serde_json::{Map, Value, json};

/// Each error's status, and its meaning.
const ERRORS: [(u16, &str); 12] = [
    (400, "invalid: a wrong key, query, body or argument"),
    (
        403,
        "forbidden: the application, the origin or the certificate does not allow the request",
    ),
    (
        404,
        "not-found: there is no such type, handler, call or page",
    ),
    (408, "invalid: the body arrived too slowly"),
    (409, "refused: the handler has refused the call"),
    (413, "too-long: the body or a value is too long"),
    (
        422,
        "rejected: the idempotency key was used for a different call",
    ),
    (
        429,
        "full: the entity has too many pending calls, or its shard has reached its quota",
    ),
    (
        500,
        "failed: the handler has raised an exception, or exceeded a limit",
    ),
    (502, "an error of a later version of the servers"),
    (
        503,
        "unavailable: the request had no effect, and can be repeated",
    ),
    (
        504,
        "uncertain: the call may have taken effect, or may still do so",
    ),
];
/// The errors that only a handler's call can have.
const OF_CALLS: [u16; 5] = [408, 409, 422, 500, 504];

pub(crate) fn document(title: &str, manifest: &Manifest) -> Value {
    let mut paths = Map::new();
    for (name, declared) in &manifest.types {
        for (handler, declared) in &declared.handlers {
            let call = call(&format!("{name}_{handler}"), declared, &["key"]);
            paths.insert(
                format!("/{name}/{{key}}/{handler}"),
                path("post", name, call),
            );
        }
        if !declared.handlers.is_empty() {
            let result = result(&format!("result-of-{name}"), &["key", "id"]);
            paths.insert(
                format!("/{name}/{{key}}/calls/{{id}}"),
                path("get", name, result),
            );
        }
        if !declared.indexes.is_empty() {
            let find = find(&format!("find-{name}"), &declared.indexes, manifest);
            paths.insert(format!("/{name}"), path("get", name, find));
        }
    }
    // A worker need not list its handlers in its manifest.
    if paths.is_empty() {
        let call = call("call", &Handler::default(), &["type", "key", "handler"]);
        paths.insert(
            "/{type}/{key}/{handler}".into(),
            path("post", "entities", call),
        );
        let result = result("result", &["type", "key", "id"]);
        paths.insert(
            "/{type}/{key}/calls/{id}".into(),
            path("get", "entities", result),
        );
    }
    let errors =
        ERRORS.map(|(status, meaning)| (status.to_string(), response(meaning, own("Error"))));
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": title,
            "version": "1",
            "description": "Durable entities. Besides these operations, `GET /TYPE/KEY/events` and \
                `GET /events?entity=TYPE/KEY` stream their events as server-sent events. Give a call \
                the header `Idempotency-Key`, with a new value such as a UUID, to repeat it safely.",
        },
        "paths": paths,
        "components": { "schemas": schemas(manifest), "responses": errors.into_iter().collect::<Map<_, _>>() },
    })
}

fn path(method: &str, tag: &str, mut operation: Value) -> Value {
    operation["tags"] = json!([tag]);
    json!({ method: operation })
}

/// Refers to one of the gateway's own schemas, whose names are unlike the application's.
fn own(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/Chatroom{name}") })
}

fn schemas(manifest: &Manifest) -> Value {
    let object = |properties: Map<String, Value>| {
        let required: Vec<_> = properties.keys().collect();
        json!({ "type": "object", "required": required, "properties": properties })
    };
    let text = json!({ "type": "string" });
    let keys = json!({ "type": "array", "items": text });
    let next = json!({ "type": ["string", "null"] });
    let mut schemas = json!(manifest.schemas);
    for (name, members) in [
        ("ChatroomError", &[("code", &text), ("message", &text)][..]),
        ("ChatroomPending", &[("id", &text)]),
        ("ChatroomPage", &[("keys", &keys), ("next", &next)]),
    ] {
        let members = members
            .iter()
            .map(|&(name, schema)| (name.into(), schema.clone()));
        schemas[name] = object(members.collect());
    }
    schemas
}

fn response(description: &str, schema: Value) -> Value {
    json!({ "description": description, "content": { "application/json": { "schema": schema } } })
}

/// Returns all responses of an operation whose success is `ok`.
fn responses(ok: Value, is_of_call: bool) -> Value {
    let mut responses =
        json!({ "200": ok, "431": { "description": "The request's head is too long" } });
    for (status, _) in ERRORS {
        if is_of_call || !OF_CALLS.contains(&status) {
            responses[status.to_string()] =
                json!({ "$ref": format!("#/components/responses/{status}") });
        }
    }
    if is_of_call {
        responses["202"] = response("The call is durable, and has no result yet", own("Pending"));
        responses["202"]["headers"] =
            json!({ "Location": { "required": true, "schema": { "type": "string" } } });
    }
    responses
}

fn parameter(place: &str, name: &str, description: &str, schema: Value) -> Value {
    json!({ "in": place, "name": name, "required": place == "path", "description": description, "schema": schema })
}

/// Returns the parameters in a path, which all have the limits of a key.
fn names(segments: &[&str]) -> Vec<Value> {
    let pattern = r"^[^\x00-\x1f\x7f-\x9f]+$";
    let schema =
        json!({ "type": "string", "minLength": 1, "maxLength": MAX_NAME, "pattern": pattern });
    let description = format!("At most {MAX_NAME} bytes of UTF-8");
    let parameters = segments
        .iter()
        .map(|name| parameter("path", name, &description, schema.clone()));
    parameters.collect()
}

fn call(id: &str, handler: &Handler, segments: &[&str]) -> Value {
    let mut parameters = names(segments);
    let header = |name, meaning| parameter("header", name, meaning, json!({ "type": "string" }));
    parameters.push(header("traceparent", "The call's W3C trace"));
    if !handler.query {
        let meaning = "`respond-async` returns once the call is durable. Wrong arguments are then \
            reported by its result.";
        parameters.push(header("Prefer", meaning));
    }
    let arguments = handler
        .arguments
        .clone()
        .unwrap_or_else(|| json!({ "type": "object" }));
    // An empty body means no arguments.
    let is_required = arguments["required"].get(0).is_some() || arguments.get("$ref").is_some();
    let result = handler.result.clone().unwrap_or_else(|| json!({}));
    json!({
        "operationId": id,
        "description": handler.description,
        "parameters": parameters,
        "requestBody": { "required": is_required, "content": { "application/json": { "schema": arguments } } },
        "responses": responses(response("The handler's result", result), true),
    })
}

fn result(id: &str, segments: &[&str]) -> Value {
    json!({
        "operationId": id,
        "description": "Returns the result of an earlier call, whose id is its idempotency key.",
        "parameters": names(segments),
        "responses": responses(response("The handler's result", json!({})), true),
    })
}

fn find(id: &str, indexes: &[Index], manifest: &Manifest) -> Value {
    let query = |name: &str, description, schema| parameter("query", name, description, schema);
    let mut parameters = Vec::new();
    let mut orders = vec![String::new(), "-".into()];
    for index in indexes {
        let field = &index.field;
        let value = Kind::of(index, manifest).schema();
        let suffix = if OPTIONS.contains(&&**field) {
            ".eq"
        } else {
            ""
        };
        let values = json!({ "type": "array", "items": value });
        parameters.push(query(
            &format!("{field}{suffix}"),
            "It equals one of these",
            values,
        ));
        for (suffix, meaning, schema) in [
            ("lt", "It is below this", &value),
            ("le", "It is at most this", &value),
            ("gt", "It is above this", &value),
            ("ge", "It is at least this", &value),
            (
                "is",
                "It is null",
                &json!({ "type": "string", "enum": ["null"] }),
            ),
        ] {
            parameters.push(query(&format!("{field}.{suffix}"), meaning, schema.clone()));
        }
        orders.extend([field.clone(), format!("-{field}")]);
    }
    let limit = json!({ "type": "integer", "minimum": 1, "maximum": MAX_PAGE });
    parameters.extend([
        query(
            "sort",
            "The field that orders the keys; `-` reverses",
            json!({ "type": "string", "enum": orders }),
        ),
        query("limit", "The most keys on the page", limit),
        query(
            "after",
            "The previous page's `next`",
            json!({ "type": "string" }),
        ),
    ]);
    json!({
        "operationId": id,
        "description": "Finds the keys whose states meet all conditions.",
        "parameters": parameters,
        "responses": responses(response("A page, which is the last if `next` is null", own("Page")), false),
    })
}
