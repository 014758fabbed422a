//! The types of agents that every program knows, and the names of zones.

use crate::process;
use chatroom_agents::AgentType;
use chatroom_chat::Chat;
use chatroom_commit::Commit;
use chatroom_core::MAX_NAME;

/// Returns the types that every program knows: [those of agents](chatroom_agents::types), and the group agents
/// `fifo`, the chat, and `commit`, the playlist of three-phase commit.
#[must_use]
pub fn types() -> Vec<AgentType> {
    let groups = [
        AgentType::group::<Chat>("fifo"),
        AgentType::group::<Commit>("commit"),
    ];
    chatroom_agents::types().into_iter().chain(groups).collect()
}

/// Returns the types as servers run them: a panic of an agent ends none.
pub(crate) fn guarded(types: &[AgentType]) -> Vec<AgentType> {
    types.iter().map(|it| it.guarded(process::guard)).collect()
}

/// Parses the name of a zone.
pub(crate) fn zone(name: &str) -> Result<String, String> {
    match name.len() {
        0..=MAX_NAME => Ok(name.to_owned()),
        _ => Err(format!("expected at most {MAX_NAME} bytes")),
    }
}
