//! Why a reply differs. What a message concerns is only known to its agent, so messages count as
//! related if they share a word after the first.

use super::describe;
use super::input::Request;
use super::run::Replies;
use chatroom_agents::{AgentSpec, Composition};
use std::collections::BTreeMap;
use std::sync::Arc;

/// How many characters of a message or a reply are shown.
const SHOWN: usize = 100;

pub(super) fn quote(text: &str) -> String {
    let start: String = text.chars().take(SHOWN).collect();
    let more = if start.len() < text.len() { "…" } else { "" };
    format!("{start:?}{more}")
}

fn are_related(a: &str, b: &str) -> bool {
    let mut words = a.split(' ').skip(1);
    words.any(|word| b.split(' ').skip(1).any(|other| other == word))
}

fn is_error(reply: &str) -> bool {
    reply.starts_with("error ")
}

/// Returns the agent that gets a request.
fn agent_of<'a>(agents: &'a Composition, request: &Request) -> Option<&'a AgentSpec> {
    let is_chosen = |agent: &&AgentSpec| {
        request
            .agent
            .as_ref()
            .is_none_or(|name| *name == agent.name)
    };
    agents.agents.iter().find(is_chosen)
}

/// Explains why a replay without faults gives request `index` a different reply than the recording.
/// `changed` lists all requests whose replies differ.
pub(super) fn of_composition(
    agents: &Composition,
    requests: &[Request],
    calm: &Replies,
    changed: &[usize],
    index: usize,
) -> String {
    let request = &requests[index];
    let (answered, was) = request.reply.clone().unwrap_or_default();
    let Some(agent) = agent_of(agents, request) else {
        return "the file has no such agent".into();
    };
    let is_related = |other: &&Request| {
        other.number != request.number && are_related(&other.message, &request.message)
    };
    let overlaps = |other: &&Request| {
        other.connection != request.connection
            && other.at <= answered
            && other.reply.as_ref().is_none_or(|(at, _)| *at >= request.at)
    };
    let earlier = changed.iter().take_while(|position| **position < index);
    let got = calm.text(index).unwrap_or_default();
    if is_error(got) && !is_error(&was) {
        format!("it is refused with these settings: {agent}")
    } else if is_error(&was) && !is_error(got) {
        "it failed in the recording, and would not have here".into()
    } else if let Some(other) = requests.iter().filter(overlaps).find(is_related) {
        format!("it raced with {}: either may come first", describe(other))
    } else if let Some(other) = earlier
        .map(|position| &requests[*position])
        .find(is_related)
    {
        format!("it follows {}, whose reply differs too", describe(other))
    } else {
        format!("the agents' code answers so with the file's settings: {agent}")
    }
}

/// Explains why request `index` gets a different reply in `run`, which has a fault, than in `calm`,
/// which has none.
pub(super) fn of_fault(
    agents: &Composition,
    request: &Request,
    calm: &Replies,
    run: &Replies,
    index: usize,
) -> String {
    let (Some(got), Some(agent)) = (run.text(index), agent_of(agents, request)) else {
        return "its connection ended, or what it waited for was lost".into();
    };
    let name = &agent.name;
    let mut counts = BTreeMap::<_, i64>::new();
    for (run, by) in [(calm, -1), (run, 1)] {
        for handled in run.before(index) {
            *counts.entry(handled).or_default() += by;
        }
    }
    counts.retain(|_, count| *count != 0);
    let is_own = |(by, message): &(Arc<str>, String)| **by == **name && *message == request.message;
    let is_handled = counts
        .iter()
        .all(|(handled, count)| !is_own(handled) || *count > 0);
    let rank = |((by, message), _): &(&(Arc<str>, String), i64)| {
        (!are_related(message, &request.message), **by != **name)
    };
    if is_error(got) && !calm.text(index).is_some_and(is_error) && !is_handled {
        let voters = agent.voters;
        let majority = voters / 2 + 1;
        format!(
            "{name} answers only while its client's server reaches {majority} of its {voters} replicas"
        )
    } else if let Some(lost) = run.lost_before(index).min_by_key(|lost| lost != name) {
        format!("{lost} is not durable, and had lost its state with most of its replicas")
    } else if agent.local_reads && !run.before(index).last().is_some_and(is_own) {
        format!("{name} has local reads, and the replica that answered was behind")
    } else if let Some(((by, message), count)) = counts.into_iter().min_by_key(rank) {
        let not = if count < 0 { "not " } else { "" };
        let message = quote(message);
        format!("{by} had {not}handled {message} by then, unlike without the fault")
    } else {
        "the same messages had taken effect, but at other times or in another order".into()
    }
}
