//! Recognizes the built-in agent types, for which servers do more than the trait `Agent` asks.

use crate::agent_type::AgentType;
use crate::entities::Entities;
use crate::types::{Locks, Store, unframe};

impl AgentType {
    pub(crate) fn is_store(&self) -> bool {
        self.is::<Store>()
    }

    pub(crate) fn is_entity(&self) -> bool {
        self.is::<Entities>()
    }

    pub(crate) fn has_quota(&self) -> bool {
        self.is_store() || self.is_entity()
    }

    /// Returns the name of the route in an [`Output::Send`](crate::Output::Send) of this type. An entity appends a tab
    /// and its callback, which come back as the port of the reply.
    pub(crate) fn route_name<'a>(&self, route: &'a str) -> &'a str {
        match route.split_once('\t') {
            Some((name, _)) if self.is_entity() => name,
            Some(_) | None => route,
        }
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
