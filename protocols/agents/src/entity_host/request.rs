//! A request for one entity, once it is parsed.

use alloc::string::String;
use chatroom_entity_protocol::Operation;

/// A valid request for one entity.
pub(super) struct EntityRequest<'a> {
    /// The index of the agent that holds the entity's type.
    pub(super) agent: usize,
    pub(super) key: &'a str,
    pub(super) operation: Operation<'a>,
    /// What is logged for it.
    pub(super) command: String,
}
