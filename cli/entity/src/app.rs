//! The list of an application's types and tests.

use crate::background_task::Function;
use crate::json::Json;
use crate::task::{Registry, Type};
use crate::testing::simulation::Simulation;
use crate::testing::{Random, Session, Workload, World};
use crate::{Entity, Error, Index, Request, Result, Service, Task};
use crate::{defaults, manifest, names, panics, state, worker};
use chatroom_entity_protocol::limits::{MAX_INDEXES, MAX_TYPE_NAME};
use chatroom_entity_protocol::{is_name, is_type_name};

/// An application: its entity types, tasks and authorization hook, and what `chatroom test` checks.
///
/// Invariants, mocks and the workload have no effect under `chatroom run`.
#[derive(Default)]
#[must_use = "an application does nothing until `run` is called"]
pub struct App {
    registry: Registry,
    #[cfg(feature = "schemars")]
    schemas: Vec<manifest::schemas::Calls>,
    simulation: Simulation,
}

impl App {
    /// Creates an empty application.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds an entity type.
    ///
    /// # Panics
    /// Panics if the name is taken or the declaration is invalid, for example if
    /// [`Entity::INTERNAL`] names a handler that does not exist.
    #[track_caller]
    pub fn entity<E: Entity>(mut self) -> Self {
        check_declaration::<E>();
        let previous = self.registry.types.insert(E::NAME, Type::of::<E>());
        assert!(previous.is_none(), "two entity types are named {}", E::NAME);
        self.simulation.add_type::<E>();
        self
    }

    /// Adds a task type.
    ///
    /// # Panics
    /// Panics if the name is taken or the declaration is invalid.
    #[track_caller]
    pub fn task<T: Task>(mut self) -> Self {
        match Function::of::<T>().map(|function| self.registry.functions.insert(T::NAME, function))
        {
            Ok(None) => self,
            Ok(Some(_)) => panic!("two tasks are named {}", T::NAME),
            Err(error) => panic!("{}", error.reason()),
        }
    }

    /// Sets the hook that authorizes each call, subscription and `find` at the HTTP gateway.
    ///
    /// The hook returns the [caller](crate::Context::caller), which must not be empty. If it can't
    /// decide right now, it returns [`Error::retry`], and the request gets status 503. Any other
    /// error or a panic rejects the request. The client is told the reason only for
    /// [`Error::refused`].
    ///
    /// # Panics
    /// Panics if the application has a hook already.
    #[track_caller]
    pub fn authorize(
        mut self,
        hook: impl Fn(&Request) -> Result<String> + Send + Sync + 'static,
    ) -> Self {
        let previous = self.registry.hook.replace(Box::new(hook));
        assert!(previous.is_none(), "an application has only one hook");
        self
    }

    /// Describes the arguments of `E`'s handlers in `/openapi.json`, which otherwise lists only
    /// their names. Requires the `schemars` feature.
    ///
    /// Derive `JsonSchema` for the enum of calls, whose doc comments are included. Replies have no
    /// declared type, and so no schema.
    ///
    /// # Panics
    /// Panics unless `E` has been added with [`App::entity`].
    #[cfg(feature = "schemars")]
    #[track_caller]
    pub fn schemas<E: Entity<Call: schemars::JsonSchema>>(mut self) -> Self {
        self.expect_type::<E>("schemas");
        let schema = <E::Call as schemars::JsonSchema>::json_schema;
        self.schemas.push((E::NAME, schema));
        self
    }

    /// Adds a check for every stored state of type `E`. The check receives the key and the state,
    /// and reports a violation by panicking, as `assert!` does.
    ///
    /// # Panics
    /// Panics unless `E` has been added with [`App::entity`].
    #[track_caller]
    pub fn invariant<E: Entity>(mut self, name: &str, check: impl Fn(&str, &E) + 'static) -> Self {
        self.expect_type::<E>(&format!("invariant {name:?}"));
        self.simulation.add_invariant(name, check);
        self
    }

    /// Adds a check across all entities, which runs once no call is pending. It reports a violation
    /// by panicking, as `assert!` does.
    pub fn at_rest(mut self, name: &str, check: impl Fn(&World<'_>) + 'static) -> Self {
        self.simulation.add_at_rest(name, check);
        self
    }

    /// Accepts an error or a warning of `chatroom test`, so that it fails no test. The report prints
    /// what to pass here, such as `"renamed-field:Order.total"`. Omit the field to cover all fields
    /// of the type, or pass only the name to cover every occurrence. An unknown name fails the test.
    pub fn accept_warning(mut self, warning: &str) -> Self {
        self.simulation.accepted.push(warning.to_owned());
        self
    }

    /// Sets the calls that clients make under `chatroom test`, replacing those generated from the
    /// entity types. `step` adds one call or a few, and is repeated until the run has about 8 to 30
    /// calls, depending on the seed.
    ///
    /// Generated numbers are between -100 and 100, and keys and strings come from the same four
    /// names. Write a workload to try extreme values, or if an argument is a string with its own
    /// syntax or uses `serde(flatten)` or `serde(tag)`.
    pub fn workload(mut self, step: impl Fn(&mut Workload, &mut Random) + 'static) -> Self {
        self.simulation.set_workload(step);
        self
    }

    /// Adds a simulated client that can await the results of its calls, and sleep. Several sessions
    /// run concurrently, alongside the [workload](Self::workload) and instead of generated calls.
    ///
    /// An error returned by `script` only ends that session, while a panic is reported as a
    /// violation called `name`. `script` may await only the methods of [`Session`], one at a time
    /// or joined.
    ///
    /// `script` is an async closure, as in `async |client, random| { … }`, and needs no runtime.
    ///
    /// # Panics
    /// Panics if the name is empty, taken, or has a control character.
    #[track_caller]
    pub fn session(
        mut self,
        name: &str,
        script: impl AsyncFn(&Session, &mut Random) -> Result<()> + 'static,
    ) -> Self {
        self.simulation.sessions.add(name, script);
        self
    }

    /// Mocks the external service `S`.
    ///
    /// `Memory` is the mock's state, or `()`. It is reset to its default for each simulated run,
    /// and shared by all mocks that use the same `Memory` type. Invariants read it with
    /// [`World::memory`].
    pub fn mock<S: Service, Memory: Default + 'static>(
        mut self,
        mock: impl Fn(S, &mut Memory, &mut Random) -> Result<S::Response> + 'static,
    ) -> Self {
        self.simulation.mocks.add(mock);
        self
    }

    /// Handles calls for the `chatroom run` or `chatroom test` that started this process, and exits
    /// when that parent disconnects. If the process was started any other way, prints instructions
    /// and exits with status 2.
    pub fn run(self) -> ! {
        if self.registry.types.is_empty() {
            worker::exit(Err(Error::failed(
                "the application has no types: add one with `App::entity`",
            )));
        }
        panics::install_hook();
        let manifest = manifest::of(&self.registry);
        #[cfg(feature = "schemars")]
        let manifest = manifest.map(|manifest| manifest::schemas::add(manifest, &self.schemas));
        worker::exit(
            manifest.and_then(|manifest| worker::run(self.registry, &manifest, self.simulation)),
        )
    }

    #[track_caller]
    fn expect_type<E: Entity>(&self, addition: &str) {
        assert!(
            self.registry.types.get(E::NAME).is_some_and(Type::is::<E>),
            "add the entity type {} before its {addition}",
            std::any::type_name::<E>()
        );
    }
}

#[track_caller]
pub(crate) fn check_declaration<E: Entity>() {
    let name = E::NAME;
    assert!(
        is_type_name(name),
        "the type name {name:?} must have 1 to {MAX_TYPE_NAME} letters, digits, `_` or `-`"
    );
    assert!(E::VERSION > 0, "{name}::VERSION must be at least 1");
    if let Err(error) = defaults::generated::<E>() {
        panic!("{}", error.reason());
    }
    let handlers = names::of::<E::Call>().variants;
    assert!(
        !handlers.is_empty(),
        "{name}::Call must be an enum with variants, without `serde(tag)` or `serde(untagged)`"
    );
    for (list, listed) in [("INTERNAL", E::INTERNAL), ("QUERIES", E::QUERIES)] {
        for handler in listed {
            assert!(
                handlers.contains(handler),
                "{name}::{list} has {handler:?}, but the handlers are {handlers:?}"
            );
        }
    }
    if let Some(query) = E::QUERIES
        .iter()
        .find(|name| name.contains(char::is_whitespace))
    {
        panic!("{name}::QUERIES has {query:?}: expected a name without spaces");
    }
    check_indexes::<E>();
    check_item_versions::<E>();
}

#[track_caller]
fn check_item_versions<E: Entity>() {
    if E::ITEM_VERSIONS.is_empty() {
        return;
    }
    let (_, mut maps) = state::split(&E::default()).expect("it has been written before");
    for &(map, version) in E::ITEM_VERSIONS {
        assert!(
            maps.remove(map).is_some() && version > 0,
            "{}::ITEM_VERSIONS has ({map:?}, {version}): expected a `LazyMap` field, once, with a version of at least 1",
            E::NAME
        );
    }
}

#[track_caller]
fn check_indexes<E: Entity>() {
    let name = E::NAME;
    let count = E::INDEXES.len();
    assert!(
        count <= MAX_INDEXES,
        "{name} has {count} indexes: expected at most {MAX_INDEXES}"
    );
    if count == 0 {
        return;
    }
    let (default, maps) = state::split(&E::default()).expect("it has been written before");
    for (position, &Index { field, .. }) in E::INDEXES.iter().enumerate() {
        let is_scalar = match default.get(field) {
            Some(value) => matches!(value, Json::Scalar(_)),
            // Its default may be left out by `serde(skip_serializing_if)`.
            None => names::of::<E>().fields.contains(&field) && !maps.contains_key(field),
        };
        assert!(
            is_scalar && is_name(field),
            "{name}::INDEXES has {field:?}: expected a field that is null, a boolean, a number or a string"
        );
        assert!(
            E::INDEXES[..position]
                .iter()
                .all(|index| index.field != field),
            "{name}::INDEXES has {field:?} twice"
        );
    }
}
