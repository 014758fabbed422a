//! The monitor of Paxos's rules understands the agents, and finds an injected bug.

#[path = "../../replication/tests/monitors/assertions.rs"]
mod assertions;

use assertions::{assert_decodes, assert_finds};
use chatroom_agents_checker::agents::{self, AgentServers, Flaw};

#[test]
fn the_agents_are_decoded() {
    assert_decodes(&AgentServers::default());
}

#[test]
fn a_bug_in_the_agents_is_found() {
    assert_finds(&agents::broken_servers(Flaw::StoredEarly), "paxos-sync");
}
