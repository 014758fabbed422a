//! The types of agents (replicated state machines) that a program knows, and the names of zones.

use chatroom_agents::AgentType;
use chatroom_chat::Chat;
use chatroom_commit::Commit;
use chatroom_core::MAX_NAME;
use chatroom_host::parts::guard;
use std::sync::OnceLock;

static CUSTOM_TYPES: OnceLock<Vec<AgentType>> = OnceLock::new();

/// Registers custom agent types for all commands of this program. Calls after the first are
/// ignored.
pub fn register(types: impl IntoIterator<Item = AgentType>) {
    let _ = CUSTOM_TYPES.set(types.into_iter().collect());
}

/// Returns all agent types that this program knows: the [registered](register) ones, the
/// [built-in](chatroom_agents::types) ones, `entity`, and two group agents, each of which is a
/// whole protocol: `fifo` (the chat) and `commit` (a playlist under three-phase commit).
#[must_use]
pub fn types() -> Vec<AgentType> {
    let own = CUSTOM_TYPES.get().into_iter().flatten().copied();
    own.chain(built_in()).collect()
}

fn built_in() -> impl Iterator<Item = AgentType> {
    let groups = [
        AgentType::group::<Chat>("fifo"),
        AgentType::group::<Commit>("commit"),
    ];
    chatroom_agents::types()
        .into_iter()
        .chain([chatroom_agents::entity_type()])
        .chain(groups)
}

/// Returns the number of custom types in `types`, where they precede the built-in ones.
pub(crate) fn count_custom(types: &[AgentType]) -> usize {
    types.len().saturating_sub(built_in().count())
}

/// Wraps the types so that an agent's panic is caught. A replay needs this to behave like the
/// recorded server.
pub(crate) fn guarded(types: &[AgentType]) -> Vec<AgentType> {
    types.iter().map(|kind| kind.guarded(guard)).collect()
}

/// Parses the name of a zone.
pub(crate) fn zone(name: &str) -> Result<String, String> {
    match name.len() {
        0..=MAX_NAME => Ok(name.to_owned()),
        _ => Err(format!("expected at most {MAX_NAME} bytes")),
    }
}
