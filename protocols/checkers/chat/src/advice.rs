//! Warns about a plan (the schedule of one simulated run) that was written for another protocol, or
//! has a note with an unknown value. Its run would pass without testing what was meant.

use chatroom_core::{Limits, MASTERS, Protocol};
use chatroom_sim::names::Client;
use chatroom_sim::plan::{Change, Plan, excerpt};
use std::collections::BTreeMap;

/// The note that says where servers keep their state, with its values.
pub const DURABILITY: (&str, &[&str]) = ("durability", &["disk", "memory"]);

/// Returns a warning for each of `notes` whose value in the plan is not among the given ones.
#[must_use]
pub fn unknown_values(plan: &Plan, notes: &[(&str, &[&str])]) -> Vec<String> {
    let warning = |(key, known): &(&str, &[&str])| {
        let value = plan.notes.get(*key)?;
        (!known.contains(&value.as_str())).then(|| {
            let value = excerpt(value);
            let known = known.join(" or ");
            format!("the note {key} has the unknown value {value:?}: expected {known}")
        })
    };
    notes.iter().filter_map(warning).collect()
}

/// Returns a warning if clients send commands, and servers with the protocol `P` refuse them all.
#[must_use]
pub fn refused<P: Protocol>(plan: &Plan) -> Option<String> {
    let mut said: BTreeMap<Client, Vec<u8>> = BTreeMap::new();
    let mut masters = BTreeMap::new();
    for event in &plan.events {
        match &event.change {
            Change::Open(client, listener) => {
                masters.insert(client, *listener == MASTERS);
            }
            Change::Say(client, bytes) if masters.get(client) == Some(&true) => {
                said.entry(*client).or_default().extend(bytes)
            }
            _ => {}
        }
    }
    let lines = said
        .values()
        .flat_map(|bytes| bytes.split(|byte| *byte == b'\n'));
    let lines = lines
        .map(<[u8]>::trim_ascii)
        .filter(|line| !line.is_empty());
    let mut first = None;
    for line in lines {
        let text = std::str::from_utf8(line).ok();
        if line == b"status"
            || text.is_some_and(|command| P::parse(&Limits::default(), command).is_ok())
        {
            return None;
        }
        first = first.or(Some(line));
    }
    let first = String::from_utf8_lossy(first?);
    Some(format!(
        "the servers refuse every command in it, such as {:?}: choose theirs with --protocol, or write \
         it into the plan, as in `note protocol commit`",
        excerpt(&first)
    ))
}
