//! The types of agents that a program knows, and the names of zones.

use crate::process;
use chatroom_agents::AgentType;
use chatroom_chat::Chat;
use chatroom_commit::Commit;
use chatroom_core::MAX_NAME;
use std::sync::OnceLock;

static OWN_TYPES: OnceLock<Vec<AgentType>> = OnceLock::new();

/// Lets all commands of this program know further types. Only the first call counts.
pub fn register(types: impl IntoIterator<Item = AgentType>) {
    let _ = OWN_TYPES.set(types.into_iter().collect());
}

/// Returns the types that this program knows: the [registered](register) ones, [those of agents](chatroom_agents::types), and the group agents
/// `fifo`, the chat, and `commit`, the playlist of three-phase commit.
#[must_use]
pub fn types() -> Vec<AgentType> {
    let own = OWN_TYPES.get().into_iter().flatten().copied();
    own.chain(built_in()).collect()
}

fn built_in() -> impl Iterator<Item = AgentType> {
    let groups = [
        AgentType::group::<Chat>("fifo"),
        AgentType::group::<Commit>("commit"),
    ];
    chatroom_agents::types().into_iter().chain(groups)
}

/// Returns how many of a program's types are its own. They precede the built-in ones.
pub(crate) fn count_own(types: &[AgentType]) -> usize {
    types.len().saturating_sub(built_in().count())
}

/// Returns the types for the replay of a recording, which survives panics as its server did.
pub(crate) fn guarded(types: &[AgentType]) -> Vec<AgentType> {
    types
        .iter()
        .map(|kind| kind.guarded(process::guard))
        .collect()
}

/// Parses the name of a zone.
pub(crate) fn zone(name: &str) -> Result<String, String> {
    match name.len() {
        0..=MAX_NAME => Ok(name.to_owned()),
        _ => Err(format!("expected at most {MAX_NAME} bytes")),
    }
}
