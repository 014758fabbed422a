//! Warnings about probable mistakes in a hand-written plan, the schedule of one simulated run.

use chatroom_core::MASTERS;
use chatroom_sim::names::Client;
use chatroom_sim::plan::{Change, Plan, ScheduledChange, excerpt};
use std::collections::{BTreeMap, BTreeSet};

/// Returns a warning for each line of a client that never gets its newline: the server waits for
/// the rest of the line, and does nothing until then.
#[must_use]
pub fn unfinished_lines(plan: &Plan) -> Vec<String> {
    let mut events: Vec<&ScheduledChange> = plan.events.iter().collect();
    events.sort_by_key(|event| event.at);
    let mut open: BTreeMap<Client, &ScheduledChange> = BTreeMap::new();
    let mut found = Vec::new();
    let mut strangers = BTreeSet::new();
    for event in events {
        if let Change::Open(client, listener) = event.change {
            match listener {
                MASTERS => strangers.remove(&client),
                _ => strangers.insert(client),
            };
        }
        match &event.change {
            Change::Say(client, _) if strangers.contains(client) => {}
            Change::Say(_, bytes) if bytes.is_empty() => {}
            Change::Say(client, bytes) if bytes.ends_with(b"\n") => {
                open.remove(client);
            }
            Change::Say(client, _) => {
                open.insert(*client, event);
            }
            // The line stays unfinished when the connection ends.
            Change::Open(client, _) | Change::Finish(client) | Change::Leave(client) => {
                found.extend(open.remove(client));
            }
            _ => {}
        }
    }
    found.extend(open.into_values());
    found.sort_by_key(|event| event.at);
    let sentence = |event: &ScheduledChange| {
        let what = event.change.to_string();
        let more = if excerpt(&what).len() < what.len() {
            "…"
        } else {
            ""
        };
        format!(
            "at {}: {}{more} has no newline at its end: the server waits for the rest of the line \
             (write \\n before the closing quote)",
            event.at.as_micros(),
            excerpt(&what),
        )
    };
    found.into_iter().map(sentence).collect()
}
