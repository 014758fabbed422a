//! Replays the corpora of the fuzz targets for agents and entities.

#[path = "../../../tools/fuzz/bodies/agent_peers.rs"]
mod agent_peers;
#[path = "../../../tools/fuzz/bodies/agent_requests.rs"]
mod agent_requests;
#[path = "../../../tools/fuzz/bodies/corpus.rs"]
mod corpus;
#[path = "../../../tools/fuzz/bodies/entity_messages.rs"]
mod entity_messages;
#[path = "../../../tools/fuzz/bodies/grid.rs"]
mod grid;
#[path = "../../../tools/fuzz/bodies/script.rs"]
mod script;

#[test]
fn corpus_of_agent_requests_passes() {
    corpus::replay("agent_requests", agent_requests::agent_requests);
}

#[test]
fn corpus_of_entity_messages_passes() {
    corpus::replay("entity_messages", entity_messages::entity_messages);
}

#[test]
fn corpus_of_agent_peers_passes() {
    corpus::replay("agent_peers", agent_peers::agent_peers);
}
