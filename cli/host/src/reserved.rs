//! What the formats of grid files and recordings reserve for agents. The host runs no
//! agents, but these files are the same for every program.

/// The agents' [`WORD`](chatroom_core::Protocol::WORD).
pub(crate) const AGENTS: &str = "agents";

/// The keys of a grid's file that describe agents.
pub(crate) const KEYS: [&str; 2] = ["agent", "auto-create-types"];

/// The last line in the header of a recording whose server has agents.
pub(crate) const HEADER_LINE: &str = "protocol agents\n";

/// Returns whether the header of a recording is that of a server with agents.
#[must_use]
pub fn has_agents(header: &[u8]) -> bool {
    let mut lines = header.split_inclusive(|byte| *byte == b'\n');
    lines.any(|line| line == HEADER_LINE.as_bytes())
}
