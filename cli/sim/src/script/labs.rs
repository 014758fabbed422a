//! Recognises the lab of a script, as `lab_of` in `lab/labs.py` does.

use std::net::SocketAddr;

/// The labs in order of precedence, each with the verbs that identify it.
const LABS: [(&str, &str); 4] = [
    (
        "chain",
        "addReplica snapshot crashAfterReceiving crashAfterSending",
    ),
    ("chat", "alive broadcast"),
    (
        "commit",
        "add delete vote crashBeforeVote crashAfterVote crashAfterAck crashVoteREQ \
         crashPartialPreCommit crashPretialPreCommit crashPartialCommit crashPretialCommit",
    ),
    (
        "paxos",
        "msg waitForAck crashAfterP1b crashAfterP2b crashP1a crashP2a crashDecision",
    ),
];

/// Returns the name of a script's lab, which is the chat unless the script shows otherwise.
pub(super) fn lab_of(script: &str) -> &'static str {
    let first = script.trim_start().lines().next().unwrap_or_default();
    let header = first.replace([' ', '\t'], "").to_ascii_lowercase();
    if let Some((lab, _)) = LABS
        .iter()
        .find(|(lab, _)| header == format!("#check:{lab}"))
    {
        return lab;
    }
    let commands = || {
        let lines = script
            .lines()
            .filter(|line| !line.trim_start().starts_with('#'));
        lines.map(str::split_ascii_whitespace)
    };
    let words = || commands().flat_map(|words| words.take(2));
    if words().any(|word| word.parse::<SocketAddr>().is_ok()) {
        return "ovid";
    }
    let is_used = |verbs: &str| words().any(|word| verbs.split(' ').any(|verb| verb == word));
    match LABS.iter().find(|(_, verbs)| is_used(verbs)) {
        Some((lab, _)) => lab,
        None if commands().any(|words| words.skip(1).eq(["get", "chatLog"])) => "paxos",
        None => "chat",
    }
}
