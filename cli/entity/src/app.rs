//! The list of an application's types and tests.

use crate::task::{Type, Types};
use crate::testing::simulation::Simulation;
use crate::testing::{Random, Workload, World};
use crate::{Entity, Error, Result, Service, defaults, names, worker};
use chatroom_entity_protocol::is_type_name;
use chatroom_entity_protocol::limits::MAX_TYPE_NAME;

/// An application: its entity types, and what `chatroom test` checks.
///
/// Invariants, mocks and the workload have no effect under `chatroom run`.
#[derive(Default)]
#[must_use = "an application does nothing until `run` is called"]
pub struct App {
    types: Types,
    simulation: Simulation,
}

impl App {
    /// Returns an application without types.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds an entity type.
    ///
    /// # Panics
    /// Panics if the name is taken or the declaration is wrong, for example if
    /// [`Entity::INTERNAL`] names a handler that does not exist.
    #[track_caller]
    pub fn entity<E: Entity>(mut self) -> Self {
        check_declaration::<E>();
        let previous = self.types.insert(E::NAME, Type::of::<E>());
        assert!(previous.is_none(), "two entity types are named {}", E::NAME);
        self.simulation.generators.push(Workload::generate::<E>);
        self
    }

    /// Adds a check of each stored state of type `E`. It gets the key and the state, and reports a
    /// violation by panicking, as `assert!` does.
    ///
    /// # Panics
    /// Panics unless `E` has been added with [`App::entity`].
    #[track_caller]
    pub fn invariant<E: Entity>(mut self, name: &str, check: impl Fn(&str, &E) + 'static) -> Self {
        assert!(
            self.types.get(E::NAME).is_some_and(Type::is::<E>),
            "add the entity type {} before its invariant {name:?}",
            std::any::type_name::<E>()
        );
        self.simulation.add_invariant(name, check);
        self
    }

    /// Adds a check of all entities together, which runs once no call is pending. It reports a
    /// violation by panicking, as `assert!` does.
    pub fn at_rest(mut self, name: &str, check: impl Fn(&World<'_>) + 'static) -> Self {
        self.simulation.add_at_rest(name, check);
        self
    }

    /// Replaces the calls that are generated from the types. `step` adds one call or a few, and is
    /// repeated until the simulation has enough.
    pub fn workload(mut self, step: impl Fn(&mut Workload, &mut Random) + 'static) -> Self {
        self.simulation.set_workload(step);
        self
    }

    /// Replaces the outside service `S`.
    ///
    /// `Memory` is what the service remembers, or `()`. Each simulated run begins with its default,
    /// mocks with the same type share it, and [`World::memory`] shows it to invariants.
    pub fn mock<S: Service, Memory: Default + 'static>(
        mut self,
        mock: impl Fn(S, &mut Memory, &mut Random) -> Result<S::Response> + 'static,
    ) -> Self {
        self.simulation.mocks.add(mock);
        self
    }

    /// Handles calls for the `chatroom run` or `chatroom test` that started this process, and
    /// exits when it disconnects. If neither started it, prints how to do so and exits with 2.
    pub fn run(self) -> ! {
        if self.types.is_empty() {
            worker::exit(Err(Error::failed(
                "the application has no types: add one with `App::entity`",
            )));
        }
        worker::exit(worker::run(self.types, self.simulation))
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
    for internal in E::INTERNAL {
        assert!(
            handlers.contains(internal),
            "{name}::INTERNAL has {internal:?}, but the handlers are {handlers:?}"
        );
    }
}
