//! The built-in agent types.

mod locks;
mod spelling;
mod store;

use crate::agent_type::AgentType;
use alloc::vec::Vec;
use chatroom_store::OrderedChat;
pub use locks::Locks;
pub(crate) use spelling::Respelled;
pub(crate) use store::{FRAMED, canonical_bucket, unframe};
pub use store::{Machine, Store};

/// The name of the type of an [`OrderedChat`].
pub(crate) const CHAT: &str = "chat";

/// Returns the built-in agent types: `kv`, a [`Store`]; [`locks`](Locks); and `chat`, an
/// [`OrderedChat`].
#[must_use]
pub fn types() -> Vec<AgentType> {
    [
        AgentType::of::<Store>("kv"),
        AgentType::of::<Locks>("locks"),
        AgentType {
            messages: &["broadcast WORD", "get"],
            ..AgentType::of::<Machine<OrderedChat>>(CHAT)
        },
    ]
    .map(AgentType::built_in)
    .into()
}
