//! The message `manifest`, which protocols/entities/PROTOCOL.md specifies.

use crate::Kind;
use chatroom_entity_protocol::descriptions::{self, Description};
use chatroom_entity_protocol::find::{self, Collation, Declaration};
use chatroom_entity_protocol::job::{JOB_TYPE_PREFIX, Policy};
use chatroom_entity_protocol::limits::MAX_TYPE_NAME;
use chatroom_entity_protocol::{Fields, Request, is_name, is_type_name};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// The field of a state that has its version, if that is above 1.
pub const VERSION_FIELD: &str = descriptions::VERSION_FIELD;

/// What a worker tells of its code. Every member is optional.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Manifest {
    /// The entity types, by name.
    pub types: BTreeMap<String, Type>,
    /// The functions that run as background tasks, by name.
    pub tasks: BTreeMap<String, Function>,
    /// Whether it has a hook that decides about the gateway's requests.
    pub authorizes: bool,
    /// The JSON schemas that others refer to as `#/components/schemas/NAME`.
    pub schemas: BTreeMap<String, Value>,
}

impl Manifest {
    /// Parses the message's JSON, and checks that servers will accept what it declares.
    pub fn parse(json: &str) -> Result<Self, String> {
        let manifest: Self = serde_json::from_str(json).map_err(|error| error.to_string())?;
        if let Some(job_type) = manifest.job_types().find(|name| !is_type_name(name)) {
            let name = &job_type[JOB_TYPE_PREFIX.len()..];
            let limit = MAX_TYPE_NAME - JOB_TYPE_PREFIX.len();
            return Err(format!(
                "task {name:?}: expected at most {limit} ASCII letters, digits, `_` or `-`"
            ));
        }
        for (name, function) in &manifest.tasks {
            Policy::parse(&mut Fields::new(&function.policy().to_string()))
                .map_err(|failure| format!("task {name:?}: {}", failure.reason))?;
        }
        for (name, entity_type) in &manifest.types {
            entity_type
                .check()
                .map_err(|why| format!("{name}: {why}"))?;
        }
        Ok(manifest)
    }

    /// Returns the names of the types that keep the background tasks of its functions.
    pub fn job_types(&self) -> impl Iterator<Item = String> {
        self.tasks
            .keys()
            .map(|function| format!("{JOB_TYPE_PREFIX}{function}"))
    }

    /// Describes the indexes of one of its types.
    #[must_use]
    pub fn descriptions(&self, entity_type: &Type) -> Vec<Description> {
        let version = entity_type.upgrades_to.unwrap_or(1);
        let describe = |index: Index| {
            let kind = Kind::of(&index, self).encode();
            Description::new(&index.field, version, &kind)
        };
        entity_type.all_indexes().map(describe).collect()
    }

    /// Returns whether the code has a type whose handlers do no I/O.
    #[must_use]
    pub fn is_free_of_io(&self, entity_type: &str) -> bool {
        self.types
            .get(entity_type)
            .is_some_and(|declared| !declared.io)
    }

    /// Fails with the reason if a type only keeps background tasks, and so has no entity to call.
    /// Its name does not tell, since that of an entity type may have the same prefix.
    pub fn check_has_entities(&self, entity_type: &str) -> Result<(), String> {
        match entity_type.strip_prefix(JOB_TYPE_PREFIX) {
            Some(name)
                if self.tasks.contains_key(name) && !self.types.contains_key(entity_type) =>
            {
                Err(format!(
                    "{entity_type} keeps the tasks of the function {name}: expected an entity type"
                ))
            }
            _ => Ok(()),
        }
    }
}

/// The options of a function that runs as background tasks, as in [`Policy`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Function {
    attempts: u64,
    timeout: u64,
    backoff: u64,
    concurrency: u64,
}

impl Function {
    /// Returns how its background tasks are run.
    #[must_use]
    pub const fn policy(&self) -> Policy {
        Policy {
            attempts: self.attempts,
            timeout: self.timeout,
            backoff: self.backoff,
            concurrency: self.concurrency,
        }
    }
}

/// An entity type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Type {
    /// The version to which the code converts older states, if it converts any.
    pub upgrades_to: Option<u64>,
    /// Whether its handlers may do I/O. Otherwise servers run them in batches.
    pub io: bool,
    /// The indexed fields.
    pub indexes: Vec<Index>,
    /// The fields that are maps.
    pub maps: Vec<String>,
    /// The handlers that clients may call, by name.
    pub handlers: BTreeMap<String, Handler>,
}

impl Default for Type {
    fn default() -> Self {
        Self {
            upgrades_to: None,
            io: true,
            indexes: Vec::new(),
            maps: Vec::new(),
            handlers: BTreeMap::new(),
        }
    }
}

impl Type {
    /// Returns the version to which a supervisor upgrades all states, so that the indexes have
    /// their present fields.
    #[must_use]
    pub fn indexed_version(&self) -> Option<u64> {
        self.upgrades_to.filter(|_| !self.indexes.is_empty())
    }

    /// Returns the indexes that servers keep, which may include one of the [`VERSION_FIELD`].
    pub(crate) fn all_indexes(&self) -> impl Iterator<Item = Index> {
        let version = self.indexed_version().map(|_| Index {
            field: VERSION_FIELD.into(),
            collation: Collation::Plain.name().into(),
            default: 1.into(),
            schema: None,
        });
        self.indexes.iter().cloned().chain(version)
    }

    /// Returns the request `declare` for this type.
    ///
    /// # Panics
    /// If [`Manifest::parse`] would refuse the type.
    #[must_use]
    pub fn declaration(&self, name: &str, tag: &str) -> String {
        let indexes = self.index_fields();
        let declaration = Declaration {
            entity_type: name,
            queries: self.queries().collect(),
            io: self.io,
            indexes: find::Index::parse_all(&indexes).expect("the manifest was checked"),
        };
        Request::Declare(declaration).encode(tag)
    }

    fn queries(&self) -> impl Iterator<Item = &str> {
        let handlers = self.handlers.iter();
        handlers.filter_map(|(name, handler)| handler.query.then_some(name.as_str()))
    }

    fn index_fields(&self) -> String {
        let encode = |index: Index| [index.field, index.collation, index.default.to_string()];
        self.all_indexes()
            .flat_map(encode)
            .collect::<Vec<_>>()
            .join("\t")
    }

    fn check(&self) -> Result<(), String> {
        let fields = self.indexes.iter().map(|index| index.field.as_str());
        let mut names = self.queries().chain(fields);
        if let Some(name) = names.find(|name| !is_name(name) || name.contains(' ')) {
            return Err(format!("{name:?}: expected a name without spaces"));
        }
        let indexes = self.index_fields();
        find::Index::parse_all(&indexes).map_err(|failure| failure.reason)?;
        Ok(())
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_indexed_only_beside_other_fields() {
        let json = r#"{"types": {
            "Cart": {"upgrades_to": 2, "handlers": {"get": {"query": true}, "add": {}}},
            "Order": {"upgrades_to": 2, "indexes": [{"field": "total", "collation": "decimal"}]}}}"#;
        let types = Manifest::parse(json).unwrap().types;
        let declared = |name: &str| types[name].declaration(name, "7").replace('\t', "|");
        assert_eq!(declared("Cart"), "declare|7|Cart|get|1");
        assert_eq!(
            declared("Order"),
            "declare|7|Order||1|total|decimal|null|$version|plain|1"
        );
    }

    fn with_task(name: &str, concurrency: u64) -> String {
        let options =
            format!(r#""attempts":1,"timeout":1,"backoff":0,"concurrency":{concurrency}"#);
        format!(r#"{{"types": {{"task-x": {{}}}}, "tasks": {{"{name}": {{{options}}}}}}}"#)
    }

    #[test]
    fn an_entity_type_may_have_the_prefix_of_those_that_keep_jobs() {
        for (task, entity_type, has_entities) in [
            ("f", "task-f", false),
            ("f", "f", true),
            ("f", "task-x", true),
            ("f", "task-other", true),
            ("x", "task-x", true),
        ] {
            let manifest = Manifest::parse(&with_task(task, 1)).unwrap();
            let checked = manifest.check_has_entities(entity_type);
            assert_eq!(checked.is_ok(), has_entities, "{task} {entity_type}");
        }
    }

    #[test]
    fn what_a_server_would_refuse_is_named() {
        let of_type = |members: &str| format!(r#"{{"types": {{"T": {{{members}}}}}}}"#);
        for (json, start) in [
            (with_task("größe", 1), "task \"größe\""),
            (with_task("f", 0), "task \"f\": concurrency"),
            (
                of_type(r#""indexes": [{"field": "a", "collation": "odd"}]"#),
                "T: collation \"odd\"",
            ),
            (
                of_type(r#""handlers": {"a b": {"query": true}}"#),
                "T: \"a b\"",
            ),
        ] {
            let error = Manifest::parse(&json).unwrap_err();
            assert!(error.starts_with(start), "{error}");
        }
    }
}
