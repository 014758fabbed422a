//! The message `manifest`, which docs/entities/ENTITY-PROTOCOL.md specifies.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// What a worker tells of its code. A worker of version 0.1.0 tells nothing, which is the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Manifest {
    /// The entity types, by name.
    pub types: BTreeMap<String, Type>,
    /// The names of the functions that run as jobs.
    pub tasks: Vec<String>,
    /// Whether it has a hook that decides about the gateway's requests.
    pub authorizes: bool,
    /// The JSON schemas that others refer to as `#/components/schemas/NAME`.
    pub schemas: BTreeMap<String, Value>,
}

/// An entity type.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Type {
    /// The version to which the code converts older states, if it converts any.
    pub upgrades_to: Option<u64>,
    /// The indexed fields.
    pub indexes: Vec<Index>,
    /// The fields that are maps.
    pub maps: Vec<String>,
    /// The handlers that clients may call, by name.
    pub handlers: BTreeMap<String, Handler>,
}

/// An indexed field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Index {
    /// Its name in the state.
    pub field: String,
    /// The name of a [`Collation`](chatroom_entity_protocol::find::Collation).
    pub collation: String,
    /// Its value in a state that lacks it.
    pub default: Value,
    /// Its JSON schema.
    pub schema: Option<Value>,
}

/// A handler that clients may call.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Handler {
    /// Whether it only reads.
    pub query: bool,
    /// Its documentation.
    pub description: String,
    /// The JSON schema of the object with its arguments.
    pub arguments: Option<Value>,
    /// The JSON schema of its result.
    pub result: Option<Value>,
}
