//! What the released formats of grid files and recordings reserve for agents. The host runs no
//! agents, but these files are the same for every program.

/// The agents' [`WORD`](chatroom_core::Protocol::WORD).
pub(crate) const AGENTS: &str = "agents";

/// The keys of a grid's file that describe agents.
#[cfg(unix)]
pub(crate) const KEYS: [&str; 2] = ["agent", "auto-create-types"];

/// The last line in the header of a recording whose server has agents.
pub(crate) const HEADER_LINE: &str = "protocol agents\n";

/// The numbers of earlier releases, each with the version of its agents' messages. A recording
/// contains both. Three releases share the first number, and their suffixes differ.
pub(crate) const RELEASES: &[(&str, u32)] = &[
    ("0.1.0", 2),
    ("0.1.1", 3),
    ("0.1.2", 4),
    ("0.1.3", 5),
    ("0.1.4", 5),
    ("0.1.5", 5),
    ("0.1.6", 5),
];

/// Returns whether the header of a recording is that of a server with agents.
#[must_use]
pub fn has_agents(header: &[u8]) -> bool {
    let mut lines = header.split_inclusive(|byte| *byte == b'\n');
    lines.any(|line| line == HEADER_LINE.as_bytes())
}
