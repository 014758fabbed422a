//! Defers power cuts until the plan is run, for workloads that do not set `has_volumes`.
//!
//! Such a workload expects servers to die only by [`Change::Kill`]. If its protocol does not
//! tolerate crashes, the workload removes those changes, and the power cuts must then be removed
//! too.

use crate::names::Host;
use crate::plan::{Change, DiskFault, MAX_NOTES, Plan, ScheduledChange};

/// The note lists the kills that a power cut follows, each as `TIME:HOST`.
pub(super) const NOTE: &str = "power-cuts";

/// Returns the name of a kill in the note, and its power cut.
fn of_kill(event: &ScheduledChange) -> Option<(String, ScheduledChange)> {
    let Change::Kill(host @ Host(number), _) = event.change else {
        return None;
    };
    let power_cut = ScheduledChange {
        at: event.at,
        change: Change::Disk(host, DiskFault::PowerCut),
    };
    Some((format!("{}:{number}", event.at.as_micros()), power_cut))
}

/// Moves each power cut that follows a kill into the note.
pub(super) fn withhold(plan: &mut Plan) {
    if plan.notes.len() >= MAX_NOTES {
        return;
    }
    let mut kills = Vec::new();
    plan.events.dedup_by(|event, previous| {
        let Some((name, power_cut)) = of_kill(previous) else {
            return false;
        };
        let is_withheld = *event == power_cut;
        if is_withheld {
            kills.push(name);
        }
        is_withheld
    });
    if !kills.is_empty() {
        plan.notes.insert(NOTE.to_owned(), kills.join(" "));
    }
}

/// Removes the note, and puts back the power cuts of the kills that remain.
pub(super) fn restore(plan: &mut Plan) {
    let Some(note) = plan.notes.remove(NOTE) else {
        return;
    };
    let kills: Vec<_> = note.split(' ').collect();
    for event in std::mem::take(&mut plan.events) {
        let kill = of_kill(&event).filter(|(name, _)| kills.contains(&name.as_str()));
        plan.events.push(event);
        plan.events.extend(kill.map(|(_, power_cut)| power_cut));
    }
}
