//! The trial run, which completes a plan with requests and faults that react to the servers.
//!
//! No checker observes the trial run, since checkers may read the whole plan in advance. The
//! checked run repeats the trial run exactly, because each added change is applied at the point
//! where the engine would schedule it if it were already in the plan.

use super::draft::{self, Draft};
use super::nemesis::Nemesis;
use super::power_cuts;
use crate::engine::{Engine, World};
use crate::plan::{Plan, ScheduledChange};
use crate::subject::Subject;
use chatroom_machine::Instant;

/// Returns the completed plan, or `None` if `plan` is complete.
pub(crate) fn complete(subject: &impl Subject, plan: &Plan) -> Option<Plan> {
    let notes = [draft::NOTE, power_cuts::NOTE];
    let is_incomplete = notes.iter().any(|note| plan.notes.contains_key(*note));
    let mut plan = is_incomplete.then(|| plan.clone())?;
    let draft = Draft::take(&mut plan);
    power_cuts::restore(&mut plan);
    // The checked run reports an invalid plan.
    if let Some(draft) = draft
        && plan.check().is_ok()
        && let Ok((world, _)) = subject.prepare(&plan)
    {
        let describe = |message: &[u8]| world.describe(message);
        let nemesis = Nemesis::new(&plan, draft, &describe);
        let added = run(Engine::new(&world, &plan, nemesis));
        plan.events.extend(added);
        plan.events.sort_by_key(|event| event.at);
    }
    Some(plan)
}

/// Runs until the heal, and returns the changes that the nemesis has made.
fn run<'a>(engine: Engine<'a, Nemesis<'a>>) -> Vec<ScheduledChange> {
    let mut engine = engine
        .without_hash()
        .without_backtrace()
        .without_invariants();
    engine.detect_floods();
    let mut added = Vec::new();
    loop {
        let Some(at) = engine.observer().next_at() else {
            return added;
        };
        if engine.try_advance(at) {
            let change = engine.observer().act();
            if let Some(change) = change {
                engine.apply(&change);
                let at = Instant::from_micros(at);
                added.push(ScheduledChange { at, change });
            }
        } else if !engine.step() {
            return added;
        }
    }
}
