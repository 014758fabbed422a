//! The estimates by which a full shard compares what a call adds with what it frees.

use chatroom_entity_protocol::Invocation;

/// About how many bytes a call, message, timer, event or result takes beside its text. All count
/// alike, so that a call which only sets a timer or passes a message on does not grow the shard.
pub(crate) const OVERHEAD: usize = 64;

pub(super) const fn size_of_text(text: &str) -> usize {
    OVERHEAD + text.len()
}

pub(super) const fn size_of_call(invocation: Invocation<'_>) -> usize {
    size_of_text(invocation.arguments) + invocation.handler.len()
}
