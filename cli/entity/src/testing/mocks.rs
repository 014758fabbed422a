//! The replacements of outside services, and what they remember.

use super::Random;
use crate::{Result, Service};
use chatroom_entity_protocol::Task;
use std::any::{Any, TypeId, type_name};
use std::collections::BTreeMap;

type ByType = BTreeMap<TypeId, Box<dyn Any>>;
type Mock<S> = Box<dyn Fn(S, &mut ByType, &mut Random) -> Result<<S as Service>::Response>>;

#[derive(Default)]
pub(crate) struct Mocks {
    /// A `Mock<S>` for each service `S`.
    services: ByType,
    defaults: BTreeMap<TypeId, fn() -> Box<dyn Any>>,
    memories: ByType,
    seed: String,
    /// Each distinct call has its own randomness, so that shrinking can remove other calls without
    /// changing what the mocks answer to this one.
    randoms: BTreeMap<String, Random>,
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
        self.services.insert(TypeId::of::<S>(), Box::new(mock));
    }

    pub(crate) fn reset(&mut self, seed: &str) {
        self.seed = seed.to_owned();
        self.randoms.clear();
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
        mock(request, &mut self.memories, random)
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
