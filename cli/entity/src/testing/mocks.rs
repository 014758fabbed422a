//! Mocks of external services, and their state.

use super::Random;
use crate::{Result, Service};
use chatroom_entity_protocol::Task;
use std::any::{Any, TypeId, type_name};
use std::collections::BTreeMap;
use std::panic::Location;

type ByType = BTreeMap<TypeId, Box<dyn Any>>;
type Mock<S> = Box<dyn Fn(S, &mut ByType, &mut Random) -> Result<<S as Service>::Response>>;

/// How often a mock was called in this run.
struct Usage {
    service: &'static str,
    calls: u64,
    errors: u64,
}

#[derive(Default)]
pub(crate) struct Mocks {
    /// A `Mock<S>` for each service `S`.
    services: ByType,
    /// In the order of their declaration, since that of a `TypeId` differs between builds.
    usages: Vec<Usage>,
    defaults: BTreeMap<TypeId, fn() -> Box<dyn Any>>,
    memories: ByType,
    seed: String,
    /// Each distinct call has its own randomness, so that shrinking can remove other calls without
    /// changing what the mocks answer to this one.
    randoms: BTreeMap<String, Random>,
    /// Whether a call has failed in the current attempt.
    pub(crate) has_failed: bool,
    /// How a type without I/O has called a service. Its handler may have caught the panic.
    pub(crate) undeclared_io: Option<String>,
}

impl Mocks {
    pub(crate) fn add<S: Service, Memory: Default + 'static>(
        &mut self,
        mock: impl Fn(S, &mut Memory, &mut Random) -> Result<S::Response> + 'static,
    ) {
        let id = TypeId::of::<Memory>();
        let default: fn() -> Box<dyn Any> = || Box::new(Memory::default());
        self.defaults.insert(id, default);
        self.memories.entry(id).or_insert_with(default);
        let mock: Mock<S> = Box::new(move |request, memories, random| {
            let memory = memories
                .get_mut(&id)
                .and_then(|memory| memory.downcast_mut());
            mock(request, memory.expect("every mock has a memory"), random)
        });
        let replaced = self.services.insert(TypeId::of::<S>(), Box::new(mock));
        if replaced.is_none() {
            self.usages.push(Usage {
                service: type_name::<S>(),
                calls: 0,
                errors: 0,
            });
        }
    }

    pub(crate) fn reset(&mut self, seed: &str) {
        self.seed = seed.to_owned();
        self.randoms.clear();
        for usage in &mut self.usages {
            usage.calls = 0;
            usage.errors = 0;
        }
        self.memories = self
            .defaults
            .iter()
            .map(|(id, default)| (*id, default()))
            .collect();
    }

    #[track_caller]
    pub(crate) fn call<S: Service>(&mut self, task: &Task<'_>, request: S) -> Result<S::Response> {
        let mock = self.services.get(&TypeId::of::<S>());
        let Some(mock) = mock.and_then(|mock| mock.downcast_ref::<Mock<S>>()) else {
            panic!(
                "tests do not call real services: add a `mock` for {}",
                type_name::<S>()
            );
        };
        let seed = [
            &self.seed,
            task.entity_type,
            task.key,
            task.invocation.handler,
            task.invocation.arguments,
        ]
        .join("\t");
        let random = self
            .randoms
            .entry(seed)
            .or_insert_with_key(|seed| Random::new(seed));
        let response = mock(request, &mut self.memories, random);
        self.has_failed |= response.is_err();
        let mut usages = self.usages.iter_mut();
        if let Some(usage) = usages.find(|usage| usage.service == type_name::<S>()) {
            usage.calls += 1;
            usage.errors += u64::from(response.is_err());
        }
        response
    }

    /// Stops a handler that calls a service although its type is declared to do no I/O.
    #[track_caller]
    pub(crate) fn forbid<S: Service>(&mut self, task: &Task<'_>) -> ! {
        let name = task.entity_type;
        let key = task.key;
        let handler = task.invocation.handler;
        let place = Location::caller();
        let problem = self.undeclared_io.insert(format!(
            "{name}({key:?}).{handler} calls the service {}, but {name} is declared with \
             `IO = false`: do that in a `Task`, or remove the declaration ({}:{})",
            type_name::<S>(),
            place.file(),
            place.line()
        ));
        panic!("{problem}");
    }

    /// Returns the name of each service, with its calls and errors in this run.
    pub(crate) fn usages(&self) -> impl Iterator<Item = (&str, u64, u64)> {
        self.usages
            .iter()
            .map(|usage| (usage.service, usage.calls, usage.errors))
    }

    #[track_caller]
    pub(crate) fn memory<Memory: 'static>(&self) -> &Memory {
        let memory = self.memories.get(&TypeId::of::<Memory>());
        let Some(memory) = memory.and_then(|memory| memory.downcast_ref()) else {
            panic!("no mock has a memory of type {}", type_name::<Memory>());
        };
        memory
    }
}
