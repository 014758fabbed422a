//! Recognizes the built-in agent types, for which servers do more than the trait `Agent` asks.

use crate::agent_type::{AgentType, AnyAgent};
use crate::composition::AgentSpec;
use crate::entities::Entities;
use crate::entities::extension::{BucketExtension, Extension};
use crate::types::{Locks, Store, unframe};
use core::any::Any;

const ENTITY: &str = "entity";

impl AgentSpec {
    pub(crate) fn entity_type(name: &str) -> Self {
        Self::new(name, ENTITY)
    }

    pub(crate) fn is_entity_type(&self) -> bool {
        self.kind == ENTITY
    }
}

impl dyn AnyAgent {
    pub(crate) fn extension(&self) -> Option<BucketExtension<'_>> {
        BucketExtension::of(self as &dyn Any)
    }
}

impl AgentType {
    pub(crate) fn is_store(&self) -> bool {
        self.is::<Store>()
    }

    /// Returns whether the handler is this crate's, so that every program replays a log alike. A
    /// program may register the store as a type of its own.
    pub(crate) fn has_built_in_handler(&self) -> bool {
        self.is_built_in || self.is_store()
    }

    pub(crate) fn is_entity_type(&self) -> bool {
        self.is::<Entities>()
    }

    pub(crate) fn extension(&self) -> Option<Extension> {
        self.is_entity_type().then_some(Extension)
    }

    pub(crate) fn has_quota(&self) -> bool {
        self.is_store() || self.is_entity_type()
    }

    /// Returns the name of the route in an [`Output::Send`](crate::Output::Send) of this type.
    pub(crate) fn route_name<'a>(&self, route: &'a str) -> &'a str {
        self.extension()
            .map_or(route, |extension| extension.route_name(route))
    }

    /// Returns whether the reply to a message is known to be a few words, whatever the state is.
    pub(crate) fn has_short_reply(&self, message: &[u8]) -> bool {
        if self.is_store() {
            let (message, _) = unframe(message);
            message.starts_with(b"put ") || message.starts_with(b"delete ")
        } else {
            self.is::<Locks>()
        }
    }
}
